//! How the queue's messages name tasks and queues, and the words by which others recognize those messages.

use crate::base::text::{excerpt, shell_option};

/// How the error of a payload that does not fit its handler begins.
pub(crate) const UNREADABLE_PAYLOAD: &str = "could not read the payload";

/// How the error of a task without a handler ends.
pub(crate) const NOT_REGISTERED: &str = "which is not registered on this instance";

/// What follows the name of an attempt that an error kept from starting.
pub(crate) const COULD_NOT_START: &str = "could not start: ";

/// In the cause of a problem, only a task's error follows these words.
pub(crate) const BEFORE_ERROR: &str = " died of an error other than the latest: ";

/// Anybody can write a task's name into a stream, at any length.
pub(crate) fn task_name(name: Option<&str>) -> String {
    excerpt(name.filter(|name| !name.is_empty()).unwrap_or("(unreadable)"), 200)
}

/// An error without the runner's introduction, as in `task "mail" (1-0 in queue "queue", attempt 2) failed: `.
pub(crate) fn cause(error: &str) -> &str {
    let rest = || Some(error.strip_prefix("task \"")?.split_once(", attempt ")?.1.split_once(") ")?.1);
    rest().map_or(error, |rest| rest.strip_prefix("failed: ").unwrap_or(rest))
}

/// The options that select a queue by its name. `--queue a:b` alone would select the stream `GROUP:a:b`.
pub(crate) fn queue_options(queue: &str) -> String {
    match queue.rsplit_once(':') {
        Some((prefix, name)) => format!("{} {}", shell_option("prefix", prefix), shell_option("queue", name)),
        None => shell_option("queue", queue),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_with_a_prefix_takes_two_options() {
        assert_eq!(queue_options("a b:-it's; $(x)"), r"--prefix 'a b' --queue='-it'\''s; $(x)'");
    }
}
