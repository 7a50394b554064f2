//! A context for calling a task's function directly in a unit test.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use super::context::{Context, RunWorkflow, TaskScope};
use super::handle::Client;
use super::test_queue::TestRun;
use crate::base::{Instant, unix_ms};
use crate::runner::model::{AnyTask, DUE_FIELD, Entry, Fields, Tag};
use crate::runner::settings::Settings;
use crate::runner::shared::fetched::{EntryBatch, FetchedEntry, TaskRun};

/// # Unit tests
///
/// These make a context for calling a handler directly. To test retries or follow-ups, use a
/// [`TestClient`](super::TestClient) instead.
impl Context {
    /// A context for a task's first attempt, on an instance that does not lead. It needs no server: it keeps checkpoints in
    /// memory, and discards follow-ups.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Context, Task};
    ///
    /// fn export(context: &Context, pages: u32) -> Result<(), String> {
    ///     if context.is_cancelled() { Err(format!("{pages} pages left")) } else { Ok(()) }
    /// }
    ///
    /// assert!(export(&Context::for_test("export"), 3).is_ok());
    /// assert!(export(&Context::for_test("export").with_cancellation(), 3).is_err());
    /// ```
    #[must_use]
    pub fn for_test(task: impl Into<AnyTask>) -> Self {
        let task = task.into();
        let entry = Entry { id: "1-0".into(), fields: Fields::default(), deliveries: 1, has_waited: false };
        let batch = EntryBatch::new(&"test".into(), vec![entry], Duration::ZERO);
        let entry = FetchedEntry { batch, index: 0 };
        entry.begin(TaskRun::new(task.name(), Instant::now(), task.timeout()));
        let client = Client::for_test(Arc::default(), "test", &Settings::default(), Arc::default());
        let queue = task.queue().unwrap_or(client.queue_name()).into();
        let scope = Arc::new(TaskScope {
            queue,
            client,
            elector: None,
            interrupting: Arc::default(),
            interrupting_resumable: Arc::default(),
        });
        let workflow = RunWorkflow {
            test: Some(Box::default()),
            test_retries: task.retries(),
            ..RunWorkflow::default()
        };
        Self {
            entry,
            scope,
            headers: OnceLock::new(),
            workflow: workflow.into(),
            has_retry: task.retries() > 0,
        }
    }

    /// Adds a [header](Self::header).
    ///
    /// # Examples
    ///
    /// See [`client`](Self::client).
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let mut headers = self.headers.take().unwrap_or_default();
        headers.insert(name.into(), value.into());
        Self { headers: headers.into(), ..self }
    }

    /// Sets the [client](Self::client), usually to a [`TestClient`](super::TestClient) that the test checks afterwards.
    /// By default, dispatched tasks are accepted and never run.
    ///
    /// # Examples
    ///
    /// See [`client`](Self::client).
    #[must_use]
    pub fn with_client(mut self, client: &Client) -> Self {
        Arc::make_mut(&mut self.scope).client = client.clone();
        self
    }

    /// Sets the [queue](Self::queue), which defaults to the task's.
    #[must_use]
    pub fn with_queue(mut self, queue: &str) -> Self {
        Arc::make_mut(&mut self.scope).queue = queue.into();
        self
    }

    /// Sets the number of the [attempt](Self::attempt).
    ///
    /// # Examples
    ///
    /// See [`is_last_attempt`](Self::is_last_attempt).
    #[must_use]
    pub fn with_attempt(self, attempt: u32) -> Self {
        let has_retry = attempt <= self.workflow().test_retries;
        Self { has_retry, ..self }.with(|entry| entry.deliveries = attempt)
    }

    /// Sets the time at which a periodic task was [due](Self::due).
    ///
    /// # Examples
    ///
    /// See [`due`](Self::due).
    #[must_use]
    pub fn with_due(self, due: SystemTime) -> Self {
        let due = unix_ms(due).to_string();
        self.with(|entry| entry.fields = Fields::from_iter([(DUE_FIELD, due)]))
    }

    /// Cancels the task, so that it [should end](Self::is_cancelled).
    ///
    /// # Examples
    ///
    /// See [`for_test`](Self::for_test).
    #[must_use]
    pub fn with_cancellation(self) -> Self {
        self.entry.batch.cancel(&HashSet::from([self.id().to_owned()]));
        self
    }

    /// Gives the run its task's workflow tag, and what earlier runs have saved.
    pub(super) fn with_workflow(self, tag: &str, run: TestRun) -> Self {
        self.workflow().test = Some(Box::new(run));
        let headers = serde_json::json!({ Tag::HEADER: tag }).to_string();
        self.with(|entry| entry.fields.push(Entry::HEADERS_FIELD, headers))
    }

    pub(super) fn with_id(self, id: &str) -> Self {
        self.with(|entry| entry.id = id.into())
    }

    fn with(mut self, change: impl FnOnce(&mut Entry)) -> Self {
        let batch = Arc::get_mut(&mut self.entry.batch).expect("only this context has the entry");
        change(batch.entry_mut(0));
        self
    }
}
