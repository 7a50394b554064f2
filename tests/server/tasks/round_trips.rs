//! Work that comes in thousands shares its round trips, and needs no search for each task.

use std::collections::HashSet;
use std::fs;
use std::process::Command;
use std::sync::RwLock;
use std::sync::atomic::{AtomicU32, Ordering};

use harness::{BULK_CAP, Relay, command_proxy, rounds, run};
use taskrunner::runner::{Cancellation, DeadLetterFilter, Retry, Stats, Task};

use super::*;
use crate::ASSEMBLED;
use crate::connections::logins::set_user;

const HOUR: Duration = Duration::from_secs(3600);
/// A shorter stream has no index.
const TASKS: u32 = 600;
/// The most calls for that many tasks. A call usually has 100 or more.
const FEW: u32 = TASKS / 20;

/// A proxy that counts the calls of some scripts.
struct CallCounter {
    relay: Relay,
    calls: Arc<AtomicU32>,
    /// What those calls had after the script's text.
    arguments: Arc<Mutex<HashSet<Vec<u8>>>>,
    /// Those calls wait while the test holds this for writing.
    barrier: Arc<RwLock<()>>,
}

impl CallCounter {
    fn new(server: &Server, names: &[&str]) -> Self {
        let read = |name| fs::read(format!("{ASSEMBLED}/runner/store/{name}.lua")).expect("a script");
        let scripts = Vec::from_iter(names.iter().map(read));
        let calls = Arc::new(AtomicU32::new(0));
        let arguments = Arc::new(Mutex::new(HashSet::new()));
        let barrier = Arc::new(RwLock::new(()));

        let (counted, seen, passed) = (Arc::clone(&calls), Arc::clone(&arguments), Arc::clone(&barrier));
        let relay = command_proxy::with_script_texts(server, move |command| {
            if command.get(1).is_some_and(|text| scripts.contains(text)) {
                drop(passed.read());
                counted.fetch_add(1, Ordering::SeqCst);
                seen.lock().expect("no panic").extend(command[2..].iter().cloned());
            }
        });
        Self { relay, calls, arguments, barrier }
    }

    fn has_seen(&self, argument: &str) -> bool {
        self.arguments.lock().expect("no panic").contains(argument.as_bytes())
    }

    /// The number of calls since this was last asked.
    fn take(&self) -> u32 {
        self.calls.swap(0, Ordering::SeqCst)
    }

    #[track_caller]
    fn assert_few(&self) {
        let calls = self.take();
        assert!((1..=FEW).contains(&calls), "{calls} calls");
    }
}

fn job() -> Task<u32> {
    Task::new("job")
}

fn fail_for_good(_: &Context, _: u32) -> Result<(), Retry> {
    Err(Retry::never("down"))
}

/// Returns their ids.
fn dispatch_all(client: &Client, task: &Task<u32>) -> Result<Vec<String>, Error> {
    task.dispatch_many(client, 0..TASKS).into_iter().collect()
}

#[track_caller]
fn wait_for_stats(client: &Client, is_reached: impl Fn(&Stats) -> bool) {
    eventually(BULK_CAP, || {
        let stats = client.stats().expect("the server answers");
        is_reached(&stats).then_some(()).ok_or_else(|| format!("{stats:?}"))
    });
}

/// Lets all tasks fail before the first dead letter is stored.
fn fail_together(counter: &CallCounter, url: &str, task: &Task<u32>) -> TaskResult {
    let barrier = counter.barrier.write();
    let builder = runner_at(&url_at(url, counter.relay.address.port())).call_limit(BULK_CAP);
    let runner = builder.task(task, fail_for_good).start()?;
    wait_until(|| runner.activity().failed == u64::from(TASKS));
    drop(barrier);
    Ok(runner.stop(BULK_CAP)?)
}

/// On a cluster each dead letter has its own calls, since a lost reply would duplicate all that share one.
#[track_caller]
fn assert_calls_for_letters(counter: &CallCounter, url: &str) {
    if url.contains("cluster") {
        assert!(counter.take() >= TASKS);
    } else {
        counter.assert_few();
    }
}

#[test]
#[ignore = "slow"]
fn dead_letters_share_their_calls_except_when_a_cluster_stores_them() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        let mut ids = dispatch_all(&client, &job())?;
        let counter = CallCounter::new(server, &["dead/add", "settle/end_runs"]);
        fail_together(&counter, url, &job())?;
        assert_calls_for_letters(&counter, url);

        let letters = client.dead_letters(&DeadLetterFilter::all(), 2 * TASKS)?;
        let mut dead = Vec::from_iter(letters.into_iter().filter_map(|letter| letter.task_id));
        dead.sort();
        ids.sort();
        assert_eq!(dead, ids);

        assert_eq!(client.requeue(&DeadLetterFilter::all())?.tasks, u64::from(TASKS));
        let stats = client.stats()?;
        assert_eq!((stats.length, stats.dead_letters), (TASKS.into(), 0));
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn dead_letters_that_share_a_call_each_free_their_lock_and_remember_their_key() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        let counter = CallCounter::new(server, &["dead/add", "settle/end_runs"]);
        let unique = job().unique_by(HOUR, u32::to_string);
        let coalescing = job().coalesce_by(u32::to_string);
        for task in [&unique, &coalescing] {
            client.delete_dead_letters(&DeadLetterFilter::all())?;
            dispatch_all(&client, task)?;
            fail_together(&counter, url, task)?;
            assert_calls_for_letters(&counter, url);
        }
        assert!(server.command(&["KEYS", "taskrunner:unique:*"]).list().is_empty());

        // Ten keys have a newer success.
        assert!(coalescing.dispatch_many(&client, 300..310).iter().all(Result::is_ok));
        let runner = runner_at(url).task(&coalescing, noting().0).start()?;
        wait_for_stats(&client, |stats| stats.length == 0);
        runner.stop(CAP)?;
        let requeued = client.requeue(&DeadLetterFilter::all())?;
        assert_eq!((requeued.tasks, requeued.superseded.len()), (u64::from(TASKS) - 10, 10));
        Ok(())
    });
}

#[test]
fn a_dead_letter_that_the_server_refuses_keeps_no_other_pending() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    for number in 0..TASKS {
        let task = if number == TASKS / 2 { job().unique(HOUR) } else { job() };
        task.dispatch(&client, &number)?;
    }
    // Only the end of a unique task needs this key.
    server.command(&["SET", "g:queue:ended-locks:g", "of another type"]);

    fail_together(&CallCounter::new(&server, &["dead/add"]), &server.url(), &job())?;
    assert_eq!(server.command(&["XLEN", "g:queue:dead"]).int(), i64::from(TASKS) - 1);
    Ok(())
}

#[test]
fn unique_follow_ups_for_alternating_queues_are_forwarded_together_and_in_order() -> TaskResult {
    let server = Server::start();
    let counter = CallCounter::new(&server, &["workflow/deliver", "locks/take"]);
    // Each odd number is a duplicate of the one before it.
    let unique = job().unique_by(HOUR, |number| (number / 2).to_string()).queue("b");
    let fan_out = move |context: &Context, (): ()| {
        (0..TASKS / 2).try_for_each(|it| context.then(&unique, &it).and(context.then(job().queue("a"), &it)))
    };
    let runner = runner_at(&counter.relay.url()).task("first", fan_out).start()?;
    runner.dispatch("first", &())?;
    wait_until(|| server.command(&["XLEN", "g:queue"]).int() == 0);
    wait_until(|| server.command(&["EXISTS", "g:queue:outbox:g"]).int() == 0);

    counter.assert_few();
    for (stream, step) in [("g:a", 1), ("g:b", 2)] {
        let entries = server.command(&["XRANGE", stream, "-", "+"]);
        let messages = entries.list().iter().map(|entry| entry.list()[1].list()[1].text());
        let numbers = messages.filter_map(|message| message.rsplit([':', '}']).nth(1)?.parse().ok());
        assert_eq!(Vec::<u32>::from_iter(numbers), Vec::from_iter((0..TASKS / 2).step_by(step)));
    }
    assert_eq!(server.command(&["KEYS", "taskrunner:unique:*"]).list().len() as u32, TASKS / 4);
    Ok(())
}

#[test]
fn a_follow_up_whose_lock_is_denied_holds_up_no_earlier_one() -> TaskResult {
    let server = Server::start();
    set_user(&server, "user", &["+@all", "&*", "~[^t]*", "~taskrunner:[^u]*"]);
    let fan_out = |context: &Context, (): ()| {
        context.then(job().queue("a"), &1)?;
        context.then(job().unique(HOUR).queue("a"), &2)
    };
    let runner = runner_at(&server.url().replace("//", "//user:user@")).task("first", fan_out).start()?;
    runner.dispatch("first", &())?;
    wait_until(|| server.command(&["XLEN", "g:a"]).int() == 1);

    server.command(&["ACL", "SETUSER", "user", "~*"]);
    wait_until(|| server.command(&["EXISTS", "g:queue:outbox:g"]).int() == 0);
    assert_eq!(server.command(&["XLEN", "g:a"]).int(), 2);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn tasks_without_a_permit_are_held_back_together_and_then_each_runs_once() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        let limited = job().concurrency(10);
        let (note, runs) = noting::<u32>();
        let barrier = Arc::new(RwLock::new(()));
        let passed = Arc::clone(&barrier);
        let work = move |context: &Context, number| {
            drop(passed.read());
            note(context, number)
        };
        let runner = runner_at(url).workers(20).task(&limited, work).start()?;

        // Only tasks that were fetched ahead can share a call, and a stalled machine fetches few. So only the long run
        // counts the calls, and it may take several rounds.
        let counts_calls = rounds(true, false);
        eventually(BULK_CAP, || {
            // Ten tasks fill the limit. Like a requeue, this producer knows nothing of it.
            let barrier = barrier.write();
            let before = server.admin().calls("xack");
            dispatch_all(&client, &job()).expect("they are dispatched");
            wait_for_stats(&client, |stats| stats.limited == u64::from(TASKS) - 10);
            // A call that holds back tasks sends XACK twice, the first time as a check.
            let calls = (server.admin().calls("xack") - before) / 2;

            drop(barrier);
            wait_for_stats(&client, |stats| {
                stats.limited + stats.length == 0 && runs.len() >= TASKS as usize
            });
            let mut ran = Vec::from_iter(runs.try_iter());
            ran.sort_unstable();
            assert_eq!(ran, Vec::from_iter((0..TASKS).map(|number| (number, 1))));
            (!counts_calls || calls < u64::from(TASKS) * 9 / 10).then_some(()).ok_or(calls)
        });
        runner.stop(CAP)?;
        assert_eq!(server.command(&["KEYS", "*:limit*"]).list(), []);
        Ok(())
    });
}

#[test]
fn tasks_without_a_permit_get_theirs_together_and_keep_their_order() -> TaskResult {
    // Each key has two pairs of neighbours, so order counts within a call and between calls.
    let key_of = |number: &u32| number / 2 % (TASKS / 4);
    let server = Server::start();
    let counter = CallCounter::new(&server, &["limits/start", "limits/hold_back"]);
    // Like a requeue, this producer knows nothing of the limit.
    let ids = dispatch_all(&client_at(&server.url()), &job())?;
    let (note, runs) = noting::<u32>();
    let limited = job().concurrency_by(1, move |number| key_of(number).to_string());
    // The cap prevents prefetching. A stall of the machine would hand prefetched tasks back, and each would then ask alone.
    let queue = Queue::default().max_workers(100);
    let runner = runner_at(&counter.relay.url()).workers(100).queue(queue).task(limited, note).start()?;

    let mut ran = Vec::from_iter((0..TASKS).map(|_| runs.recv_timeout(CAP).expect("a task runs").0));
    runner.stop(CAP)?;
    let calls = counter.take();
    assert!(calls <= TASKS / 5, "{calls} calls");

    // This sort keeps the order within each key.
    ran.sort_by_key(key_of);
    for (key, ran) in (0..).zip(ran.chunks_mut(4)) {
        let tasks = Vec::from_iter((0..TASKS).filter(|number| key_of(number) == key));
        // A task that asks alone, as the first fetched one does, can be overtaken. Only such a call has an id as an argument.
        if tasks.iter().any(|&task| counter.has_seen(&ids[task as usize])) {
            ran.sort();
        }
        assert_eq!(ran, tasks);
    }
    assert_eq!(server.command(&["KEYS", "*:limit*"]).list(), []);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn tasks_in_any_state_are_cancelled_together_and_without_a_search() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        let failing = dispatch_all(&client, &Task::new("fails"))?;
        let requeued = dispatch_all(&client, &job())?;
        let fail = |_: &Context, _: u32| Err(Retry::after(HOUR, "down"));
        let runner = runner_at(url).task("fails", fail).task(job(), fail_for_good).start()?;
        wait_for_stats(&client, |stats| stats.length == 0);
        runner.stop(CAP)?;

        let waiting = dispatch_all(&client, &job())?;
        client.requeue(&DeadLetterFilter::all())?;
        let limited = dispatch_all(&client, &job().concurrency(1))?;
        let sent = job().prepare(&client).delay(HOUR).send_many(0..TASKS);
        let delayed = Vec::from_iter(sent.iter().flatten().map(|sent| sent.id().to_owned()));
        // It stays open, so it adds no final task.
        let mut batch = client.batch(job(), &0)?;
        let members = (0..TASKS).map(|number| batch.add(job(), &number)).collect::<Result<_, _>>()?;

        let counter = CallCounter::new(server, &["settle/cancel", "delayed/look_up"]);
        let proxy_url = url_at(url, counter.relay.address.port());
        for mut ids in [failing, requeued, waiting, limited, delayed, members] {
            assert_eq!(client.cancel(&ids.pop().expect("an id"))?, Cancellation::Removed);
            let mut cancel = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
            let output =
                run(cancel.args(["queue", "cancel", "--group", "g", "--redis", &proxy_url]).args(&ids));
            assert_eq!(
                String::from_utf8_lossy(&output.stdout).matches("removed").count(),
                ids.len(),
                "{output:?}"
            );
            counter.assert_few();
        }

        assert_eq!(server.admin().calls("zscan"), 0);
        let stats = client.stats()?;
        assert_eq!([stats.length, stats.failing, stats.limited, stats.delayed], [0; 4]);
        assert_eq!(server.command(&["KEYS", "*:limit*"]).list(), []);
        Ok(())
    });
}

#[test]
fn a_cancellation_that_fails_halfway_prints_what_it_has_removed() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    let delayed = job().prepare(&client).delay(HOUR).send(&1)?;
    // The first id needs the stream, and the delayed task does not.
    server.command(&["SET", "g:queue", "of another type"]);

    let mut cancel = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
    let output =
        run(cancel.args(["queue", "cancel", "--group", "g", "--redis", &server.url(), "1-1", delayed.id()]));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        !output.status.success() && printed.contains(&format!("{}  removed", delayed.id())),
        "{output:?}"
    );
    Ok(())
}

/// Runs a script after `setup`, which defines its `KEYS` and `ARGV`.
fn call_script(server: &Server, name: &str, setup: &str) -> Reply {
    let script = fs::read_to_string(format!("{ASSEMBLED}/runner/store/{name}.lua")).expect("a script");
    server.command(&["EVAL", &format!("{setup}\n{script}"), "0"])
}

#[test]
fn large_neighbours_count_against_the_budget_of_a_look_up() {
    // The search for the first id reads two large members.
    let setup = r#"local KEYS, ARGV = {'set'}, {'a', '1', 'b', '1'}
        for _, id in ipairs({'a', 'b'}) do redis.call('ZADD', 'set', 1, '{"id":"' .. id .. '"}') end
        for i = 1, 7 do redis.call('ZADD', 'set', 1, '{"id":"z' .. string.rep(i, 300000)) end"#;
    let reply = call_script(&Server::start(), "delayed/look_up", setup);
    assert_eq!((reply.list()[0].int(), reply.list()[1].list().len()), (1, 1));
}

#[test]
fn one_call_holds_back_several_fetched_tasks() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    // This one fills the limit.
    job().concurrency(1).dispatch(&client, &0)?;
    assert!(job().dispatch_many(&client, 1..=3).iter().all(Result::is_ok));

    let setup = r"local KEYS, requests, lanes = {'g:queue'}, {}, nil
        for kind in string.gmatch([[limits limit-lanes limit-tasks limit-held limit-timers limit-checks index cancelled records
            expiries outbox ended-locks workflow-delayed retries retries-index history finished finished-expiries]], '%S+') do
          table.insert(KEYS, 'g:queue:' .. kind .. ':g')
        end
        redis.pcall('XGROUP', 'CREATE', 'g:queue', 'g', '0')
        for _, entry in ipairs(redis.call('XREADGROUP', 'GROUP', 'g', 'worker', 'STREAMS', 'g:queue', '>')[1][2]) do
          local id, fields = unpack(entry)
          if lanes then table.insert(requests, {id, 'worker', id, '', lanes, 2, {'retry', id .. ' 0 g'}}) end
          for i = 1, #fields, 2 do
            if fields[i] == 'permit' then lanes = string.match(fields[i + 1], '\n(.*)') end
          end
        end
        local ARGV = {'1', 'g', '1', '', '', cmsgpack.pack(requests)}";
    let reply = call_script(&server, "limits/hold_back", setup);
    assert_eq!(reply.list()[0].list().len(), 3);
    assert_eq!(server.command(&["XLEN", "g:queue"]).int(), 1);
    Ok(())
}
