//! A task queue with markup in every name, payload, header and error, and a dashboard for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::dashboard::Dashboard;
use harness::{CAP, Server, eventually};
use taskrunner::runner::{Builder, Context, Queue, Schedule, Stats, Task, TaskRunner};

use crate::marked;

pub(crate) const YEAR: Duration = Duration::from_secs(365 * 86400);

/// Until the shop is repaired, `mail` and `sync` fail with their payload as the error. Only `sync` is retried. `export`
/// runs until it is cancelled.
pub(crate) struct Shop {
    pub(crate) runner: TaskRunner,
    pub(crate) dashboard: Dashboard,
    is_repaired: Arc<AtomicBool>,
    succeeded: Receiver<String>,
    pub(crate) server: Server,
}

impl Shop {
    pub(crate) fn start() -> Self {
        Self::with(None, &["--allow-changes"], |builder| builder)
    }

    pub(crate) fn with(
        password: Option<&str>,
        args: &[&str],
        extend: impl FnOnce(Builder) -> Builder,
    ) -> Self {
        let (server, is_repaired, (sender, succeeded)) =
            (Server::start(), Arc::<AtomicBool>::default(), unbounded());
        let works = Arc::clone(&is_repaired);
        let run = move |_: &Context, payload: String| match works.load(Ordering::SeqCst) {
            true => sender.send(payload).map_err(|error| error.to_string()),
            false => Err(payload),
        };
        let builder = TaskRunner::builder(server.url(), marked("shop"))
            .queue(Queue::named(marked("orders")))
            .host(marked("host"))
            .workers(4)
            .interrupt_after(Duration::from_millis(1))
            .task(Task::new(marked("mail")).retries(0), run.clone())
            .task(Task::new(marked("sync")).retries(5).backoff(|_| 100 * CAP), run)
            .task(Task::new(marked("export")), |context: &Context, _: String| context.sleep(100 * CAP))
            .periodic(
                marked("mail").as_str(),
                &marked("digest"),
                Schedule::every(YEAR).name(marked("yearly")),
            );
        let runner = extend(builder).start().expect("it starts");
        let dashboard = Dashboard::start(&server.url(), password, args);
        eventually(CAP, || runner.client().schedules().expect("schedules").pop().ok_or("no schedule"));
        let shop = Self { runner, dashboard, is_repaired, succeeded, server };
        shop.wait_until(|stats| stats.leader.is_some() && stats.queue_workers > 0);
        shop
    }

    pub(crate) fn queue_url(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("group", &marked("shop")).append_pair("queue", &marked("orders"));
        self.dashboard.link(&format!("queue?{}", query.finish()))
    }

    /// Returns the task's id.
    pub(crate) fn dispatch(&self, task: &str, payload: &str) -> String {
        let client = self.runner.client();
        let sent =
            client.prepare(&marked(task)).header(marked("trace"), marked("span")).send(&marked(payload));
        sent.expect("it is sent").id().to_owned()
    }

    pub(crate) fn repair(&self) {
        self.is_repaired.store(true, Ordering::SeqCst);
    }

    #[track_caller]
    pub(crate) fn succeeds(&self, payload: &str) {
        assert_eq!(self.succeeded.recv_timeout(CAP), Ok(marked(payload)));
    }

    #[track_caller]
    pub(crate) fn wait_until(&self, condition: impl Fn(&Stats) -> bool) {
        eventually(CAP, || {
            let stats = self.runner.client().stats().expect("stats");
            condition(&stats).then_some(()).ok_or(format!("{stats:?}"))
        });
    }
}
