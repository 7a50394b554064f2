//! A task runner's Prometheus page.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::TaskRunner;
use super::page::PageWriter;
use crate::base::Instant;
use crate::runner::diagnosis::of_queue;
use crate::runner::diagnosis::outcomes::STUCK_AFTER;
use crate::runner::error::Error;
use crate::runner::model::{QueueSnapshots, relate_queues};
use crate::runner::worker::instance::Instance;

/// How many queues that only other processes name get series. Any producer can add a queue.
const MAX_OTHER_QUEUES: usize = 100;

/// # Metrics
impl TaskRunner {
    /// The metrics of this instance, its queues and its elector, in the Prometheus text format. The guide
    /// [lists them](crate::guide::monitoring#task-queues), and [`join_metrics`](crate::election::join_metrics) combines pages.
    ///
    /// Each call reads the queues from Redis, for at most two [call limits](crate::runner::Builder::call_limit) in total.
    /// If a queue cannot be read, its `taskrunner_queue_up` is 0, its other gauges are left out, and the error goes to
    /// the log and [`on_error`](crate::runner::Builder::on_error).
    ///
    /// # Examples
    ///
    /// See [`health`](Self::health).
    #[doc(alias = "prometheus")]
    #[must_use]
    pub fn metrics(&self) -> String {
        let (queues, group) = (self.read_queues(), &self.instance.store.keys.group);
        let leader = self.instance.elector.status().leader;
        let diagnose =
            |(name, read): (&String, _)| of_queue((group, leader.as_ref()), (name, read), STUCK_AFTER, false);

        let mut page = PageWriter::new(group);
        page.problems(&Vec::from_iter(queues.iter().flat_map(diagnose)));
        page.queues(&queues);
        self.write_workers(&mut page);
        self.write_tasks(&mut page);
        self.instance.elector.metrics() + &page.finish()
    }

    fn read_queues(&self) -> QueueSnapshots {
        let Instance { store, monitored, settings, exiting, .. } = &*self.instance;
        let deadline = Instant::now() + settings.call_limit * 2;
        let connect = || {
            // One of the client's connections, so that scrapes delay no heartbeat.
            let mut connection =
                store.client_connection(exiting, settings.call_limit, settings.max_connections);
            connection.set_deadline(deadline);
            connection
        };
        let mut queues = monitored.clone();
        let report = |error: &Error| self.instance.report_unless(exiting, error.clone());
        let read = match store.session(&mut connect()).registry().read().inspect_err(report) {
            Ok(registry) => {
                let registered = registry.queues().filter_map(|queue| store.sibling(&queue).ok());
                let others =
                    registered.filter(|queue| monitored.iter().all(|known| known.name != queue.name));
                queues.extend(others.take(MAX_OTHER_QUEUES).map(Arc::new));
                self.instance.call_in_isolation(&queues, &|queue| {
                    queue
                        .session(&mut connect())
                        .inspection()
                        .read_snapshot(&registry, None)
                        .inspect_err(report)
                })
            }
            Err(error) => vec![Err(error); queues.len()],
        };
        let mut queues = queues.iter().map(|queue| queue.name.to_string()).zip(read).collect();
        relate_queues(&mut queues);
        queues
    }

    fn write_workers(&self, page: &mut PageWriter) {
        let Instance { pool, queues, counters, .. } = &*self.instance;
        let mut gauge = |name, help, value| page.gauges(name, help, [([], value)].into_iter());
        gauge("taskrunner_workers", "The size of this instance's worker pool.", pool.target().into());
        gauge("taskrunner_workers_busy", "Workers that are running a task.", pool.busy().into());
        gauge(
            "taskrunner_workers_hung",
            "Busy workers whose task should have ended.",
            self.hung_workers().count as f64,
        );
        let queues = || queues.iter().map(|queue| [("queue", &*queue.store.name)]).zip(&counters.queues);
        let dead = queues().map(|(labels, counters)| (labels, counters.dead_letters.load(Ordering::Relaxed)));
        page.counters("taskrunner_dead_letters_total", "Tasks that became dead letters.", dead);
        let rejected = queues().map(|(labels, counters)| (labels, counters.rejected.load(Ordering::Relaxed)));
        page.counters(
            "taskrunner_rejected_deliveries_total",
            "Deliveries of unknown or unreadable tasks.",
            rejected,
        );
    }

    fn write_tasks(&self, page: &mut PageWriter) {
        let Instance { handlers, queues, .. } = &*self.instance;
        let mut tasks = Vec::new();
        for (name, handler) in handlers {
            for (queue, metrics) in handler.metrics.iter() {
                tasks.push(([("queue", &*queues[queue].store.name), ("task", &**name)], metrics));
            }
        }
        tasks.sort_by_key(|(labels, _)| *labels);
        let runs = tasks.iter().flat_map(|&([queue, task], metrics)| {
            metrics.outcomes().map(move |(outcome, count)| ([queue, task, ("outcome", outcome)], count))
        });
        page.counters("taskrunner_task_runs_total", "Finished runs by outcome.", runs);
        let durations = tasks.iter().map(|(labels, metrics)| (*labels, &metrics.duration));
        page.histograms("taskrunner_task_duration_seconds", "Run time, including middleware.", durations);
        let waits = tasks.iter().map(|(labels, metrics)| (*labels, &metrics.wait));
        page.histograms("taskrunner_task_wait_seconds", "Time in the queue before a run.", waits);
    }
}
