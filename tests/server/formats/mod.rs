//! The current build opens the data of every released format. `tests/fixtures/writer` shows what that data is.

mod checkpoints;
mod coalescing;
mod crashes;
#[macro_use]
mod declare;
mod dispatch;
mod election;
mod every;
mod fixture;
mod instance;
mod jobs;
mod limits;
mod lockouts;
mod moves;
mod outcomes;
mod pace;
mod parking;
mod prefixes;
mod queue;
mod queues;
mod readme;
mod rejections;
mod routing;
mod scaling;
mod schedules;
mod stuck;
#[path = "../../fixtures/writer/tasks.rs"]
mod tasks;
mod timestamps;
mod undone;
mod unreadable;
mod workflows;

use std::time::Duration;

use fixture::Fixture;
use harness::CAP;

const HOUR: Duration = Duration::from_secs(60 * 60);

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort();
    items
}

// Each check is listed under the first format that has its data. The newest format gets `all` checks, and so does one with a
// layout that a later format has replaced. The others only add data to their predecessor, so they get their `own`.
formats! {
    format_1 = 1 all [
        election::the_lease_is_respected_and_the_next_token_is_greater,
        queue::the_default_queue_finishes_every_task_once: quick,
        queue::a_named_queue_finishes_every_task_once,
        readme::the_election_program_leads,
        readme::the_queue_program_runs_old_and_new_tasks,
        timestamps::no_time_of_the_recording_is_left,
    ]
    format_2 = 2 all [
        election::a_recorded_run_is_not_repeated_within_its_period,
        queue::retries_and_schedules_are_listed,
    ]
    format_3 = 3 all [
        election::terms_and_runs_are_listed_and_continued,
        election::a_parked_lease_and_its_longest_ttl_are_respected,
        election::shards_are_listed_and_their_next_tokens_are_greater,
        limits::held_back_tasks_run_once_in_the_order_of_their_key: quick,
        queues::each_queue_keeps_its_tasks_locks_and_pause,
        queues::counts_schedules_and_timings_are_taken_over,
        queues::the_history_of_a_queue_is_listed,
        queues::a_migration_is_finished,
        workflows::batches_finish_and_results_and_checkpoints_are_read: quick,
        workflows::an_outbox_is_forwarded_once,
    ]
    format_4 = 4 all [
        coalescing::a_dispatch_replaces_the_stored_task_of_its_key,
        coalescing::the_newest_version_of_each_key_runs_last,
        dispatch::a_repeated_dispatch_adds_nothing_within_its_window,
        dispatch::an_unstarted_task_expires_at_its_stored_time,
        election::standbys_are_listed_and_dead_ones_block_no_successor,
        election::terms_whose_work_failed_are_listed,
        election::a_new_member_learns_the_metadata_of_a_holder,
        jobs::jobs_are_listed_with_their_runs_and_requests,
        jobs::each_job_continues_with_its_first_open_due_time: quick,
        limits::tasks_that_wait_for_two_keyed_limits_run_once,
        queues::the_runs_of_each_task_are_listed,
        workflows::delayed_steps_and_cancellations_are_finished,
    ]
    format_5 = 5 all [
        coalescing::a_key_keeps_its_postponement_and_runs_after_its_last_run,
        election::priorities_are_listed_and_dead_standbys_block_no_successor,
        jobs::a_renamed_job_keeps_its_record_through_another_rename,
        outcomes::finished_tasks_are_found_and_counted,
        outcomes::work_that_kept_failing_is_still_a_problem,
    ]
    format_6 = 6 own [
        coalescing::a_requeue_skips_the_dead_letter_that_a_success_has_superseded,
        crashes::suspects_run_once_and_leave_no_record,
        crashes::a_restart_loop_is_still_a_problem,
        dispatch::a_repeated_bulk_dispatch_adds_nothing_in_either_order_of_its_fields,
        jobs::a_failing_machine_and_leftover_processes_are_still_problems,
    ]
    format_7 = 7 own [
        crashes::a_suspect_is_shown_with_its_hosts_and_runs_once,
        jobs::a_run_that_failed_after_its_shell_had_succeeded_is_no_success,
    ]
    format_8 = 8 own [
        every::only_a_run_without_success_is_repeated_within_its_period,
        every::a_later_day_gets_its_run_and_the_stored_one_is_kept,
        stuck::a_task_that_a_purge_has_left_runs_unless_its_group_is_forgotten,
        stuck::a_refused_task_dates_from_the_one_that_it_replaced_and_runs_once,
        stuck::a_hung_run_that_repeats_its_progress_is_still_critical,
        undone::a_job_that_an_older_crontab_dropped_is_still_a_warning,
        undone::a_dead_service_dates_from_its_last_renewal,
        undone::a_late_job_whose_schedule_is_new_is_only_a_warning,
        undone::a_late_job_does_not_notify_again,
    ]
    format_9 = 9 own [
        every::a_stored_pause_is_respected,
        every::the_count_of_failures_continues,
        unreadable::a_delayed_task_takes_the_lock_that_it_owes,
        unreadable::a_refused_task_still_expires,
        unreadable::a_refused_task_keeps_its_place_within_its_key,
        unreadable::a_refused_task_does_not_run_after_a_later_one_with_its_coalescing_key,
        workflows::a_count_that_a_batch_has_received_is_not_added_again,
    ]
    format_10 = 10 own [
        lockouts::a_standby_answers_a_stored_request,
        lockouts::a_leader_makes_way_for_a_stored_volunteer,
        unreadable::a_delayed_task_stays_unique_under_a_leader_that_does_not_know_it,
    ]
    format_11 = 11 own [
        election::the_next_token_exceeds_the_one_that_a_fence_has_seen,
        schedules::stored_schedules_are_listed_and_can_be_changed,
        schedules::stored_schedules_follow_their_policy_for_missed_times,
        schedules::what_was_due_on_a_full_server_counts_as_missed,
    ]
    format_12 = 12 own [
        moves::a_repeated_move_continues_from_its_trace_and_clears_its_claim,
        moves::a_removal_deletes_the_claims_and_traces_of_failed_moves,
        prefixes::leases_under_a_prefix_are_respected_and_the_next_token_is_greater,
        prefixes::groups_under_a_prefix_are_listed_and_keep_their_runs,
        rejections::rejected_terms_are_still_a_problem_and_their_count_continues,
    ]
    format_13 = 13 own [
        scaling::a_new_leader_continues_from_the_decision_that_was_shared_with_go,
        scaling::the_predicted_wait_allows_for_the_stored_priorities_and_caps,
    ]
    format_14 = 14 own [
        pace::a_backlog_is_predicted_from_the_stored_runs,
        pace::a_new_run_continues_the_stored_average,
    ]
    format_15 = 15 all []
    format_16 = 16 all [
        checkpoints::the_next_leader_reads_the_checkpoint_and_replaces_it: quick,
        checkpoints::the_next_holder_of_each_shard_reads_its_checkpoint,
        election::a_job_that_has_not_stopped_is_still_a_problem,
        jobs::a_refused_file_is_still_a_problem,
        parking::a_lease_stays_parked_for_its_stored_time,
        parking::a_record_from_another_server_parks_the_lease,
        routing::a_dispatch_goes_to_the_queue_that_the_task_has_named,
        routing::a_pause_that_has_ended_is_no_part_of_the_predicted_wait,
        workflows::records_get_an_expiry_once_the_last_unfinished_batch_has_ended,
    ]
}
