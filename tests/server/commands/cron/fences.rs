//! A fence may be why a run has failed, so the next run gets a new token.

use taskrunner::election::RunOutcome::{Failed, Skipped, Succeeded};

use super::*;

/// Fails if the file `fence` has a larger token.
const FENCED: &str = "test $TASKRUNNER_TOKEN -ge $(cat fence)";
/// An hour of tokens, so the clock does not catch up during a test.
const HOUR: u64 = 3_600_000_000;

/// Starts a machine whose `--wait` outlasts the test, so no run may have to wait for that.
fn start(job: &JobFixture, name: &str, flags: &[&str]) -> Process {
    let usual = job.command(name, flags);
    let words = usual.get_args().map(|word| word.to_str().expect("UTF-8"));
    let mut args = Vec::from_iter(words.skip_while(|word| !["run", "cron"].contains(word)));
    let wait = args.iter().position(|arg| *arg == "--wait").expect("the fixture sets it");
    args[wait + 1] = "1h";
    Process::capture(&mut job.fleet.command(&args))
}

/// Waits until this many runs have this outcome, and returns the whole history.
#[track_caller]
fn wait_for(job: &JobFixture, count: usize, outcome: RunOutcome) -> Vec<RunRecord> {
    eventually(CAP, || {
        let runs = job.fleet.runs(job.group);
        if runs.iter().filter(|run| run.outcome == outcome).count() >= count { Ok(runs) } else { Err(runs) }
    })
}

#[track_caller]
fn assert_tokens_grow(runs: &[RunRecord]) {
    let tokens = Vec::from_iter(runs.iter().filter(|run| run.outcome == Failed).map(|run| run.token));
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn a_frequent_job_on_a_lone_machine_passes_a_fence_that_was_ahead() {
    in_both_modes(|mode| {
        let script = format!("test -e fence || echo $((TASKRUNNER_TOKEN + 1)) > fence; {FENCED}");
        let job = JobFixture::every("300ms", mode, "missed=all", &script);
        let _machine = start(&job, "first", &[]);
        let runs = wait_for(&job, 2, Succeeded);
        assert_eq!([runs[0].outcome, runs[1].outcome], [Failed, Succeeded]);
        assert_eq!(runs[1].token, runs[2].token, "a success keeps its term");
    });
}

#[test]
#[ignore = "slow"]
fn a_prompt_retry_on_a_lone_machine_gets_a_new_token() {
    in_both_modes(|mode| {
        let job = JobFixture::every("1s", mode, "retries=2 retry-delay=50ms", "exit 2");
        let _machine = start(&job, "first", &[]);
        assert_tokens_grow(&wait_for(&job, 3, Failed));
    });
}

#[test]
#[ignore = "slow"]
fn a_job_that_a_fence_rejects_everywhere_is_one_problem_until_an_operator_sets_the_floor() {
    in_both_modes(|mode| {
        let job = JobFixture::every("200ms", mode, "", FENCED);
        let now: u64 = micros(SystemTime::now()).parse().expect("a number");
        let highest = (now + HOUR).to_string();
        job.fleet.write("fence", &highest);
        let _machines = ["first", "second"].map(|name| start(&job, name, &[]));
        // Ten failed terms would be a problem of their own.
        assert_tokens_grow(&wait_for(&job, 11, Failed));
        let problems = job.fleet.exits(&["problems", "--format", "json"], 3);
        let of_groups = Vec::from_iter(problems.lines().filter(|line| !line.contains(r#""kind":"server""#)));
        assert!(matches!(of_groups[..], [only] if only.contains("job_failed")), "{problems}");

        job.fleet.server.command(&["HSET", &job.key(), "floor", &highest]);
        wait_for(&job, 1, Succeeded);
    });
}

#[test]
#[ignore = "slow"]
fn a_due_time_between_a_failed_term_and_the_next_is_not_skipped() {
    // The interval is so short that a due time falls in many restarts of the term.
    let job = JobFixture::every("10ms", Mode::Cron, "missed=skip", "sleep 0.02; exit 2");
    let _machine = start(&job, "first", &[]);
    let runs = wait_for(&job, 8, Failed);
    assert_tokens_grow(&runs);
    // The old term skips the times that passed during its run. The new one must begin with a run.
    for entries in runs.windows(2).filter(|entries| entries[0].token != entries[1].token) {
        let has_stalled = entries[1].started_at >= entries[0].started_at + Duration::from_secs(5);
        assert!(has_stalled || entries[1].outcome != Skipped, "{entries:?}");
    }
}

/// A release soon after a restart of Redis would park the lease, and the healthy runs that follow would be lost.
#[test]
#[ignore = "slow"]
fn a_strict_job_keeps_its_term_after_one_failure_but_not_for_good() {
    let job = JobFixture::every("500ms", Mode::Cron, "", "exit 2");
    let _machine = start(&job, "first", &["--strict", "0", "--ttl", "3s"]);
    let runs = wait_for(&job, 2, Failed);
    assert_eq!(runs[0].token, runs[1].token);
    wait_until(|| job.fleet.runs(job.group).iter().any(|run| run.token > runs[0].token));
}
