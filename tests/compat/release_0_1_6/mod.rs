//! Programs that use what release 0.1.6 added to the public interface of 0.1.5. Frozen: see ../main.rs.

mod cli;
mod election;
mod schedules;
