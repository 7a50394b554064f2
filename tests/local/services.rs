//! What `service` accepts and refuses. `contract/services.rs` has what it promises.

use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use anyhow::Context;
use harness::electors::{LONG, leads, slow};
use harness::{CAP, wait_until};
use taskrunner::election::{Builder, ErrorKind, Leadership, MemoryStore, Reason, Shards};

fn builder() -> Builder {
    slow(&MemoryStore::new())
}

fn first_error(builder: Builder) -> taskrunner::election::Error {
    builder.start().expect("valid options").on_error().recv_timeout(CAP).expect("an error is reported")
}

#[test]
fn a_start_can_return_any_usual_error_type() {
    fn refused() -> io::Result<()> {
        Err(io::Error::other("refused"))
    }
    let builders = [
        builder().service(|_| refused(), drop),
        builder().service(|_| Err::<(), _>("refused"), drop),
        builder().service(|_| Err::<(), _>("refused".to_owned()), drop),
        builder().service(|_| refused().context("no socket"), drop),
        builder().service(|_| -> Result<(), Box<dyn Error>> { Ok(refused().context("no socket")?) }, drop),
        builder().service(|_| -> Result<(), Box<dyn Error + Send + Sync>> { Ok(refused()?) }, drop),
    ];
    let errors = builders.map(first_error);
    let causes = errors.each_ref().map(|error| error.to_string().replace("the leader work failed: ", ""));
    assert_eq!(
        causes,
        ["refused", "refused", "refused", "no socket: refused", "no socket: refused", "refused"]
    );
    assert!(errors[0].source().is_some_and(|source| source.is::<io::Error>()));
}

#[test]
fn a_start_that_passes_on_the_end_of_its_term_has_not_failed() {
    let start = |leadership: Leadership| -> Result<(), Box<dyn Error>> {
        leadership.step_down();
        Ok(leadership.check().context("warming up")?)
    };
    let elector = builder().service(start, drop).start().expect("valid options");
    assert_eq!(elector.on_demote().recv_timeout(CAP).expect("a demotion").reason, Reason::SteppedDown);
    elector.stop().expect("a clean stop");
    assert!(elector.on_error().is_empty());
}

#[test]
fn a_value_need_not_be_send_and_a_stop_needs_no_type_annotation() {
    let start = |leadership: Leadership| {
        leadership.step_down();
        io::Result::Ok(Rc::new("as planned"))
    };
    let builders = [
        builder().service(start, |text| Err(text.to_string())),
        builder().service(start, |text| Err::<(), Box<dyn Error>>((*text).into())),
        builder().service(start, |text| panic!("{text}")),
        builder().service(start, |text| assert!(text.is_empty(), "{text}")),
    ];
    for error in builders.map(first_error) {
        assert!(error.to_string().ends_with("as planned"), "{error}");
    }
}

#[test]
fn a_builder_takes_only_one_job() {
    let start = |_| io::Result::Ok(());
    let shards = Shards::builder(MemoryStore::new(), "feeds", ["a"]);
    let refusals = [
        (builder().lead(|_| Ok(())).service(start, drop).validate().err(), "both set"),
        (builder().service(start, drop).lead(|_| Ok(())).start().err(), "both set"),
        (shards.lead(|_, _| Ok(())).service(|_, _| io::Result::Ok(()), drop).start().err(), "both set"),
        (builder().service(start, drop).service(start, drop).start().err(), "more than once"),
    ];
    for (error, text) in refusals {
        let error = error.expect("it is refused");
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains(text), "{error}");
    }

    let elector = builder().service(start, drop).start().expect("valid options");
    leads(&elector);
    assert!(elector.run(|_| Ok(())).expect_err("it is refused").to_string().contains("service()"));
}

#[test]
fn shards_start_and_stop_in_parallel() {
    const SHARDS: usize = 12;
    /// Returns once all shards have reached the same step.
    fn meet(arrived: &AtomicUsize) {
        arrived.fetch_add(1, Ordering::Relaxed);
        wait_until(|| arrived.load(Ordering::Relaxed) == SHARDS);
    }
    let (starting, stopping) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (started, stopped) = (Arc::clone(&starting), Arc::clone(&stopping));
    let start = move |shard: &str, _| {
        meet(&starting);
        shard.parse::<usize>()
    };
    let shards = Shards::builder(MemoryStore::new(), "feeds", (0..SHARDS).map(|shard| shard.to_string()))
        .ttl(LONG)
        .service(start, move |_| meet(&stopping))
        .start()
        .expect("valid options");

    wait_until(|| started.load(Ordering::Relaxed) == SHARDS);
    shards.stop().expect("a clean stop");
    assert_eq!((stopped.load(Ordering::Relaxed), shards.status().last_error.is_none()), (SHARDS, true));
}

#[test]
fn a_stop_can_join_a_thread_and_its_error_or_panic_is_reported() {
    fn start<T: Send + 'static>(leadership: Leadership, body: fn() -> T) -> io::Result<JoinHandle<T>> {
        leadership.step_down();
        thread::Builder::new().spawn(body)
    }
    let fails = || -> io::Result<()> { Err(io::Error::other("as planned")) };
    let errors = [
        builder().service(move |it| start(it, fails), |handle| handle.join()),
        builder().service(|it| start::<()>(it, || panic!("as planned")), |handle| handle.join()),
    ]
    .map(|builder| first_error(builder).to_string());
    assert_eq!(
        errors,
        [
            "the leader work failed: as planned",
            "the leader work failed: the service's thread panicked: as planned"
        ]
    );
}

#[test]
fn the_end_of_a_term_fits_an_io_result_and_is_no_failure_there() {
    let start = |leadership: Leadership| -> io::Result<_> {
        leadership.step_down();
        Ok(leadership.hold_release()?)
    };
    let elector = builder().service(start, drop).start().expect("valid options");
    elector.on_demote().recv_timeout(CAP).expect("a demotion");
    elector.stop().expect("a clean stop");
    assert!(elector.on_error().is_empty());
}
