//! Periodic tasks: each time comes to the stream exactly once, whatever becomes of the leader, and soon.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use harness::electors::key_of;
use harness::{CAP, Reply, Server, Stalls, eventually, rounds, unique_group};

use super::process::{PERIOD, SCHEDULES};
use super::{STREAM, Work, Workers};

/// How long each leader leads, or a little longer.
const TERM: Duration = Duration::from_millis(1_500);
/// How late 99 of 100 may be while a leader stands, in ms.
const LATEST: u64 = 50;

#[test]
fn each_of_10_000_periodic_times_comes_once_while_leaders_are_killed_and_stopped_30_times() {
    let (times, changes) = rounds((10_000, 30), (1_200, 4));
    let (server, group) = (Server::start(), unique_group("periodic"));
    let mut workers = Workers::start(&server, &group, Work::Repeat, 5);
    workers.leader_but(None);
    let stalls = Stalls::watch();

    let changing = Instant::now();
    let terms = thread::scope(|scope| {
        let (end, ended) = bounded::<()>(0);
        let watching = scope.spawn(|| terms_until(&server, &group, ended));
        for change in 1..=changes {
            thread::sleep((changing + TERM * change).saturating_duration_since(Instant::now()));
            let leader = workers.leader_but(None);
            if change % 2 == 0 {
                workers.replace(leader);
                workers.leader_but(Some(leader));
            } else {
                workers.fleet.process(leader).freeze();
                workers.leader_but(Some(leader));
                // It believes that it leads, until it looks at the clock.
                workers.fleet.process(leader).thaw();
            }
        }
        eventually(CAP, || match server.command(&["XLEN", STREAM]).int() {
            found if found >= times => Ok(()),
            found => Err(found),
        });
        drop(end);
        watching.join().expect("the server goes on")
    });
    let took = changing.elapsed();
    workers.fleet.stop_all();

    let mut found = vec![Vec::new(); usize::try_from(SCHEDULES).expect("a small number")];
    let mut late = Vec::new();
    for entry in server.command(&["XRANGE", STREAM, "-", "+"]).list() {
        let [id, fields] = entry.list() else { panic!("{entry:?}") };
        let came: u64 = id.text().split_once('-').expect("an id").0.parse().expect("ms");
        let [_, message, _, due] = fields.list() else { panic!("{fields:?}") };
        let message: serde_json::Value = serde_json::from_str(message.text()).expect("a message");
        let due: u64 = due.text().parse().expect("ms");
        found[usize::try_from(message["payload"].as_u64().expect("a number")).expect("the same")].push(due);
        assert!(came >= due, "{due} came early, at {came}");
        // Its leader stood from then on until it came.
        if terms.range(due..=came).next().is_none() {
            let stalled = stalls.within(due * 1000, came * 1000) / 1000;
            late.push((came - due, (came - due).saturating_sub(stalled)));
        }
    }
    let period = u64::try_from(PERIOD.as_millis()).expect("ms");
    for (schedule, dues) in found.iter().enumerate() {
        // In the stream they are in their order, so this shows each one that is missing or there twice.
        let wrong = dues.windows(2).find(|pair| pair[1] != pair[0] + period);
        assert_eq!(wrong, None, "schedule {schedule}, every {period} ms");
    }
    late.sort_unstable();
    let p99 = late.len() * 99 / 100;
    let (median, (all, worst)) = (late[late.len() / 2].0, (late[p99].0, late[late.len() - 1].0));
    let mut own: Vec<u64> = late.iter().map(|(_, own)| *own).collect();
    own.sort_unstable();
    eprintln!(
        "{} periodic times of {SCHEDULES} schedules, {} changes of the leader in {took:.1?}, {changes} of them planned: each came once; while a \
         leader stood, median {median} ms late, p99 {all} ms, {} ms but for what the machine stood still, worst {worst} ms",
        found.iter().map(Vec::len).sum::<usize>(),
        terms.len() - 1,
        own[p99],
    );
    assert!(own[p99] <= LATEST, "{} ms of {all} ms", own[p99]);
}

/// When each term began, in Unix ms of the server, until the channel disconnects.
fn terms_until(server: &Server, group: &str, ended: Receiver<()>) -> BTreeSet<u64> {
    let (mut admin, term) = (server.admin(), format!("{{{}}}:term", key_of(group)));
    let mut terms = BTreeSet::new();
    loop {
        // Much shorter than a term.
        let is_over = ended.recv_timeout(Duration::from_millis(20)) != Err(RecvTimeoutError::Timeout);
        // Also at the end, since the last term may just have begun.
        if let Reply::Text(since) = admin.command(&["HGET", &term, "since"]) {
            terms.insert(since.parse::<u64>().expect("µs") / 1000);
        }
        if is_over {
            return terms;
        }
    }
}
