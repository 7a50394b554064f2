//! What an election writes into a group's record of terms and runs. `records` reads it.
//!
//! The record is a set of fields in the term key, so it needs no further key or permission. Terms and runs are rings:
//! `terms` counts the terms, and term number N is in the field `term:(N mod 50)` as `TOKEN SINCE ENDED REASON HOLDER`.
//! Acquiring writes it with `- open`, and releasing fills in the time and the reason.
//!
//! A term that fails gets its reason at once. The latest such term is also in the field `failure`, as `TOKEN TIME HOLDER`, a
//! newline and the error. Shards have only that field, `streak` and `rejected`.

use crate::lua::constants::RING_SIZE;

/// The field of the `term` or `run` with this number.
pub(crate) fn ring_field(ring: &str, number: u64) -> String {
    format!("{ring}:{}", number % RING_SIZE)
}
