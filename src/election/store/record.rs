//! What an election writes into a group's record of terms and runs. `records` reads it.
//!
//! The record is a set of fields in the term key, so it needs no further key or permission. Terms and runs are rings, and
//! `redis/scripts/includes/terms.lua` has the layout of a term. Acquiring writes it, and releasing fills in its end.
//!
//! A term that fails gets its reason at once. The latest such term is also in the field `failure`, as `TOKEN TIME HOLDER`, a
//! newline and the error. Shards have only that field, `streak` and `rejected`.

use crate::lua::constants::RING_SIZE;

/// The field of the `term` or `run` with this number.
pub(crate) fn ring_field(ring: &str, number: u64) -> String {
    format!("{ring}:{}", number % RING_SIZE)
}
