//! A group whose token has fallen behind a fence gets a larger one.

use harness::electors::{
    LONG, MS, demotion, expect_listeners, expire, leads, long_lease, next, prompt_renewal, store_at,
    strict_builder, term_of,
};
use harness::{CAP, Proxy, Reply, Server, eventually, wait_until};
use redis::pipe;
use taskrunner::election::{
    Elector, ErrorKind, Fence, Leadership, Reason, Shards, Strict, history, inspect_shards,
};

use super::writes::connect;
use crate::connections::logins::{rights, set_user};

/// An hour of tokens, so the clock does not catch up during a test.
const HOUR: u64 = 3_600_000_000;

fn start(url: &str) -> Elector {
    long_lease(url, "group").start().expect("good options")
}

/// A number in the term hash.
fn field(server: &Server, elector: &Elector, name: &str) -> Option<u64> {
    match server.command(&["HGET", &term_of(elector.key()), name]) {
        Reply::Text(text) => Some(text.parse().expect("a number")),
        _ => None,
    }
}

#[test]
fn the_next_term_passes_a_fence_key_that_was_ahead_under_the_documented_acl() {
    let server = Server::start();
    set_user(&server, "svc", &rights());
    let url = server.url().replace("//", "//svc:svc@");
    let elector = long_lease(&url, "group").wait(50 * MS).start().expect("good options");
    let mut connection = connect(&server.url());
    let mut write = || {
        let fence = Fence::by_key(&leads(&elector), "fence");
        fence.exec(&mut connection, &["n"], pipe().incr("n", 1)).map_err(|error| error.kind())
    };
    for too_large in ["9000000000000001", &"9".repeat(400)] {
        server.command(&["SET", "fence", too_large]);
        let token = leads(&elector).token();
        assert_eq!(write(), Err(ErrorKind::NotLeading));
        assert!((token + 1..token + HOUR).contains(&leads(&elector).token()));
    }
    server.command(&["SET", "fence", "9000000000000000"]);
    assert_eq!([write(), write()], [Err(ErrorKind::NotLeading), Ok(())]);
    assert_eq!(leads(&elector).token(), 9_000_000_000_000_001);
    assert_eq!(server.command(&["GET", "n"]).text(), "1");
    assert_eq!(elector.status().counters.errors, 0);
}

#[test]
fn a_release_moves_the_floor_into_the_token_and_invents_no_term() {
    let server = Server::start();
    let elector = start(&server.url());
    let term = leads(&elector);
    let guard = term.hold_release().expect("it leads");
    term.step_down();
    let highest = term.token() + HOUR;
    term.check_token(highest).expect_err("a larger token");
    wait_until(|| field(&server, &elector, "floor") == Some(highest));
    Fence::by_lease(&term)
        .exec(&mut connect(&server.url()), &[], &pipe())
        .expect("the clean-up has its lease");
    drop(guard);
    elector.stop().expect("released");
    assert_eq!(["token", "floor"].map(|name| field(&server, &elector, name)), [Some(highest), None]);

    assert_eq!(leads(&start(&server.url())).token(), highest + 1);
    let terms = history(&store_at(&server.url()), "group").expect("it answers").terms;
    assert_eq!(Vec::from_iter(terms.iter().map(|term| term.token)), [highest + 1, term.token()]);
}

#[test]
fn the_floor_holds_if_the_lease_is_never_released() {
    let server = Server::start();
    let elector = start(&server.url());
    let term = leads(&elector);
    let _hanging_job = term.hold_release().expect("it leads");
    let highest = term.token() + HOUR;
    term.check_token(highest).expect_err("a larger token");
    wait_until(|| field(&server, &elector, "floor").is_some());
    expire(&mut server.admin(), elector.key());
    assert!(leads(&start(&server.url())).token() > highest);
}

#[test]
fn a_former_leader_that_sees_its_successors_token_disturbs_nobody() {
    let server = Server::start();
    let former = start(&server.url());
    let old = leads(&former);
    let guard = old.hold_release().expect("it leads");
    expire(&mut server.admin(), former.key());
    let successor = start(&server.url());
    let new = leads(&successor);
    old.check_token(new.token()).expect_err("a later term");
    drop(guard);
    former.stop().expect("it holds nothing");
    let fields = ["token", "resign", "floor"].map(|name| field(&server, &former, name));
    assert_eq!(fields, [Some(new.token()), None, None]);
}

#[test]
fn a_go_leader_keeps_its_lease_and_the_term_after_it_is_above_the_fence() {
    let server = Server::start();
    let elector = start(&server.url());
    let term = leads(&elector);
    server.command(&["SET", elector.key(), "GO", "PX", &LONG.as_millis().to_string()]);
    let highest = term.token() + HOUR;
    term.check_token(highest).expect_err("a larger token");
    elector.stop().expect("it holds nothing");
    assert_eq!(field(&server, &elector, "resign"), None);
    assert_eq!(server.command(&["GET", elector.key()]).text(), "GO");
    expire(&mut server.admin(), elector.key());
    assert!(leads(&start(&server.url())).token() > highest);
}

#[test]
fn a_strict_group_recovers_too() {
    let server = Server::start();
    let store = store_at(&server.url());
    let elector = strict_builder(store, Strict::replicas(0)).wait(50 * MS).start().expect("good options");
    let term = leads(&elector);
    let highest = term.token() + HOUR;
    term.check_token(highest).expect_err("a larger token");
    wait_until(|| leads(&elector).token() > highest);
}

/// `commands::cron::fences` does the same for scheduled commands.
#[test]
fn a_floor_that_is_set_by_hand_applies_to_the_next_term_of_each_kind_of_group() {
    let server = Server::start();
    let repair = |term_key: &str, next_term: &dyn Fn() -> Leadership| {
        let term = next_term();
        let highest = term.token() + HOUR;
        server.command(&["HSET", term_key, "floor", &highest.to_string()]);
        term.fail("the fence has rejected this term");
        assert!(next_term().token() > highest, "{term_key}");
    };

    let store = store_at(&server.url());
    let builders = [
        long_lease(&server.url(), "plain"),
        long_lease(&server.url(), "periodic").every(LONG, |_| Ok(())),
        strict_builder(store.clone(), Strict::replicas(0)),
    ];
    for builder in builders {
        let elector = builder.wait(50 * MS).start().expect("good options");
        repair(&term_of(elector.key()), &|| leads(&elector));
    }

    let shards = Shards::builder(store.clone(), "feeds", ["a"]).ttl(LONG).wait(50 * MS);
    let shards = shards.start().expect("good options");
    let held = || eventually(CAP, || shards.held().remove("a").ok_or("not held"));
    held();
    let lease = inspect_shards(&store, "feeds").expect("it answers").shards.remove(0).key;
    repair(&format!("{lease}:term"), &held);

    // A group of `once_per` has no leader between its runs.
    let stopped = start(&server.url());
    let highest = leads(&stopped).token() + HOUR;
    stopped.stop().expect("released");
    server.command(&["HSET", &term_of(stopped.key()), "floor", &highest.to_string()]);
    assert!(leads(&start(&server.url())).token() > highest);
}

/// Nobody calls `check_token`, and the instance that knew the larger token is gone before the next term.
#[test]
fn an_instance_that_has_led_or_followed_on_an_old_primary_has_the_leader_resign() {
    for has_led in [true, false] {
        let (primary, old_primary) = (Server::start(), Server::start());
        let leader = start(&primary.url());
        let (events, behind) = (leader.events(), leads(&leader).token());
        old_primary.command(&["HSET", &term_of(leader.key()), "token", &(behind + HOUR).to_string()]);
        let proxy = Proxy::to(&old_primary);
        let through_proxy =
            || long_lease(&proxy.url(), "group").wait(100 * MS).start().expect("good options");
        let winner = if has_led { through_proxy() } else { start(&old_primary.url()) };
        let highest = leads(&winner).token();
        let witness = if has_led { winner } else { through_proxy() };
        wait_until(|| witness.status().leader.is_some());
        expect_listeners(&mut old_primary.admin(), leader.key(), if has_led { 1 } else { 2 });

        proxy.retarget(primary.address());
        proxy.reset_all();
        wait_until(|| field(&primary, &leader, "resign") == Some(behind));
        witness.stop().expect("it holds nothing");
        // This saves the wait for the old primary's lease.
        primary.command(&["HDEL", &term_of(leader.key()), "lost_at"]);
        let standby = start(&primary.url());
        // The leader may already have renewed and resigned.
        wait_until(|| standby.status().leader.is_some());
        prompt_renewal(&mut primary.admin(), leader.key(), 2);
        assert_eq!(next(&events, "demoted", demotion), (behind, Reason::Resigned));
        assert!(standby.wait_for_leadership(CAP).expect("it takes over").token() > highest);
    }
}

#[test]
fn a_fence_by_lease_rejects_a_term_whose_token_another_instance_has_got_too() {
    let server = Server::start();
    let elector = start(&server.url());
    let term = leads(&elector);
    let reissue =
        "redis.call('SET', KEYS[1], 'other', 'KEEPTTL') redis.call('HSET', KEYS[2], 'holder', 'other')";
    server.command(&["EVAL", reissue, "2", elector.key(), &term_of(elector.key())]);
    let result = Fence::by_lease(&term).exec(&mut connect(&server.url()), &["n"], pipe().set("n", 1));
    assert_eq!(result.map_err(|error| error.kind()), Err(ErrorKind::NotLeading));
    assert_eq!(server.command(&["EXISTS", "n"]), Reply::Int(0));
    assert!(!term.is_valid());
}
