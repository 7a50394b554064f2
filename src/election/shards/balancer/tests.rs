//! One balancer in virtual time, beside members that do only what the test says.

use super::*;
use crate::election::model::Options;
use crate::election::store::membership::MembershipRecord;

const START: Instant = Instant::from_millis(0);
const TTL: Duration = Duration::from_secs(4);
const WAIT: Duration = Duration::from_secs(6);
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Long enough for a round that is due soon, and far less than a heartbeat interval.
const MOMENT: Duration = Duration::from_millis(50);

struct Fixture {
    balancer: Balancer,
    record: MembershipRecord,
    now: Instant,
}

impl Fixture {
    /// An instance that knows these shards. Its id sorts after those of the other members.
    fn new(names: &[&str], max: Option<usize>) -> Self {
        let timing = Options { ttl: TTL, wait: WAIT, ..Options::default() }.check().expect("good options");
        let now = START;
        let mut balancer = Balancer::new(&"this".into(), timing, max, now);
        for &name in names {
            balancer.add(&name.into());
        }
        balancer.take_orders();
        Self { balancer, record: MembershipRecord::default(), now }
    }

    /// An instance that has just begun to count as failing. Its shard "a" runs well on another member.
    fn failing() -> Self {
        let mut fixture = Self::new(&["a"], None);
        fixture.set_member("other", &["a", "b"], &["a", "b"]);
        fixture.pass(MOMENT);
        fixture.balancer.observe("a", ElectionActivity::Failed);
        // The first probation lasts for `wait` plus 2 ttls, and the second is reported after one ttl.
        fixture.pass(WAIT + 3 * TTL + HEARTBEAT);
        assert!(fixture.balancer.is_failing());
        fixture
    }

    /// Writes another member's entry, which never expires.
    fn set_member(&mut self, id: &str, known: &[&str], held: &[&str]) {
        let shard = |&name| KnownShard { name, is_held: held.contains(&name), is_eligible: true };
        let shards = known.iter().map(shard).collect();
        let member =
            Member { id, capacity: UNLIMITED, is_settled: true, is_failing: false, metadata: None, shards };

        let texts = member.encode();
        let entry = MemberEntry { id: id.to_owned(), digests: texts.each_ref().map(|text| digest(text)) };
        let texts = texts.into_iter().map(|text| (digest(&text), text.into())).collect();
        let request = MembershipRequest { entry: Some((entry, Duration::MAX)), texts, known: Vec::new() };
        self.record.exchange(&request, self.now.saturating_duration_since(START));
        self.balancer.notify();
    }

    /// Runs each round that is due within this time.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.balancer.next_round() <= end {
            self.now = self.now.max(self.balancer.next_round());
            let request = self.balancer.request(self.now);
            let (reply, _) = self.record.exchange(&request, self.now.saturating_duration_since(START));
            self.balancer.answered(self.now, Some(reply));
        }
        self.now = end;
    }

    /// What the other members have last heard of this instance.
    fn published(&self) -> Member<'_> {
        Member::decode(&self.balancer.entry, &self.balancer.own_texts).expect("a readable entry")
    }
}

#[test]
fn a_removed_shard_is_given_up_without_waiting_for_the_store() {
    let mut fixture = Fixture::new(&["a"], None);
    fixture.pass(MOMENT);
    assert_eq!(fixture.balancer.take_orders(), [("a".into(), ShardOrder::SetCandidate(true))]);

    fixture.balancer.remove(&"a".into());
    assert_eq!(fixture.balancer.take_orders(), [("a".into(), ShardOrder::SetCandidate(false))]);
}

#[test]
fn an_instance_that_could_not_win_a_lease_takes_surplus_as_soon_as_it_wins_one() {
    let mut fixture = Fixture::new(&["a"], None);
    fixture.pass(MOMENT);
    fixture.balancer.observe("a", ElectionActivity::Contending);
    fixture.pass(TTL + HEARTBEAT);
    assert!(!fixture.published().is_settled);

    fixture.balancer.observe("a", ElectionActivity::Holding);
    fixture.pass(MOMENT);
    assert!(fixture.published().is_settled);
}

#[test]
fn an_instance_whose_entry_has_expired_takes_no_surplus_for_another_ttl() {
    let mut fixture = Fixture::new(&[], None);
    fixture.pass(TTL + HEARTBEAT);
    assert!(fixture.published().is_settled);

    // It sends no heartbeat for a ttl.
    fixture.now = fixture.now + TTL;
    fixture.pass(TTL - HEARTBEAT);
    assert!(!fixture.published().is_settled);
    fixture.pass(2 * HEARTBEAT);
    assert!(fixture.published().is_settled);
}

#[test]
fn the_record_shows_an_instance_as_failing_even_if_nothing_else_has_changed() {
    assert!(Fixture::failing().published().is_failing);
}

#[test]
fn a_term_that_lasts_for_a_ttl_ends_the_probation_and_the_report() {
    let mut fixture = Fixture::failing();
    fixture.set_member("other", &["a", "b"], &["b"]);
    fixture.balancer.observe("a", ElectionActivity::Holding);
    fixture.pass(TTL - HEARTBEAT);
    assert!(fixture.published().is_failing);
    assert!(!fixture.published().is_settled);

    fixture.pass(2 * HEARTBEAT);
    assert!(!fixture.published().is_failing);
    assert!(fixture.published().is_settled);
}

#[test]
fn the_record_stops_showing_an_instance_as_failing_as_soon_as_nobody_else_works() {
    let mut fixture = Fixture::failing();
    fixture.set_member("other", &["a", "b"], &[]);
    fixture.pass(MOMENT);
    assert!(!fixture.published().is_failing);
}

#[test]
fn a_small_share_counts_as_starvation_only_from_when_the_instance_avoids_a_shard() {
    let names = ["a", "b", "c", "d"];
    let mut fixture = Fixture::new(&names, None);
    fixture.set_member("other", &names, &names);
    fixture.pass(WAIT + 2 * TTL);
    assert!(fixture.published().is_settled);

    fixture.balancer.observe("a", ElectionActivity::Paused);
    fixture.pass(WAIT + TTL - HEARTBEAT);
    assert!(!fixture.published().is_settled);
    fixture.pass(2 * HEARTBEAT);
    assert!(fixture.published().is_settled);
}

#[test]
fn an_instance_that_stands_in_for_others_keeps_room_for_its_own_shard() {
    let names = ["a", "b", "c"];
    let mut fixture = Fixture::new(&names, Some(2));
    fixture.set_member("first", &names, &[]);
    fixture.set_member("second", &names, &[]);
    // All shards stay free until they are open.
    fixture.balancer.set_candidate(false);
    fixture.pass(TTL + HEARTBEAT);

    // The last member is assigned the last shard.
    fixture.balancer.set_candidate(true);
    fixture.pass(MOMENT);
    let take = |name: &str| (name.into(), ShardOrder::SetCandidate(true));
    assert_eq!(fixture.balancer.take_orders(), [take("a"), take("c")]);
}
