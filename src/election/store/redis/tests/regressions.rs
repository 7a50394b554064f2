//! Bugs of other implementations that only the bytes of a request can show.

use std::io::{Read, Write};
use std::net::TcpStream;

use servers::{Reply, Server, rounds};

use super::*;
use crate::election::model::Rank;

/// Seen elsewhere: a client crashed between two commands, and left a lease without expiry that kept everybody out for
/// ever.
#[test]
#[ignore = "needs a server"]
fn a_request_that_is_cut_after_any_byte_has_no_effect_and_a_complete_one_sets_the_expiry() {
    let server = Server::start();
    let mut admin = server.admin();
    let operation = |action| LeaseOperation { ttl: Duration::from_secs(3600), ..operation(action) };
    let acquire = operation(Action::Acquire {
        attempt: 1,
        floor: 0,
        wait: Duration::ZERO,
        rank: Rank::DEFAULT,
        after_outage: false,
        seen_ttl: Duration::ZERO,
        late_after: None,
    });
    let bytes = command(&acquire).arg("ephemeral").arg("id ").get_packed_command();
    let send = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(server.address()).expect("the server listens");
        stream.set_read_timeout(Some(CAP)).expect("a timeout");
        stream.write_all(bytes).expect("the server reads");
        stream.shutdown(std::net::Shutdown::Write).expect("connected");
        // The server closes the connection after it has read everything.
        stream.read_to_end(&mut Vec::new()).expect("the end");
    };
    // From the end, so that the request that lacks only its last byte is always among them.
    let cuts = |bytes: &[u8]| (0..bytes.len()).rev().step_by(rounds(1, 37));
    let (lease, term) = (acquire.group.lease(), acquire.group.term());
    for length in cuts(&bytes) {
        send(&bytes[..length]);
        assert_eq!(admin.command(&["EXISTS", lease, term]), Reply::Int(0), "after {length} bytes");
    }
    send(&bytes);
    assert!((1..=3_600_000).contains(&admin.command(&["PTTL", lease]).int()));
    let token = admin.command(&["HGET", term, "token"]).text().parse().expect("a token is a number");
    // A renewal that is cut does not change the expiry.
    assert_eq!(admin.command(&["PEXPIRE", lease, "7200000"]), Reply::Int(1));
    let bytes = command(&operation(Action::Renew { token })).arg("id ").get_packed_command();
    for length in cuts(&bytes) {
        send(&bytes[..length]);
    }
    assert!(admin.command(&["PTTL", lease]).int() > 3_600_000, "half a renewal was executed");
    send(&bytes);
    assert!((1..=3_600_000).contains(&admin.command(&["PTTL", lease]).int()), "the whole one was not");
}
