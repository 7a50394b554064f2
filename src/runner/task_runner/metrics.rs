//! A task runner's Prometheus page.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::TaskRunner;
use crate::clock::Instant;
use crate::runner::model::{Stats, TaskState};
use crate::runner::store::QueueStore;
use crate::runner::worker::instance::Instance;
use crate::runner::worker::metrics::AtomicHistogram;

/// How many queues that only other processes name get series. Any producer can add a queue.
const MAX_OTHER_QUEUES: usize = 100;

impl TaskRunner {
    /// The metrics of this instance, its queues and its elector, in the Prometheus text format. The guide
    /// [lists them](crate::guide::queue_monitoring), and [`join_metrics`](crate::election::join_metrics) combines pages.
    ///
    /// Each call reads the queues from Redis, for at most two [call limits](crate::runner::Builder::call_limit) in total.
    /// If a queue cannot be read, its `taskrunner_queue_up` is 0, its other gauges are left out, and the error goes to
    /// the log and [`on_error`](crate::runner::Builder::on_error).
    #[must_use]
    pub fn metrics(&self) -> String {
        let group = ("name".into(), self.instance.store.keys.group.clone().into());
        let mut registry = Registry::with_labels([group].into_iter());
        let (queues, stats) = self.read_queues();
        registry.register_collector(Box::new(Scrape {
            instance: Arc::clone(&self.instance),
            queues,
            stats,
            hung: self.hung_workers().count,
        }));
        let mut page = self.instance.elector.metrics();
        // Writing to a string cannot fail.
        prometheus_text::encode(&mut page, &registry).ok();
        page
    }

    /// The queues to report, and the stats of those that can be read.
    fn read_queues(&self) -> (Vec<Arc<QueueStore>>, Vec<Stats>) {
        let Instance { store, monitored, settings, ending, .. } = &*self.instance;
        let deadline = Instant::now() + settings.call_limit * 2;
        let connect = || {
            // One of the client's connections, so that scrapes delay no heartbeat.
            let mut connection =
                store.client_connection(ending, settings.call_limit, settings.max_connections);
            connection.set_deadline(deadline);
            connection
        };
        let (mut queues, report) = (monitored.clone(), |error| self.instance.report_unless(ending, error));
        let Ok(registry) = store.read_registry(&mut connect()).map_err(report) else {
            return (queues, Vec::new());
        };
        let registered = registry.queues().filter_map(|queue| store.sibling(&queue).ok());
        let others = registered.filter(|queue| monitored.iter().all(|known| known.name != queue.name));
        queues.extend(others.take(MAX_OTHER_QUEUES).map(Arc::new));
        let stats = self.instance.call_each(&queues, &|queue| {
            queue.read_stats(&mut connect(), &registry, None).map_err(report).ok()
        });
        (queues, stats.into_iter().flatten().collect())
    }
}

/// The sources of one page.
struct Scrape {
    instance: Arc<Instance>,
    queues: Vec<Arc<QueueStore>>,
    stats: Vec<Stats>,
    hung: usize,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = PageWriter(encoder);
        self.write_queues(&mut page)?;
        self.write_workers(&mut page)?;
        self.write_tasks(&mut page)
    }
}

impl Scrape {
    fn write_queues(&self, page: &mut PageWriter<'_>) -> fmt::Result {
        let is_up = |name: &str| self.stats.iter().any(|stats| stats.queue == name);
        let up = self.queues.iter().map(|queue| ([("queue", &*queue.name)], is_up(&queue.name).into()));
        page.gauges("taskrunner_queue_up", "Whether the queue could be read from Redis: 1 or 0.", up)?;
        let depths = self.stats.iter().flat_map(|stats| {
            let states = [
                (TaskState::Waiting, stats.waiting),
                (TaskState::Running, stats.running),
                (TaskState::Unhandled, stats.unhandled),
                (TaskState::Delayed, stats.delayed),
                (TaskState::Failing, stats.failing),
                (TaskState::Dead, stats.dead_letters),
            ];
            states.map(|(state, count)| ([("queue", &*stats.queue), ("state", state.as_str())], count as f64))
        });
        page.gauges("taskrunner_queue_tasks", "Tasks by state.", depths)?;
        let mut gauge = |name, help, value: fn(&Stats) -> f64| {
            page.gauges(name, help, self.stats.iter().map(|stats| ([("queue", &*stats.queue)], value(stats))))
        };
        gauge("taskrunner_queue_paused", "Whether the queue is paused: 1 or 0.", |stats| {
            stats.is_paused.into()
        })?;
        gauge("taskrunner_queue_workers", "The group's workers that serve the queue.", |stats| {
            stats.queue_workers.into()
        })?;
        gauge(
            "taskrunner_queue_oldest_task_seconds",
            "Age of the oldest waiting, running or unhandled task.",
            |stats| stats.oldest.unwrap_or_default().as_secs_f64(),
        )?;
        gauge("taskrunner_queue_longest_wait_seconds", "Age of the oldest waiting task.", |stats| {
            stats.longest_wait.unwrap_or_default().as_secs_f64()
        })?;
        gauge("taskrunner_queue_predicted_wait_seconds", "How long a new task would wait.", |stats| {
            if stats.is_served() { stats.predicted_wait.as_secs_f64() } else { f64::INFINITY }
        })
    }

    fn write_workers(&self, page: &mut PageWriter<'_>) -> fmt::Result {
        let Instance { pool, queues, counters, .. } = &*self.instance;
        let mut gauge = |name, help, value| page.gauges(name, help, [([], value)].into_iter());
        gauge("taskrunner_workers", "The size of this instance's worker pool.", pool.target().into())?;
        gauge("taskrunner_workers_busy", "Workers that are running a task.", pool.busy().into())?;
        gauge("taskrunner_workers_hung", "Busy workers whose task should have ended.", self.hung as f64)?;
        let queues = || queues.iter().map(|queue| [("queue", &*queue.store.name)]).zip(&counters.queues);
        let dead = queues().map(|(labels, counters)| (labels, counters.dead_letters.load(Ordering::Relaxed)));
        page.counters("taskrunner_dead_letters", "Tasks that became dead letters.", dead)?;
        let rejected = queues().map(|(labels, counters)| (labels, counters.rejected.load(Ordering::Relaxed)));
        page.counters(
            "taskrunner_rejected_deliveries",
            "Deliveries of unknown or unreadable tasks.",
            rejected,
        )
    }

    fn write_tasks(&self, page: &mut PageWriter<'_>) -> fmt::Result {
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
        page.counters("taskrunner_task_runs", "Finished runs by outcome.", runs)?;
        let durations = tasks.iter().map(|(labels, metrics)| (*labels, &metrics.duration));
        page.histograms("taskrunner_task_duration_seconds", "Run time, including middleware.", durations)?;
        let waits = tasks.iter().map(|(labels, metrics)| (*labels, &metrics.wait));
        page.histograms("taskrunner_task_wait_seconds", "Time in the queue before a run.", waits)
    }
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scrape").field("stats", &self.stats).finish_non_exhaustive()
    }
}

type Labels<'a, const N: usize> = [(&'a str, &'a str); N];

/// Writes one metric at a time, with all its series.
struct PageWriter<'a>(DescriptorEncoder<'a>);

impl PageWriter<'_> {
    fn gauges<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        mut series: impl Iterator<Item = (Labels<'a, N>, f64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        series.try_for_each(|(labels, value)| metric.encode_family(&labels)?.encode_gauge(&value))
    }

    /// The encoder appends `_total` to the name.
    fn counters<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        mut series: impl Iterator<Item = (Labels<'a, N>, u64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        series.try_for_each(|(labels, count)| {
            metric.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)
        })
    }

    fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        mut series: impl Iterator<Item = (Labels<'a, 2>, &'a AtomicHistogram)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        series.try_for_each(|(labels, histogram)| {
            let (sum, buckets) = (histogram.sum().as_secs_f64(), histogram.buckets());
            let count = buckets.iter().map(|(_, count)| count).sum();
            metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
        })
    }
}
