//! An old leader changes nothing.

use super::*;

#[test]
#[ignore = "needs a server"]
fn what_a_leader_without_the_lease_or_with_an_old_token_sends_changes_nothing() {
    let server = Server::start();
    let mut leader = Leader::with_policy(&server, Some(Box::new(|_| 3))).holds(&server);
    let (group, id) = leader.elector.identity();
    let (lease, term, id) = (group.lease().to_owned(), group.term().to_owned(), id.as_str().to_owned());
    let token = leader.leadership.token();
    add(&server, "1", &member(1, "plain", "1"));
    add(&server, "1", &member(2, "unique", "\"a\""));
    add(&server, "1", "poison");
    add_failed(&server, "1", "3");
    server.command(&["HSET", METRICS, "plain_sum", "5", "plain_count", "1"]);
    server.command(&["XGROUP", "CREATE", STREAM, "group", "0-0", "MKSTREAM"]);
    server.command(&["XGROUP", "CREATECONSUMER", STREAM, "group", "gone"]);
    let before = all(&server);
    let newer = (token + 1).to_string();
    let losses: [&[&str]; 4] =
        [&["DEL", &lease], &["SET", &lease, "another"], &["HSET", &term, "token", &newer], &["DEL", &term]];
    for loss in losses {
        server.command(&["SET", &lease, &id]);
        server.command(&["HSET", &term, "token", &token.to_string()]);
        server.command(loss);
        assert_eq!(leader.run().expect("an answer"), None, "{loss:?}");
        assert_eq!(leader.measure(&mut CollectedTimings::default()), None, "{loss:?}");
        let outcomes = leader.with(|term| {
            let mut published = PublishedCapacity::default();
            let decided = capacity::decide(term, &mut CollectedTimings::default(), &mut published);
            let deleted = term.session.consumer_group().delete_idle_consumers(&term.fence, Duration::ZERO);
            let moved = move_retries(term);
            let dropped = term.fence.eval(DELETE_TIMINGS, &[METRICS, METRICS]);
            let dropped = term.fence.send(&mut term.session, METRICS, &dropped, || "drop".to_owned());
            [decided.map(drop), deleted.map(drop), moved.map(drop), dropped.map(drop)]
                .map(|outcome| answered(outcome).expect("an answer"))
        });
        assert_eq!(outcomes, [None; 4], "{loss:?}");
        assert_eq!(all(&server), before, "{loss:?}");
    }
    // With the lease each of them does something.
    server.command(&["SET", &lease, &id]);
    server.command(&["HSET", &term, "token", &token.to_string()]);
    assert!(leader.run().expect("an answer").is_some());
    assert_eq!(leader.measure(&mut CollectedTimings::default()).expect("it leads")["plain"], (5, 1));
    assert_eq!(entries(&server, STREAM).len(), 2);
    leader.with(move_retries).expect("it leads");
    assert_eq!(payloads(&server).last().map(String::as_str), Some("3"));
}

#[test]
#[ignore = "needs a server"]
fn in_a_cluster_the_highest_token_that_wrote_beside_the_data_bars_older_ones() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let token = leader.leadership.token();
    let mark = format!("{{{STREAM}}}:token:group");
    let mut add = |number: u32| {
        leader.with_term(true, |term| {
            let mut add = term.fence.eval(ADD_MOVED, &[STREAM]);
            add.arg(0).arg(4).arg(("payload", number, "retry", ""));
            answered(term.fence.send(&mut term.session, STREAM, &add, || "add".to_owned()))
                .expect("an answer")
        })
    };
    assert!(matches!(add(1), Some(Value::Array(ids)) if ids.len() == 1));
    assert_eq!(server.command(&["GET", &mark]).text(), token.to_string());
    assert!(add(2).is_some());
    // Compared as numbers: as text the longer one would be less.
    server.command(&["SET", &mark, &format!("{}", token * 10)]);
    assert_eq!(add(3), None);
    server.command(&["SET", &mark, "99"]);
    assert!(add(4).is_some());
    assert_eq!(entries(&server, STREAM).len(), 3);
}

#[test]
#[ignore = "needs a server"]
fn in_a_cluster_a_token_that_no_later_leader_has_written_is_told() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    server.command(&["SET", &format!("{{{STREAM}}}:token:group"), "9007199254740990"]);
    // It is known once the lease is renewed.
    let error = leader.with_term(true, |term| {
        let from = Instant::now();
        while from.elapsed() < CAP {
            let add = term.fence.eval(ADD_MOVED, &[STREAM]);
            match answered(term.fence.send(&mut term.session, STREAM, &add, || "add".to_owned())) {
                Ok(answer) => assert_eq!(answer, None),
                Err(error) => return error,
            }
            thread::sleep(Duration::from_millis(50));
        }
        panic!("nothing is reported");
    });
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains(&format!("{{{STREAM}}}:token:group")), "{error}");
}

#[test]
#[ignore = "slow, needs a server"]
fn in_a_cluster_the_next_term_passes_a_recorded_token_that_was_ahead() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    // An hour ahead, so the clock does not catch up.
    let highest = leader.leadership.token() + 3_600_000_000;
    server.command(&["SET", &format!("{{{STREAM}}}:token:group"), &highest.to_string()]);
    leader.with_term(true, |term| {
        servers::wait_until(|| {
            // The chore for delayed tasks makes a new fence in each pass, too.
            let mut term = term.for_queue(term.store());
            let add = term.fence.eval(ADD_MOVED, &[STREAM]);
            let answer = answered(term.fence.send(&mut term.session, STREAM, &add, || "add".to_owned()));
            assert_eq!(answer.expect("no error"), None);
            term.fence.remaining().is_zero()
        });
    });
    assert!(leader.elector.wait_for_leadership(CAP).expect("a new term").token() > highest);
}
