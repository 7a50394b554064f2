//! Graceful stops, canaries and rollbacks.
