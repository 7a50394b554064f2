//! Moving delayed and failed tasks to the stream.

use super::*;

#[test]
#[ignore = "needs a server"]
fn in_a_cluster_entries_are_added_and_then_removed_and_a_lock_is_kept_only_with_its_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    add(&server, "1", &member(1, "plain", "1"));
    add(&server, "2", &member(2, "unique", "\"a\""));
    add(&server, "3", &member(3, "unique", "\"a\""));
    let members = |server: &Server| server.command(&["ZCARD", DELAYED]).int();
    // The stream's slot has been written by a later leader.
    let mark = format!("{{{STREAM}}}:token:group");
    server.command(&["SET", &mark, "9007199254740990"]);
    assert_eq!(leader.move_due(true, || ()), None);
    assert_eq!((members(&server), entries(&server, STREAM).len()), (3, 0));
    // It may have added the task meanwhile, and the lock is that task's then: both know it by the same value.
    let value = |server: &Server| server.command(&["GET", "taskrunner:unique:unique:a"]).text().to_owned();
    assert_eq!(value(&server), of_entry(&member(2, "unique", "\"a\"")));
    server.command(&["DEL", &mark]);
    assert_eq!(
        leader.move_due(true, || ()),
        Some(vec![MoveResult::Moved, MoveResult::Moved, MoveResult::Duplicate])
    );
    assert_eq!((members(&server), entries(&server, STREAM).len()), (0, 2));
    add(&server, "4", "poison");
    assert_eq!(leader.move_due(true, || ()), Some(vec![MoveResult::Moved]));
    assert_eq!((members(&server), entries(&server, DEAD).len()), (0, 1));
}

/// A lock is beside no mark: what bars an old leader from it is its own clock.
#[test]
#[ignore = "needs a server"]
fn in_a_cluster_whose_term_has_ended_takes_no_lock_and_releases_none() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let entry = member(1, "unique", "\"a\"");
    let key = "taskrunner:unique:unique:a";
    leader.with_term(true, |term| {
        let moves = [plan(term.chores, entry.clone().into_bytes())];
        let mut take =
            || term.session.delayed().take_locks(&term.fence, &moves).expect("it leads").taken.len();
        assert_eq!(take(), 1);
        assert_eq!(server.command(&["GET", key]).text(), of_entry(&entry));
        assert_eq!(take(), 0, "it is there already");
        let locks = [&moves[0].lock().expect("it needs one").0];
        term.session.delayed().release_locks(&term.fence, &locks);
        assert_eq!(server.command(&["EXISTS", key]).int(), 0);
    });
    leader.elector.stop().expect("it stops");
    leader.with_term(true, |term| {
        let moves = [plan(term.chores, entry.clone().into_bytes())];
        assert!(matches!(term.session.delayed().take_locks(&term.fence, &moves), Err(ChoreError::NotLeader)));
        assert_eq!(server.command(&["EXISTS", key]).int(), 0);
        // As its successor has taken it.
        server.command(&["SET", key, &of_entry(&entry)]);
        term.session.delayed().release_locks(&term.fence, &[&moves[0].lock().expect("it needs one").0]);
        assert_eq!(server.command(&["EXISTS", key]).int(), 1);
    });
}

#[test]
#[ignore = "needs a server"]
fn in_a_cluster_a_lock_that_is_refused_holds_up_only_its_own_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let unique = |number: usize, key: &str| member(number, "unique", &format!("\"{key}\""));
    add(&server, "1", &unique(1, "no"));
    add(&server, "2", &unique(2, "data"));
    add(&server, "3", &unique(3, "yes"));
    add(&server, "4", &member(4, "plain", "4"));
    // Somebody's data is as good as a lock of another.
    server.command(&["HSET", "taskrunner:unique:unique:data", "some", "data"]);
    let keys =
        ["~taskrunner:group:*", "~{*", "~tests:*", "~taskrunner:unique:*yes*", "~taskrunner:unique:*data*"];
    leader.is_user_with(&server, &[&keys[..], &["+@all"]].concat());
    for _ in 0..3 {
        leader.run_in(true).expect("an answer");
        assert_eq!(payloads(&server), ["\"yes\"", "4"]);
        assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 1);
    }
    let told: Vec<_> = leader
        .events
        .try_iter()
        .filter_map(|event| match event {
            CallbackEvent::Error(error) => Some((error.kind(), error.to_string())),
            _ => None,
        })
        .collect();
    let of = |kind| told.iter().filter(|told| told.0 == kind).map(|told| &*told.1).collect::<Vec<_>>();
    let refused = of(ErrorKind::Permanent);
    assert!((1..=3).contains(&refused.len()) && refused[0].contains("take the unique lock"), "{told:?}");
    assert!(of(ErrorKind::Duplicate)[0].ends_with("\"unique\" (2)"), "{told:?}");
    server.command(&["ACL", "SETUSER", "few", "~*"]);
    let given = Instant::now();
    while server.command(&["ZCARD", DELAYED]).int() > 0 {
        assert!(given.elapsed() < CAP, "it is not tried again");
        leader.run_in(true).expect("an answer");
    }
    assert_eq!(payloads(&server), ["\"yes\"", "4", "\"no\""]);
}

/// What nobody knows whether it was added is added again: its own lock does not keep it out.
#[test]
#[ignore = "needs a server"]
fn in_a_cluster_a_lock_of_an_attempt_without_an_answer_does_not_lose_the_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let entry = member(1, "unique", "\"a\"");
    add(&server, "1", &entry);
    // The lock was taken; whether the message was added is not known.
    let own = of_entry(&entry);
    server.command(&["SET", "taskrunner:unique:unique:a", &own, "PX", "60000"]);
    assert_eq!(leader.move_due(true, || ()), Some(vec![MoveResult::Moved]));
    assert_eq!(payloads(&server), ["\"a\""]);
    assert_eq!(server.command(&["GET", "taskrunner:unique:unique:a"]).text(), own);
}

#[test]
#[ignore = "needs a server"]
fn of_two_who_believe_that_they_lead_and_move_at_once_each_entry_is_moved_once() {
    let server = Server::start();
    let old = Leader::new(&server).holds(&server);
    // The elections are apart, so that the tokens say nothing of which is later; what counts is the one on the server.
    let new = Leader::new(&server).holds(&server);
    for number in 0..3000 {
        add(&server, "1", &member(number, "plain", &number.to_string()));
    }
    thread::scope(|scope| {
        for mut leader in [old, new] {
            let server = &server;
            scope.spawn(move || {
                for _ in 0..100 {
                    leader.run().expect("an answer");
                    if server.command(&["ZCARD", DELAYED]).int() == 0 {
                        break;
                    }
                }
            });
        }
    });
    let mut numbers: Vec<usize> =
        payloads(&server).iter().map(|payload| payload.parse().expect("a number")).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..3000).collect::<Vec<_>>());
}

#[test]
#[ignore = "needs a server"]
fn two_schedulers_of_one_term_move_each_entry_once() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "plain", "1"));
    let moved = leader.with(|term| {
        let both = [(); 2].map(|()| term.session.delayed().read_due(FIRST_DUE).expect("an answer").entries);
        both.map(|entries| {
            let moves: Vec<_> = entries.into_iter().map(|due| plan(term.chores, due)).collect();
            term.session.delayed().move_entries(&term.fence, &moves).expect("it leads").results
        })
    });
    assert_eq!(moved, [[MoveResult::Moved], [MoveResult::Gone]]);
    assert_eq!(entries(&server, STREAM).len(), 1);
}

#[test]
#[ignore = "needs a server"]
fn what_is_cancelled_between_the_look_and_the_move_never_runs() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "plain", "1"));
    add(&server, "1", &member(2, "unique", "\"a\""));
    let moved = leader.move_due(false, || drop(server.command(&["DEL", DELAYED])));
    assert_eq!(moved, Some(vec![MoveResult::Gone, MoveResult::Gone]));
    assert_eq!(entries(&server, STREAM).len(), 0);
    assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0);
}

#[test]
#[ignore = "needs a server"]
fn what_is_due_to_the_microsecond_is_moved_in_order_and_the_rest_is_waited_for() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let now = server.command(&["TIME"]);
    let now: u64 = now.list()[0].text().parse().expect("seconds");
    add(&server, &format!("{}.5", now - 1), &member(2, "plain", "2"));
    add(&server, &format!("{}.25", now - 1), &member(1, "plain", "1"));
    add(&server, &format!("{}", now + 3600), &member(3, "plain", "3"));
    add(&server, "+inf", &member(4, "plain", "4"));
    leader.run().expect("an answer");
    assert_eq!(payloads(&server), ["1", "2"]);
    let due = leader.with(|term| term.session.delayed().read_due(FIRST_DUE)).expect("an answer");
    assert!(due.entries.is_empty());
    let next = due.next.expect("there is one");
    assert!((3500..=3600).contains(&next.as_secs()), "{next:?}");
    // The one that is left is never due.
    server.command(&["ZREM", DELAYED, &member(3, "plain", "3")]);
    leader.run().expect("an answer");
}

/// Each payload could be as large as a message may be: hundreds of them fit into no call.
#[test]
#[ignore = "needs a server"]
fn tasks_that_do_not_fit_into_one_call_are_moved_in_several() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    const LIMIT: usize = 1 << 20;
    let sizes = [LIMIT / 3, LIMIT / 3, LIMIT / 3, 10, 3 * LIMIT, 10, 10, LIMIT / 3];
    for (number, size) in sizes.into_iter().enumerate() {
        let payload = format!("\"{}\"", "x".repeat(size));
        add(&server, &number.to_string(), &member(number, "plain", &payload));
    }
    let mut moved = Vec::new();
    while moved.len() < sizes.len() {
        leader.run().expect("an answer");
        let all: Vec<_> = payloads(&server).iter().map(|payload| payload.len() - 2).collect();
        let last = &all[moved.len()..];
        assert!(last.len() == 1 || !last.is_empty() && last.iter().sum::<usize>() <= LIMIT, "{last:?}");
        moved = all;
    }
    assert_eq!(moved, sizes);
}

/// Has the first delayed task be due, whether or not it was.
fn makes_due(server: &Server) -> bool {
    let script = "return redis.call('ZADD', KEYS[1], 'XX', 'CH', 1, redis.call('ZRANGE', KEYS[1], 0, 0)[1])";
    server.command(&["EVAL", script, "1", DELAYED]).int() == 1
}

/// As on a slow network, on which it takes longer than a call may.
#[test]
#[ignore = "needs a server"]
fn a_task_that_is_too_large_for_any_call_is_put_off_and_holds_up_nothing_behind_it() {
    for is_cluster in [false, true] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        let large = member(1, "plain", &format!("\"{}\"", "x".repeat(3 << 20)));
        add(&server, "1", &large);
        add(&server, "2", &member(2, "plain", "2"));
        // The server ends a connection for which more than that waits.
        server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0"]);
        let told = leader.run_in(is_cluster).expect_err("it is too large").to_string();
        assert!(told.contains("call_limit") && told.contains(&large.len().to_string()), "{told}");
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!(payloads(&server), ["2"]);
        server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0"]);
        assert!(makes_due(&server), "it is due later");
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!(payloads(&server).len(), 2);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_task_that_is_too_large_for_any_call_becomes_a_dead_letter_after_some_attempts() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let large = member(1, "plain", &format!("\"{}\"", "x".repeat(3 << 20)));
    add(&server, "1", &large);
    server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0"]);
    for _ in 0..MAX_POSTPONEMENTS {
        assert_eq!(leader.run().expect_err("it is too large").kind(), ErrorKind::Unknown);
        assert!(makes_due(&server), "it is due later");
    }
    let told = leader.run().expect_err("it is too large");
    assert!(
        told.kind() == ErrorKind::Lost && told.to_string().contains("call_limit"),
        "{}",
        told.to_string()
    );
    assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 0);
    server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0"]);
    let dead = entries(&server, DEAD);
    assert!(dead.len() == 1 && dead[0][1] == large && dead[0][5].contains("call_limit"));
    assert_eq!(dead[0][2..4], ["format", "2"], "the default retention applies to it");
}

#[test]
#[ignore = "needs a server"]
fn an_entry_becomes_the_message_that_a_dispatch_would_have_written_and_its_payload_keeps_its_text() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let payloads = [
        "null",
        "1790000000000001",
        "123456789012345678901234567890",
        "1.0e-7",
        "[]",
        "{}",
        r#""a\u0026b \u0000 ü""#,
        r#"{"b":[[],{}],"a":{"a":null}}"#,
    ];
    for (number, payload) in payloads.iter().enumerate() {
        add(&server, &format!("{}", number + 1), &member(number, "plain", payload));
    }
    // As the Go version writes them.
    add(
        &server,
        "50",
        r#"{"id":"0b3f5bb0-7a5b-4b5e-9a53-9a6e6f1f3c2d","task":"elsewhere","time":50,"payload":"\u003c"}"#,
    );
    leader.run().expect("an answer");
    let written: Vec<_> = entries(&server, STREAM).into_iter().map(|fields| fields[1].clone()).collect();
    for (message, payload) in written.iter().zip(payloads) {
        let expected = format!(
            r#"{{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":7,"task_name":"plain","payload":{payload}}}"#
        );
        assert_eq!(*message, expected);
    }
    assert!(written[payloads.len()].ends_with(r#""task_name":"elsewhere","payload":"\u003c"}"#));
    let (millis, count) = leader.times.take();
    assert!(count == 1 && millis < 20_000);
}

#[test]
#[ignore = "needs a server"]
fn a_unique_task_that_is_due_takes_its_lock_and_is_dropped_and_told_where_another_has_it() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    for number in 0..3 {
        add(&server, &format!("{}", number + 1), &member(number, "unique", "\"a\""));
    }
    leader.run().expect("an answer");
    let entries = entries(&server, STREAM);
    let value = server.command(&["GET", "taskrunner:unique:unique:a"]).text().to_owned();
    assert_eq!(entries.len(), 1);
    assert!(entries[0][1].contains(&format!(r#""unique_key":"unique:a","unique_lock_value":"{value}""#)));
    let told = leader.errors(ErrorKind::Duplicate);
    assert_eq!(told.len(), 2);
    assert!(told[0].ends_with("\"unique\" (1)"), "{told:?}");
    assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 0);
}

/// Of two leaders one may be older: both must know the lock of an entry for its own.
#[test]
#[ignore = "needs a server"]
fn the_lock_of_a_delayed_task_has_the_value_that_every_leader_gives_it() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    for (payload, value) in
        [("\"a\"", "SHWYNRVXEQZ3BUYCIH4KVSMDR6CJ2AZP"), ("\"\\u00fc\"", "TQZYB3UGMGL34K76LINNMNFUFEGE7ZMO")]
    {
        add(&server, "1", &member(1, "unique", payload));
        leader.run().expect("an answer");
        let key: String = serde_json::from_str(payload).expect("a text");
        assert_eq!(
            server.command(&["GET", &format!("taskrunner:unique:unique:{key}")]).text(),
            value.to_owned() + &UniqueLock::scope_of(STREAM, "unique")
        );
    }
}

#[test]
#[ignore = "needs a server"]
fn what_cannot_be_read_goes_to_the_dead_and_holds_up_nothing_behind_it() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let poison = ["", "{", "[]", r#"{"id":"1"}"#, &member(6, "unique", "\"panic\"")];
    for (number, member) in poison.iter().enumerate() {
        add(&server, &format!("{}", number + 1), member);
    }
    let script = r"return redis.call('ZADD', KEYS[1], 0, '\255\254')";
    server.command(&["EVAL", script, "1", DELAYED]);
    add(&server, "99", &member(9, "plain", "9"));
    leader.run().expect("an answer");
    assert_eq!(payloads(&server), ["9"]);
    assert_eq!(server.command(&["XLEN", DEAD]).int(), 6);
    assert_eq!(leader.errors(ErrorKind::Lost).len(), 6);
    let same = r"return redis.call('XRANGE', KEYS[1], '-', '+')[1][2][2] == '\255\254' and 1 or 0";
    assert_eq!(server.command(&["EVAL", same, "1", DEAD]).int(), 1);
}

#[test]
#[ignore = "needs a server"]
fn a_key_of_the_wrong_type_loses_no_delayed_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "unique", "\"a\""));
    server.command(&["SET", STREAM, "no stream"]);
    let error = leader.run().expect_err("no stream");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains(STREAM), "{}", error.to_string());
    server.command(&["DEL", STREAM]);
    assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 1);
    assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0);
    // A problem with the dead letters delays nothing else.
    server.command(&["SET", DEAD, "no stream"]);
    leader.run().expect("an answer");
    assert_eq!(payloads(&server), ["\"a\""]);
    server.command(&["SET", DELAYED, "no set"]);
    assert_eq!(leader.run().expect_err("no set").kind(), ErrorKind::Permanent);
}

/// Tasks can only leave such a server by being done.
#[test]
#[ignore = "needs a server"]
fn delayed_tasks_are_moved_on_a_server_that_has_no_memory_left() {
    for is_cluster in [false, true] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        add(&server, "1", &member(1, "plain", "1"));
        add(&server, "2", &member(2, "unique", "\"a\""));
        add(&server, "3", "poison");
        server.command(&["CONFIG", "SET", "maxmemory", "1"]);
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!(leader.errors(ErrorKind::Transient), [""; 0], "in a cluster: {is_cluster}");
        assert_eq!(payloads(&server), ["1", "\"a\""]);
        assert_eq!(entries(&server, DEAD).len(), 1);
        assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 0);
    }
}

/// However long the server refuses the dead letters, all other tasks are moved; and so they are for a user who may not write
/// there.
#[test]
#[ignore = "slow, needs a server"]
fn what_the_dead_refuse_stays_and_holds_up_nothing_behind_it_however_many_they_are() {
    let poison = 2 * MAX_ENTRIES + 100;
    for (is_cluster, is_of_rights) in [(false, false), (false, true), (true, false), (true, true)] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        for number in 0..poison {
            add(&server, "1", &format!("poison {number}"));
        }
        if is_of_rights {
            let keys =
                ["~taskrunner:*", "~{taskrunner:*", "~tests:queue", "~tests:queue:index*", "~{tests:*"];
            leader.is_user_with(&server, &[&keys[..], &["+@all"]].concat());
        } else {
            server.command(&["SET", DEAD, "no stream"]);
        }
        let (began, mut told, mut turns) = (Instant::now(), Vec::new(), 0);
        let scripts = || server.admin().scripts();
        let before = scripts();
        for number in 0..30 {
            add(&server, "2", &member(number, "plain", &number.to_string()));
            add(&server, "3", &member(number, "unique", &format!("\"{number}\"")));
            // As many as there are parts of what is due, and one that ends the pass.
            for _ in 0..4 {
                assert!(leader.run_in(is_cluster).expect("an answer").is_some());
                turns += 1;
            }
            told.extend(leader.errors(ErrorKind::Permanent));
            assert_eq!(payloads(&server).len(), 2 * (number + 1), "{is_cluster} {is_of_rights}");
        }
        assert_eq!(server.command(&["ZCARD", DELAYED]).int(), i64::try_from(poison).expect("a few"));
        // The first pause is 50 ms, and each one longer than the one before.
        let most = 1 + u64::try_from(began.elapsed().as_millis() / 50).expect("not long");
        let refused = u64::try_from(told.len()).expect("a few");
        assert!((1..=most.min(turns / 4)).contains(&refused), "told {refused} times in {turns} turns");
        if !is_cluster {
            // A look each, and a move of each two that can be read; of those that cannot, one for each time that it is reported.
            let most = turns + 30 + refused;
            assert!(
                scripts() - before <= most,
                "{} scripts, and no more than {most} are needed",
                scripts() - before
            );
        }
        assert!(told[0].contains(DEAD) && told[0].contains("cannot be read"), "{}", told[0]);
        server.command(&["ACL", "SETUSER", "few", "~*"]);
        server.command(&["DEL", DEAD]);
        let given = Instant::now();
        loop {
            let Some(next) = leader.run_in(is_cluster).expect("an answer") else { panic!("it leads") };
            if server.command(&["ZCARD", DELAYED]).int() == 0 {
                break;
            }
            assert!(next <= Instant::now() + Duration::from_secs(1), "no pause is longer than the longest");
            assert!(given.elapsed() < CAP, "they are not tried again");
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        assert_eq!(server.command(&["XLEN", DEAD]).int(), i64::try_from(poison).expect("a few"));
        assert_eq!(payloads(&server).len(), 60);
    }
}

/// Nothing is rolled back: what was done before the refusal, each turn would do again.
#[test]
#[ignore = "needs a server"]
fn a_user_who_lacks_any_right_that_a_move_needs_moves_nothing_at_all() {
    for is_cluster in [false, true] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        add(&server, "1", &member(1, "plain", "1"));
        add(&server, "2", &member(2, "unique", "\"a\""));
        add(&server, "3", "poison");
        let needed = ["-zrem", "-xadd", "-get", "-zrange"];
        let others: &[_] = if is_cluster { &[] } else { &["-type", "-zscore"] };
        for right in needed.iter().chain(others) {
            leader.is_user_with(&server, &["~*", "&*", "+@all", right]);
            for _ in 0..3 {
                let error = leader.run_in(is_cluster).expect_err("no right");
                assert_eq!(error.kind(), ErrorKind::Permanent, "{right}: {}", error);
                assert_eq!(
                    server.command(&["ZCARD", DELAYED]).int(),
                    3,
                    "{right} in a cluster: {is_cluster}"
                );
                assert_eq!(
                    server.command(&["EXISTS", STREAM, DEAD]).int(),
                    0,
                    "{right} in a cluster: {is_cluster}"
                );
            }
            assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0, "{right}");
        }
        leader.is_user_with(&server, &["~*", "&*", "+@all"]);
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!((payloads(&server).len(), entries(&server, DEAD).len()), (2, 1));
    }
}

#[test]
#[ignore = "needs a server"]
fn without_the_right_to_its_lock_a_unique_task_stays_and_all_others_are_moved() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "unique", "\"a\""));
    add(&server, "2", &member(2, "plain", "2"));
    leader.is_user_with(&server, &["~*", "&*", "+@all", "-set"]);
    for _ in 0..3 {
        let error = leader.run().expect_err("no right");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
        assert_eq!((payloads(&server), server.command(&["ZCARD", DELAYED]).int()), (vec!["2".to_owned()], 1));
        assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0);
    }
}

#[test]
#[ignore = "needs a server"]
fn failed_tasks_that_are_due_are_moved_in_order_in_calls_of_bounded_size_and_the_next_one_is_waited_for() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let mut run = || leader.with(move_retries).expect("it leads").saturating_duration_since(Instant::now());
    assert!(run() > LOOK_FOR_RETRIES_EVERY / 2, "there is none");
    let [second, third] = ["x", "y"].map(|text| format!("\"{}\"", text.repeat(700_000)));
    for (due, payload) in [("4", "4"), ("2", &second), ("1", "1"), ("3", &third)] {
        add_failed(&server, due, payload);
    }
    let now = server.command(&["TIME"]).list()[0].text().parse::<u64>().expect("seconds");
    add_failed(&server, &format!("{}", (now + 3) * 1000), "5");
    assert_eq!(run(), Duration::ZERO, "there are more");
    assert_eq!(payloads(&server), ["1", &second, &third]);
    let next = run();
    assert_eq!(payloads(&server), ["1", &second, &third, "4"]);
    assert!(next > Duration::ZERO && next <= Duration::from_secs(3), "{next:?}");
    assert_eq!(entries(&server, STREAM)[0][2..], ["retry", "1-0 1 group"]);
    assert_eq!(server.command(&["ZCARD", RETRIES]).int(), 1);
}

/// Nothing is rolled back: what was added before the refusal would be added again and again.
#[test]
#[ignore = "needs a server"]
fn a_user_who_lacks_any_right_that_it_needs_moves_no_failed_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add_failed(&server, "1", "1");
    for right in ["-zrem", "-zrange", "-xadd"] {
        leader.is_user_with(&server, &["~*", "&*", "+@all", right]);
        let error = answered(leader.with(move_retries)).expect_err("no right");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{right}: {error}");
        assert_eq!(server.command(&["ZCARD", RETRIES]).int(), 1, "{right}");
        assert_eq!(server.command(&["EXISTS", STREAM]).int(), 0, "{right}");
    }
    leader.is_user_with(&server, &["~*", "&*", "+@all"]);
    leader.with(move_retries).expect("it leads");
    assert_eq!(payloads(&server), ["1"]);
}

/// A right, or the term, is lost between the two.
#[test]
#[ignore = "needs a server"]
fn in_a_cluster_what_was_added_and_is_surely_not_removed_is_taken_back() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    for (number, entry) in [member(1, "plain", "1"), "poison".to_owned()].into_iter().enumerate() {
        let stream = [STREAM, DEAD][number];
        server.command(&["DEL", DELAYED]);
        add(&server, "1", &entry);
        leader.is_user_with(&server, &["~*", "&*", "+@all"]);
        let mut advance_but = |between: &[&str]| {
            leader.with_term(true, |term| {
                let moves = [plan(term.chores, entry.clone().into_bytes())];
                let mut results = vec![MoveResult::Moved];
                let added = term
                    .session
                    .delayed()
                    .add_moved(&term.fence, &moves, &BTreeMap::new(), &mut results)
                    .expect("an answer");
                assert!(added.error.is_none(), "{added:?}");
                let ids = added.ids;
                assert_eq!(entries(&server, stream).len(), 1);
                server.command(between);
                let report = MoveReport { results, error: None, is_error_isolated: true };
                let removed = term.session.delayed().remove_moved(&term.fence, &moves, report, &ids);
                answered(removed).map(|removed| removed.is_some())
            })
        };
        let error = advance_but(&["ACL", "SETUSER", "few", "-zrem"]).expect_err("no right");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
        assert_eq!((entries(&server, stream).len(), server.command(&["ZCARD", DELAYED]).int()), (0, 1));
        server.command(&["ACL", "SETUSER", "few", "+zrem"]);
        let mark = format!("{{{DELAYED}}}:token");
        assert!(!advance_but(&["SET", &mark, "9007199254740990"]).expect("an answer"), "it leads no more");
        assert_eq!((entries(&server, stream).len(), server.command(&["ZCARD", DELAYED]).int()), (0, 1));
        assert!(advance_but(&["DEL", &mark]).expect("an answer"));
        assert_eq!((entries(&server, stream).len(), server.command(&["ZCARD", DELAYED]).int()), (1, 0));
    }
}

/// Nobody knows whether it was removed: without it the task could be nowhere.
#[test]
#[ignore = "needs a server"]
fn in_a_cluster_what_was_added_stays_where_nobody_knows_whether_it_was_removed() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let entry = member(1, "plain", "1");
    add(&server, "1", &entry);
    leader.with_term(true, |term| {
        let moves = [plan(term.chores, entry.into_bytes())];
        let mut results = vec![MoveResult::Moved];
        let added = term
            .session
            .delayed()
            .add_moved(&term.fence, &moves, &BTreeMap::new(), &mut results)
            .expect("an answer");
        assert!(added.error.is_none(), "{added:?}");
        let ids = added.ids;
        // It waits, and its connection is cut before there is an answer.
        server.command(&["CLIENT", "PAUSE", "100000", "WRITE"]);
        let report = MoveReport { results, error: None, is_error_isolated: true };
        let removed = thread::scope(|scope| {
            scope.spawn(|| {
                let waits = |clients: Reply| clients.text().lines().any(|client| client.contains("flags=b"));
                let began = Instant::now();
                while !waits(server.command(&["CLIENT", "LIST"])) && began.elapsed() < CAP {}
                server.command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
                server.command(&["CLIENT", "UNPAUSE"]);
            });
            term.session.delayed().remove_moved(&term.fence, &moves, report, &ids)
        });
        assert_eq!(answered(removed).expect_err("no answer").kind(), ErrorKind::Unknown);
    });
    assert_eq!(entries(&server, STREAM).len(), 1);
}
