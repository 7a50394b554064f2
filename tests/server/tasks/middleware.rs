//! Middleware, follow-ups and the callback for dead letters.
