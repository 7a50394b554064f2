//! What operators see of a leader's checkpoint. No reader of records fetches its content.

use std::time::SystemTime;

use super::value::{Parse, words};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SavedCheckpoint {
    pub(crate) at: SystemTime,
    pub(crate) bytes: u64,
}

impl Parse for SavedCheckpoint {
    fn parse(text: &str) -> Option<Self> {
        let [_token, _number, at, bytes] = words(text)?;
        Some(Self { at: Parse::parse(at)?, bytes: Parse::parse(bytes)? })
    }
}
