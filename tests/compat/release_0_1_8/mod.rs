//! Programs that use what release 0.1.8 added to the public interface of 0.1.7. Frozen: see ../main.rs.

mod autoscale;
mod election;
