//! A runner's health and metrics.
