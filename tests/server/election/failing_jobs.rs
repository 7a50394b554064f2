//! Somebody does the job: however it was started and however it fails, a healthy instance takes over.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, unbounded};
use harness::command_line::taskrunner;
use harness::electors::{SAFE_TTL, leads, long_lease, side_by_side, store_at, term_of};
use harness::{CAP, Server, eventually, run};
use taskrunner::election::{
    Elector, Error, ErrorKind, Leadership, Reason, Shards, TermEnd, WorkResult, history, inspect_shards,
};

const HEARTBEAT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Start {
    Lead,
    Run,
    /// Inside `on_promote`.
    Callback,
    /// The same, with `wait_for_callbacks`.
    AwaitedCallback,
    /// On a thread that holds a guard.
    Guard,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Failure {
    Error,
    Panic,
    Hang,
}

type Job = Arc<dyn Fn(&Leadership) -> WorkResult + Send + Sync>;

enum Handle {
    Elector(Arc<Elector>),
    Shards(Box<Shards>),
}

struct Instance {
    handle: Handle,
    demotions: Receiver<Reason>,
    errors: Receiver<Error>,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    is_sharded: bool,
    start: Start,
    failure: Failure,
}

impl Case {
    fn group(self) -> String {
        format!("{self:?}")
    }

    fn instance(self, url: &str, heartbeat: Duration, job: Job) -> Instance {
        let ((demoted, demotions), (failed, errors), start) = (unbounded(), unbounded(), self.start);
        let of_callback = Arc::clone(&job);
        let on_promote = move |leadership: Leadership| {
            let job = Arc::clone(&of_callback);
            let guard = (start == Start::Guard).then(|| leadership.hold_release());
            let body = move || {
                let _guard = guard;
                job(&leadership).unwrap_or_else(|error| leadership.fail(error));
            };
            match start {
                Start::Lead | Start::Run => {}
                Start::Callback | Start::AwaitedCallback => body(),
                Start::Guard => _ = thread::spawn(body),
            }
        };
        let handle = if self.is_sharded {
            let builder = Shards::builder(store_at(url), self.group(), ["only"])
                .ttl(SAFE_TTL)
                .wait(4 * CAP)
                .heartbeat(heartbeat)
                .wait_for_callbacks(start == Start::AwaitedCallback)
                .on_promote(move |_, leadership| on_promote(leadership))
                .on_demote(move |_, demotion| _ = demoted.send(demotion.reason))
                .on_error(move |_, error| _ = failed.send(error));
            let builder = if start == Start::Lead { builder.lead(move |_, it| job(&it)) } else { builder };
            Handle::Shards(Box::new(builder.start().expect("valid options")))
        } else {
            let builder = Elector::builder(store_at(url), self.group())
                .ttl(SAFE_TTL)
                .wait(4 * CAP)
                .heartbeat(heartbeat)
                .wait_for_callbacks(start == Start::AwaitedCallback)
                .on_promote(on_promote)
                .on_demote(move |demotion| _ = demoted.send(demotion.reason))
                .on_error(move |error| _ = failed.send(error));
            let work = move |leadership| job(&leadership);
            let builder = if start == Start::Lead { builder.lead(work.clone()) } else { builder };
            let elector = Arc::new(builder.start().expect("valid options"));
            if start == Start::Run {
                let elector = Arc::clone(&elector);
                thread::spawn(move || elector.run(work));
            }
            Handle::Elector(elector)
        };
        Instance { handle, demotions, errors }
    }

    fn check(self, server: &Server) {
        let (url, (started, starts), (unblock, blocked)) = (server.url(), unbounded(), bounded::<()>(0));
        let of_broken = started.clone();
        let broken_job = move |leadership: &Leadership| -> WorkResult {
            leadership.alive();
            of_broken.send("broken")?;
            match self.failure {
                Failure::Error => Err("as planned".into()),
                Failure::Panic => panic!("as planned"),
                Failure::Hang => Ok(_ = blocked.recv()),
            }
        };
        let heartbeat = if self.failure == Failure::Hang { HEARTBEAT } else { 4 * CAP };
        let broken = self.instance(&url, heartbeat, Arc::new(broken_job));
        assert_eq!(starts.recv_timeout(CAP), Ok("broken"), "{self:?}");
        // Until its holder has published the win, a shard looks free, and could move before its job has failed.
        if let Handle::Shards(shards) = &broken.handle {
            shards.wait_until_ready(CAP).expect("it is ready");
        }
        let healthy_job = move |leadership: &Leadership| -> WorkResult {
            started.send("healthy")?;
            Ok(leadership.sleep(4 * CAP)?)
        };
        let _healthy = self.instance(&url, 4 * CAP, Arc::new(healthy_job));
        assert_eq!(starts.recv_timeout(CAP), Ok("healthy"), "{self:?}");

        let (reason, kind, words, label) = match self.failure {
            Failure::Error => (Reason::WorkFailed, ErrorKind::Failed, "failed: as planned", "failed"),
            Failure::Panic => (Reason::WorkFailed, ErrorKind::Panicked, "panicked", "failed"),
            Failure::Hang => (Reason::Silent, ErrorKind::Failed, "alive()", "hung"),
        };
        let error = broken.errors.recv_timeout(CAP).expect("on_error is called");
        assert!(error.kind() == kind && error.to_string().contains(words), "{self:?}: {error}");
        drop(unblock);
        assert_eq!(broken.demotions.recv_timeout(CAP), Ok(reason), "{self:?}");
        let (last_error, metrics, term_key) = match &broken.handle {
            Handle::Elector(it) => {
                let terms = history(&store_at(&url), it.group()).expect("it answers").terms;
                assert_eq!(terms[1].end, Some(TermEnd::Released(reason)), "{self:?}");
                (it.status().last_error, it.metrics(), term_of(it.key()))
            }
            Handle::Shards(it) => {
                let shard = inspect_shards(&store_at(&url), it.group()).expect("it answers").shards.remove(0);
                (it.status().last_error, it.metrics(), format!("{}:term", shard.key))
            }
        };
        // A job that hangs may have outlived its grace period since.
        assert!(
            last_error.is_some_and(|(it, _)| [kind, ErrorKind::Overrun].contains(&it.kind())),
            "{self:?}"
        );
        assert!(metrics.contains(&format!("reason=\"{label}\"}} 1\n")), "{self:?}: {metrics}");
        assert!(server.command(&["HGET", &term_key, "failure"]).text().contains(words), "{self:?}");
    }
}

impl Drop for Instance {
    /// Ends `run`, whose thread shares the elector.
    fn drop(&mut self) {
        if let Handle::Elector(elector) = &self.handle {
            elector.stop().ok();
        }
    }
}

#[test]
fn a_healthy_instance_takes_over_and_the_failure_is_reported() {
    let (server, mut cases) = (Server::start(), Vec::new());
    for start in [Start::Lead, Start::Run, Start::Callback, Start::AwaitedCallback, Start::Guard] {
        for failure in [Failure::Error, Failure::Panic, Failure::Hang] {
            cases.push(Case { is_sharded: false, start, failure });
            cases.extend((start != Start::Run).then_some(Case { is_sharded: true, start, failure }));
        }
    }
    side_by_side(cases, |case| case.check(&server));
}

#[test]
fn status_shows_the_start_of_the_last_error_as_plain_text() {
    let server = Server::start();
    let elector = long_lease(&server.url(), "job").name("web 1").start().expect("valid options");
    let leadership = leads(&elector);
    leadership.fail(format!("disk\n\x1b[2Jfull {}", "x".repeat(100_000)));
    eventually(CAP, || {
        history(&store_at(&server.url()), "job").expect("it answers").terms[0].ended_at.ok_or("not released")
    });
    let status = |format| {
        let output =
            run(&mut taskrunner(&["status", "--group", "job", "--redis", &server.url(), "--format", format]));
        String::from_utf8(output.stdout).expect("text")
    };
    let text = status("text");
    assert!(
        text.contains("on web 1\nerror      the leader work failed: disk") && !text.contains('\x1b'),
        "{text}"
    );
    assert!(text.len() < 2000);
    let json: serde_json::Value = serde_json::from_str(&status("json")).expect("JSON");
    assert_eq!(json["last_failure"]["instance"], elector.id());
    assert_eq!(json["last_failure"]["token"], leadership.token());
}
