//! Only progress that changes excuses a run beyond `hung_after`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use harness::{CAP, Server, eventually, wait_until};
use taskrunner::runner::{Context, Error, Task, TaskRunner};

const SECOND: Duration = Duration::from_secs(1);
const STUCK: [&str; 2] = ["critical stalled", "warning hung"];
/// The other task does wait for longer than a second.
const MOVING: [&str; 2] = ["warning backlog", "warning hung"];

/// A group whose only worker is in an endless run of a task that is usually quick, while another task waits.
struct Export {
    runner: TaskRunner,
    _server: Server,
}

impl Export {
    /// The run keeps calling `report` with a number that increases.
    fn start(
        task: &Task<bool>,
        hung_after: Duration,
        report: impl Fn(&Context, u64) -> Result<(), Error> + Send + Sync + 'static,
    ) -> Self {
        let server = Server::with(&["--appendonly", "yes", "--appendfsync", "no"]);
        let export = move |context: &Context, is_endless: bool| {
            for step in (0..).take_while(|_| is_endless) {
                report(context, step)?;
                context.sleep(SECOND / 10)?;
            }
            context.sleep(SECOND / 20)
        };
        let builder = TaskRunner::builder(server.url(), "shop").workers(1).call_limit(CAP);
        let builder = builder.hung_after(hung_after).interrupt_after(Duration::from_millis(1));
        let runner = builder.task(task, export).start().expect("it starts");

        for is_endless in [false, true, false] {
            task.dispatch(runner.client(), &is_endless).expect("an id");
        }
        Self { runner, _server: server }
    }

    fn past_hung_after(report: impl Fn(&Context, u64) -> Result<(), Error> + Send + Sync + 'static) -> Self {
        Self::start(&Task::new("export"), 2 * SECOND, report)
    }

    fn problems(&self, stuck_after: Duration) -> Vec<String> {
        let snapshot = self.runner.client().inspector().snapshot().expect("a snapshot");
        let problems = snapshot.stuck_after(stuck_after).problems();
        problems.iter().map(|problem| format!("{} {}", problem.severity, problem.kind)).collect()
    }

    #[track_caller]
    fn comes_to_report(&self, stuck_after: Duration, expected: &[&str]) {
        eventually(CAP, || {
            std::thread::sleep(SECOND / 10);
            let problems = self.problems(stuck_after);
            if problems == expected { Ok(()) } else { Err(problems) }
        });
    }

    /// From then on, only its progress excuses the run.
    fn wait_until_stalled(&self) {
        wait_until(|| self.runner.client().stats().expect("stats").is_stalled());
    }
}

#[test]
#[ignore = "slow"]
fn a_hung_run_that_repeats_its_progress_and_checkpoint_is_critical() {
    let export = Export::past_hung_after(|context, _| {
        context.report_progress(3, 10)?;
        context.save_checkpoint("page 3")
    });
    export.comes_to_report(60 * SECOND, &STUCK);
}

#[test]
#[ignore = "slow"]
fn a_hung_run_whose_progress_or_checkpoint_changes_stalls_nothing() {
    let exports = [
        Export::past_hung_after(|context, step| {
            context.report_progress(step / 5, 0)?;
            context.save_checkpoint("page 3")
        }),
        Export::past_hung_after(|context, step| {
            context.report_progress(3, 10)?;
            context.save_checkpoint(&step)
        }),
    ];
    for export in &exports {
        export.wait_until_stalled();
        assert_eq!(export.problems(SECOND), MOVING);
    }
}

#[test]
#[ignore = "slow"]
fn a_hung_run_is_critical_whenever_its_progress_stands_still() {
    let (is_moving, done) = (Arc::new(AtomicBool::new(false)), AtomicU64::new(3));
    let moves = Arc::clone(&is_moving);
    let export = Export::past_hung_after(move |context, _| {
        context.report_progress(done.fetch_add(moves.load(Ordering::SeqCst).into(), Ordering::SeqCst), 0)
    });
    for (moves, expected) in [(false, &STUCK[..]), (true, &MOVING), (false, &STUCK)] {
        is_moving.store(moves, Ordering::SeqCst);
        export.comes_to_report(SECOND, expected);
    }
}

#[test]
#[ignore = "slow"]
fn a_run_that_repeats_its_progress_blocks_nothing_before_hung_after() {
    let task = Task::new("export").concurrency(1);
    let export = Export::start(&task, 600 * SECOND, |context, _| context.report_progress(1, 0));
    wait_until(|| export.runner.client().stats().expect("stats").stalled >= Some(10 * SECOND));
    assert_eq!(export.problems(SECOND), [""; 0]);
}
