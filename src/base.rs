//! What every other folder uses. It imports none of them, and knows nothing of Redis, leases or tasks, except
//! for their log targets.

mod abridge;
mod asked_to_end;
mod backoff;
mod blocking;
mod causes;
mod clock;
mod deferred;
mod escape;
#[cfg(feature = "tls")]
mod files;
mod fork;
mod interrupt;
pub(crate) mod log;
mod metrics;
pub(crate) mod os;
mod outage;
mod panics;
mod random;
mod retry;
mod secrets;
mod setters;
#[cfg(feature = "runner")]
pub(crate) mod text;
mod thread;
mod time;

pub(crate) use abridge::{MAX_MESSAGE_CHARS, abridged};
pub(crate) use asked_to_end::{MayKnowEnd, UNFINISHED};
pub(crate) use backoff::Backoff;
pub(crate) use blocking::{BlockingCalls, CallStage};
pub(crate) use causes::with_causes;
pub use clock::Instant;
#[cfg(all(test, loom))]
pub(crate) use clock::modelled::pass_time_to;
pub(crate) use deferred::{DeferredCalls, defer_on_this_thread, must_defer};
pub(crate) use escape::{escape_controls, escape_glob};
#[cfg(feature = "tls")]
pub(crate) use files::read_limited;
#[cfg(feature = "runner")]
pub(crate) use fork::in_one_process;
#[cfg(test)]
pub(crate) use fork::pretend_to_be_forked;
pub(crate) use fork::{PerProcess, process_id};
pub(crate) use interrupt::CallOwner;
pub use metrics::join_metrics;
pub(crate) use metrics::{Histogram, MetricsText, escaped};
pub(crate) use outage::OutageGate;
pub(crate) use panics::{caught, is_caught, locked, message_of};
pub(crate) use random::random;
pub(crate) use retry::{Failure, retry, retry_with_pauses};
#[cfg(feature = "cli")]
pub(crate) use secrets::MASK;
pub(crate) use secrets::without_secrets;
pub(crate) use setters::{SetterCalls, set_twice};
pub(crate) use thread::{JoinableThread, named_thread};
#[cfg(feature = "runner")]
pub(crate) use time::micros;
pub(crate) use time::{between, from_unix_ms, from_unix_us, millis, since_epoch, unix_ms, unix_us};
