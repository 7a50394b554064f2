//! Every term has a token greater than all earlier ones, even after a loss of data.

mod recovery;
pub(crate) mod writes;

use harness::electors::{
    LONG, Name, builder, demotion, expect_listeners, expire, follows, holder, leads, long_lease, next,
    prompt_renewal, renews_now, term_of,
};
use harness::replicas::ARGS;
use harness::{CAP, Reply, Server, eventually, unique_group};
use taskrunner::election::{Event, Reason};

#[test]
fn a_lease_that_has_ended_early_is_lost_and_won_anew_with_a_larger_token() {
    let server = Server::start();
    let group = unique_group("operator");
    let elector = long_lease(&server.url(), &group).start().expect("good options");
    let events = elector.events();
    let before = elector.wait_for_leadership(CAP).expect("leads");
    let mut admin = server.admin();
    for what in ["expired", "given to another"] {
        let leadership = elector.wait_for_leadership(CAP).expect("leads");
        expire(&mut admin, elector.key());
        if what == "given to another" {
            admin.command(&["SET", elector.key(), "other", "PX", "50"]);
        }
        prompt_renewal(&mut admin, elector.key(), 1);
        let demotion = next(&events, "demoted", |event| match event {
            Event::Demoted(demotion) => Some(demotion.clone()),
            _ => None,
        });
        assert_eq!((demotion.token, demotion.reason), (leadership.token(), Reason::Lost), "{what}");
        assert!(!leadership.is_valid());
        let after = next(&events, "promoted", |event| match event {
            Event::Promoted(leadership) => Some(leadership.clone()),
            _ => None,
        });
        assert!(after.token() > leadership.token(), "{what}");
        assert!(after.token() > before.token() && !before.is_valid());
        assert_eq!(admin.command(&["GET", elector.key()]).text(), elector.id());
        let recorded = admin.command(&["HGET", &term_of(elector.key()), "token"]);
        assert_eq!(recorded.text(), after.token().to_string());
    }
}

/// Seen in other libraries: the primary acknowledged the lease but died before it had replicated it, and its replica
/// was promoted.
#[test]
fn a_lease_that_the_promoted_replica_never_heard_of_is_lost_and_the_next_token_is_larger() {
    let (mut primary, replica) = (Server::with(&ARGS), Server::with(&ARGS));
    let group = unique_group("promoted");
    let port = primary.port().to_string();
    replica.command(&["REPLICAOF", "127.0.0.1", &port]);
    // Once it has been in sync, the replica is cut off, so that it misses all later writes.
    eventually(CAP, || match replica.command(&["INFO", "replication"]) {
        Reply::Text(info) if info.contains("master_link_status:up") => Ok(()),
        info => Err(info),
    });
    replica.command(&["REPLICAOF", "NO", "ONE"]);

    let name = Name::of(&primary);
    let old = name.builder(&group).ttl(LONG).start().expect("good options");
    let events = old.events();
    let first = leads(&old);
    // The replica knows neither the lease nor its token.
    let new = builder(&replica.url(), &group).ttl(LONG).start().expect("good options");
    let second = leads(&new);
    assert!(second.token() > first.token(), "{} after {}", second.token(), first.token());
    expect_listeners(&mut primary.admin(), old.key(), 1);
    name.move_to(&replica);
    primary.kill();
    // It asks the promoted replica, where another instance holds the lease. That is a loss: no error, and no retries
    // as a leader.
    let demoted = next(&events, "demoted", demotion);
    assert_eq!(demoted, (first.token(), Reason::Lost));
    follows(&old);
    assert!(!first.is_valid() && second.is_valid(), "it took nothing back");
    assert_eq!(holder(&mut replica.admin(), new.key()).as_deref(), Some(new.id()));
}

/// Seen in other libraries: the counter started again after the server had lost its data, so clients refused the next
/// leader.
#[test]
fn tokens_grow_whatever_part_of_the_data_is_lost() {
    let server = Server::start();
    let group = unique_group("emptied");
    let mut admin = server.admin();
    let mut last = 0;
    for loss in ["FLUSHALL", "both", "term", "nothing"] {
        // This instance has seen no token of an earlier term.
        let elector = long_lease(&server.url(), &group).start().expect("good options");
        let token = leads(&elector).token();
        assert!(token > last, "{token} after {last}, and before {loss} is lost");
        let (lease, term) = (elector.key().to_owned(), term_of(elector.key()));
        match loss {
            "FLUSHALL" => _ = admin.command(&["FLUSHALL"]),
            "both" => assert_eq!(admin.command(&["UNLINK", &lease, &term]).int(), 2),
            // An eviction can do this: the lease still exists, but nothing records its token.
            "term" => assert_eq!(admin.command(&["UNLINK", &term]).int(), 1),
            _ => {}
        }
        if loss != "nothing" {
            renews_now(&mut admin, &elector);
            assert_eq!(leads(&elector).token(), token, "{loss}");
            elector.set_candidate(false).expect("released");
            // This saves the wait after the loss.
            expire(&mut admin, &lease);
            elector.set_candidate(true).expect("it runs");
            let again = leads(&elector).token();
            assert!(again > token, "{again} after {token}, though {loss} was lost");
            last = again;
        }
        elector.stop().expect("released");
        // Now neither an instance nor the server remembers a token.
        admin.command(&["FLUSHALL"]);
    }
}
