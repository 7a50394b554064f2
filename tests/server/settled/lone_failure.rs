//! One task fails all its attempts, and no other of its name follows. It may have a bad payload, or be a broken nightly task.

use std::time::Duration;

use harness::{CAP, Server, eventually, wait_until};
use taskrunner::runner::{Context, Problem, ProblemKind, Severity, Task, TaskRunner};

const ONE_TASK: &str = "the attempts of one task";

/// A group whose task `report` has ten attempts. Its payload says whether it succeeds.
struct Reports {
    runner: TaskRunner,
    _server: Server,
}

impl Reports {
    fn after_one_dead_letter() -> Self {
        let server = Server::start();
        let task = Task::new("report").retries(9).backoff(|_| Duration::from_millis(1));
        let run = |_: &Context, succeeds: bool| if succeeds { Ok(()) } else { Err("no such customer") };
        let runner = TaskRunner::builder(server.url(), "shop").call_limit(CAP).task(task, run);
        let reports = Self { runner: runner.start().expect("it starts"), _server: server };

        reports.dispatch(false);
        assert_eq!(reports.fails_with(ONE_TASK).severity, Severity::Critical);
        reports
    }

    fn dispatch(&self, succeeds: bool) {
        self.runner.dispatch("report", &succeeds).expect("an id");
    }

    fn problem(&self, kind: ProblemKind) -> Option<Problem> {
        let snapshot = eventually(CAP, || self.runner.client().inspector().snapshot());
        let problems = snapshot.stuck_after(Duration::from_secs(1)).problems();
        problems.into_iter().find(|problem| problem.kind == kind)
    }

    #[track_caller]
    fn fails_with(&self, cause: &str) -> Problem {
        eventually(CAP, || match self.problem(ProblemKind::Failing) {
            Some(problem) if problem.cause.contains(cause) => Ok(problem),
            other => Err(Box::new(other)),
        })
    }
}

#[test]
#[ignore = "slow"]
fn one_bad_payload_counts_as_failing_until_another_task_of_its_name_succeeds() {
    let reports = Reports::after_one_dead_letter();
    reports.dispatch(true);
    wait_until(|| reports.problem(ProblemKind::Failing).is_none());
    assert_eq!(reports.problem(ProblemKind::DeadLetters).map(|it| it.severity), Some(Severity::Warning));
}

#[test]
#[ignore = "slow"]
fn a_broken_nightly_task_is_failing_from_its_first_night_and_its_payload_is_not_blamed_after_the_second() {
    let reports = Reports::after_one_dead_letter();
    reports.dispatch(false);
    let problem = reports.fails_with("20 of 20 runs failed");
    assert_eq!(problem.severity, Severity::Critical);
    assert!(!problem.cause.contains(ONE_TASK), "{problem:?}");
}
