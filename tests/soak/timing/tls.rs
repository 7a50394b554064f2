//! Time limits over TLS.

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use harness::stalls::now_us;
use harness::tls::{Authority, TlsServer, is_here};
use harness::{CAP, Server, Stalls, eventually, unique_group};
use taskrunner::election::{Builder, Elector, ErrorKind, Reason, RedisStore, RenewErrorPolicy, Tls};

const MS: Duration = Duration::from_millis(1);

/// Half of the ttl. Reading the system's certificates counts, too.
const CALL_LIMIT: Duration = Duration::from_secs(1);

fn builder(url: &str, tls: Tls) -> Builder {
    let store = RedisStore::open(url).expect("a good url").with_tls(tls);
    Elector::builder(store, unique_group("tls")).ttl(2 * CALL_LIMIT).wait(100 * MS)
}

#[test]
fn a_handshake_that_is_not_answered_takes_no_longer_than_a_call() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let silent = listener.local_addr().expect("it is bound");
    let plain = Server::start();
    let stalls = Stalls::watch();
    for address in [silent, plain.address()] {
        let from_us = now_us();
        let elector = builder(&format!("rediss://{address}/?ephemeral=true"), Tls::default())
            .start()
            .expect("good options");
        let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
        let chain = error.to_string();
        stalls.expect_waits(&chain, from_us..now_us(), 1, CALL_LIMIT);
        // A server without TLS answers only if it finds a whole line in the handshake.
        assert!(chain.contains("TLS") && chain.contains("this port"), "{chain}");
        if address == silent {
            assert_eq!(error.kind(), ErrorKind::Transient, "{chain}");
        }
        let from_us = now_us();
        elector.stop().ok();
        stalls.expect_waits("stop()", from_us..now_us(), 2, CALL_LIMIT);
    }
}

#[test]
fn a_server_that_is_frozen_mid_lease_ends_the_term_on_time_and_elects_again_once_it_goes_on() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let server = TlsServer::start(&authority, &[]);
    let tls = Tls::default().with_ca(authority.pem()).expect("a good certificate");
    let stalls = Stalls::watch();
    for policy in [RenewErrorPolicy::Demote, RenewErrorPolicy::Retry] {
        let elector = builder(&server.url(), tls.clone()).renew_error(policy).start().expect("good options");
        let before = elector.wait_for_leadership(CAP).expect("leads");
        let renewals = || elector.status().counters.renewals;
        let from = renewals();
        eventually(CAP, || if renewals() > from { Ok(()) } else { Err(renewals()) });
        let demotions = elector.on_demote();
        server.server.freeze();
        let from_us = now_us();
        let demotion = demotions.recv_timeout(CAP).expect("the term ends");
        assert!(!elector.is_leader(), "{policy:?}");
        // Within the ttl.
        stalls.expect_waits(&format!("the term's end, {policy:?}"), from_us..now_us(), 2, CALL_LIMIT);
        assert!(matches!(demotion.reason, Reason::Expired | Reason::RenewError), "{demotion:?}");
        server.server.thaw();
        assert!(elector.wait_for_leadership(CAP).expect("leads again").token() > before.token());
        elector.stop().expect("released");
    }
}
