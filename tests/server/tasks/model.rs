//! Random sequences of operations, checked against the rules of the queue.
