//! Which options of a task are lost when another task of the same name is used in its place.
//!
//! Each function returns the setters' names, for an error. Closures cannot be compared, so any two count as equal.

use super::{AnyTask, DEFAULT_RETRIES};

impl AnyTask {
    /// Whether it is only a name, which declares nothing.
    pub(crate) fn is_bare(&self) -> bool {
        let Self {
            queue,
            retries,
            result_kept_for,
            backoff,
            timeout,
            reservation_timeout,
            unique,
            limits,
            ..
        } = self;
        let is_set = [
            queue.is_some(),
            retries.is_some(),
            result_kept_for.is_some(),
            backoff.is_some(),
            timeout.is_some(),
            unique.is_some(),
        ];
        !is_set.contains(&true) && reservation_timeout.is_zero() && limits.is_empty()
    }

    /// The options that a schedule applies, and that `used` lacks or sets differently.
    pub(crate) fn schedule_options_lost_to(&self, used: &Self, default_queue: &str) -> Vec<&'static str> {
        let uniqueness =
            |task: &Self| task.unique.as_ref().map(|unique| (unique.lasts, unique.key.is_some()));
        let reservation = self.reservation_timeout;
        lost([
            ("queue", self.queue().is_some_and(|queue| queue != used.queue().unwrap_or(default_queue))),
            (self.unique_setter(), self.is_unique() && uniqueness(self) != uniqueness(used)),
            ("reservation_timeout", !reservation.is_zero() && reservation != used.reservation_timeout),
        ])
    }

    /// The options that a worker applies, and that `used` lacks or sets differently.
    pub(crate) fn worker_options_lost_to(&self, used: &Self) -> Vec<&'static str> {
        let mut setters = lost([
            ("retries", self.retries() != DEFAULT_RETRIES && self.retries() != used.retries()),
            ("backoff", self.backoff.is_some() && used.backoff.is_none()),
            ("timeout", self.timeout.is_some() && self.timeout != used.timeout),
        ]);
        setters.extend(self.limits.lost_to(&used.limits));
        setters
    }

    fn unique_setter(&self) -> &'static str {
        if self.has_key_closure() { "unique_by" } else { "unique" }
    }
}

/// Lists setters as in `queue() and unique()`. `None` if there are none.
pub(crate) fn list_setters(setters: &[&str]) -> Option<String> {
    (!setters.is_empty()).then(|| format!("{}()", setters.join("() and ")))
}

fn lost(setters: impl IntoIterator<Item = (&'static str, bool)>) -> Vec<&'static str> {
    setters.into_iter().filter_map(|(setter, is_lost)| is_lost.then_some(setter)).collect()
}
