//! Task queues.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{NOTHING, ago, group, problems, stopped, verdicts};
use crate::base::unix_ms;
use crate::election::GroupKind;
use crate::monitor::snapshot::GroupSnapshot;
use crate::records::FailedTerms;
use crate::runner::ProblemKind;
use crate::runner::model::{
    BatchInfo, DeadLetter, ErrorCounts, HistoryPoint, Holder, IdleBatch, LimitInfo, Line, LongRun,
    NewDeadLetters, Outage, QueueDetails, QueueHistory, QueueSnapshot, RunReport, ScheduleInfo, Stats,
    Streak, TaskHistory, TaskInfo, TaskState, TaskStreaks, Wait, WaitReason,
};
use crate::runner::text::{NOT_REGISTERED, UNREADABLE_PAYLOAD};
use crate::schedule::Missed;

const SECOND: Duration = Duration::from_secs(1);

/// An empty queue with one worker.
pub(super) fn idle() -> QueueSnapshot {
    let stats = Stats {
        queue: "queue".to_owned(),
        is_paused: false,
        paused_since: None,
        has_group: true,
        length: 0,
        length_is_estimate: false,
        pending: 0,
        running: 0,
        waiting: 0,
        longest_wait: None,
        unattended: None,
        unhandled: 0,
        failing: 0,
        limited: 0,
        limits: Vec::new(),
        outbox: 0,
        oldest: None,
        delayed: 0,
        next_due: None,
        dead_letters: 0,
        last_dead_letter: None,
        instances: 1,
        workers: 1,
        queue_workers: 1,
        stalled: None,
        leader: None,
        average: 2 * SECOND,
        predicted_wait: Duration::ZERO,
        load: Default::default(),
        timings: BTreeMap::new(),
    };
    let details = QueueDetails { now: Some(ago(0)), ..QueueDetails::default() };
    QueueSnapshot { stats, longest_limited_wait: None, details, error: None }
}

pub(super) fn shop(queue: QueueSnapshot) -> GroupSnapshot {
    GroupSnapshot { queues: [("queue".to_owned(), Ok(queue))].into(), ..group(GroupKind::Queue) }
}

fn judge(queue: QueueSnapshot) -> Vec<String> {
    verdicts(shop(queue))
}

/// A task `export` that was dispatched this many seconds ago.
fn task(state: TaskState, seconds: u64) -> TaskInfo {
    TaskInfo {
        queue: "queue".to_owned(),
        id: format!("{}-0", unix_ms(ago(seconds))),
        state,
        task: Some("export".to_owned()),
        payload: None,
        headers: BTreeMap::new(),
        idempotency_key: None,
        expires_at: None,
        attempts: 1,
        error: None,
        since: Some(ago(seconds)),
        due: None,
        host: None,
        started: None,
        dead_letter_id: None,
        limit: None,
        limit_key: None,
        waits_for: None,
        batch: None,
        progress: None,
        checkpoint: None,
        crashes: 0,
        crashed_on: Vec::new(),
    }
}

/// The same, after an instance has fetched it.
fn wait(reason: WaitReason, seconds: u64) -> Wait {
    let TaskInfo { id, since, .. } = task(TaskState::Failing, seconds);
    Wait { task: "export".to_owned(), id, since, reason, error: String::new() }
}

/// A run of this many seconds, under the default `hung_after`. Its task's longest success took `usual` seconds.
pub(super) fn run(seconds: u64, usual: Option<u32>) -> LongRun {
    let report = RunReport {
        id: "1-0".to_owned(),
        task: "export".to_owned(),
        age_ms: seconds * 1000,
        has_timeout: false,
        is_cancelled: false,
        is_hung: seconds > 600,
        unchanged_ms: None,
    };
    let usual = usual.map(|longest| TaskHistory { longest: longest * SECOND, ..TaskHistory::default() });
    LongRun { report, host: "web-1".to_owned(), started: ago(seconds), progressed_at: None, usual }
}

fn running(run: LongRun) -> QueueSnapshot {
    let mut queue = idle();
    queue.details.runs.push(run);
    queue
}

/// Tasks have waited for 30 s behind this run.
fn behind_worker(run: LongRun) -> QueueSnapshot {
    let mut queue = running(run);
    queue.stats.waiting = 9;
    queue.stats.longest_wait = Some(30 * SECOND);
    queue.stats.stalled = Some(30 * SECOND);
    queue
}

/// Adds a key whose tasks have waited for an hour behind the task `1-0`.
fn add_line(queue: &mut QueueSnapshot, backoff: Option<Duration>) {
    let limit = LimitInfo {
        task: "export".to_owned(),
        per_key: true,
        count: 1,
        period: None,
        burst: None,
        coalesces: false,
        is_lock: false,
        debounce: None,
        limited: 50,
        admitted: 1,
        declared_at: ago(1),
    };
    let holder = Holder { id: "1-0".to_owned(), backoff: backoff.map(|time| ago(0)..ago(0) + time) };
    queue.stats.limited = 50;
    queue.stats.limits = vec![limit.clone()];
    queue.details.lines.push(Line {
        limit,
        since: ago(3600),
        admitted: 1,
        holders: vec![holder],
        held_until: None,
    });
}

fn behind_limit(run: LongRun) -> QueueSnapshot {
    let mut queue = running(run);
    add_line(&mut queue, None);
    queue
}

/// A task `mail` that has just been given up.
pub(super) fn dead_letter(error: &str) -> NewDeadLetters {
    let latest = DeadLetter {
        id: "1-0".to_owned(),
        failed_at: Some(ago(0)),
        task_id: None,
        task: Some("mail".to_owned()),
        attempts: None,
        error: Some(error.to_owned()),
        payload: None,
        message: None,
    };
    NewDeadLetters {
        latest,
        batch: None,
        since: None,
        are_several: false,
        errors: ErrorCounts::default(),
        outage: None,
    }
}

fn history(depths: &[u64], tasks: Vec<TaskHistory>) -> QueueHistory {
    let point = |&depth| HistoryPoint { start: ago(360), succeeded: None, failed: None, depth: Some(depth) };
    QueueHistory { step: 60 * SECOND, points: depths.iter().map(point).collect(), tasks }
}

#[test]
fn old_tasks_have_no_workers_only_once_a_deploy_would_have_started_some() {
    let mut queue = idle();
    queue.stats.instances = 0;
    queue.stats.queue_workers = 0;
    queue.stats.length = 1;
    queue.stats.oldest = Some(30 * SECOND);
    assert_eq!(verdicts(stopped(shop(queue.clone()), 10)), ["critical no_leader", "critical no_workers"]);
    let mut group = stopped(shop(queue), 9);
    assert_eq!(verdicts(group.clone()), NOTHING);

    let restarts = FailedTerms {
        count: 5,
        first: ago(35),
        last: ago(10),
        lasted: SECOND,
        errors: Vec::new(),
        leader_since: None,
    };
    group.status.unstable_terms = Some(restarts);
    assert_eq!(
        verdicts(group),
        ["critical no_workers", "warning failing: history"],
        "a restart loop is no deploy"
    );
}

#[test]
fn a_queue_has_no_workers_since_the_last_sign_of_one() {
    let mut queue = idle();
    queue.stats.instances = 0;
    queue.stats.queue_workers = 0;
    queue.stats.length = 1;
    queue.stats.oldest = Some(600 * SECOND);
    let since = |group| {
        let problems = problems(group);
        problems.into_iter().find(|it| it.kind == ProblemKind::NoWorkers).and_then(|it| it.since)
    };
    assert_eq!(since(shop(queue.clone())), Some(ago(600)), "it never had any");
    assert_eq!(since(stopped(shop(queue.clone()), 40)), Some(ago(40)), "the last leader has stopped");

    let mut runs = history(&[1], Vec::new());
    runs.points[0].succeeded = Some(1);
    queue.details.history = Some(runs);
    assert_eq!(since(shop(queue.clone())), Some(ago(360)), "a task has run");
    queue.details.worker_seen = Some(ago(23));
    assert_eq!(since(shop(queue)), Some(ago(23)), "an instance has crashed");
}

#[test]
fn progress_is_no_stall() {
    let both = |progressed_at| {
        let run = LongRun { progressed_at, ..run(300, Some(2)) };
        [judge(behind_worker(run.clone())), judge(behind_limit(run))].concat()
    };
    let stuck = ["critical stalled: queue show 1-0", "critical blocked: queue show 1-0"];
    assert_eq!(both(None), stuck);
    assert_eq!(both(Some(ago(60))), stuck);
    assert_eq!(both(Some(ago(1))), NOTHING);
}

#[test]
fn repeated_progress_excuses_a_run_until_it_is_hung_and_then_for_a_minute_after_a_change() {
    let is_critical = |seconds, is_hung, unchanged: Option<u64>| {
        let mut run = LongRun { progressed_at: Some(ago(1)), ..run(seconds, Some(2)) };
        (run.report.is_hung, run.report.unchanged_ms) = (is_hung, unchanged.map(|seconds| seconds * 1000));
        judge(behind_limit(run)).iter().any(|verdict| verdict.starts_with("critical"))
    };
    assert!(!is_critical(300, false, Some(300)));
    assert!(!is_critical(700, true, Some(59)));
    assert!(is_critical(700, true, Some(60)));
    assert!(is_critical(13, true, Some(13)), "it has never changed");
    assert!(!is_critical(700, true, None), "nothing says yet whether it changes");
}

#[test]
fn a_run_that_takes_as_long_as_usual_is_not_critical_however_long_that_is() {
    assert_eq!(judge(behind_limit(run(700, None))), ["critical blocked: queue show 1-0"]);
    assert_eq!(judge(behind_limit(run(700, Some(1800)))), ["warning hung: queue show 1-0"]);

    let mut queue = behind_worker(run(30, Some(60)));
    queue.details.runs.push(run(30, None));
    assert_eq!(
        judge(queue),
        ["warning stalled: queue show 1-0"],
        "one is usual, and one is the first of its task"
    );
}

#[test]
fn only_a_hung_after_that_the_user_has_set_condemns_a_run() {
    let mut hung = run(90, None);
    hung.report.is_hung = true;
    assert_eq!(judge(running(hung.clone())), ["warning hung: queue cancel 1-0"]);

    let progressing = LongRun { progressed_at: Some(ago(1)), ..hung.clone() };
    let usual = LongRun { usual: run(90, Some(180)).usual, ..hung.clone() };
    hung.report.has_timeout = true;
    for run in [run(700, None), progressing, usual, hung] {
        assert_eq!(judge(running(run)), ["warning hung: queue show 1-0"]);
    }
}

#[test]
fn keys_that_wait_behind_failed_tasks_are_retried() {
    let behind = |backoffs: &[u32]| {
        let mut queue = idle();
        backoffs.iter().for_each(|&seconds| add_line(&mut queue, Some(seconds * SECOND)));
        judge(queue)
    };
    assert_eq!(behind(&[5]), NOTHING);
    assert_eq!(behind(&[600, 5]), ["warning blocked: queue retry 1-0"]);
    assert_eq!(behind(&[600, 600]), ["warning blocked: queue retry --task export"]);
}

#[test]
fn a_queue_that_grows_behind_failed_tasks_is_retried_and_a_burst_is_no_growth() {
    let with_depths = |depths| {
        let mut queue = idle();
        add_line(&mut queue, Some(SECOND));
        queue.details.add_wait(wait(WaitReason::Backoff, 600));
        queue.details.history = Some(history(depths, Vec::new()));
        judge(queue)
    };
    assert_eq!(with_depths(&[0, 10, 20, 30, 40, 50]), ["warning growing: queue retry --task export"]);
    assert_eq!(with_depths(&[0, 0, 0, 0, 50, 50]), NOTHING);
}

#[test]
fn tasks_may_wait_for_a_minute() {
    let after = |seconds| {
        let mut queue = idle();
        queue.stats.waiting = 1;
        queue.stats.unattended = Some(Duration::from_secs(seconds));
        queue.stats.next_due = Some(ago(seconds));
        queue.details.add_wait(wait(WaitReason::NoHandler, seconds));
        judge(queue)
    };
    let late = [
        "critical overdue: resign",
        "warning backlog: queue workers",
        "warning unhandled: queue purge --state unhandled",
    ];
    assert_eq!(after(60), late);
    assert_eq!(after(59), NOTHING);
}

#[test]
fn what_a_slow_deploy_has_yet_to_reach_is_shown_and_left_alone() {
    let after = |seconds| {
        let mut queue = idle();
        add_line(&mut queue, None);
        queue.stats.limits[0].declared_at = ago(seconds);
        queue.details.add_wait(wait(WaitReason::UnreadablePayload, seconds));
        judge(queue)
    };
    let late = [
        "critical stranded: queue list --state limited --task export",
        "warning unhandled: queue show 999999940000-0",
    ];
    assert_eq!(after(60), late);
    assert_eq!(after(59), NOTHING);
}

#[test]
fn a_young_task_does_not_hide_an_unreadable_one_that_was_delayed() {
    let mut queue = idle();
    let delayed = Wait { id: "uuid".to_owned(), since: None, ..wait(WaitReason::UnreadablePayload, 0) };
    queue.details.add_wait(delayed);
    queue.details.add_wait(wait(WaitReason::UnreadablePayload, 1));
    assert_eq!(judge(queue), ["warning unhandled: queue show uuid"]);
}

#[test]
fn only_a_batch_whose_members_are_gone_is_cancelled() {
    let with_batch = |total, idle_for, is_group_idle| {
        let info = BatchInfo {
            id: "b".to_owned(),
            queue: "queue".to_owned(),
            total,
            succeeded: 0,
            dead: 0,
            cancelled: 0,
            is_cancelled: false,
            is_abandoned: false,
            is_finished: false,
            final_task_id: None,
        };
        let mut queue = idle();
        queue.details.batches.push(IdleBatch { info, changed_at: ago(idle_for) });
        queue.details.is_group_idle = is_group_idle;
        judge(queue)
    };
    assert_eq!(with_batch(Some(1), 60, true), ["critical stuck_batch: queue cancel b"]);
    assert_eq!(with_batch(Some(1), 60, false), NOTHING);
    assert_eq!(with_batch(Some(1), 3600, false), ["warning stuck_batch: queue show b"], "its member is slow");
    assert_eq!(with_batch(None, 600, true), ["warning stuck_batch: queue show b"], "its dispatcher is slow");
}

#[test]
fn a_schedule_that_may_wait_or_be_catching_up_is_a_warning_and_hides_no_late_one() {
    let late = |missed, seconds| ScheduleInfo {
        name: format!("late-{seconds}"),
        task: "export".to_owned(),
        payload: "1".to_owned(),
        timing: "every 30s".to_owned(),
        missed,
        paused: false,
        last: None,
        next: Some(ago(seconds)),
        stored: false,
        unique: false,
    };
    let mut queue = idle();
    queue.details.schedules = vec![ScheduleInfo { unique: true, ..late(Missed::Skip, 600) }];
    assert_eq!(judge(queue), ["warning overdue"]);

    // Another leader would put off this stored one too.
    let mut queue = idle();
    queue.details.stored_schedules.sample = vec![late(Missed::Skip, 600)];
    assert_eq!(judge(queue), ["critical overdue"]);

    let beside_one_late_by = |seconds| {
        let mut queue = idle();
        queue.details.schedules = vec![late(Missed::All, 600), late(Missed::Skip, seconds)];
        judge(queue)
    };
    assert_eq!(beside_one_late_by(60), ["critical overdue: resign"]);
    assert_eq!(beside_one_late_by(59), ["warning overdue"]);
}

#[test]
fn a_long_task_that_deploys_have_killed_is_not_cancelled() {
    let running_for = |seconds| {
        let mut queue = idle();
        let suspect = TaskInfo { started: Some(ago(seconds)), ..task(TaskState::Running, 1000) };
        queue.details.suspects.push((suspect, 4));
        queue.details.culprit = Some(0);
        judge(queue)
    };
    assert_eq!(running_for(5), ["critical crashing: queue show 999999000000-0"]);
    assert_eq!(running_for(60), ["warning crashing"]);
}

#[test]
fn tasks_fail_or_expire_critically_only_while_that_goes_on() {
    let last_succeeded = |seconds| {
        let streak = Streak {
            failed: 20,
            succeeded: 0,
            since: ago(600),
            last_failure: ago(120),
            last_success: Some(ago(seconds)),
            error: String::new(),
        };
        let streaks = TaskStreaks { runs: Some(streak.clone()), starts: Some(streak), keys: BTreeMap::new() };
        let hour = TaskHistory { task: "export".to_owned(), expired: 20, ..TaskHistory::default() };
        let mut queue = idle();
        queue.details.streaks.insert("export".to_owned(), streaks);
        queue.details.history = Some(history(&[], vec![hour]));
        judge(queue)
    };
    assert_eq!(last_succeeded(700), ["critical failing", "critical expiring"]);
    assert_eq!(last_succeeded(100), ["warning expiring"]);
}

#[test]
fn a_requeue_reaches_from_the_start_of_an_outage_to_just_after_the_letter_before_it() {
    let of_outage = |outage: Option<[u64; 2]>| {
        let outage =
            outage.map(|[quiet_since, began]| Outage { began: ago(began), quiet_since: ago(quiet_since) });
        let mut queue = idle();
        queue.details.dead_letters = vec![NewDeadLetters { outage, ..dead_letter("HTTP 503") }];
        judge(queue).concat()
    };
    let requeue = |seconds| {
        let time = humantime::format_rfc3339(ago(seconds));
        format!("warning dead_letters: queue dead requeue --newer-than {time} --task mail")
    };
    assert_eq!(of_outage(Some([21_610, 18_010])), requeue(21_609));
    assert_eq!(of_outage(Some([18_010, 18_010])), requeue(18_010));
    assert_eq!(of_outage(None), "warning dead_letters: queue dead list");
}

#[test]
fn very_many_dead_letters_are_a_problem_unless_the_user_has_set_a_retention() {
    let with = |count, has_own_retention| {
        let mut queue = idle();
        queue.stats.dead_letters = count;
        queue.details.has_own_retention = has_own_retention;
        judge(queue).concat()
    };
    assert_eq!(with(100_001, false), "warning dead_letters: queue dead list");
    assert_eq!(with(100_000, false), "");
    assert_eq!(with(100_001, true), "");
}

#[test]
fn tasks_that_die_without_a_run_are_failing_unless_others_of_their_name_run() {
    for error in [NOT_REGISTERED, UNREADABLE_PAYLOAD] {
        let is_failing = |last_run: Option<u64>, are_several| {
            let mut queue = idle();
            queue.details.history = Some(history(&[], Vec::new()));
            queue.details.last_runs.extend(last_run.map(|seconds| ("mail".to_owned(), ago(seconds))));
            queue.details.dead_letters = vec![NewDeadLetters { are_several, ..dead_letter(error) }];
            judge(queue)[0].starts_with("critical failing")
        };
        assert!(is_failing(Some(86_400), false));
        assert!(is_failing(None, true));
        assert!(!is_failing(Some(1800), true), "one has run while they waited");
        assert!(!is_failing(None, false), "it may be a typo");
    }
}

#[test]
fn an_inferred_stall_is_critical_after_a_minute_or_once_a_run_breaks_the_users_limit() {
    let is_critical = |seconds, change: fn(&mut RunReport)| {
        let mut queue = behind_worker(run(seconds, Some(2)));
        queue.stats.stalled = None;
        queue.stats.running = 1;
        queue.stats.unattended = Some(Duration::from_secs(seconds));
        change(&mut queue.details.runs[0].report);
        judge(queue).iter().any(|verdict| verdict.starts_with("critical stalled"))
    };
    assert!(!is_critical(59, |_| {}));
    assert!(is_critical(60, |_| {}));
    assert!(is_critical(30, |run| run.is_hung = true), "it has outlasted the user's hung_after");
    assert!(is_critical(30, |run| (run.is_hung, run.has_timeout) = (true, true)), "it ignores its timeout");
}

#[test]
fn a_queue_is_stalled_beside_idle_workers_only_if_nothing_in_it_moves() {
    let capped = |change: fn(&mut QueueSnapshot)| {
        let mut queue = behind_worker(run(300, Some(2)));
        queue.stats.stalled = None;
        queue.stats.running = 1;
        queue.stats.unattended = queue.stats.longest_wait;
        change(&mut queue);
        judge(queue)
    };
    assert_eq!(capped(|_| {}), ["warning stalled: queue show 1-0"]);
    assert_eq!(capped(|queue| queue.details.runs = vec![run(300, Some(200))]), NOTHING);
    assert_eq!(capped(|queue| queue.details.last_runs = [("mail".to_owned(), ago(3))].into()), NOTHING);
    assert_eq!(
        capped(|queue| queue.stats.unattended = Some(90 * SECOND)),
        ["critical stalled: queue show 1-0", "warning backlog: queue workers"]
    );
    assert_eq!(capped(|queue| queue.stats.running = 2), NOTHING);
    assert_eq!(capped(|queue| queue.stats.unattended = Some(SECOND)), NOTHING);
}
