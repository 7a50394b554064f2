//! The rule for forks: connections, threads and their locks belong to the process that made them.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::{fmt, mem, process};

use super::panics::locked;

thread_local! {
    /// Set while [`in_one_process`] runs.
    static KNOWN_PROCESS: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Whatever has an owning process stores this id, and compares it later.
pub(crate) fn process_id() -> u32 {
    KNOWN_PROCESS.get().unwrap_or_else(process::id)
}

/// Runs `body`, which must not fork. All its checks for a fork then share one system call.
#[cfg(feature = "runner")]
pub(crate) fn in_one_process<T>(body: impl FnOnce() -> T) -> T {
    /// Also after a panic.
    struct ForgetProcess;

    impl Drop for ForgetProcess {
        fn drop(&mut self) {
            KNOWN_PROCESS.set(None);
        }
    }

    KNOWN_PROCESS.set(Some(process_id()));
    let _forget = ForgetProcess;
    body()
}

/// From now on, this thread behaves like a forked child.
#[cfg(test)]
pub(crate) fn pretend_to_be_forked() {
    KNOWN_PROCESS.set(Some(process::id() + 1));
}

/// A value of which each process has its own. A forked child makes a new one on first use.
///
/// The child never drops the inherited value. Its threads do not exist there, its locks may be held for good, and a
/// daemon may have closed its descriptors and reused their numbers.
pub(crate) struct PerProcess<T> {
    process: u32,
    /// `None` only during the drop.
    value: Option<T>,
    /// What has replaced the value after a fork. The parent never writes this, so no child inherits it locked.
    replacement: OnceLock<Box<Self>>,
}

impl<T> PerProcess<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process: process_id(), value: Some(value), replacement: OnceLock::new() }
    }

    /// This process's value. After a fork, `replace` makes it. It gets the inherited one, but must not wait for its locks.
    pub(crate) fn get_or(&self, replace: impl FnOnce(&T) -> T) -> &T {
        match self.replacement.get() {
            Some(replacement) => replacement.get_or(replace),
            None if self.process == process_id() => self.value(),
            None => self.replacement.get_or_init(|| Box::new(Self::new(replace(self.value())))).value(),
        }
    }

    /// Like [`get_or`](Self::get_or), for changing the value.
    pub(crate) fn get_mut_or(&mut self, replace: impl FnOnce(&T) -> T) -> &mut T {
        self.get_or(replace);
        while let Some(replacement) = self.replacement.take() {
            *self = *replacement;
        }
        self.value.as_mut().expect("only drop takes the value")
    }

    fn value(&self) -> &T {
        self.value.as_ref().expect("only drop takes the value")
    }
}

impl<T: Default> PerProcess<T> {
    /// This process's value. After a fork, it starts as the default.
    pub(crate) fn get(&self) -> &T {
        self.get_or(|_| T::default())
    }
}

impl<T: Clone + Default> PerProcess<Mutex<T>> {
    /// Locks this process's value. After a fork, it starts as a copy, or as the default if it was locked at that moment.
    pub(crate) fn lock_own_copy(&self) -> MutexGuard<'_, T> {
        let copy = |inherited: &Mutex<T>| inherited.try_lock().map(|value| value.clone()).unwrap_or_default();
        locked(self.get_or(|inherited| Mutex::new(copy(inherited))))
    }
}

impl<T: Default> Default for PerProcess<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Drop for PerProcess<T> {
    fn drop(&mut self) {
        // A replaced value is inherited even if the system has reused the id of its process.
        if self.replacement.get().is_some() || self.process != process_id() {
            mem::forget(self.value.take());
        }
    }
}

impl<T> fmt::Debug for PerProcess<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PerProcess")
    }
}
