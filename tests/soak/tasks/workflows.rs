//! Chains and batches, while one process is killed every 2 s and another is paused for longer than the reclaim delay.

mod worker;

use std::collections::HashSet;
use std::thread;
use std::time::{Duration, Instant};

use harness::cluster::join;
use harness::{CAP, Fleet, Reply, Server, eventually, rounds};
use taskrunner::runner::{Client, Error};

use self::worker::{GROUP, MEMBERS, QUEUES, RECLAIM_DELAY, STEPS, final_task, member, step};

const PROCESSES: usize = 4;
const BETWEEN_KILLS: Duration = Duration::from_secs(2);
const BETWEEN_BATCHES: Duration = Duration::from_millis(40);
const CHAINS_PER_BATCH: u32 = 10;
/// How far the dispatcher may be ahead, in batches, so that the faults last as long as the work on a slow machine.
const MAX_AHEAD: u32 = 200;
const LONGEST_RETENTION_S: i64 = 7 * 24 * 60 * 60;

#[test]
fn each_step_and_final_task_is_enqueued_once_and_never_early_on_a_server() {
    let server = Server::start();
    check(&server.url(), &[server]);
}

#[test]
fn each_step_and_final_task_is_enqueued_once_and_never_early_on_a_cluster() {
    let nodes = [(); 3].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    join(&nodes.each_ref().map(|node| (node, node.port())));
    check(&nodes[0].cluster_url(), &nodes);
}

fn check(url: &str, nodes: &[Server]) {
    let (ledger, batches, mut kills) = (Server::start(), rounds(1000, 50), 0);
    let client = Client::builder(url, GROUP).call_limit(CAP).connect().expect("valid options");
    let mut fleet = Fleet::new();
    fleet.fill(PROCESSES, &mut worker::command(url, &ledger));
    thread::scope(|scope| {
        let dispatcher = scope.spawn(|| dispatch(&client, &ledger, batches).expect("all are dispatched"));
        while !dispatcher.is_finished() {
            let pause = RECLAIM_DELAY * 3 / 2;
            thread::sleep(BETWEEN_KILLS - pause);
            fleet.kill(fleet.oldest());
            fleet.fill(PROCESSES, &mut worker::command(url, &ledger));
            let paused = fleet.process(fleet.pids()[1]);
            paused.freeze();
            thread::sleep(pause);
            paused.thaw();
            kills += 1;
        }
    });
    wait_until_complete(&ledger, batches);
    eventually(2 * CAP, || match Vec::from_iter(nodes.iter().flat_map(leftovers)) {
        left if left.is_empty() => Ok(()),
        left => Err(left),
    });
    fleet.kill_all();

    assert_eq!(ledger.command(&["SMEMBERS", "early"]).list(), []);
    let (chains, messages) = (batches * CHAINS_PER_BATCH, Vec::from_iter(nodes.iter().flat_map(enqueued)));
    let (tasks, mut seen) = (chains * STEPS + batches * (MEMBERS + 1), HashSet::new());
    assert_eq!(messages.iter().find(|message| !seen.insert(*message)), None, "it was enqueued twice");
    assert_eq!(messages.len(), tasks as usize);
    let repeated = ledger.command(&["INCRBY", "runs", "0"]).int() - i64::from(tasks);
    assert!(repeated >= rounds(1, 0), "no fault has hit a running task");
    eprintln!(
        "{chains} chains and {batches} batches, with {kills} kills and pauses: {repeated} runs were repeated"
    );
}

fn dispatch(client: &Client, ledger: &Server, batches: u32) -> Result<(), Error> {
    let began = Instant::now();
    for number in 0..batches {
        thread::sleep((BETWEEN_BATCHES * number).saturating_sub(began.elapsed()));
        wait_until_complete(ledger, number.saturating_sub(MAX_AHEAD));
        let mut batch = client.batch(final_task(), &number)?;
        batch.add_many(member(number), (0..MEMBERS).map(|member| (number, member)))?;
        batch.seal()?;
        let chains = (0..CHAINS_PER_BATCH).map(|chain| (number * CHAINS_PER_BATCH + chain, 0));
        step(0).dispatch_many(client, chains).into_iter().try_for_each(|id| id.map(drop))?;
    }
    Ok(())
}

/// Waits until as many workflows are complete as were dispatched with this many batches.
fn wait_until_complete(ledger: &Server, batches: u32) {
    eventually(2 * CAP, || match ledger.command(&["SCARD", "complete"]).int() {
        count if count >= (batches * (1 + CHAINS_PER_BATCH)).into() => Ok(()),
        count => Err(count),
    });
}

/// The messages in a node's streams, except for retries, which are the same tasks again.
fn enqueued(node: &Server) -> Vec<String> {
    let mut messages = Vec::new();
    for queue in QUEUES {
        if let Reply::List(entries) =
            node.admin_within(CAP).command(&["XRANGE", &format!("{GROUP}:{queue}"), "-", "+"])
        {
            let fields = entries.iter().map(|entry| entry.list()[1].list());
            // A follow-up has its id in that field too, but no attempts and no group.
            let first = fields.filter(|fields| {
                fields[fields.len() - 2].text() != "retry" || fields[fields.len() - 1].text().ends_with(" 0 ")
            });
            messages.extend(first.map(|fields| fields[1].text().to_owned()));
        }
    }
    messages
}

/// What a node should no longer have. Finished batches and the outboxes' positions stay, and must expire.
fn leftovers(node: &Server) -> Vec<String> {
    let mut left = Vec::new();
    for key in node.command(&["KEYS", "*"]).list().iter().map(Reply::text) {
        let names = match key.rsplit(':').nth(1) {
            Some("records") => node.command(&["HKEYS", key]),
            Some("expiries") => node.command(&["ZRANGE", key, "0", "-1"]),
            Some("outbox" | "cancelled" | "retries") => return vec![key.to_owned()],
            Some(GROUP)
                if key.starts_with(GROUP) && node.command(&["XPENDING", key, GROUP]).list()[0].int() > 0 =>
            {
                return vec![format!("pending entries in {key}")];
            }
            _ => continue,
        };
        assert!((1..=LONGEST_RETENTION_S).contains(&node.command(&["TTL", key]).int()), "{key}");
        let stays = |name: &str| ["batch:", "sent", "received:"].iter().any(|kind| name.starts_with(kind));
        left.extend(
            names.list().iter().map(Reply::text).filter(|name| !stays(name)).map(str::to_owned).take(10),
        );
    }
    left
}
