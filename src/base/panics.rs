//! Containing panics: in user code, and in threads that held a lock.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Whether the caller runs within [`caught`], so that we would get its panic.
pub(crate) fn is_caught() -> bool {
    IS_CAUGHT.get()
}

/// Calls user code. If it panics, returns the panic's message.
pub(crate) fn caught<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    let was_caught = IS_CAUGHT.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(call));
    IS_CAUGHT.set(was_caught);
    outcome.map_err(|panic| {
        let message = message_of(&*panic);
        // Dropping the panic's value can panic, too. The value of that second panic is leaked.
        catch_unwind(AssertUnwindSafe(|| drop(panic))).unwrap_or_else(std::mem::forget);
        message
    })
}

/// Locks a mutex, even if a thread has panicked while holding it. That panic is reported where it happened, and must not
/// spread to the threads that renew leases and acknowledge tasks.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".to_owned())
}
