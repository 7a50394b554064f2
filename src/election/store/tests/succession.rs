//! When a free lease is reserved for a better instance: in an unstable group, and after an outage.

use super::*;

struct Fleet {
    server: Server,
    caller: TestInstance,
}

impl Fleet {
    fn new() -> Self {
        let server = Server::start();
        Self { caller: instance(&server.url(), ""), server }
    }

    /// Returns the token if the attempt wins.
    fn attempt(&mut self, id: &str, priority: i64, after_outage: bool) -> Option<u64> {
        self.caller.id = id.into();
        self.caller.attempt += 1;
        let (attempt, rank) = (self.caller.attempt, Rank::new(0, priority));
        match self.caller.act(Action::Acquire {
            attempt,
            floor: 0,
            wait: TTL,
            rank,
            after_outage,
            seen_ttl: TTL,
            late_after: None,
        }) {
            Ok(Answer::Won { token, .. }) => Some(token),
            Ok(Answer::Held(_)) => None,
            other => panic!("{other:?}"),
        }
    }

    /// A short term that ends for this reason, with this many standbys of the same priority.
    fn term(&mut self, priority: i64, standbys: usize, name: &'static str) {
        let token = self.attempt("leader", priority, false).expect("nobody is better");
        let release = self.caller.operation(LeaseScript::Release { token, reason: name });
        (0..standbys).for_each(|standby| _ = self.attempt(&standby.to_string(), priority, false));
        expect_answer(execute(&mut *self.caller.session, &[release]).remove(0), Answer::Released);
    }

    /// Moves the first time in this field, which is in ms, into the past.
    fn backdate(&self, field: &str, millis: u64) {
        let value = self.server.command(&["HGET", self.caller.group.term(), field]);
        let time = value.text().split(' ').find(|word| word.len() == 13).expect("a time");
        let earlier = (time.parse::<u64>().expect("a number") - millis).to_string();
        let words =
            Vec::from_iter(value.text().split(' ').map(|word| if word == time { &earlier } else { word }));
        self.server.command(&["HSET", self.caller.group.term(), field, &words.join(" ")]);
    }
}

#[test]
#[ignore = "needs a server"]
fn priorities_yield_to_short_terms_unless_a_deploy_or_runs_explain_them() {
    for (case, priorities, standbys, has_runs, yields) in [
        ("a restart loop", &[1; 5][..], 1, false, true),
        ("too few terms", &[1; 4], 1, false, false),
        ("short commands", &[1; 9], 1, true, false),
        ("five quick deploys", &[1, 2, 3, 4, 5], 1, false, false),
        ("the worst deploy of nine instances", &[1; 9], 7, false, false),
        ("a restart loop of nine instances", &[1; 10], 7, false, true),
    ] {
        let mut fleet = Fleet::new();
        if has_runs {
            fleet.server.command(&["HSET", fleet.caller.group.term(), "runs", "1"]);
        }
        priorities.iter().for_each(|priority| fleet.term(*priority, standbys, "stopped"));
        assert_eq!(fleet.attempt("healthy", 0, false).is_some(), yields, "{case}");
    }
}

#[test]
#[ignore = "needs a server"]
fn step_downs_and_resignations_do_not_make_a_group_unstable() {
    for ending in ["stepped_down", "resigned"] {
        let mut fleet = Fleet::new();
        (0..9).for_each(|_| fleet.term(1, 1, ending));
        assert_eq!(fleet.attempt("other", 0, false), None, "{ending}");
        assert_eq!(fleet.server.command(&["HGET", fleet.caller.group.term(), "unstable"]), Reply::Nil);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_step_down_gives_a_turn_after_five_short_terms_however_the_others_ended() {
    for (endings, has_turn) in [
        (&["stepped_down"; 5][..], true),
        (&["stopped", "lead_ended", "stepped_down", "stopped", "stepped_down"], true),
        (&["stepped_down"; 4], false),
        (&["resigned"; 9], false),
    ] {
        let mut fleet = Fleet::new();
        for ending in endings {
            let token = fleet.attempt("leader", 1, false).expect("nobody is better");
            fleet.attempt("standby", 0, false);
            let release = fleet.caller.operation(LeaseScript::Release { token, reason: ending });
            let release = LeaseOperation { id: "leader".into(), ..release };
            expect_answer(execute(&mut *fleet.caller.session, &[release]).remove(0), Answer::Released);
        }
        assert_eq!(fleet.attempt("leader", 1, false).is_none(), has_turn, "{endings:?}");
    }
}

#[test]
#[ignore = "needs a server"]
fn after_an_outage_an_instance_waits_five_seconds_for_a_higher_priority() {
    for (case, priority, standbys, ending, after_outage, waits) in [
        ("a standby whose entry has expired", 1, 1, "stopped", true, true),
        ("a leader that was cut off", 1, 0, "renew_error", true, true),
        ("a leader that was stopped", 1, 0, "stopped", true, false),
        ("no priorities", 0, 1, "renew_error", true, false),
        ("no outage", 1, 1, "renew_error", false, false),
    ] {
        let mut fleet = Fleet::new();
        fleet.term(priority, standbys, ending);
        if standbys > 0 && priority > 0 {
            ["standby:0", "standby:0:rank"].iter().for_each(|field| fleet.backdate(field, 3_600_000));
        }
        let from = Instant::now();
        assert_eq!(fleet.attempt("other", 0, after_outage).is_none(), waits, "{case}");
        if waits {
            fleet.backdate("reserved", 1000);
            assert!(fleet.attempt("other", 0, true).is_none() || from.elapsed().as_secs() >= 3, "{case}");
            fleet.backdate("reserved", 4000);
            assert!(fleet.attempt("other", 0, true).is_some(), "{case}");
        }
    }
}

#[test]
#[ignore = "needs a server"]
fn a_group_that_shrinks_leader_by_leader_is_not_unstable() {
    let mut fleet = Fleet::new();
    fleet.term(0, 8, "stopped");
    for standby in 0..8 {
        let token = fleet.attempt(&standby.to_string(), 0, false).expect("the lease is free");
        assert_eq!(fleet.server.command(&["HGET", fleet.caller.group.term(), "unstable"]), Reply::Nil);
        expect_answer(fleet.caller.release(token), Answer::Released);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_group_without_priorities_still_names_a_successor_after_short_terms() {
    let mut fleet = Fleet::new();
    (0..6).for_each(|_| fleet.term(0, 1, "stopped"));
    let group = fleet.caller.group.clone().with_candidate(&"0".into());
    let mut listener = listen(&store(&fleet.server.url()));
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    let token = fleet.attempt("leader", 0, false).expect("the lease is free");
    let release = fleet.caller.operation(LeaseScript::Release { token, reason: "stopped" });
    execute(&mut *fleet.caller.session, &[release]).remove(0).expect("the server answers");
    expect_event(&mut *listener, &group, ListenerEvent::Named(token));
}

#[test]
#[ignore = "needs a server"]
fn a_clean_term_ends_the_report_of_failures_and_only_a_step_down_that_of_a_restart_loop() {
    for (ending, terms, next_ending, is_still_reported) in [
        ("lead_ended", 6, "stopped", false),
        ("stopped", 15, "stopped", true),
        ("stopped", 15, "stepped_down", false),
    ] {
        let mut fleet = Fleet::new();
        let is_reported =
            |it: &Fleet| it.server.command(&["HEXISTS", it.caller.group.term(), "unstable"]).int() == 1;
        (0..terms).for_each(|_| fleet.term(0, 10, ending));
        assert!(is_reported(&fleet), "{ending}");
        (0..2).for_each(|_| fleet.term(0, 10, next_ending));
        assert_eq!(is_reported(&fleet), is_still_reported, "{ending}, then {next_ending}");
    }
}

#[test]
#[ignore = "needs a server"]
fn a_group_is_stable_again_after_a_good_term_or_an_hour() {
    // Five terms fail, and a sixth has this ending. Then the start of one term is moved into the past.
    for (ending, field, seconds, is_stable) in [
        ("stopped", "term:6", 0_u64, false),
        ("stopped", "term:6", 60, true),
        ("stepped_down", "term:6", 0, true),
        ("resigned", "term:6", 0, true),
        ("lead_ended", "term:1", 3600, false),
        ("lead_ended", "term:2", 3600, true),
    ] {
        let mut fleet = Fleet::new();
        (0..5).for_each(|_| fleet.term(1, 1, "lead_ended"));
        fleet.term(1, 1, ending);

        let entry = fleet.server.command(&["HGET", fleet.caller.group.term(), field]);
        let mut words = Vec::from_iter(entry.text().split(' ').map(str::to_owned));
        let since_us: u64 = words[1].parse().expect("the start follows the token");
        let earlier_us: u64 = since_us - seconds * 1_000_000;
        words[1] = earlier_us.to_string();
        fleet.server.command(&["HSET", fleet.caller.group.term(), field, &words.join(" ")]);

        let gives_way = fleet.attempt("lower", 0, false).is_none();
        assert_eq!(gives_way, is_stable, "{ending}, {field} began {seconds} s earlier");
    }
}
