//! Schedules with `Missed::Skip`, while one build hands over to the other.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use harness::electors::key_of;
use harness::{CAP, Server, wait_until};
use taskrunner::election::{Error, Reason, RedisStore, TermEnd, group_status, history};
use taskrunner::runner::{Client, Missed, TaskResult};

use super::fleet::MixedGroup;
use super::instance::periodic::{DECLARED_SKIP, STORED_SKIP, TICK_MS, schedule};
use super::ledger::{Build, Ledger, TaskId};
use super::{GROUP, create_users};
use crate::schedules::{now, unix_ms};

/// The guide's longest handover that misses nothing.
const LONGEST_HANDOVER: Duration = Duration::from_secs(1);
/// A stall of the machine can make a handover too long, so the test may need several.
const MOST_HANDOVERS: usize = 10;

#[test]
fn a_handover_in_either_direction_drops_and_repeats_no_occurrence() -> TaskResult {
    let server = Server::start();
    create_users(&server, "");
    let store = RedisStore::open(&server.url())?;
    let client = Client::builder(server.url(), GROUP).call_limit(CAP).connect()?;
    client.set_schedule(STORED_SKIP, &(), schedule(Missed::Skip).name(STORED_SKIP))?;
    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);

    let mut unchecked = vec![Build::Current, Build::Released];
    for successor in [Build::Current, Build::Released].into_iter().cycle().take(MOST_HANDOVERS) {
        fleet.add(successor);
        fleet.wait(|_| match group_status(&store, GROUP) {
            Ok(status) if status.standbys.len() == 1 => Ok(()),
            status => Err(Box::new(status)),
        });

        let began = wait_for_occurrences(&mut fleet);
        // The standby is frozen, so that an occurrence comes due between the two terms.
        fleet.stop_oldest_while_others_freeze(|| {
            wait_until(|| server.command(&["EXISTS", &key_of(GROUP)]).int() == 0);
            thread::sleep(Duration::from_millis(TICK_MS));
        });
        let ended = wait_for_occurrences(&mut fleet);

        if was_prompt_handover(&store, began)? {
            fleet.wait(|ledger| match missing(ledger, began..ended) {
                missing if missing.is_empty() => Ok(()),
                missing => Err(format!("the {successor:?} build has dropped {missing:?}")),
            });
            unchecked.retain(|build| *build != successor);
        }
        if unchecked.is_empty() {
            break;
        }
    }
    assert_eq!(unchecked, [], "no handover to these builds was prompt");

    fleet.stop_oldest();
    fleet.ledger.check_duplicates(false);
    Ok(())
}

/// Waits until both schedules have run an occurrence that is not due yet. Returns its due time in Unix ms.
fn wait_for_occurrences(fleet: &mut MixedGroup) -> u64 {
    let from = now();
    fleet.wait(|ledger| {
        let has_run = |due: &u64| missing(ledger, *due..due + 1).is_empty();
        due_times(from..now()).find(has_run).ok_or("the schedules do not run")
    })
}

/// The occurrences of both schedules in this time that have not run.
fn missing(ledger: &Ledger, time: Range<u64>) -> Vec<TaskId> {
    let tasks = due_times(time)
        .flat_map(|due| [DECLARED_SKIP, STORED_SKIP].map(|kind| (kind.to_owned(), due.to_string())));
    tasks.filter(|task| !ledger.is_finished(task)).collect()
}

fn due_times(time: Range<u64>) -> impl Iterator<Item = u64> {
    (time.start.next_multiple_of(TICK_MS)..time.end).step_by(TICK_MS as usize)
}

/// Whether the only change of the leader since this time, in Unix ms, was a stop that a successor followed in time.
fn was_prompt_handover(store: &RedisStore, since: u64) -> Result<bool, Error> {
    let terms = history(store, GROUP)?.terms;
    let [next, previous, ..] = &terms[..] else { panic!("no handover: {terms:?}") };
    let is_prompt = previous.ended_at.is_some_and(|at| next.started_at < at + LONGEST_HANDOVER);
    let has_stopped = previous.end == Some(TermEnd::Released(Reason::Stopped));
    Ok(unix_ms(previous.started_at) <= since && has_stopped && is_prompt)
}
