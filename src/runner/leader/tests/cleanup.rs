//! Deleting idle consumers and old dead letters.

use super::*;

#[test]
#[ignore = "needs a server"]
fn consumers_that_are_gone_are_deleted_unless_they_have_something_pending() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let mut delete_idle = |after| {
        leader
            .with(|term| term.session.consumer_group().delete_idle_consumers(&term.fence, after))
            .expect("it leads")
    };
    assert_eq!(delete_idle(Duration::ZERO), 0, "there is no stream");
    server.command(&["XADD", STREAM, "*", "payload", "{}"]);
    assert_eq!(delete_idle(Duration::ZERO), 0, "there is no group");
    server.command(&["XGROUP", "CREATE", STREAM, "group", "0-0"]);
    for consumer in ["busy", "gone", "gone too"] {
        server.command(&["XREADGROUP", "GROUP", "group", consumer, "STREAMS", STREAM, ">"]);
    }
    assert_eq!(delete_idle(CAP), 0, "all were there a moment ago");
    thread::sleep(Duration::from_millis(5));
    // On 6.2 one that found nothing was not made.
    assert!(delete_idle(Duration::from_millis(1)) <= 2);
    let left = server.command(&["XINFO", "CONSUMERS", STREAM, "group"]);
    let names: Vec<_> = left.list().iter().map(|consumer| consumer.list()[1].text()).collect();
    assert_eq!(names, ["busy"]);
}

#[test]
#[ignore = "needs a server"]
fn of_too_many_dead_letters_the_oldest_are_deleted_in_parts_and_reported_together() {
    const DEAD: &str = "tests:queue:dead";
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', '{\"task_name\":\"t' .. i % 30 .. '\"}') end";
    let pruner = |most| Pruner::new(Some(Retention::unlimited().max_count(most)));
    let mut pruners = BTreeMap::new();
    let mut drop = |leader: &mut Leader, most| {
        let (began, pruner) = (Instant::now(), pruners.entry(most).or_insert_with(|| pruner(most)));
        let next = leader.with(|term| pruner.run(term));
        let is_done = next.expect("it leads") > began + CAP;
        (is_done, server.command(&["XLEN", DEAD]).int())
    };
    assert_eq!(drop(&mut leader, 10), (true, 0), "there are none");
    server.command(&["EVAL", script, "1", DEAD, "1200"]);
    let first = server.command(&["XREVRANGE", DEAD, "+", "-", "COUNT", "10"]).list()[9].clone();
    assert_eq!(drop(&mut leader, 1200), (true, 1200));
    let parts = [(false, 700), (false, 200), (true, 10)];
    assert_eq!(parts.map(|_| drop(&mut leader, 10)), parts);
    assert_eq!(server.command(&["XRANGE", DEAD, "-", "+", "COUNT", "1"]).list()[0], first);
    let told: Vec<_> = leader.events.try_iter().collect();
    let [CallbackEvent::Error(error)] = &told[..] else { panic!("{told:?}") };
    let told = error.to_string();
    assert!(told.contains("deleted 1190 dead letters") && told.contains("of others"), "{told}");
    // Large ones would keep the server busy.
    let large = "for _ = 1, 3 do redis.call('XADD', KEYS[1], '*', 'payload', string.rep('x', 700000)) end";
    server.command(&["EVAL", large, "1", DEAD]);
    let parts = [(false, 1), (true, 0)];
    server.command(&["XTRIM", DEAD, "MAXLEN", "3"]);
    assert_eq!(parts.map(|_| drop(&mut leader, 0)), parts);
    // An earlier leader deletes none.
    let mut late = Leader::new(&server);
    let outcome = late.with(|term| pruner(0).run(term));
    assert!(matches!(outcome, Err(ChoreError::NotLeader)));
}
