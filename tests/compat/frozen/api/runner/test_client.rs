//! The client for tests.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt::Debug;
use std::ops::Deref;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use taskrunner::runner::{
    AnyTask, Client, Context, Error, FailedTask, Next, Progress, Task, TaskResult, TaskWithResult, TestClient,
};

use super::Headers;

fn test_client(it: TestClient) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug + Default + Deref<Target = Client>)) {}
    traits(&it);

    let _: fn() -> TestClient = TestClient::new;
    let _: fn(&TestClient, &str) -> Option<Progress> = TestClient::progress;
    let _: fn(&TestClient) -> Result<usize, Error> = TestClient::run_all;

    fn dispatched<P: DeserializeOwned>(it: &TestClient, task: impl Into<Task<P>>) -> Vec<P> {
        TestClient::dispatched::<P>(it, task)
    }
    fn assert_dispatched(it: &TestClient, task: impl Into<AnyTask>, payload: &(impl Serialize + ?Sized)) {
        TestClient::assert_dispatched(it, task, payload);
    }
    fn assert_dispatched_after(
        it: &TestClient,
        task: impl Into<AnyTask>,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) {
        TestClient::assert_dispatched_after(it, task, payload, delay);
    }
    fn run<P, E>(
        it: &TestClient,
        task: impl Into<Task<P>>,
        run: impl Fn(&Context, P) -> Result<(), E>,
    ) -> Result<usize, Error>
    where
        P: DeserializeOwned,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        TestClient::run::<P, E>(it, task, run)
    }
    fn middleware(
        it: TestClient,
        middleware: impl Fn(&Context, Next<'_>) -> TaskResult + Send + Sync + 'static,
    ) -> TestClient {
        TestClient::middleware(it, middleware)
    }
    fn on_dead_letter(
        it: TestClient,
        callback: impl Fn(&FailedTask<'_>) + Send + Sync + 'static,
    ) -> TestClient {
        TestClient::on_dead_letter(it, callback)
    }
    fn dispatched_to<P: DeserializeOwned>(it: &TestClient, queue: &str, task: impl Into<Task<P>>) -> Vec<P> {
        TestClient::dispatched_to::<P>(it, queue, task)
    }
    fn dispatched_headers(it: &TestClient, task: impl Into<AnyTask>) -> Vec<BTreeMap<String, String>> {
        TestClient::dispatched_headers(it, task)
    }
    fn run_with_result<P, R, E>(
        it: &TestClient,
        task: impl Into<TaskWithResult<P, R>>,
        run: impl Fn(&Context, P) -> Result<R, E>,
    ) -> Result<usize, Error>
    where
        P: DeserializeOwned,
        R: Serialize,
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        TestClient::run_with_result::<P, R, E>(it, task, run)
    }
    fn on_dispatch(it: TestClient, hook: impl Fn(&str, &mut Headers) + Send + Sync + 'static) -> TestClient {
        TestClient::on_dispatch(it, hook)
    }
}
