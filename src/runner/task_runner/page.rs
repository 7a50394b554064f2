//! Writes metrics in the Prometheus text format.

use std::collections::BTreeMap;

use crate::base::{MetricsText, escaped};
use crate::runner::diagnosis::Problem;
use crate::runner::model::{QueueSnapshots, Stats, TaskState};
use crate::runner::worker::running::metrics::AtomicHistogram;

type Labels<'a, const N: usize> = [(&'a str, &'a str); N];

/// Writes one metric at a time, with all its series. Each has the group in its `name` label.
pub(crate) struct PageWriter(MetricsText);

impl PageWriter {
    pub(crate) fn new(group: &str) -> Self {
        Self(MetricsText::new(group))
    }

    pub(crate) fn finish(self) -> String {
        self.0.text
    }

    /// Writes one series for each kind of problem that there is, and one that is always 0.
    pub(crate) fn problems(&mut self, problems: &[Problem]) {
        let mut counts = BTreeMap::from([([("queue", ""), ("kind", ""), ("severity", "")], 0.0)]);
        for Problem { queue, kind, severity, .. } in problems {
            let queue = queue.as_deref().unwrap_or_default();
            let labels = [("queue", queue), ("kind", kind.as_str()), ("severity", severity.as_str())];
            *counts.entry(labels).or_default() += 1.0;
        }
        self.gauges("taskrunner_problems", "Problems that need attention.", counts.into_iter());
    }

    pub(crate) fn queues(&mut self, queues: &QueueSnapshots) {
        let up = queues.iter().map(|(name, read)| ([("queue", &**name)], read.is_ok().into()));
        self.gauges("taskrunner_queue_up", "Whether the queue could be read from Redis: 1 or 0.", up);
        let limited_waits = queues.values().flatten().map(|queue| {
            ([("queue", &*queue.stats.queue)], queue.longest_limited_wait.unwrap_or_default().as_secs_f64())
        });
        let help = "Age of the oldest task that a limit holds back.";
        self.gauges("taskrunner_queue_longest_limited_wait_seconds", help, limited_waits);
        // A count that could not be read must not look like a loss.
        let stored = queues
            .values()
            .flatten()
            .filter(|queue| queue.error.is_none())
            .map(|queue| ([("queue", &*queue.stats.queue)], queue.details.stored_schedules.total as f64));
        self.gauges("taskrunner_queue_stored_schedules", "Stored schedules, including paused ones.", stored);
        let stats = Vec::from_iter(queues.values().flatten().map(|queue| &queue.stats));
        let depths = stats.iter().flat_map(|stats| {
            let states = [
                (TaskState::Waiting, stats.waiting),
                (TaskState::Limited, stats.limited),
                (TaskState::Running, stats.running),
                (TaskState::Unhandled, stats.unhandled),
                (TaskState::Delayed, stats.delayed),
                (TaskState::Failing, stats.failing),
                (TaskState::Dead, stats.dead_letters),
            ];
            states.map(|(state, count)| ([("queue", &*stats.queue), ("state", state.as_str())], count as f64))
        });
        self.gauges("taskrunner_queue_tasks", "Tasks by state.", depths);
        let limits = stats.iter().flat_map(|stats| {
            stats.limits.iter().map(|limit| {
                (
                    [("queue", &*stats.queue), ("task", &*limit.task), ("limit", limit.kind())],
                    limit.limited as f64,
                )
            })
        });
        self.gauges("taskrunner_queue_limited_tasks", "Tasks that each limit holds back.", limits);
        let mut gauge = |name, help, value: fn(&Stats) -> f64| {
            self.gauges(name, help, stats.iter().map(|stats| ([("queue", &*stats.queue)], value(stats))));
        };
        gauge("taskrunner_queue_paused", "Whether the queue is paused: 1 or 0.", |stats| {
            stats.is_paused.into()
        });
        gauge("taskrunner_queue_workers", "The group's workers that serve the queue.", |stats| {
            stats.queue_workers.into()
        });
        gauge(
            "taskrunner_queue_oldest_task_seconds",
            "Age of the oldest waiting, running or unhandled task.",
            |stats| stats.oldest.unwrap_or_default().as_secs_f64(),
        );
        gauge("taskrunner_queue_longest_wait_seconds", "Age of the oldest waiting task.", |stats| {
            stats.longest_wait.unwrap_or_default().as_secs_f64()
        });
        gauge("taskrunner_queue_predicted_wait_seconds", "How long a new task would wait.", |stats| {
            if stats.is_served() { stats.predicted_wait.as_secs_f64() } else { f64::INFINITY }
        });
    }

    pub(crate) fn gauges<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        series: impl Iterator<Item = (Labels<'a, N>, f64)>,
    ) {
        self.0.family(name, "gauge", help);
        for (labels, value) in series {
            let value = if value == f64::INFINITY { "+Inf".to_owned() } else { format!("{value:?}") };
            self.0.sample(name, &label_text(&labels), value);
        }
    }

    pub(super) fn counters<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        series: impl Iterator<Item = (Labels<'a, N>, u64)>,
    ) {
        self.0.family(name, "counter", help);
        for (labels, count) in series {
            self.0.sample(name, &label_text(&labels), count);
        }
    }

    pub(super) fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        series: impl Iterator<Item = (Labels<'a, 2>, &'a AtomicHistogram)>,
    ) {
        self.0.family(name, "histogram", help);
        for (labels, histogram) in series {
            let (sum, buckets) = (histogram.sum().as_secs_f64(), histogram.buckets());
            let count = buckets.iter().map(|(_, count)| count).sum();
            self.0.histogram_samples(name, &label_text(&labels), buckets.into_iter(), sum, count);
        }
    }
}

/// Each label after a comma.
fn label_text(labels: &[(&str, &str)]) -> String {
    labels.iter().map(|(name, value)| format!(",{name}=\"{}\"", escaped(value))).collect()
}
