//! Writes that are pending together share one wait for the replicas.

use std::collections::BTreeSet;
use std::sync::Barrier;

use harness::electors::side_by_side;
use taskrunner::election::Shards;

use super::*;

const WRITERS: usize = 64;

/// Far enough that all writers are in line before the first wait has ended.
const DISTANCE: Duration = Duration::from_millis(80);

#[test]
fn threads_of_one_client_share_their_waits() {
    let servers = Replicas::start(1);
    let client = client(&servers.master.url());
    plain().dispatch(&client, &0).expect("it succeeds");
    servers.lag(0, DISTANCE);

    let before = servers.master.admin().calls("wait");
    let ids = thread::scope(|scope| {
        let dispatch = || (0..4).map(|number| plain().dispatch(&client, &number)).collect::<Vec<_>>();
        let writers = [(); WRITERS].map(|()| scope.spawn(dispatch));
        writers.into_iter().flat_map(|it| it.join().expect("no panic")).collect::<Result<BTreeSet<_>, _>>()
    });

    assert_eq!(servers.replica(0).command(&["XLEN", "g:queue"]).int(), 1 + 4 * WRITERS as i64);
    assert_eq!(ids.expect("all succeed").len(), 4 * WRITERS);
    let waits = servers.master.admin().calls("wait") - before;
    assert!(waits < 3 * WRITERS as u64, "{waits}");
}

/// Lets all writers dispatch at once over one connection, each with its number and this header. Checks what has arrived, and
/// returns how many scripts that took.
fn scripts_for_writers(header_of: fn(usize) -> &'static str) -> u64 {
    let servers = Replicas::start(1);
    let (server, url) = (&servers.master, servers.master.url());
    let client =
        Client::builder(url, "g").call_limit(CAP).max_connections(1).connect().expect("good options");
    // With the stream ahead of the clock, a producer cannot choose its ids.
    server.command(&["XADD", "g:queue", "9999999999999-0", "payload", ""]);
    plain().dispatch(&client, &0).expect("it succeeds");
    servers.lag(0, DISTANCE);

    let scripts = || server.admin().calls("eval") + server.admin().calls("evalsha");
    let before = scripts();
    side_by_side(0..WRITERS, |number| {
        let dispatch = plain().prepare(&client).header("tenant", header_of(number));
        let id = dispatch.send(&(number as u32)).expect("it succeeds").id().to_owned();
        let entries = servers.replica(0).command(&["XRANGE", "g:queue", &id, &id]);
        let fields = entries.list()[0].list()[1].list();
        assert!(fields[1].text().ends_with(&format!(r#""payload":{number}}}"#)), "{number}: {fields:?}");
        assert!(fields[3].text().contains(header_of(number)), "{number}: {fields:?}");
    });
    assert_eq!(server.command(&["XLEN", "g:queue"]).int(), 2 + WRITERS as i64);
    scripts() - before
}

#[test]
fn plain_tasks_that_share_a_round_trip_share_a_script() {
    let scripts = scripts_for_writers(|_| "north");
    assert!(scripts < WRITERS as u64 / 2, "{scripts}");
}

#[test]
fn tasks_that_share_a_round_trip_keep_their_own_headers() {
    scripts_for_writers(|number| ["north", "south"][number % 2]);
}

#[test]
fn a_read_does_not_wait_behind_the_writes() -> TaskResult {
    let servers = Replicas::start(1);
    let client = Client::builder(servers.master.url(), "g").call_limit(CAP).max_connections(2).connect()?;
    plain().dispatch(&client, &0)?;
    servers.cut(0);
    thread::scope(|scope| {
        let writers = [(); 4].map(|()| scope.spawn(|| plain().dispatch(&client, &1)));
        wait_until_blocked(&servers.master);
        assert!(client.schedule("none").expect("it answers").is_none());
        assert!(writers.iter().all(|writer| !writer.is_finished()));
        servers.heal(0);
    });
    Ok(())
}

#[test]
fn a_refused_write_fails_no_other_in_its_round_trip() -> TaskResult {
    let servers = Replicas::start(1);
    let client = Client::builder(servers.master.url(), "g").call_limit(CAP).max_connections(1).connect()?;
    ok(&servers.master, &["SET", "g:broken", "no stream"]);
    servers.lag(0, DISTANCE);
    thread::scope(|scope| {
        for number in 0..16 {
            let (client, is_broken) = (&client, number % 2 == 0);
            let task = if is_broken { plain().queue("broken") } else { plain() };
            scope.spawn(move || assert_eq!(task.dispatch(client, &number).is_err(), is_broken));
        }
    });
    assert_eq!(servers.replica(0).command(&["XLEN", "g:queue"]).int(), 8);
    Ok(())
}

#[test]
fn the_shards_of_one_process_share_their_waits() -> TaskResult {
    let servers = Replicas::start(1);
    let (done, results) = unbounded();
    let all_lead = Barrier::new(WRITERS);
    let names = (0..WRITERS).map(|number| number.to_string());
    let shards = Shards::builder(servers.master.url(), "feeds", names).ttl(CAP).lead(move |shard, term| {
        all_lead.wait();
        term.save_checkpoint(shard)?;
        done.send(term.checkpoint()? == Some(shard.into()))?;
        Ok(term.sleep(CAP)?)
    });

    servers.lag(0, DISTANCE);
    let before = servers.master.admin().calls("wait");
    let _shards = shards.start()?;
    (0..WRITERS).for_each(|_| assert_eq!(results.recv_timeout(CAP), Ok(true)));
    let waits = servers.master.admin().calls("wait") - before;
    assert!(waits < WRITERS as u64, "{waits}");
    Ok(())
}
