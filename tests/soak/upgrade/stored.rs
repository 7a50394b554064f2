//! Stored schedules go on under a release that knows them. Under any other leader they wait, and then follow their policy for missed times.

use std::ops::Range;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use harness::electors::{key_of, term_of};
use harness::go::GoInstance;
use harness::{CAP, Reply, Server, wait_until};
use taskrunner::runner::{Client, Error, Missed, Queue, Schedule, Task, TaskResult, TaskRunner};

use super::fleet::MixedGroup;
use super::ledger::Build;
use super::{GROUP, create_users, format, is_skipped_unless, wait_for_backlog};

const PERIOD_MS: u64 = 200;
const POLICIES: [Missed; 3] = [Missed::Once, Missed::Skip, Missed::All];
/// Its schedules run before the rollback. No instance serves it, so it keeps its tasks.
const EARLY_QUEUE: &str = "reports";
/// Their schedules are set during the rollback. The release declares a schedule in the first, and the second is empty.
const LATE_QUEUES: [&str; 2] = ["queue", "letters"];

#[test]
fn they_go_on_while_the_release_leads() -> TaskResult {
    if is_skipped_unless(format() >= 11) {
        return Ok(());
    }
    let rollback = Rollback::start()?;
    let mut fleet = MixedGroup::new(&rollback.server.url());
    let queues = [EARLY_QUEUE, LATE_QUEUES[1]];
    let leader = rollback.lead()?;
    fleet.add(Build::Released);
    leader.stop(CAP)?;
    rollback.set_schedules(LATE_QUEUES[1])?;
    rollback.check_progress(&queues);

    fleet.stop_oldest();
    let _successor = rollback.runner()?;
    rollback.check_progress(&queues);
    Ok(())
}

#[test]
fn they_wait_while_the_release_leads() -> TaskResult {
    if is_skipped_unless(format() == 10) {
        return Ok(());
    }
    let rollback = Rollback::start()?;
    let mut fleet = MixedGroup::new(&rollback.server.url());
    let leader = rollback.lead()?;
    fleet.add(Build::Released);
    leader.stop(CAP)?;

    let waited = rollback.miss_some(|| {
        rollback.forget_unused_queues();
        // The backlog has a periodic task, so the release looks at the schedules.
        wait_for_backlog(&mut fleet);
    })?;
    // The release stops first, since it could lose its short lease while it still fetches.
    fleet.stop_oldest();
    let _successor = rollback.runner()?;
    rollback.check(&waited);
    Ok(())
}

#[test]
fn they_wait_while_go_holds_the_lease() -> TaskResult {
    let rollback = Rollback::start()?;
    let mut go = GoInstance::new(rollback.server.admin(), &key_of(GROUP), "go", 20 * CAP);
    rollback.lead()?.stop(CAP)?;
    wait_until(|| go.acquire());

    let waited = rollback.miss_some(|| assert!(go.renew()))?;
    let _successor = rollback.runner()?;
    assert!(go.release());
    rollback.check(&waited);
    Ok(())
}

struct Rollback {
    server: Server,
    client: Client,
}

/// In Unix ms.
#[derive(Debug)]
struct Dispatch {
    due: u64,
    added: u64,
}

impl Rollback {
    fn start() -> Result<Self, Error> {
        let server = Server::start();
        create_users(&server, "~shop:reports* ~shop:letters* ~shop:unused* ~shop:idle*");
        let client = Client::builder(server.url(), GROUP).call_limit(CAP).connect()?;
        Ok(Self { server, client })
    }

    /// An instance of this build with the release's permissions. It serves a queue without tasks.
    fn runner(&self) -> Result<TaskRunner, Error> {
        TaskRunner::builder(self.server.url().replace("://", "://tasks:password@"), GROUP)
            .queue(Queue::named("idle"))
            .call_limit(CAP)
            .election(|elector| elector.ttl(CAP).wait(Duration::from_millis(200)))
            .start()
    }

    /// Starts a leader of this build, and waits until it has run the first schedules.
    fn lead(&self) -> Result<TaskRunner, Error> {
        self.set_schedules(EARLY_QUEUE)?;
        let runner = self.runner()?;
        wait_until(|| POLICIES.iter().all(|policy| !self.dispatches(EARLY_QUEUE, *policy).is_empty()));
        Ok(runner)
    }

    /// Sets more schedules, and lets several due times pass. Returns that time.
    fn miss_some(&self, meanwhile: impl FnOnce()) -> Result<Range<u64>, Error> {
        self.backdate_ended_terms();
        for queue in LATE_QUEUES {
            self.set_schedules(queue)?;
        }
        let from = now() + 1;
        meanwhile();
        thread::sleep(Duration::from_millis(4 * PERIOD_MS));
        // The release serves this queue, and must leave the next leader's tasks in it.
        self.client.inspector().pause(LATE_QUEUES[0])?;
        Ok(from..now())
    }

    /// Makes the rollback 20 s longer. A successor that stalls could take a shorter one for a handover.
    fn backdate_ended_terms(&self) {
        let script = "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do
                local token, since, ended, rest = string.match(redis.call('HGET', KEYS[1], field), '^(%d+) (%d+) (%d+) (.*)')
                if token and string.find(field, '^term:') then
                    redis.call('HSET', KEYS[1], field, string.format('%s %.0f %.0f %s', token, since - 20e6, ended - 20e6, rest))
                end
            end";
        let reply = self.server.command(&["EVAL", script, "1", &term_of(&key_of(GROUP))]);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }

    /// Makes the empty queue look unused for years, and waits until the leader has forgotten one like it without schedules.
    fn forget_unused_queues(&self) {
        let registry = format!("taskrunner:{GROUP}:queues");
        let entry = self.server.command(&["HGET", &registry, LATE_QUEUES[1]]);
        let aged = format!("1{}", entry.text().trim_start_matches(|digit: char| digit.is_ascii_digit()));
        self.server.command(&["HSET", &registry, LATE_QUEUES[1], &aged, "unused", &aged]);
        self.server.command(&["PUBLISH", &format!("{registry}:wake"), "1"]);
        wait_until(|| self.server.command(&["HEXISTS", &registry, "unused"]).int() == 0);
    }

    fn set_schedules(&self, queue: &str) -> Result<(), Error> {
        for policy in POLICIES {
            let name = name(queue, policy);
            let schedule = Schedule::every(Duration::from_millis(PERIOD_MS)).name(&name).missed(policy);
            self.client.set_schedule(Task::<String>::new("report").queue(queue), &name, schedule)?;
        }
        Ok(())
    }

    /// Waits for a new occurrence of each schedule. None may be repeated, and `Missed::All` may skip none.
    fn check_progress(&self, queues: &[&str]) {
        let from = now();
        for queue in queues {
            for policy in POLICIES {
                wait_until(|| self.dispatches(queue, policy).iter().any(|task| task.due > from));
                let all = self.dispatches(queue, policy);
                let follows = |one: &Dispatch, next: &Dispatch| match policy {
                    Missed::All => one.due + PERIOD_MS == next.due,
                    Missed::Once | Missed::Skip => one.due < next.due,
                };
                assert!(all.is_sorted_by(follows), "{policy:?} in {queue:?}: {all:?}");
            }
        }
    }

    fn check(&self, waited: &Range<u64>) {
        for queue in [EARLY_QUEUE].into_iter().chain(LATE_QUEUES) {
            for policy in POLICIES {
                wait_until(|| self.dispatches(queue, policy).iter().any(|task| task.due >= waited.end));
                let all = self.dispatches(queue, policy);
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

    fn dispatches(&self, queue: &str, policy: Missed) -> Vec<Dispatch> {
        let name = name(queue, policy);
        let parse = |entry: &Reply| {
            let [id, fields] = entry.list() else { panic!("{entry:?}") };
            let [_, message, _, due] = fields.list() else { return None };
            message.text().contains(&name).then(|| Dispatch {
                due: due.text().parse().expect("ms"),
                added: id.text().split_once('-').expect("an id").0.parse().expect("ms"),
            })
        };
        let entries = self.server.command(&["XRANGE", &format!("{GROUP}:{queue}"), "-", "+"]);
        entries.list().iter().filter_map(parse).collect()
    }
}

fn name(queue: &str, policy: Missed) -> String {
    format!("{queue}-{}", policy.as_str())
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64
}
