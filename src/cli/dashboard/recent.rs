//! A small map whose entries expire, for sessions, notices and cached reads.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use subtle::ConstantTimeEq;

use crate::base::{Instant, locked};

/// When it is full, a new entry replaces the oldest.
pub(crate) struct Recent<T> {
    entries: Mutex<VecDeque<(String, Instant, T)>>,
    capacity: usize,
    lifetime: Duration,
}

impl<T: Clone> Recent<T> {
    pub(crate) fn new(capacity: usize, lifetime: Duration) -> Self {
        Self { entries: Mutex::default(), capacity, lifetime }
    }

    pub(crate) fn get(&self, key: &str) -> Option<T> {
        self.live().iter().rfind(|(stored, ..)| same_secret(stored, key)).map(|(.., value)| value.clone())
    }

    /// Returns the entry, or else stores what `read` returns. Errors are not stored.
    pub(crate) fn get_or_read<E>(&self, key: &str, read: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.get(key).map_or_else(|| read().inspect(|value| self.insert(key, value.clone())), Ok)
    }

    /// Stores a value under an unguessable key, and returns the key.
    pub(crate) fn add(&self, value: T) -> String {
        let key = random_token();
        self.insert(&key, value);
        key
    }

    /// Returns the entry to one caller only.
    pub(crate) fn take(&self, key: &str) -> Option<T> {
        let mut entries = self.live();
        let value = entries.iter().rfind(|(stored, ..)| stored == key).map(|(.., value)| value.clone());
        entries.retain(|(stored, ..)| stored != key);
        value
    }

    pub(crate) fn is_full(&self) -> bool {
        self.live().len() == self.capacity
    }

    pub(crate) fn insert(&self, key: &str, value: T) {
        let mut entries = self.live();
        if entries.len() == self.capacity {
            entries.pop_front();
        }
        entries.push_back((key.to_owned(), Instant::now(), value));
    }

    fn live(&self) -> MutexGuard<'_, VecDeque<(String, Instant, T)>> {
        let mut entries = locked(&self.entries);
        entries.retain(|(_, added, _)| added.elapsed() < self.lifetime);
        entries
    }
}

/// 128 bits from a cryptographically secure generator.
pub(crate) fn random_token() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// The time that it takes depends only on the lengths.
pub(crate) fn same_secret(a: &str, b: &str) -> bool {
    a.as_bytes().ct_eq(b.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_bounded_in_number_and_age() {
        let recent = Recent::new(2, Duration::MAX);
        let keys = [1, 2, 3].map(|value| recent.add(value));
        assert_eq!(keys.map(|key| recent.get(&key)), [None, Some(2), Some(3)]);
        let expired = Recent::new(2, Duration::ZERO);
        assert_eq!(expired.get(&expired.add(1)), None);
    }
}
