//! Tasks keep their queue and their headers.
