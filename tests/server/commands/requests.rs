//! An operator's request to a job whose leader has only just taken over.

use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::electors::{key_of, term_of};
use harness::{CAP, Server, command_proxy};
use taskrunner::election::{Elector, JobControl, RedisStore, control_job};

/// Starts a leader that has declared no command, in a group whose last leader had a schedule. Its term began at `since`.
fn undeclared_leader(server: &Server, since: SystemTime) -> Elector {
    let store = RedisStore::open(&server.url()).expect("a URL");
    let elector = Elector::builder(store, "backup").ttl(10 * CAP).start().expect("good options");
    elector.wait_for_leadership(Some(CAP)).expect("it is alone");

    let since = since.duration_since(UNIX_EPOCH).expect("after 1970").as_micros().to_string();
    let fields = ["schedule", "every 1h", "command", "x", "declared_by", "former", "since", &since];
    server.command(&[&["HSET", &term_of(&key_of("backup"))], &fields[..]].concat());
    elector
}

#[test]
fn a_request_waits_for_a_new_leader_to_declare_its_command() {
    let server = Server::start();
    // However slow the machine is, this term is new.
    let leader = undeclared_leader(&server, SystemTime::now() + CAP);
    let (term, id) = (term_of(&key_of("backup")), leader.id().to_owned());
    let state = Mutex::new((server.admin(), 0));
    let proxy = command_proxy::start(&server, move |command| {
        let (admin, reads) = &mut *state.lock().expect("no panic");
        *reads += u32::from(command.iter().any(|word| word == b"declared_by"));
        if *reads == 2 {
            admin.command(&["HSET", &term, "declared_by", &id]);
        }
    });
    assert!(control_job(&proxy.url(), "backup", JobControl::RunNow).expect("it is requested"));
}

#[test]
fn a_leader_that_has_had_time_to_declare_a_command_takes_no_request() {
    let server = Server::start();
    let _leader = undeclared_leader(&server, SystemTime::now() - Duration::from_secs(60));
    let error = control_job(&server.url(), "backup", JobControl::RunNow).expect_err("nobody would act on it");
    assert!(error.to_string().contains("its leader does not run it"), "{error}");
}
