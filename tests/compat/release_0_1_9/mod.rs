//! Programs that use what release 0.1.9 added to the public interface of 0.1.8. Frozen: see ../main.rs.

mod blocking;
mod election;
