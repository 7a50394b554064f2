//! An elector's channels are read late, or after a stop. One program wants only the present state, and another starts and stops
//! a job on each change. The channels serve the first, and a warning sends the second to `events()`.

use crossbeam_channel::TryRecvError;
use harness::electors::{leads, steady};
use taskrunner::election::Event;

use super::*;

fn leader() -> Elector {
    let elector = steady(&MemoryStore::new()).start().expect("valid options");
    leads(&elector);
    elector
}

/// Ends the present term, and returns the next one's token once its promotion is in the channel.
fn next_term(elector: &Elector) -> u64 {
    elector.step_down(Duration::ZERO).expect("the lease is released");
    let token = leads(elector).token();
    wait_until(|| !elector.on_promote().is_empty());
    token
}

#[test]
fn a_reader_that_misses_the_demotion_of_its_promotion_is_warned_once() {
    in_own_process(|| {
        let log = warnings();
        let elector = leader();
        let on_promote = elector.on_promote();
        let on_demote = elector.on_demote();
        let first = on_promote.recv_timeout(CAP).expect("a promotion").token();

        for _ in 0..2 {
            let token = next_term(&elector);
            assert_eq!(on_promote.try_recv().expect("a promotion").token(), token);
            assert!(on_demote.is_empty());
        }

        let warned = log.with("use events()");
        assert!(matches!(&warned[..], [only] if only.contains(&format!("token {first}"))), "{warned:?}");
        assert!(elector.on_error().is_empty() && elector.health().is_ok());
    });
}

#[test]
fn a_reader_that_misses_whole_terms_gets_the_present_state_and_no_warning() {
    in_own_process(|| {
        let log = warnings();
        let elector = leader();
        let on_promote = elector.on_promote();
        let on_demote = elector.on_demote();

        // It keeps up with the first term, and misses the second.
        on_promote.recv_timeout(CAP).expect("a promotion");
        elector.set_candidate(false).expect("the lease is released");
        on_demote.recv_timeout(CAP).expect("a demotion");
        elector.set_candidate(true).expect("the elector runs");
        leads(&elector);
        let third = next_term(&elector);

        assert_eq!(Vec::from_iter(on_promote.try_iter().map(|term| term.token())), [third]);
        assert!(on_demote.is_empty());
        assert_eq!(log.with(""), [""; 0]);
    });
}

#[test]
fn a_reader_of_promotions_alone_is_not_warned() {
    in_own_process(|| {
        let log = warnings();
        let elector = leader();
        elector.on_promote().recv_timeout(CAP).expect("a promotion");
        next_term(&elector);
        assert_eq!(log.with(""), [""; 0]);
    });
}

#[test]
fn after_a_stop_the_channels_hold_the_last_demotion_and_events_holds_every_change() {
    let elector = leader();
    let events = elector.events();
    let first = leads(&elector).token();
    let second = next_term(&elector);
    elector.stop().expect("a clean stop");

    assert_eq!(elector.on_demote().try_recv().expect("the last demotion").token, second);
    let ends = [
        elector.on_promote().try_recv().err(),
        elector.on_demote().try_recv().err(),
        elector.on_error().try_recv().err(),
    ];
    assert_eq!(ends, [Some(TryRecvError::Disconnected); 3]);

    let changes = events.try_iter().filter_map(|event| match event {
        Event::Promoted(leadership) => Some(Call::Promote(leadership.token())),
        Event::Demoted(demotion) => Some(Call::Demote(demotion.token, demotion.reason)),
        _ => None,
    });
    let expected = [
        Call::Promote(first),
        Call::Demote(first, Reason::SteppedDown),
        Call::Promote(second),
        Call::Demote(second, Reason::Stopped),
    ];
    assert_eq!(Vec::from_iter(changes), expected);
}
