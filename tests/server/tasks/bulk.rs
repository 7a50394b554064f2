//! Dispatch in bulk: what becomes of each task, also if the connection breaks on the way.

use std::collections::{BTreeMap, HashSet};
use std::thread;
use std::time::Duration;

use harness::{CAP, Proxy, Server, rounds, unique_group, wait_until};
use rand::RngExt;
use taskrunner::runner::{Client, ErrorKind, Task};

use super::hosted::nodes;
use super::{CALL_LIMIT, QueueFixture, STREAM, noting};

const MINUTE: Duration = Duration::from_secs(60);

fn client(url: String, fixture: &QueueFixture) -> Client {
    let client = Client::builder(url, fixture.group.as_str()).queue(fixture.queue()).task("note");
    client.connect().expect("good options")
}

/// The payload of each task in the stream, by the entry's id.
fn in_stream(server: &Server) -> BTreeMap<String, u32> {
    let entries = server.command(&["XRANGE", STREAM, "-", "+"]);
    let entries = entries.list().iter().map(|entry| {
        let message = entry.list()[1].list()[1].text();
        let payload = message.rsplit(':').next().expect("a payload").trim_end_matches('}');
        (entry.list()[0].text().to_owned(), payload.parse().expect("a number"))
    });
    entries.collect()
}

#[test]
fn each_of_many_tasks_is_in_the_queue_in_its_order_and_runs() {
    let fixture = QueueFixture::new("bulk");
    let client = client(fixture.server.url(), &fixture);
    assert!(client.dispatch_many("note", [0; 0]).is_empty());
    let results = client.dispatch_many("note", 0..2500);
    let ids: Vec<_> = results.into_iter().map(|id| id.expect("it is dispatched")).collect();
    let expected = ids.iter().cloned().zip(0..2500).collect();
    assert_eq!((ids.len(), in_stream(&fixture.server)), (2500, expected));

    let (work, runs) = noting::<u32>();
    let runner = fixture.builder().task("note", work).start().expect("it starts");
    let numbers: HashSet<_> = (0..2500).map(|_| runs.recv_timeout(CAP).expect("it runs").0).collect();
    assert_eq!(numbers, (0..2500).collect());
    fixture.wait_until_empty();
    assert!(runner.client().dispatch_many("note", [7, 8]).iter().all(Result::is_ok));
}

#[test]
fn payloads_that_take_longer_than_the_call_limit_to_come_cost_nothing() {
    let fixture = QueueFixture::new("bulk-slow");
    let client = fixture.client().task("note");

    let client = client.call_limit(CALL_LIMIT).connect().expect("good options");
    let payloads = (0..3000).inspect(|number| {
        // The first while nothing is sent, the second while the server works.
        if [500, 1500].contains(number) {
            thread::sleep(CALL_LIMIT + Duration::from_millis(100));
        }
    });
    for result in client.dispatch_many("note", payloads) {
        result.expect("it is dispatched");
    }
    assert_eq!(fixture.remaining().entries, 3000);
}

#[test]
fn a_task_that_cannot_be_dispatched_keeps_no_other_from_it() {
    let fixture = QueueFixture::new("bulk-some");
    let client = client(fixture.server.url(), &fixture);
    // JSON has no keys of this kind.
    let unwritable = BTreeMap::from([(vec![1], 1)]);
    let kinds = |results: Vec<Result<String, _>>| -> Vec<_> {
        results
            .into_iter()
            .map(|id| id.map(drop).map_err(|error: taskrunner::runner::Error| error.kind()))
            .collect()
    };
    let results = client.dispatch_many("note", [&BTreeMap::new(), &unwritable, &BTreeMap::new()]);
    assert_eq!(kinds(results), [Ok(()), Err(ErrorKind::Payload), Ok(())]);
    let results = client.dispatch_many("other", [1, 2]);
    assert_eq!(kinds(results), [Err(ErrorKind::UnknownTask); 2]);

    let one = Task::<u32>::new("one").unique_by(MINUTE, u32::to_string);
    let results = one.dispatch_many(&client, [1, 2, 1, 3]);
    let reported = results[2].as_ref().expect_err("another has the lock").to_string();
    assert!(reported.contains("its unique key has not ended"), "{reported}");
    assert_eq!(kinds(results), [Ok(()), Ok(()), Err(ErrorKind::Duplicate), Ok(())]);
    assert_eq!(fixture.remaining().entries, 5);
}

/// An id means that the task is in the queue. Of the others, at most those whose outcome is unknown are.
#[test]
fn if_the_connection_breaks_in_the_middle_it_is_known_of_each_task_whether_it_is_in_the_queue() {
    let tasks = rounds(20_000, 6000);
    for round in 0..rounds(10, 3) {
        let fixture = QueueFixture::new("bulk-broken");
        let proxy = Proxy::to(&fixture.server);
        let client = client(proxy.url(), &fixture);
        let breaks_at = rand::rng().random_range(1000..tasks * 3 / 4);
        // In some rounds no more replies arrive; in the others the connection is reset.
        let is_held = round % 5 == 0;
        // Payloads are read while the part before them is in flight, so the fault cannot miss the dispatch.
        let payloads = (0..tasks).inspect(|number| match *number == breaks_at {
            true if is_held => proxy.hold_replies(),
            true => {
                proxy.refuse(true);
                proxy.reset_all();
            }
            false => {}
        });
        let results = client.dispatch_many("note", payloads);
        assert_eq!(results.len(), tasks as usize);
        // The server executes all that it has read before it closes a connection.
        drop((client, proxy));
        wait_until(|| fixture.server.command(&["INFO", "clients"]).text().contains("connected_clients:1\r"));
        let mut found: HashSet<u32> = in_stream(&fixture.server).into_values().collect();
        let mut unknown = 0;
        for (number, result) in (0..tasks).zip(&results) {
            match result {
                Ok(_) => assert!(found.remove(&number), "{number} is not in the queue"),
                Err(error) if error.kind() == ErrorKind::Unknown => {
                    unknown += 1;
                    found.remove(&number);
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::Transient, "{error}"),
            }
        }
        assert!(found.is_empty(), "{found:?} are in the queue");
        assert!(unknown > 0 || !is_held, "nobody knows of the last part");
        let last = results.last().expect("a result").as_ref().expect_err("it was not sent").to_string();
        assert!(last.contains("since others before it failed: "), "{last}");
    }
}

#[test]
fn a_server_without_memory_refuses_the_rest_and_the_error_says_so() {
    let fixture = QueueFixture::new("bulk-full");
    let client = client(fixture.server.url(), &fixture);
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let results = client.dispatch_many("note", 0..3000);
    assert_eq!(results.len(), 3000);
    for result in results {
        let error = result.expect_err("no memory");
        assert!(error.kind() == ErrorKind::Transient && error.to_string().contains("OOM"), "{error}");
    }
    assert_eq!(fixture.remaining().entries, 0);
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    assert!(client.dispatch_many("note", 0..3000).iter().all(Result::is_ok));
}

#[test]
#[ignore = "slow"]
fn on_a_cluster_many_tasks_are_dispatched_too_and_unique_ones_refused() {
    let nodes = nodes::<3>();
    let client = Client::builder(nodes[0].cluster_url(), unique_group("bulk")).call_limit(CAP);
    let client = client.connect().expect("good options");
    let (plain, one) = (Task::<u32>::new("note"), Task::<u32>::new("one").unique_by(MINUTE, u32::to_string));
    assert!(plain.dispatch_many(&client, 0..1500).iter().all(Result::is_ok));
    let results = one.dispatch_many(&client, [1, 2, 1]);
    assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, true, false]);
    assert_eq!(client.stats().expect("an answer").length, 1502);

    // After the first that fails, no other is added.
    nodes.iter().for_each(Server::freeze);
    let results = one.dispatch_many(&client, 3..1000);
    assert!(results[1..].iter().all(|result| {
        result.as_ref().is_err_and(|error| error.to_string().contains("since others before it failed"))
    }));
}

#[test]
fn many_delayed_tasks_keep_their_order_and_a_repeat_adds_only_the_missing_ones() {
    let fixture = QueueFixture::new("bulk-delayed");
    let client = client(fixture.server.url(), &fixture);
    let send = |numbers: Vec<u32>| -> Vec<String> {
        let sent = client.prepare("note").delay(MINUTE).idempotency_key("import", MINUTE).send_many(numbers);
        sent.into_iter().map(|sent| sent.expect("it is dispatched").id().to_owned()).collect()
    };

    // An id begins with the due time.
    let first = send((0..120).collect());
    let times = Vec::from_iter(first.iter().map(|id| &id[..18]));
    assert!(times.is_sorted_by(|one, next| one < next), "{times:?}");

    let again = send(vec![7, 120, 120, 119]);
    assert_eq!([&again[0], &again[2], &again[3]], [&first[7], &again[1], &first[119]]);
    assert_eq!(client.stats().expect("an answer").delayed, 121);
}
