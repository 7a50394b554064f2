//! The request of a leader that is locked out, and a standby's answer, on a real server.

use servers::Server;

use super::*;

struct Pair {
    leader: Box<dyn Session>,
    standby: Box<dyn Session>,
    token: u64,
    server: Server,
}

const ACQUIRE: Action = Action::Acquire {
    attempt: 1,
    floor: 0,
    wait: CAP,
    rank: Rank::DEFAULT,
    after_outage: false,
    seen_ttl: Duration::ZERO,
    late_after: None,
};

fn send(session: &mut dyn Session, operation: LeaseOperation) -> Answer {
    let deadline = Deadline::new(Instant::now() + CAP, &session.waker());
    let operation = LeaseOperation { ttl: Duration::from_secs(3600), ..operation };
    session.execute(&[operation], &deadline).remove(0).expect("an answer")
}

impl Pair {
    fn start() -> Self {
        let server = Server::start();
        let store = RedisStore::open(&server.url()).expect("a good URL");
        let mut leader = store.open().expect("descriptors");
        let Answer::Won { token, .. } = send(&mut *leader, operation(ACQUIRE)) else { panic!("no win") };
        Self { leader, standby: store.open().expect("descriptors"), token, server }
    }

    fn finds_volunteer(&mut self, lockout_seconds: u64, key: &str) -> bool {
        let lasted = Duration::from_secs(lockout_seconds);
        let script =
            JobScript::SeekVolunteer { token: self.token, lasted, unreachable_key: Some(key.into()) };
        let request = operation(LeaseScript::Job(script));
        send(&mut *self.leader, request) == Answer::Job(JobAnswer::Volunteered)
    }

    fn let_standby_try(&mut self) {
        let answer =
            send(&mut *self.standby, LeaseOperation { id: "the other".into(), ..operation(ACQUIRE) });
        assert!(matches!(answer, Answer::Held(lease) if lease.token == Some(self.token)));
    }

    fn field(&self, name: &str) -> String {
        self.server.command(&["HGET", example().term(), name]).text().to_owned()
    }

    fn set_age_of_answer(&self, seconds: i64) {
        let now: i64 = self.server.command(&["TIME"]).list()[0].text().parse().expect("a number");
        let answer = self.field("volunteer");
        let (_, rest) = answer.split_once(' ').expect("a time");
        self.server.command(&[
            "HSET",
            example().term(),
            "volunteer",
            &format!("{}000000 {rest}", now - seconds),
        ]);
    }
}

#[test]
#[ignore = "needs a server"]
fn an_answer_counts_after_ten_seconds_for_its_own_lockout_and_key() {
    let mut pair = Pair::start();
    let key = "a key\nof two lines";
    assert!(!pair.finds_volunteer(100, key));
    pair.let_standby_try();

    for (age, lockout, key) in [(0, 100, key), (61, 100, key), (-20, 100, key), (20, 15, key), (20, 100, "")]
    {
        pair.set_age_of_answer(age);
        assert!(!pair.finds_volunteer(lockout, key), "{age} s, {lockout} s, {key:?}");
    }
    pair.set_age_of_answer(10);
    assert!(pair.finds_volunteer(100, key));
    assert_eq!(pair.field("successor"), format!("{} the other", pair.token));

    let operators_choice = format!("{} third", pair.token);
    pair.server.command(&["HSET", example().term(), "successor", &operators_choice]);
    assert!(pair.finds_volunteer(100, key));
    assert_eq!(pair.field("successor"), operators_choice);
}

#[test]
#[ignore = "needs a server"]
fn an_answer_about_another_key_holds_requests_back_for_twenty_seconds() {
    let mut pair = Pair::start();
    pair.finds_volunteer(100, "first");
    pair.let_standby_try();

    for (age, reached) in [(0, "first"), (21, "second")] {
        pair.set_age_of_answer(age);
        assert!(!pair.finds_volunteer(100, "second"));
        pair.let_standby_try();
        assert!(pair.field("volunteer").ends_with(reached), "after {age} s");
    }
}

#[test]
#[ignore = "needs a server"]
fn a_standby_volunteers_only_if_it_can_reach_the_leaders_key() {
    let mut pair = Pair::start();
    pair.server.command(&["ACL", "SETUSER", "standby", "on", ">pass", "~*taskrunner:*", "~allowed", "+@all"]);
    let url = pair.server.url().replace("redis://", "redis://standby:pass@");
    pair.standby = RedisStore::open(&url).expect("a good URL").open().expect("descriptors");

    for (key, volunteers) in [("forbidden", 0), ("allowed", 1)] {
        pair.finds_volunteer(100, key);
        pair.let_standby_try();
        assert_eq!(
            pair.server.command(&["HEXISTS", example().term(), "volunteer"]).int(),
            volunteers,
            "{key}"
        );
    }
}

#[test]
#[ignore = "needs a server"]
fn a_standby_ignores_an_old_or_damaged_request() {
    let mut pair = Pair::start();
    for request in ["1700000000000000 ", "9000000000000000 ", "no time"] {
        pair.server.command(&["HSET", example().term(), "locked_out", request]);
        pair.let_standby_try();
        assert_eq!(pair.server.command(&["HEXISTS", example().term(), "volunteer"]).int(), 0, "{request:?}");
    }
}

#[test]
#[ignore = "needs a server"]
fn a_standby_answers_a_leader_whose_lease_is_much_shorter_than_its_call_limit() {
    let mut pair = Pair::start();
    pair.finds_volunteer(100, "");
    pair.server.command(&["PEXPIRE", example().lease(), &(CAP / 4).as_millis().to_string()]);
    pair.let_standby_try();
    assert!(pair.field("volunteer").contains("the other"));
}

#[test]
#[ignore = "needs a server"]
fn a_new_connection_that_hangs_is_given_up_when_the_lease_expires() {
    let mut pair = Pair::start();
    let proxy = servers::Proxy::to(&pair.server);
    pair.standby = RedisStore::open(&proxy.url()).expect("a good URL").open().expect("descriptors");
    pair.let_standby_try();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    proxy.retarget(silent.local_addr().expect("it is bound"));

    pair.finds_volunteer(100, "");
    pair.server.command(&["PEXPIRE", example().lease(), "200"]);
    let began = Instant::now();
    send(&mut *pair.standby, LeaseOperation { id: "the other".into(), ..operation(ACQUIRE) });
    // Otherwise it would wait for half of its call limit, which is `CAP`.
    assert!(Instant::now() < began + CAP / 3);
}

#[test]
#[ignore = "needs a server"]
fn a_late_answer_leaves_a_request_about_another_key() {
    let mut pair = Pair::start();
    pair.finds_volunteer(100, "second");
    let group = example();
    pair.server.command(&[
        "EVAL",
        script!("volunteer.lua"),
        "2",
        group.lease(),
        group.term(),
        "late",
        "first",
    ]);
    assert!(pair.field("locked_out").ends_with(" second"));
}

#[test]
#[ignore = "needs a server"]
fn a_standby_that_is_locked_out_too_tries_once_for_each_request() {
    let mut pair = Pair::start();
    pair.let_standby_try();
    let mut admin = pair.server.admin();
    admin.command(&["CONFIG", "SET", "maxclients", "1"]);

    for requests in 1..=2 {
        assert!(!pair.finds_volunteer(100, ""));
        pair.let_standby_try();
        pair.let_standby_try();
        let stats = admin.command(&["INFO", "stats"]);
        assert!(stats.text().contains(&format!("rejected_connections:{requests}\r")), "{stats:?}");
    }
    assert_eq!(admin.command(&["HEXISTS", example().term(), "volunteer"]).int(), 0);
}
