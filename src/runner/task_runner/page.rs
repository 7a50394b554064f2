//! Writes metrics in the Prometheus text format.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::runner::model::{Stats, TaskState};
use crate::runner::worker::metrics::AtomicHistogram;

/// The collector's metrics, each with the group in its `name` label.
pub(super) fn render(group: &str, collector: impl Collector) -> String {
    let mut registry = Registry::with_labels([("name".into(), group.to_owned().into())].into_iter());
    registry.register_collector(Box::new(collector));
    let mut page = String::new();
    // Writing to a string cannot fail.
    prometheus_text::encode(&mut page, &registry).ok();
    page
}

type Labels<'a, const N: usize> = [(&'a str, &'a str); N];

/// Writes one metric at a time, with all its series.
pub(super) struct PageWriter<'a>(pub(super) DescriptorEncoder<'a>);

impl PageWriter<'_> {
    /// Writes the gauges of these queues. Those without stats could not be read.
    pub(super) fn queues<'a>(
        &mut self,
        names: impl Iterator<Item = &'a str>,
        stats: &[Stats],
    ) -> fmt::Result {
        let is_up = |name: &str| stats.iter().any(|stats| stats.queue == name);
        let up = names.map(|queue| ([("queue", queue)], is_up(queue).into()));
        self.gauges("taskrunner_queue_up", "Whether the queue could be read from Redis: 1 or 0.", up)?;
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
        self.gauges("taskrunner_queue_tasks", "Tasks by state.", depths)?;
        let limits = stats.iter().flat_map(|stats| {
            stats.limits.iter().map(|limit| {
                (
                    [("queue", &*stats.queue), ("task", &*limit.task), ("limit", limit.kind())],
                    limit.limited as f64,
                )
            })
        });
        self.gauges("taskrunner_queue_limited_tasks", "Tasks that each limit holds back.", limits)?;
        let mut gauge = |name, help, value: fn(&Stats) -> f64| {
            self.gauges(name, help, stats.iter().map(|stats| ([("queue", &*stats.queue)], value(stats))))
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

    pub(super) fn gauges<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        mut series: impl Iterator<Item = (Labels<'a, N>, f64)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        series.try_for_each(|(labels, value)| metric.encode_family(&labels)?.encode_gauge(&value))
    }

    /// The encoder appends `_total` to the name.
    pub(super) fn counters<'a, const N: usize>(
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

    pub(super) fn histograms<'a>(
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
