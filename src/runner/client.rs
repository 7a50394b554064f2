//! Dispatching and inspecting tasks from any process, what a task's code sees, and the test client.
//! It reaches Redis only through the store.

// Rustdoc lists methods in the order of their modules. The blank lines keep rustfmt from sorting these.
mod handle;

mod dispatch;

mod cancel;

mod schedules;

mod failures;

mod inspect;

mod context;

mod workflow;

mod relay;

mod migration;

mod backend;
mod by_id;
mod hooks;
mod inspector;
mod middleware;
mod orphans;
mod payload;
mod prepare;
mod redis_queue;
#[cfg(feature = "cli")]
mod schedule_edit;
mod server_queues;
mod test_context;
mod test_queue;
mod test_registration;
mod testing;
mod unused_options;

pub use context::Context;
pub use dispatch::{DelayedTask, Dispatch, Dispatched};
pub use handle::{Client, ClientBuilder};
pub use inspector::Inspector;
pub use middleware::{Next, TaskResult};
pub use testing::TestClient;
pub use workflow::{Batch, TaskWithResult};

pub(crate) use context::TaskScope;
pub(crate) use hooks::DispatchHooks;
pub(crate) use middleware::Hooks;
pub(crate) use orphans::GroupOrphans;
pub(crate) use payload::to_json;
pub(crate) use server_queues::ServerQueues;
pub(crate) use test_registration::{BareHandler, Registration};
pub(crate) use workflow::storing_result;
