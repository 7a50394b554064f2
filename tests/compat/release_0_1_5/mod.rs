//! Programs that rely on what release 0.1.5 added to 0.1.4. It has no new item or flag, but new answers and series.
//! Frozen: see ../main.rs.

mod cli;
mod library;
