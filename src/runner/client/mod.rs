//! Dispatching and inspecting tasks from any process, and the test client. It reaches Redis only through the store.

mod cancel;
mod dispatch;
mod failures;
mod handle;
mod inspect;
mod inspector;
mod migration;
mod payload;
mod prepare;
mod schedules;
mod test_queue;
mod testing;

pub use dispatch::{DelayedTask, Dispatch, Dispatched};
pub use handle::{Client, ClientBuilder};
pub use inspector::Inspector;
pub use testing::TestClient;

pub(crate) use payload::to_json;
