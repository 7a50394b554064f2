//! Stored schedules wait while Go leads, and then follow their policy for missed times.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use harness::electors::{key_of, term_of};
use harness::go::GoInstance;
use harness::{CAP, Reply, Server, wait_until};
use taskrunner::runner::{Error, Missed, Queue, TaskResult, TaskRunner};

use super::reports::{PERIOD_MS, POLICIES, Reports};
use super::{GROUP, now};

/// Its schedules run before Go leads.
const EARLY_QUEUE: &str = "reports";
/// Their schedules are set while Go leads. The first is the default queue.
const LATE_QUEUES: [&str; 2] = ["queue", "letters"];

#[test]
fn they_wait_while_go_holds_the_lease() -> TaskResult {
    let server = Server::start();
    let reports = Reports::new(&server, GROUP)?;
    reports.set_schedules(EARLY_QUEUE)?;
    let leader = start_runner(&server)?;
    reports.wait_for_each_policy(EARLY_QUEUE);
    leader.stop(CAP)?;

    let mut go = GoInstance::new(server.admin(), &key_of(GROUP), "go", 20 * CAP);
    wait_until(|| go.acquire());
    backdate_ended_terms(&server);
    for queue in LATE_QUEUES {
        reports.set_schedules(queue)?;
    }
    let from = now() + 1;
    assert!(go.renew());
    thread::sleep(Duration::from_millis(4 * PERIOD_MS));
    let waited = from..now();

    let _successor = start_runner(&server)?;
    assert!(go.release());
    check_policies(&reports, &waited);
    Ok(())
}

/// It serves a queue without tasks.
fn start_runner(server: &Server) -> Result<TaskRunner, Error> {
    TaskRunner::builder(server.url(), GROUP)
        .queue(Queue::named("idle"))
        .call_limit(CAP)
        .election(|elector| elector.ttl(CAP).wait(Duration::from_millis(200)))
        .start()
}

/// Makes Go's term 20 s longer. A successor that stalls could take a shorter one for a handover.
fn backdate_ended_terms(server: &Server) {
    let script = "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do
            local token, since, ended, rest = string.match(redis.call('HGET', KEYS[1], field), '^(%d+) (%d+) (%d+) (.*)')
            if token and string.find(field, '^term:') then
                redis.call('HSET', KEYS[1], field, string.format('%s %.0f %.0f %s', token, since - 20e6, ended - 20e6, rest))
            end
        end";
    let reply = server.command(&["EVAL", script, "1", &term_of(&key_of(GROUP))]);
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
}

fn check_policies(reports: &Reports<'_>, waited: &Range<u64>) {
    for queue in [EARLY_QUEUE].into_iter().chain(LATE_QUEUES) {
        for policy in POLICIES {
            wait_until(|| reports.dispatches(queue, policy).iter().any(|task| task.due >= waited.end));
            let all = reports.dispatches(queue, policy);
            let about = format!("{policy:?} in {queue:?}, which waited {waited:?}: {all:?}");
            assert!(all.is_sorted_by(|one, next| one.due < next.due), "a repeat of {about}");
            assert!(!all.iter().any(|task| waited.contains(&task.added)), "an early run of {about}");

            let missed = all.iter().filter(|task| waited.contains(&task.due)).count();
            let has_caught_up = all.iter().any(|task| task.due < waited.end && task.added >= waited.end);
            let has_no_gap = all.windows(2).all(|pair| pair[0].due + PERIOD_MS == pair[1].due);
            let follows_policy = match policy {
                Missed::Skip => missed == 0,
                // The first missed time can be before `waited`.
                Missed::Once => has_caught_up && missed <= 1,
                Missed::All => has_no_gap && all[0].due < waited.start + PERIOD_MS,
            };
            assert!(follows_policy, "{about}");
        }
    }
}
