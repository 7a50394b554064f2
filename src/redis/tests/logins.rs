//! Open connections whose login stops working.

use super::fake::{Fake, hello};
use super::*;

const NOAUTH: &[u8] = b"-NOAUTH Authentication required.\r\n";

/// A server that accepts every login, and gives these replies to the scripts.
fn server(mode: &'static str, replies: &'static [&[u8]]) -> Fake {
    let mut replies = replies.iter();
    Fake::new(move |words| match &*words[0] {
        "HELLO" => hello(mode, "master"),
        "EVALSHA" => b"-ERR unknown command 'EVALSHA'\r\n".to_vec(),
        _ => replies.next().expect("no further script").to_vec(),
    })
}

fn logins(server: &Fake) -> usize {
    server.asked().iter().filter(|name| *name == "HELLO").count()
}

#[test]
fn a_call_is_repeated_on_a_new_connection_if_the_login_has_ended() {
    for (scheme, mode) in [("redis", "standalone"), ("redis-cluster", "cluster")] {
        let server = server(mode, &[VACANT, NOAUTH, VACANT]);
        let mut connection = connection(&format!("{scheme}://:secret@{}", server.address));
        look(&mut connection, LONG).expect("it is logged in");
        look(&mut connection, LONG).expect("it logs in again");
        assert_eq!(logins(&server), 2);
    }
}

#[test]
fn a_login_that_ends_within_a_call_repeats_nothing_and_is_a_transient_error() {
    let server = server("standalone", &[VACANT, VACANT, NOAUTH, VACANT]);
    let mut connection = connection(&server.url());
    look(&mut connection, LONG).expect("it is logged in");

    let results = run(&mut connection, 2, LONG);
    let [Ok(()), Err(error)] = &results[..] else { panic!("{results:?}") };
    assert_eq!((error.outcome(), error.class()), (Outcome::Refused, ErrorClass::Transient));
    look(&mut connection, LONG).expect("it logs in again");
    assert_eq!(logins(&server), 2);
}

#[test]
fn noauth_on_a_new_connection_is_permanent_and_the_next_call_logs_in_again() {
    let server = server("standalone", &[NOAUTH, VACANT]);
    let mut connection = connection(&server.url());
    assert_eq!(look(&mut connection, LONG).expect_err("it is refused").class(), ErrorClass::Permanent);
    look(&mut connection, LONG).expect("it logs in again");
    assert_eq!(logins(&server), 2);
}

#[test]
#[ignore = "slow"]
fn a_new_user_gets_half_of_the_call_limit_to_log_in() {
    let (url, server) = serve(|listener| {
        let mut old = Peer::shake_hands(&listener);
        old.expect("EVAL");
        old.send(b"-ERR The user executing the script can't run this command or subcommand\r\n");

        let mut new = Peer::accept(&listener);
        new.expect("HELLO");
        // Just over a quarter of the limit.
        thread::sleep(CAP / 4 + SHORT);
        new.send(HELLO);
        new.expect("EVAL");
        new.send(VACANT);
    });
    let calls = AtomicUsize::new(0);
    let endpoint = Endpoint::parse(&url).expect("a good URL").with_credentials(move || {
        let user = if calls.fetch_add(1, Ordering::SeqCst) == 0 { "old" } else { "new" };
        Ok(Credentials::new(Some(user), "secret"))
    });
    let mut connection = connection_to(&endpoint);
    look(&mut connection, CAP).expect_err("the old user is denied");
    look(&mut connection, CAP).expect("the new user logs in");
    server.join().expect("no panic");
}

#[test]
#[cfg(feature = "runner")]
fn to_a_runner_a_refused_login_may_pass_and_a_refused_command_may_not() {
    let may_pass = |server: Fake| {
        let error = look(&mut connection(&server.url()), LONG).expect_err("it is refused");
        crate::runner::Error::call("read a key", error).may_pass()
    };
    assert!(may_pass(Fake::new(|_| b"-WRONGPASS invalid username-password pair\r\n".to_vec())));
    assert!(!may_pass(server("standalone", &[b"-NOPERM No permissions to access a key\r\n"])));
}
