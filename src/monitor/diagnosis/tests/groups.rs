//! Elections, commands and shards.

use std::time::Duration;

use super::{NOTHING, ago, group, stopped, verdicts};
use crate::election::{GroupKind, Reason, ShardInspection, ShardMember, ShardsInspection};
use crate::jobs::planner::RunEnding;
use crate::monitor::snapshot::{GroupSnapshot, Snapshot};
use crate::records::RunOutcome::{self, Abandoned, Failed, Running, Succeeded};
use crate::records::{FailedTerms, Roster, RunRecord, Standby};
use crate::runner::Problem;
use crate::runner::diagnosis::outcomes::STUCK_AFTER;

const FAILED: [&str; 1] = ["critical job_failed: history"];
const HANDLED: [&str; 1] = ["warning job_failed: history"];

/// A command with these runs, the oldest first. Each has its start in seconds ago, and lasts until the next one starts.
fn command(starts: &[(RunOutcome, u64)]) -> GroupSnapshot {
    let mut group = group(GroupKind::Job);
    for (index, &(outcome, start)) in starts.iter().enumerate() {
        let end = starts.get(index + 1).map_or(0, |(_, next)| *next);
        let run = RunRecord {
            instance: "web-1/id".to_owned(),
            token: 1,
            due: None,
            started_at: ago(start),
            ended_at: (outcome != Running).then(|| ago(end)),
            outcome,
            detail: String::new(),
            output: String::new(),
            number: index as u64,
        };
        group.runs.insert(0, run);
    }
    group.status.last_run = group.runs.first().cloned();
    group
}

/// The same for an hourly job. The runs are for one due time, which is not complete yet.
fn scheduled(starts: &[(RunOutcome, u64)]) -> GroupSnapshot {
    let mut group = command(starts);
    let due = starts.first().map_or(0, |(_, start)| *start);
    for run in group.runs.iter_mut().chain(&mut group.status.last_run) {
        run.due = Some(ago(due));
    }
    group.status.schedule = Some("every 1h".to_owned());
    group.status.last_due = Some(ago(due + 3600));
    group.status.next_due = Some(ago(0));
    group
}

fn first_problem(group: GroupSnapshot) -> Problem {
    let snapshot = Snapshot { groups: vec![group], server: Ok(Vec::new()), stuck_after: STUCK_AFTER };
    snapshot.problems().remove(0)
}

fn standby() -> Standby {
    Standby { id: "web-2/id".to_owned(), metadata: None, priority: 0, has_failed: false, last_seen: ago(1) }
}

/// Terms that have failed at once, from ten minutes ago until this many seconds ago.
fn failed_terms(count: u64, last: u64) -> FailedTerms {
    let leader_since = Some(ago(last - 1));
    FailedTerms {
        count,
        first: ago(600),
        last: ago(last),
        lasted: Duration::ZERO,
        errors: Vec::new(),
        leader_since,
    }
}

/// One member that holds one shard.
fn sharded() -> GroupSnapshot {
    let mut group = group(GroupKind::Shards);
    let leader = group.status.lease.leader.take();
    let member =
        ShardMember { id: "web-1/id".to_owned(), is_candidate: true, is_failing: false, known: 1, held: 1 };
    let shard =
        ShardInspection { name: "a".to_owned(), key: "key".to_owned(), leader, remaining: None, standbys: 0 };
    GroupSnapshot { shards: Some(ShardsInspection { members: vec![member], shards: vec![shard] }), ..group }
}

#[test]
fn a_group_has_no_leader_only_once_a_handover_would_be_over() {
    assert_eq!(verdicts(stopped(group(GroupKind::Election), 10)), ["critical no_leader"]);
    assert_eq!(verdicts(stopped(group(GroupKind::Election), 9)), NOTHING);
    assert_eq!(verdicts(stopped(command(&[(Succeeded, 600)]), 500)), NOTHING, "cron starts it again");
}

#[test]
fn nothing_is_critical_while_another_program_leads() {
    let mut overdue = scheduled(&[]);
    overdue.status.next_due = Some(ago(86_400));
    let mut failing = group(GroupKind::Election);
    failing.status.failed_terms = Some(failed_terms(20, 5));
    let unread = GroupSnapshot { is_skipped: true, ..overdue.clone() };

    for mut group in [command(&[(Failed, 60)]), scheduled(&[(Abandoned, 86_400)]), overdue, failing, unread] {
        group.status.lease.key = "app:shop".to_owned();
        group.status.lease.remaining = Some(Duration::from_secs(5));
        assert!(verdicts(group.clone())[0].starts_with("critical"), "one of ours leads");
        group.status.lease.leader.as_mut().expect("a leader").token = None;
        let found = verdicts(group);
        assert!(found[0].starts_with("warning"), "{found:?}");
    }
}

#[test]
fn the_job_of_a_stopped_crontab_gets_the_same_time() {
    let after = |seconds| {
        let mut job = GroupSnapshot { machine_seen: Some(ago(seconds)), ..scheduled(&[]) };
        job.status.lease.leader = None;
        verdicts(job)
    };
    assert_eq!(after(10), ["critical no_leader"]);
    assert_eq!(after(9), NOTHING);
}

#[test]
fn a_service_that_runs_again_is_critical_only_if_it_keeps_crashing() {
    assert_eq!(verdicts(command(&[(Failed, 2500), (Running, 100)])), HANDLED);
    assert_eq!(verdicts(command(&[(Failed, 4900), (Failed, 2500), (Running, 100)])), HANDLED);
    assert_eq!(verdicts(command(&[(Failed, 7300), (Failed, 4900), (Failed, 2500), (Running, 100)])), FAILED);
    assert_eq!(verdicts(command(&[(Failed, 30), (Failed, 20), (Running, 10)])), FAILED);
}

#[test]
fn a_service_that_has_just_crashed_is_critical_unless_a_standby_is_waiting() {
    let mut crashed = command(&[(Failed, 2400)]);
    assert_eq!(verdicts(crashed.clone()), FAILED);
    crashed.status.standbys.push(standby());
    assert_eq!(verdicts(crashed.clone()), HANDLED);
    crashed.status.now += Duration::from_secs(10);
    assert_eq!(verdicts(crashed), FAILED, "the standby has not taken over");
}

#[test]
fn a_scheduled_run_is_critical_once_no_retry_is_left_or_very_many_have_failed() {
    let mut job = scheduled(&[(Failed, 120), (Failed, 60)]);
    assert_eq!(verdicts(job.clone()), HANDLED);
    job.status.last_due = Some(ago(120));
    assert_eq!(verdicts(job), FAILED);
    assert_eq!(verdicts(scheduled(&[(Failed, 60); 10])), FAILED);
}

#[test]
fn a_pending_retry_is_critical_once_it_has_cost_a_due_time_and_ten_minutes() {
    let after = |seconds, schedule: &str| {
        let mut job = scheduled(&[(Failed, seconds)]);
        job.status.schedule = Some(schedule.to_owned());
        job.status.next_due = Some(ago(0) + Duration::from_secs(3000));
        verdicts(job)
    };
    assert_eq!(after(600, "every 5m"), FAILED);
    assert_eq!(after(599, "every 5m"), HANDLED);
    assert_eq!(after(600, "every 1d"), HANDLED);
}

#[test]
fn a_job_that_is_resumed_without_a_machine_is_critical_once_it_has_missed_a_due_time() {
    let resumed = |seconds| {
        let mut job = scheduled(&[(Succeeded, 90_000)]);
        (job.status.lease.leader, job.status.next_due) = (None, None);
        (job.status.job.announced, job.status.job.resumed_at) = (Some(ago(86_400)), Some(ago(seconds)));
        job.status.last_run.as_mut().expect("it has run").ended_at = Some(ago(89_999));
        job.runs.clear();
        verdicts(job)
    };
    assert_eq!(resumed(3700), ["critical overdue: history"]);
    assert_eq!(resumed(60), NOTHING);
}

#[test]
fn only_a_first_attempt_that_catches_up_and_a_new_schedule_get_time_of_their_own() {
    let behind = |starts: &[(RunOutcome, u64)]| {
        let mut job = scheduled(starts);
        job.runs.iter_mut().chain(&mut job.status.last_run).for_each(|run| run.due = Some(ago(9000)));
        job.status.last_due = Some(ago(12_600));
        job
    };
    assert_eq!(verdicts(behind(&[(Running, 60)])), NOTHING);
    let mut repeated = behind(&[(RunOutcome::Interrupted, 120), (Running, 60)]);
    assert_eq!(verdicts(repeated.clone()), ["critical overdue: history"]);

    let mut first_period = repeated.clone();
    first_period.status.job.declared = Some(Default::default());
    assert_eq!(verdicts(first_period), NOTHING, "every() has only just started");
    repeated.status.job.rescheduled_at = Some(ago(60));
    assert_eq!(verdicts(repeated), NOTHING);
}

#[test]
fn a_full_history_does_not_restart_the_clock() {
    let mut job = scheduled(&[(RunOutcome::Interrupted, 300); 50]);
    job.status.schedule = Some("every 1m".to_owned());
    job.status.last_success = Some(ago(400));
    assert_eq!(verdicts(job.clone()), NOTHING);
    job.status.last_success = Some(ago(700));
    assert_eq!(verdicts(job), ["critical overdue: history"]);
}

#[test]
fn skipped_due_times_are_critical_from_the_second_unless_the_job_was_removed() {
    let after = |detail: &str| {
        let mut job = scheduled(&[(Succeeded, 10_000), (RunOutcome::Skipped, 9990)]);
        (job.runs[0].due, job.runs[0].detail) = (Some(ago(6400)), detail.to_owned());
        (job.status.last_run, job.status.last_success) = (Some(job.runs[1].clone()), job.runs[1].ended_at);
        (job.status.last_due, job.status.next_due) = (Some(ago(60)), Some(ago(0) + Duration::from_secs(800)));
        verdicts(job)
    };
    assert_eq!(after("2 due times; no machine was free"), ["critical overdue: history"]);
    assert_eq!(after("1 due time; no machine was free"), NOTHING);
    assert_eq!(after(&format!("2 due times; {}", RunRecord::REMOVED)), NOTHING);
}

#[test]
fn a_service_whose_runs_keep_ending_early_is_a_warning_unless_a_deploy_or_an_operator_ends_them() {
    let interrupted = |count: u64, running_for: u64| {
        let earlier = (1..=count).rev().map(|at| (RunOutcome::Interrupted, running_for + 10 * at));
        command(&Vec::from_iter(earlier.chain([(Running, running_for)])))
    };
    assert_eq!(verdicts(interrupted(5, 59)), ["warning failing: history"]);
    assert_eq!(verdicts(interrupted(4, 59)), NOTHING);
    assert_eq!(verdicts(interrupted(5, 60)), NOTHING, "this run has lasted");

    let mut resigned = interrupted(5, 1);
    resigned.runs[3].detail = RunEnding::Demoted(Reason::Resigned).to_string();
    assert_eq!(verdicts(resigned), NOTHING);

    let mut deploy = interrupted(8, 1);
    deploy.runs.iter_mut().for_each(|run| run.instance = format!("web-{}/id", run.number));
    deploy.status.standbys = vec![standby(); 6];
    assert_eq!(verdicts(deploy), NOTHING);
}

#[test]
fn the_problem_of_a_service_does_not_count_the_time_in_which_it_worked() {
    let since = |group| first_problem(group).since;
    let mut died = command(&[(Abandoned, 36_000)]);
    died.status.last_run.as_mut().expect("it has run").ended_at = None;
    died.status.job.renewed_at = Some(ago(20));
    assert_eq!(since(died), Some(ago(20)));
    assert_eq!(since(command(&[(Failed, 36_000)])), Some(ago(0)));
}

#[test]
fn the_renewals_of_a_later_leader_do_not_reset_the_age_of_an_abandoned_run() {
    let mut job = command(&[(Abandoned, 600)]);
    job.status.last_run.as_mut().expect("it has run").instance = "dead/id".to_owned();
    job.status.leader_since = Some(ago(300));
    job.status.job.renewed_at = Some(ago(0));
    assert_eq!(first_problem(job.clone()).since, Some(ago(300)), "a service worked until the takeover");

    job.status.schedule = Some("every 1h".to_owned());
    job.status.job.declared = Some((String::new(), "web-1/id".to_owned()));
    assert_eq!(first_problem(job).since, Some(ago(600)), "an operator has started this run");
}

#[test]
fn a_failure_quotes_the_last_line_without_the_progress_bar_that_it_has_replaced() {
    for output in [
        "[#  ]\r[## ]\rdisk full\n",
        "[## ]\r\x1b[Kdisk full\r\n",
        "disk full\r",
        "10%\x08\x08\x08disk full\n",
    ] {
        let mut job = command(&[(Failed, 60)]);
        let run = job.status.last_run.as_mut().expect("it has run");
        run.detail = "exit status 1".to_owned();
        run.output = output.to_owned();
        assert_eq!(first_problem(job).error.as_deref(), Some("exit status 1: disk full"), "{output:?}");
    }
}

#[test]
fn a_job_that_keeps_losing_its_machine_says_so_and_where_it_runs_now() {
    let mut job = scheduled(&[(Abandoned, 30), (Abandoned, 20), (Running, 10)]);
    job.status.last_run.as_mut().expect("it runs").instance = "web-2/id".to_owned();

    let Problem { cause, advice, .. } = first_problem(job);
    assert!(cause.ends_with("crashed or lost Redis. It is running again on web-2."), "{cause}");
    assert!(advice.starts_with("Find out why the instances"), "{advice}");
}

#[test]
fn a_job_that_is_given_up_for_losing_its_machines_does_not_blame_the_last_one() {
    let mut job = scheduled(&[(Abandoned, 40), (Abandoned, 30), (Abandoned, 20), (Failed, 10)]);
    // As format 7 has it.
    let detail = "not started again, because 5 runs lost their machine or Redis";
    job.status.last_run.as_mut().expect("it has run").detail = detail.to_owned();

    let Problem { summary, error, advice, .. } = first_problem(job);
    assert!(summary.ends_with(" was given up"), "{summary}");
    assert_eq!(error.as_deref(), Some(detail));
    assert!(advice.starts_with("Find out why the instances"), "{advice}");
}

#[test]
fn a_long_run_is_never_aborted_by_the_printed_command() {
    let after_a_success_of_an_hour = |running_for: u64| {
        let mut job = scheduled(&[(Succeeded, running_for + 3600), (Running, running_for)]);
        job.runs[0].due = Some(ago(running_for));
        job.status.last_run = job.runs.first().cloned();
        (job.status.last_due, job.status.last_success) = (job.runs[1].due, job.runs[1].ended_at);
        job
    };
    assert_eq!(verdicts(after_a_success_of_an_hour(7000)), NOTHING);
    assert_eq!(verdicts(after_a_success_of_an_hour(10_800)), ["critical long_run: history"]);
    let mut job = after_a_success_of_an_hour(7300);
    assert_eq!(verdicts(job.clone()), ["warning long_run: history"]);
    job.status.job.is_hung = true;
    assert_eq!(verdicts(job), ["critical long_run: history"]);
}

#[test]
fn a_nightly_run_is_a_warning_from_its_hang_limit_on_however_it_is_started() {
    const DAY: u64 = 86_400;
    let starts = |seconds| [(Succeeded, seconds + 2 * DAY), (Succeeded, seconds + DAY), (Running, seconds)];
    let both = |seconds, usual| {
        let mut by_cron = command(&starts(seconds));
        for run in &mut by_cron.runs[1..] {
            run.ended_at = Some(run.started_at + Duration::from_secs(usual));
        }
        let mut job = by_cron.clone();
        job.runs[0].due = Some(ago(seconds));
        job.status.last_run = job.runs.first().cloned();
        job.status.schedule = Some("every 1d".to_owned());
        job.status.last_due = Some(ago(seconds + DAY));
        [verdicts(job), verdicts(by_cron)].concat()
    };
    assert_eq!(both(601, 1), ["warning long_run: history"; 2]);
    assert_eq!(both(600, 1), NOTHING);
    assert_eq!(both(3600, 1800), NOTHING, "it is always slow");

    let mut restarted = command(&[(Succeeded, DAY + 600), (Succeeded, DAY + 300), (Running, DAY)]);
    for run in &mut restarted.runs[1..] {
        run.ended_at = Some(run.started_at);
    }
    assert_eq!(verdicts(restarted.clone()), NOTHING, "a service may run for ever after a backoff");
    restarted.status.job.once_per_by = Some("web-1/id".to_owned());
    assert_eq!(verdicts(restarted), ["warning long_run: history"]);
}

#[test]
fn a_failed_job_is_only_a_warning_while_a_pause_is_in_force() {
    let mut job = scheduled(&[(Failed, 60)]);
    job.status.last_due = Some(ago(60));
    job.status.job.declared = Some((String::new(), "web-1/id".to_owned()));
    assert_eq!(verdicts(job.clone()), FAILED);
    assert!(first_problem(job.clone()).advice.contains("taskrunner job run"));

    job.status.paused_since = Some(ago(10));
    assert_eq!(verdicts(job.clone()), [HANDLED[0], "warning paused: job resume"]);
    job.status.job.declared = None;
    assert_eq!(
        verdicts(job),
        [FAILED[0], "warning paused: job resume"],
        "a leader without a schedule ignores the pause"
    );
}

#[test]
fn an_old_pause_does_not_excuse_a_job_that_has_moved_to_the_systems_cron() {
    let mut job = command(&[(Failed, 60)]);
    job.status.lease.leader = None;
    job.status.schedule = Some("every 1h".to_owned());
    job.status.job.declared = Some((String::new(), "web-1/earlier".to_owned()));
    job.status.paused_since = Some(ago(3600));
    assert_eq!(verdicts(job)[0], FAILED[0]);
}

#[test]
fn a_command_that_leaves_processes_behind_is_a_daemon_only_under_restart() {
    let with_tokens = |token_of_run: fn(u64) -> u64| {
        let mut group = command(&[24, 20, 16, 12, 8, 4].map(|start| (Succeeded, start)));
        for run in &mut group.runs {
            run.token = token_of_run(run.number);
            run.ended_at = Some(run.started_at + Duration::from_secs(3));
            run.detail = format!("exit status 0{}", RunRecord::LEFTOVERS);
        }
        verdicts(group)
    };
    assert_eq!(with_tokens(|_| 1), ["warning failing: history"], "all runs are in one term");
    assert_eq!(with_tokens(|number| number), NOTHING, "cron starts it on six machines");
}

#[test]
fn a_job_is_overdue_once_a_takeover_would_have_started_it() {
    let late_by = |seconds| {
        let mut job = scheduled(&[]);
        job.status.next_due = Some(ago(seconds));
        verdicts(job)
    };
    assert_eq!(late_by(30), ["critical overdue: resign"]);
    assert_eq!(late_by(20), NOTHING);
}

#[test]
fn an_agent_that_a_job_leaves_behind_is_no_lost_work() {
    let leaving = |names: &str| {
        let mut job = scheduled(&[(Succeeded, 60)]);
        let run = job.status.last_run.as_mut().expect("it has run");
        run.detail = format!("exit status 0{}: {names}", RunRecord::LEFTOVERS);
        verdicts(job)
    };
    assert_eq!(leaving(r#""gpg-agent" (pid 7), "dirmngr" (pid 8)"#), NOTHING);
    assert_eq!(leaving(r#""ssh-agent" (pid 7); dropped 2 lines"#), NOTHING);
    for names in
        [r#""gpg-agent" (pid 7), "rsync" (pid 8)"#, r#""gpg-agent" (pid 7) and 2 more"#, "names unknown"]
    {
        assert_eq!(leaving(names), ["warning leftover_processes"], "{names}");
    }
}

#[test]
fn machines_may_disagree_for_the_length_of_a_deploy() {
    let after = |seconds| {
        let mut job = scheduled(&[]);
        job.status.disagreement = Some((ago(seconds), "web-2 has another command".to_owned()));
        verdicts(job)
    };
    assert_eq!(after(110), ["warning disagreement"]);
    assert_eq!(after(50), NOTHING);
}

#[test]
fn leader_work_and_shards_stop_failing_once_a_term_has_lasted() {
    let both = |terms: FailedTerms| {
        let mut election = group(GroupKind::Election);
        election.status.failed_terms = Some(terms.clone());
        let shards = GroupSnapshot { failed_shards: vec![("a".to_owned(), terms)], ..sharded() };
        [verdicts(election), verdicts(shards)].concat()
    };
    assert_eq!(both(failed_terms(20, 5)), ["critical failing: history", "critical failing_shards"]);
    assert_eq!(both(failed_terms(20, 70)), NOTHING);
    assert_eq!(both(failed_terms(1, 5)), NOTHING);
}

#[test]
fn shards_are_unheld_only_once_a_handover_would_be_over() {
    let both = |seconds| {
        let mut free = GroupSnapshot { unheld_since: Some(ago(seconds)), ..sharded() };
        free.shards.as_mut().expect("it has shards").shards[0].leader = None;
        let deserted = GroupSnapshot {
            shards: Some(ShardsInspection { members: Vec::new(), shards: Vec::new() }),
            roster: Some(Roster { seen: ago(seconds), is_stopped: true, shards: vec!["a".to_owned()] }),
            ..sharded()
        };
        [verdicts(free), verdicts(deserted)].concat()
    };
    assert_eq!(both(10), ["critical unheld_shards"; 2]);
    assert_eq!(both(9), NOTHING);
}

#[test]
fn a_group_that_was_not_reached_is_no_failure_of_redis() {
    let refused = GroupSnapshot { error: Some("WRONGTYPE".to_owned()), ..group(GroupKind::Election) };
    assert_eq!(verdicts(refused), ["critical unreadable"]);
    let skipped = GroupSnapshot { is_skipped: true, ..stopped(group(GroupKind::Election), 60) };
    assert_eq!(verdicts(skipped), ["warning unreadable"]);
    let failed = GroupSnapshot { is_skipped: true, ..command(&[(Failed, 60)]) };
    assert_eq!(verdicts(failed), [FAILED[0], "warning unreadable"]);
}

#[test]
fn a_job_that_has_begun_to_fail_at_each_start_is_reported_with_its_error() {
    let failed = FailedTerms { first: ago(30), errors: vec!["port in use".to_owned()], ..failed_terms(5, 2) };
    let mut election = group(GroupKind::Election);
    election.status.failed_terms = Some(failed.clone());
    election.status.unstable_terms = Some(failed.clone());
    let mut shards = GroupSnapshot {
        unheld_since: Some(ago(30)),
        failed_shards: vec![("a".to_owned(), failed)],
        ..sharded()
    };
    shards.shards.as_mut().expect("it has shards").shards[0].leader = None;

    let snapshot =
        Snapshot { groups: vec![election, shards], server: Ok(Vec::new()), stuck_after: STUCK_AFTER };
    let problems = snapshot.problems();
    assert_eq!(problems.len(), 2);
    for problem in problems {
        assert!(
            problem.error.as_deref() == Some("port in use") && problem.advice.starts_with("Fix the cause"),
            "{problem:?}"
        );
    }
}
