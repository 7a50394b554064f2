//! Programs that use what release 0.1.7 added to the public interface of 0.1.6. Frozen: see ../main.rs.

mod election;
mod prefix;
mod queue;
