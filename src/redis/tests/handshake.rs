//! Random greetings of a server.

use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use servers::cases;

use super::values::{encode, mutated, value};
use super::{Duration, Endpoint, ErrorClass, Outcome, USAGE, Value, bulk};
use crate::base::Instant;
use crate::redis::connect::handshake::Handshake;
use crate::redis::deadline::{Deadline, Waker};
use crate::redis::wire::stream::{Socket, Stream};

/// What a server may say to HELLO, SELECT and ROLE, or to other things that it took them for.
fn greeting() -> impl Strategy<Value = Value> {
    let role = select(&["master", "primary", "slave", "replica", "sentinel", "Master", ""][..]);
    let error = select(
        &[
            "ERR unknown command 'HELLO'",
            "ERR syntax error",
            "NOPROTO unsupported protocol version",
            "NOPERM no",
            "NOAUTH no",
            "LOADING no",
            "MOVED 1 h:1",
            "ASK",
            "",
            " ",
        ][..],
    );
    let field = prop_oneof![
        role.clone().prop_map(|role| (bulk("role"), bulk(role))),
        select(&["standalone", "cluster", "sentinel"][..]).prop_map(|mode| (bulk("mode"), bulk(mode))),
        (value(), value()),
    ];
    prop_oneof![
        3 => vec(field, 0..4).prop_map(Value::Map),
        3 => (role, vec(value(), 0..3))
            .prop_map(|(role, rest)| Value::Array([bulk(role)].into_iter().chain(rest).collect())),
        2 => error.prop_map(|text| {
            redis::parse_redis_value(format!("-{text}\r\n").as_bytes()).expect("an error reply")
        }),
        2 => Just(Value::Okay),
        1 => value(),
    ]
}

proptest! {
    #![proptest_config(cases(4))]

    #[test]
    fn only_a_primary_or_a_server_that_may_not_say_passes_the_handshake(
        sent in mutated(vec(greeting(), 0..5).prop_map(|values| {
            values.iter().flat_map(|value| encode(value, "_\r\n")).collect()
        })),
        logs_in in any::<bool>(),
    ) {
        let url = if logs_in { "redis://user:hunter2@h/3" } else { "redis://h" };
        let endpoint = Endpoint::parse(url).expect("a good URL");
        let (mut server, client) = UnixStream::pair().expect("a socket pair");
        client.set_nonblocking(true).expect("a socket can be non-blocking");
        // All of it is there before anything was asked, and then the connection ends: nothing waits.
        server.write_all(&sent).expect("it fits into the buffer");
        server.shutdown(Shutdown::Write).expect("a socket can be shut down");
        let deadline = Deadline::new(Instant::now() + Duration::from_secs(20), &Waker::default());
        let handshake = Handshake {
            stream: Stream::new(Socket::new(client.into(), &deadline), 64 << 10),
            deadline: &deadline,
            server: &endpoint.server,
            servers_login: None,
            is_cluster: false,
            may_be_proxy: false,
            rights: USAGE.rights,
            role_warning: &crate::base::log::WarningFlag::default(),
        };
        match handshake.log_in(&[]) {
            Ok(_) => {
                let says = |text: &[u8]| sent.windows(text.len()).any(|part| part == text);
                prop_assert!(
                    says(b"master") || says(b"primary") || says(b"NOPERM") || says(b"ERR"),
                    "{:?}", String::from_utf8_lossy(&sent)
                );
            }
            Err(error) => {
                prop_assert_eq!(error.outcome(), Outcome::NotSent);
                prop_assert!(error.to_string().len() < 8_000);
                let known = [ErrorClass::Transient, ErrorClass::WrongNode, ErrorClass::Permanent];
                prop_assert!(known.contains(&error.class()));
            }
        }
    }
}
