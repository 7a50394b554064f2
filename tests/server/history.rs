//! The record of terms and runs.
