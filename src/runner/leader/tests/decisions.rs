//! Publishing the capacity.

use super::*;

#[test]
#[ignore = "needs a server"]
fn a_decision_is_published_when_it_changes_whatever_stands_there() {
    let server = Server::start();
    let wanted = Arc::new(std::sync::atomic::AtomicU32::new(7));
    let of_policy = Arc::clone(&wanted);
    let policy = move |_: &Load| match of_policy.load(std::sync::atomic::Ordering::SeqCst) {
        0 => panic!("no idea"),
        workers => workers,
    };
    let mut leader = Leader::with_policy(&server, Some(Box::new(policy))).holds(&server);
    let token = leader.leadership.token().to_string();
    let mut published = PublishedCapacity::default();
    let mut decide =
        |workers: u32| {
            wanted.store(workers, std::sync::atomic::Ordering::SeqCst);
            answered(leader.with(|term| {
                capacity::decide(term, &mut CollectedTimings::default(), &mut published).map(drop)
            }))
        };
    let stored = || {
        let values = server.command(&["HMGET", CAPACITY, "token", "sequence", "workers"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    for _ in 0..2 {
        assert_eq!(decide(7).expect("an answer"), Some(()));
        assert_eq!(stored(), [token.as_str(), "1", "7"]);
    }
    assert_eq!(decide(0).expect_err("a panic").kind(), ErrorKind::Panicked);
    decide(8).expect("an answer");
    assert_eq!(stored(), [token.as_str(), "2", "8"]);
    server.command(&["HSET", CAPACITY, "token", "9007199254740990", "sequence", "10"]);
    assert_eq!(decide(9).expect("an answer"), Some(()));
    assert_eq!(stored(), [token.as_str(), "3", "9"]);
}

#[test]
#[ignore = "needs a server"]
fn of_one_term_no_decision_is_published_after_a_later_one_nor_twice() {
    let server = Server::start();
    let mut leader = Leader::with_policy(&server, Some(Box::new(|_| 9))).holds(&server);
    let token = leader.leadership.token().to_string();
    let mut listener = server.admin();
    listener.command(&["SUBSCRIBE", "taskrunner:group:capacity:wake"]);
    let stored = || {
        let values = server.command(&["HMGET", CAPACITY, "token", "sequence", "workers"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    server.command(&["HSET", CAPACITY, "token", &token, "sequence", "2", "workers", "8"]);
    let mut published = PublishedCapacity::default();
    let mut decide = || {
        leader.with(|term| {
            let decided = capacity::decide(term, &mut CollectedTimings::default(), &mut published);
            decided.expect("it leads");
        });
    };
    for _ in 0..2 {
        // The number before the one that is stored, and the same one.
        decide();
        assert_eq!(stored(), [token.as_str(), "2", "8"]);
    }
    for _ in 0..2 {
        decide();
        assert_eq!(stored(), [token.as_str(), "3", "9"], "a refused decision is published later");
    }
    let told = listener.read().expect("it is reported");
    assert_eq!(told.list()[2].text(), format!("{token} 3 9"), "a refused decision is not announced");
}

#[test]
#[ignore = "needs a server"]
fn a_leader_without_a_policy_takes_back_once_what_an_earlier_one_decided() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let token = leader.leadership.token().to_string();
    let mut decide = |published: &mut PublishedCapacity| {
        leader.with(|term| {
            capacity::decide(term, &mut CollectedTimings::default(), published).expect("it leads");
        });
    };
    let stored = || {
        let values = server.command(&["HMGET", CAPACITY, "token", "sequence", "workers"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    decide(&mut PublishedCapacity::default());
    assert_eq!(server.command(&["EXISTS", CAPACITY]).int(), 0, "there is nothing to be taken back");

    server.command(&["HSET", CAPACITY, "token", "7", "sequence", "5", "workers", "30"]);
    let mut published = PublishedCapacity::default();
    decide(&mut published);
    assert_eq!(stored(), [token.as_str(), "1", "none"]);
    server.command(&["HSET", CAPACITY, "token", "7", "sequence", "5", "workers", "30"]);
    decide(&mut published);
    assert_eq!(stored(), ["7", "5", "30"], "once in a term");
    // Another one, to whom none was decided.
    server.command(&["HSET", CAPACITY, "token", "7", "sequence", "5", "workers", "none"]);
    decide(&mut PublishedCapacity::default());
    assert_eq!(stored(), ["7", "5", "none"]);
}
