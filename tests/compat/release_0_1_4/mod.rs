//! Programs that use what release 0.1.4 added to the public interface of 0.1.3. Frozen: see ../main.rs.

mod cli;
mod every;
mod signatures;
