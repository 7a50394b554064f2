use std::ops::Range;

use super::*;

/// A follower's port, state, offset and lag.
type Line = (u16, &'static str, u64, u64);

const UP: Line = (1, "online", u64::MAX, 0);
const TOOL: Line = (0, "online", u64::MAX, 0);

fn listing(history: &str, offset: u64, followers: &[Line]) -> String {
    let lines = followers.iter().enumerate().map(|(number, (port, state, offset, lag))| {
        format!("slave{number}:ip=::1,port={port},state={state},offset={offset},lag={lag}\r\n")
    });
    let (count, lines) = (followers.len(), String::from_iter(lines));
    format!("connected_slaves:{count}\r\n{lines}master_replid:{history}\r\nmaster_repl_offset:{offset}\r\n")
}

fn second(number: u64) -> Instant {
    Instant::from_millis(number * 1000)
}

fn after(text: &str) -> ReplicaCount {
    let mut count = ReplicaCount::default();
    count.note(&Info::parse(text), second(0));
    count
}

#[test]
fn a_replica_counts_from_when_it_is_in_sync_until_a_write_has_waited_in_vain() {
    let mut count = ReplicaCount::default();
    let online = |offset, lag| (1, "online", offset, lag);
    // The second, the history, its offset and replicas, the acknowledgements of a wait before, the count, and whether the
    // next write needs a listing again.
    for (what, time, history, offset, replicas, lowered_to, counted, needs_listing) in [
        ("one is syncing", 0, "a", 100, vec![UP, (1, "wait_bgsave", 0, 0)], None, 1, true),
        ("it is behind", 1, "a", 200, vec![UP, online(99, 0)], None, 1, true),
        ("it has caught up", 2, "a", 300, vec![UP, online(100, 0)], None, 2, false),
        ("it has left", 3, "a", 400, vec![UP], None, 2, false),
        ("it stays away", 5, "a", 400, vec![UP], Some(1), 1, true),
        ("it is frozen", 6, "a", 500, vec![UP, online(400, 3)], None, 1, true),
        ("it lags", 7, "a", 600, vec![UP, online(499, 0)], None, 1, true),
        ("it is back", 8, "a", 700, vec![UP, online(500, 2)], None, 2, false),
        ("it has left for good", 9, "a", 800, vec![UP], Some(1), 1, true),
        ("it is no longer missed", 700, "a", 900, vec![UP], None, 1, false),
        ("another history", 701, "b", 10, vec![], None, 0, false),
        ("one is loading", 702, "c", 10, vec![online(0, 0)], None, 0, true),
        ("a tool is alone", 703, "c", 20, vec![TOOL], None, 0, false),
        ("a tool is beside a replica", 704, "c", 30, vec![TOOL, UP], None, 1, true),
    ] {
        let now = second(time);
        if let Some(proven) = lowered_to {
            assert_eq!((count.lower(proven, now), count.lower(proven, now)), (Some(2), None));
        }
        assert!(count.plan(now).needs_listing, "{what}");
        count.note(&Info::parse(&listing(history, offset, &replicas)), now);
        let plan = count.plan(now);
        assert_eq!((plan.counted, plan.needs_listing), (counted, needs_listing), "{what}");
    }
}

#[test]
fn hidden_replicas_are_probed_for_less_and_less_often_unless_one_is_missed() {
    let enterprise = "connected_slaves:1\r\nslave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0\r\n";
    for text in ["role:master\r\n", enterprise] {
        let mut count = after(text);
        assert_eq!(count.plan(second(0)).counted, 0);
        count.raise(1);
        // Several threads probe at once.
        assert!(count.due_probe(second(0)).is_some());
        (0..8).for_each(|_| count.note_probe(second(0)));

        let probes_in = |seconds: Range<u64>, count: &mut ReplicaCount| {
            let is_due = |time: &u64| {
                count.due_probe(second(*time)).map(|_| count.note_probe(second(*time))).is_some()
            };
            Vec::from_iter(seconds.filter(is_due))
        };
        assert_eq!(probes_in(0..1000, &mut count), [1, 3, 7, 15, 31, 63, 127, 255, 511, 811]);
        count.lower(0, second(1000));
        assert_eq!(probes_in(1000..1004, &mut count), [1001, 1002, 1003]);
    }
}

#[test]
fn listed_replicas_are_probed_only_while_one_is_behind() {
    assert!(after(&listing("a", 100, &[])).due_probe(second(0)).is_none());
    let mut count = after(&listing("a", 100, &[UP, (1, "online", 0, 0), (1, "online", 50, 9)]));
    assert!(count.due_probe(second(0)).is_none());
    count.note(&Info::parse(&listing("a", 100, &[UP, (1, "online", 50, 0)])), second(1));
    assert!(count.due_probe(second(1)).is_some());
}

#[test]
fn a_refusal_of_wait_is_worth_a_warning_with_a_replica_or_in_a_long_lived_process() {
    assert!(after(&listing("a", 100, &[UP])).note_refusal(second(0)));

    let mut count = after("role:master\r\n");
    let first = (0..1000).find(|time| count.note_refusal(second(*time)));
    assert_eq!(first, Some(9 * 60));
    assert!(count.plan(second(599)).refuses_wait && !count.plan(second(600)).refuses_wait);
}

#[test]
fn a_write_has_survived_if_the_new_primary_had_its_offset() {
    let position = Position::of(&Info::parse(&listing("a", 100, &[]))).expect("a position");
    for (former, first_new_offset, expected) in
        [("a", 101, true), ("a", 100, false), ("a", -1, false), ("b", 101, false)]
    {
        let text = format!("master_replid2:{former}\r\nsecond_repl_offset:{first_new_offset}\r\n");
        assert_eq!(position.has_survived(&Info::parse(&text)), expected, "{text}");
    }

    let followers = [TOOL, (1, "online", 99, 0), (1, "online", 100, 0)];
    assert_eq!(position.replicas_there(&Info::parse(&listing("a", 200, &followers))), 1);
}

#[test]
fn a_write_waits_for_all_that_count_and_fails_only_for_a_demand_or_in_a_failover() {
    let seconds = Duration::from_secs;
    let wait = |replicas, time| Step::Wait { replicas, time: seconds(time) };
    for (acknowledged, counted, demanded, in_failover, waited, expected) in [
        (0, 0, 0, None, 0, Step::Confirm),
        (2, 2, 1, Some(2), 9, Step::Confirm),
        (1, 2, 0, None, 1, wait(2, 2)),
        (1, 2, 0, None, 3, Step::Lower),
        (0, 0, 0, Some(1), 0, wait(1, 3)),
        (1, 1, 0, Some(2), 3, Step::Fail { needed: 2 }),
        (0, 2, 1, None, 0, wait(1, 1)),
        (0, 2, 1, None, 1, Step::Fail { needed: 1 }),
        (1, 2, 1, None, 1, wait(2, 2)),
        (1, 2, 1, None, 3, Step::Lower),
    ] {
        let (waited, demand_limit) = (seconds(waited), seconds(1));
        let progress = Progress {
            acknowledged,
            counted,
            demanded,
            demand_limit,
            in_failover,
            waited,
            ..Progress::default()
        };
        assert_eq!(progress.next_step(), expected, "{progress:?}");
    }
}

#[test]
fn offsets_decide_where_an_acknowledgement_proves_nothing() {
    let compare = Step::Compare { pause: Duration::ZERO };
    let beside_tool = Progress { counted: 1, tools: 1, ..Progress::default() };
    assert_eq!(beside_tool.next_step(), Step::Wait { replicas: 1, time: REPLICA_WAIT });
    assert_eq!(Progress { acknowledged: 1, ..beside_tool }.next_step(), compare);
    assert_eq!(Progress { acknowledged: 1, arrived: 1, ..beside_tool }.next_step(), Step::Confirm);
    assert_eq!(Progress { acknowledged: 2, ..beside_tool }.next_step(), Step::Confirm);
    assert_eq!(Progress { counted: 1, is_inherited: true, ..Progress::default() }.next_step(), compare);
}
