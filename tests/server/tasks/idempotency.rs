//! A dispatch with an idempotency key adds one task, however often it is repeated.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use harness::{Proxy, Relay, Replicas};
use taskrunner::runner::{Dispatch, Task, TestClient};

use super::*;
use crate::connections::logins::set_user;

const HOUR: Duration = Duration::from_secs(3600);

/// One task for each script that can add it.
fn kinds() -> [Task<u32>; 5] {
    [
        Task::new("plain"),
        Task::new("unique").unique_by(HOUR, u32::to_string),
        Task::new("limited").concurrency(1),
        Task::new("both").concurrency(1).unique_by(HOUR, u32::to_string),
        Task::new("coalescing").coalesce_by(u32::to_string),
    ]
}

fn keyed<'a>(task: &Task<u32>, client: &'a Client, key: &str) -> Dispatch<'a, Task<u32>> {
    task.prepare(client).idempotency_key(key, HOUR)
}

fn stored(client: &Client) -> u64 {
    client.stats().map(|stats| stats.length + stats.limited + stats.delayed).expect("the server answers")
}

fn repeat_in_every_way(client: &Client) -> TaskResult {
    for task in kinds() {
        let first = keyed(&task, client, "a").send(&1)?;
        assert_eq!(keyed(&task, client, "a").send(&1)?, first);
        assert_eq!(keyed(&task, client, "a").delay(HOUR).send(&2)?, first);
        let later = keyed(&task, client, "b").delay(HOUR).send(&3)?;
        assert_eq!(keyed(&task, client, "b").delay(2 * HOUR).send(&3)?, later);
        assert_eq!(keyed(&task, client, "b").send(&3)?.id(), later.id());
        let ids = |payloads: &[u32]| -> Result<Vec<_>, Error> {
            keyed(&task, client, "c")
                .send_many(payloads)
                .into_iter()
                .map(|sent| Ok(sent?.id().to_owned()))
                .collect()
        };
        let (some, more) = (ids(&[4, 5, 4])?, ids(&[6, 5, 4])?);
        assert_eq!([&some[2], &more[2], &more[1]], [&some[0], &some[0], &some[1]]);
        assert_eq!(BTreeSet::from_iter(more).len(), 3);
    }
    Ok(())
}

#[test]
fn a_repeat_adds_nothing_and_returns_the_first_id() {
    on_server_and_cluster(|_, url| {
        repeat_in_every_way(&client_at(url))?;
        assert_eq!(stored(&client_at(url)), 25);
        Ok(())
    });
    let client = TestClient::new();
    repeat_in_every_way(&client).expect("it passes on a test client");
    kinds().iter().for_each(|task| assert_eq!(client.dispatched(task), [1, 3, 4, 5, 6]));
}

#[test]
fn a_key_outlasts_its_task_and_ends_with_its_window() {
    on_server_and_cluster(|server, url| {
        let (client, task, (note, ran)) = (client_at(url), &kinds()[1], noting::<u32>());
        let first = keyed(task, &client, "a").send(&1)?;
        let shown = client.inspector().task("queue", first.id())?.expect("it waits");
        assert_eq!(shown.idempotency_key.as_deref(), Some("a"));
        let runner = runner_at(url).task(task, note).start()?;
        ran.recv_timeout(CAP)?;
        runner.stop(CAP)?;
        assert_eq!((keyed(task, &client, "a").send(&1)?, stored(&client)), (first.clone(), 0));
        assert_ne!(keyed(task, &client, "a").queue("other").send(&2)?.id(), first.id());

        // The repeat has left no lock.
        let short = task.prepare(&client).idempotency_key("b", Duration::from_secs(1));
        client.cancel(short.send(&1)?.id())?;
        wait_until(|| server.command(&["KEYS", "*:sent:*"]).list().len() == 2);
        short.send(&1)?;
        assert_eq!(stored(&client), 1);
        Ok(())
    });
}

/// Lets the server evict keys that have an expiry. Returns a URL that does not accept that.
fn make_volatile(server: &Server, url: &str) -> String {
    server.command(&["CONFIG", "SET", "maxmemory", "1gb"]);
    server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    url.replace("?ephemeral=true", "")
}

/// Deletes what such a server could evict.
fn evict(server: &Server) {
    for key in server.command(&["KEYS", "*"]).list() {
        if server.command(&["PTTL", key.text()]).int() > 0 {
            server.command(&["DEL", key.text()]);
        }
    }
}

fn copies(server: &Server) -> usize {
    server.command(&["KEYS", "*:sent:copy:*"]).list().len()
}

fn wait_for_all_windows(server: &Server) {
    let ends = server.command(&["KEYS", "*:sent:ends"]);
    wait_until(|| {
        let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_millis().to_string();
        server.command(&["ZCOUNT", ends.list()[0].text(), &now, "+inf"]).int() == 0
    });
}

#[test]
fn a_key_survives_eviction() {
    on_server_and_cluster(|server, url| {
        let client = client_at(&make_volatile(server, url));
        for task in kinds() {
            let first = keyed(&task, &client, "a").send(&1)?;
            let delayed = keyed(&task, &client, "b").delay(HOUR).send(&2)?;
            evict(server);
            assert_eq!(keyed(&task, &client, "a").send(&1)?, first);
            assert_eq!(keyed(&task, &client, "b").delay(HOUR).send(&2)?, delayed);
        }
        assert_eq!(stored(&client), 2 * kinds().len() as u64);
        Ok(())
    });
}

#[test]
fn a_key_survives_eviction_under_the_minimal_acl_of_a_producer() -> TaskResult {
    let server = Server::start();
    make_volatile(&server, "");
    // Without INFO, it cannot rule eviction out.
    let rights = "on >app ~* &* +eval +xadd +set +del +time +zadd +zrem +publish";
    server.command(&[&["ACL", "SETUSER", "app"][..], &Vec::from_iter(rights.split(' '))].concat());
    let (client, task) = (client_at(&format!("redis://app:app@{}", server.address())), &kinds()[0]);

    let first = keyed(task, &client, "a").send(&1)?;
    evict(&server);
    assert_eq!(keyed(task, &client, "a").send(&1)?, first);
    Ok(())
}

#[test]
fn a_server_that_evicts_nothing_gets_no_copies() -> TaskResult {
    let server = Server::start();
    keyed(&kinds()[0], &client_at(&server.plain_url()), "a").send(&1)?;
    assert_eq!(server.command(&["KEYS", "*:sent:*"]).list().len(), 1);
    Ok(())
}

#[test]
fn a_copy_counts_only_within_its_window_and_the_leader_then_deletes_it() {
    const MANY: u32 = 1200;
    on_server_and_cluster(|server, url| {
        // This producer cannot delete any.
        server.command(&["ACL", "SETUSER", "app", "on", ">app", "~*", "&*", "+@all", "-zrange"]);
        let (client, task) =
            (client_at(&make_volatile(server, url).replace("://", "://app:app@")), &kinds()[0]);
        let short = task.prepare(&client).idempotency_key("a", Duration::from_secs(1));
        let first = short.send(&0)?;
        short.send_many(1..=MANY).into_iter().try_for_each(|sent| sent.map(drop))?;
        assert_eq!(copies(server), 1 + MANY as usize);
        wait_for_all_windows(server);

        // This begins another window, whose copy has to stay.
        assert_ne!(keyed(task, &client, "a").send(&0)?, first);
        let _leader = runner_at(url).task(task, |_: &Context, _| TaskResult::Ok(())).start()?;
        wait_until(|| copies(server) == 1);
        Ok(())
    });
}

#[test]
fn producers_delete_ended_copies_where_no_leader_does() -> TaskResult {
    let server = Server::start();
    let (url, task) = (make_volatile(&server, &server.url()), &kinds()[0]);
    task.prepare(&client_at(&url)).idempotency_key("a", Duration::from_secs(1)).send(&1)?;
    wait_for_all_windows(&server);

    keyed(task, &client_at(&url), "b").send(&2)?;
    assert_eq!(copies(&server), 1);
    Ok(())
}

#[test]
fn forgetting_a_group_lets_its_copies_expire() -> TaskResult {
    let server = Server::start();
    let client = client_at(&make_volatile(&server, &server.url()));
    client.cancel(keyed(&kinds()[0], &client, "a").send(&1)?.id())?;

    let forget =
        harness::command_line::taskrunner(&["forget", "--group", "g", "--redis", &server.url()]).output()?;
    assert!(forget.status.success(), "{forget:?}");
    assert_eq!(copies(&server), 1);
    evict(&server);
    assert_eq!(server.command(&["KEYS", "*:sent:*"]).list(), []);
    Ok(())
}

#[test]
fn a_dispatch_that_was_refused_does_not_use_up_its_key() {
    on_server_and_cluster(|server, url| {
        let (client, unique) = (client_at(url), &kinds()[1]);
        let holder = unique.dispatch(&client, &1)?;
        assert_eq!(keyed(unique, &client, "a").send(&1).expect_err("refused").kind(), ErrorKind::Duplicate);
        client.cancel(&holder)?;
        for [refuse, allow] in [["-xadd", "+xadd"], ["-set", "+set"], ["-hget", "+hget"]] {
            server.command(&["ACL", "SETUSER", "default", refuse]);
            let results =
                kinds().map(|task| keyed(&task, &client, refuse).send(&(refuse.as_bytes()[1].into())));
            assert!(results.iter().any(Result::is_err), "{refuse}");
            server.command(&["ACL", "SETUSER", "default", allow]);
            for task in kinds() {
                keyed(&task, &client, refuse).send(&(refuse.as_bytes()[1].into()))?;
            }
        }
        assert_eq!(stored(&client), 15);
        Ok(())
    });
}

#[test]
fn the_receipt_of_a_repeat_cancels_the_first_delayed_task() -> TaskResult {
    let server = Server::start();
    let (client, task) = (client_at(&server.url()), &kinds()[0]);
    keyed(task, &client, "a").delay(HOUR).header("trace", "1").send(&1)?;
    let repeat = keyed(task, &client, "a").delay(HOUR).header("trace", "2").send(&1)?;
    assert!(client.cancel_delayed(repeat.delayed().expect("it is delayed"))?);
    assert_eq!(stored(&client), 0);
    Ok(())
}

#[test]
fn the_documented_acl_of_a_producer_is_enough() -> TaskResult {
    let server = Server::start();
    let rules = "resetchannels -@all ~taskrunner:* ~g:queue* &taskrunner:* +eval +xadd +set +del +time +zadd +zrem +publish";
    set_user(&server, "app", &Vec::from_iter(rules.split(' ')));
    let client = client_at(&format!("redis://app:app@127.0.0.1:{}?ephemeral=true", server.port()));
    for task in &kinds()[..2] {
        assert_eq!(keyed(task, &client, "a").send(&1)?, keyed(task, &client, "a").send(&1)?);
        assert_eq!(
            keyed(task, &client, "b").delay(HOUR).send(&2)?,
            keyed(task, &client, "b").delay(HOUR).send(&2)?
        );
    }
    Ok(())
}

/// Forwards calls, but closes the connection instead of passing on the reply to every tenth dispatch.
fn lose_replies(mut client: TcpStream, mut server: TcpStream, dispatches: &AtomicUsize) -> io::Result<()> {
    let mut bytes = vec![0; 1 << 20];
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || (io::copy(&mut from, &mut to), from.shutdown(Shutdown::Both)));
    loop {
        let length = client.read(&mut bytes)?;
        let is_dispatch = String::from_utf8_lossy(&bytes[..length]).contains("idempotency_key");
        if length == 0 || is_dispatch && dispatches.fetch_add(1, Ordering::SeqCst) % 10 == 9 {
            client.shutdown(Shutdown::Both).ok();
            return server.write_all(&bytes[..length]).and(server.shutdown(Shutdown::Write));
        }
        server.write_all(&bytes[..length])?;
    }
}

#[test]
#[ignore = "slow"]
fn no_task_is_added_twice_when_every_tenth_reply_is_lost() {
    on_server_and_cluster(|server, url| {
        let dispatches = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&dispatches);
        let proxy = Relay::start(server, move |client, server| lose_replies(client, server, &count));
        let port = proxy.address.port();
        let client = client_at(&url.replace(&server.port().to_string(), &port.to_string()));
        for (number, task) in (0..42).flat_map(|number| kinds().map(|task| (number * 10, task))) {
            let dispatch = keyed(&task, &client, &number.to_string());
            match number % 3 {
                0 => dispatch.send(&number).map(drop)?,
                1 => dispatch.delay(HOUR).send(&number).map(drop)?,
                _ => dispatch.send_many([number, number + 1]).into_iter().try_for_each(|it| it.map(drop))?,
            }
        }
        assert_eq!(stored(&client_at(url)), 5 * (42 + 14));
        assert!(dispatches.load(Ordering::SeqCst) > 230, "{dispatches:?}");
        Ok(())
    });
}

#[test]
fn an_outcome_stays_unknown_if_the_repeats_fail() -> TaskResult {
    let server = Server::start();
    let (proxy, task) = (Proxy::to(&server), &kinds()[0]);
    let client = Client::builder(proxy.url(), "g").call_limit(Duration::from_millis(500)).connect()?;
    eventually(CAP, || keyed(task, &client, "a").send(&1));
    proxy.hold_replies();
    proxy.refuse(true);
    assert_eq!(keyed(task, &client, "b").send(&2).expect_err("no reply").kind(), ErrorKind::Unknown);
    Ok(())
}

#[test]
fn a_first_dispatch_outlasts_a_failed_check_of_the_eviction_policy() -> TaskResult {
    let server = Server::start();
    let (proxy, task) = (Proxy::to(&server), &kinds()[0]);
    let client =
        Client::builder(format!("redis://127.0.0.1:{}", proxy.port()), "g").call_limit(CAP).connect()?;
    client.stats()?;

    proxy.hold_replies();
    thread::scope(|scope| {
        let dispatch = scope.spawn(|| keyed(task, &client, "a").send(&1));
        wait_until(|| server.command(&["CLIENT", "LIST"]).text().contains("cmd=info"));
        proxy.reset_all();
        proxy.pass();
        dispatch.join().expect("no panic")
    })?;
    assert_eq!(stored(&client), 1);
    Ok(())
}

#[test]
fn a_durable_repeat_waits_for_the_replica_of_the_first_task() -> TaskResult {
    let servers = Replicas::start(1);
    let durable =
        |limit| Client::builder(servers.master.url(), "g").wait_for_replicas(1).call_limit(limit).connect();
    let (short, task) = (durable(Duration::from_millis(300))?, &kinds()[0]);
    // After this, its connection has written nothing that the replica lacks.
    eventually(CAP, || keyed(task, &short, "earlier").send(&0));
    servers.cut(0);
    let first = keyed(task, &client_at(&servers.master.url()), "a").send(&1)?;
    assert_eq!(keyed(task, &short, "a").send(&1).expect_err("unconfirmed").kind(), ErrorKind::Unknown);
    servers.heal(0);
    assert_eq!(keyed(task, &durable(CAP)?, "a").send(&1)?, first);
    assert_eq!(servers.replica(0).command(&["XLEN", "g:queue"]).int(), 2);
    Ok(())
}

#[test]
fn a_bad_key_or_window_is_refused() {
    let (client, task) = (TestClient::new(), &kinds()[0]);
    for (key, window, expected) in [
        ("", HOUR, "is empty"),
        (&"x".repeat(256), HOUR, "has 256 bytes"),
        ("a", Duration::ZERO, "from 1s to a year"),
        ("a", Duration::MAX, "from 1s to a year"),
    ] {
        let error = task.prepare(&client).idempotency_key(key, window).send(&1).expect_err("refused");
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains(expected), "{error}");
    }
    assert!(keyed(task, &client, "a").batch(&1).is_err());
    assert!(client.dispatched(task).is_empty());
}

#[test]
fn equal_maps_are_one_task_whatever_their_order() -> TaskResult {
    type Order = (u32, Vec<HashMap<u32, u128>>);
    let repeat = |client: &Client| -> TaskResult {
        let key = |order: &Order| order.0.to_string();
        for (task, delay) in [
            (Task::<Order>::new("plain"), None),
            (Task::new("delayed"), Some(HOUR)),
            (Task::new("unique").unique_by(HOUR, key), None),
            (Task::new("limited").concurrency(1), None),
            (Task::new("coalescing").coalesce_by(key), None),
        ] {
            let send = || -> Result<BTreeSet<String>, Error> {
                let orders = (0..5).map(|number| (number, vec![(0..12).map(|it| (it, u128::MAX)).collect()]));
                let dispatch = task.prepare(client).idempotency_key("import", HOUR);
                let dispatch = delay.into_iter().fold(dispatch, Dispatch::delay);
                dispatch.send_many(orders).into_iter().map(|sent| Ok(sent?.id().to_owned())).collect()
            };
            let first = send()?;
            assert_eq!((first.len(), first), (5, send()?));
        }
        Ok(())
    };
    on_server_and_cluster(|_, url| repeat(&client_at(url)));
    repeat(&TestClient::new())
}

#[test]
fn a_bulk_dispatch_writes_one_key_and_still_reads_that_of_formats_4_and_5() -> TaskResult {
    #[derive(serde::Serialize)]
    struct Unsorted {
        b: u32,
        a: u32,
    }
    const UNSORTED_KEY: &str = "g:queue:sent:H6RE5T67DZT5JFLRRCVIJU75CY";
    let server = Server::start();
    let (client, task) = (client_at(&server.url()), Task::<Unsorted>::new("plain"));
    let send =
        || task.prepare(&client).idempotency_key("k", HOUR).send_many([Unsorted { b: 1, a: 2 }]).remove(0);
    send()?;
    assert_eq!(server.command(&["KEYS", "g:queue:sent:*"]).list().len(), 1);

    server.command(&["FLUSHALL"]);
    server.command(&["SET", UNSORTED_KEY, "7-7"]);
    assert_eq!((send()?.id(), stored(&client)), ("7-7", 0));
    Ok(())
}
