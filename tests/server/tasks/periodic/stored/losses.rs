//! The log and a gauge show that stored schedules are lost.

use super::*;

/// Starts a leader, and waits until it has run a stored schedule.
fn lead(server: &Server, group: &str) -> TaskRunner {
    let (runner, runs) = Runs::start(TaskRunner::builder(server.url(), group), note());
    runner.client().set_schedule(note(), "ada", often("ada")).expect("it is set");
    runs.until("ada");
    runner
}

#[test]
#[ignore = "slow"]
fn each_lost_key_is_logged_once_and_a_removal_is_not() {
    in_own_process(|| {
        let warnings = warnings();
        let server = Server::start();
        let removed = lead(&server, "removed");
        removed.client().remove_schedule("ada").expect("an answer");

        let mut runners = Vec::new();
        let mut expected = Vec::new();
        for kind in ["schedules", "stored-schedules", "stored-due", "stored-names"] {
            runners.push(lead(&server, kind));
            let key = format!("{kind}:queue:{kind}:{kind}");
            assert_eq!(server.command(&["DEL", &key]).int(), 1);
            expected.push(format!("are damaged: {key:?}"));
        }

        for text in &expected {
            wait_until(|| !warnings.with(text).is_empty());
        }
        assert_eq!(warnings.with("the stored schedules of queue").len(), expected.len());
        assert_eq!(warnings.with("time zone"), [""; 0]);
    });
}

#[test]
#[ignore = "slow"]
fn a_flush_and_an_empty_restart_are_logged_once() {
    in_own_process(|| {
        let warnings = warnings();
        let [flushed, mut restarted] = [(); 2].map(|()| Server::start());
        let _runners = [lead(&flushed, "flushed"), lead(&restarted, "restarted")];
        flushed.command(&["FLUSHALL"]);
        restarted.restart();

        for group in ["restarted", "flushed"] {
            let text = format!("{group:?}: the stored schedules of queue \"queue\" are gone");
            wait_until(|| !warnings.with(&text).is_empty());
        }
        assert_eq!(warnings.with("the stored schedules of queue").len(), 2);
    });
}

#[test]
fn a_gauge_counts_them() {
    let server = Server::start();
    let runner = lead(&server, "shop");
    let count = || {
        let page = runner.metrics();
        let line = page.lines().find(|line| line.starts_with("taskrunner_queue_stored_schedules{"))?;
        line.rsplit(' ').next()?.parse::<f64>().ok()
    };
    assert_eq!(count(), Some(1.));
    runner.client().remove_schedule("ada").expect("an answer");
    assert_eq!(count(), Some(0.));
}
