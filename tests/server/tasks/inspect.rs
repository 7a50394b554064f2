//! Looking into the queues, and purging them.
