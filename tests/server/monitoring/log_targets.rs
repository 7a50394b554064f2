//! Users filter the log by target, so a message's target begins with the public module that it is about.

use std::sync::Mutex;

use harness::command_line::taskrunner;
use harness::electors::{LONG, leads};
use harness::{CAP, Process, Server, eventually, in_own_process};
use log::{LevelFilter, Log, Metadata, Record};
use taskrunner::election::Elector;
use taskrunner::runner::{Context, Task};

use crate::tasks::QueueFixture;

const ELECTION: &str = "taskrunner::election";
const RUNNER: &str = "taskrunner::runner";

/// The target and the text of each message.
struct Messages(Mutex<Vec<(String, String)>>);

impl Log for Messages {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        self.0.lock().expect("no panic").push((record.target().to_owned(), record.args().to_string()));
    }

    fn flush(&self) {}
}

static MESSAGES: Messages = Messages(Mutex::new(Vec::new()));

/// Waits for a message with these words, and checks its target.
#[track_caller]
fn expect(words: &str, module: &str) {
    let target = eventually(CAP, || {
        let messages = MESSAGES.0.lock().expect("no panic");
        let found = messages.iter().find(|(_, text)| text.contains(words));
        found.map(|(target, _)| target.clone()).ok_or(format!("{words:?} is not logged"))
    });
    assert!(target.starts_with(module), "{words:?} has the target {target}");
}

#[test]
fn each_message_has_the_target_of_its_public_module() {
    in_own_process(|| {
        log::set_logger(&MESSAGES).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Trace);
        let mut fixture = QueueFixture::new("targets");

        let elector =
            Elector::builder(fixture.server.url(), "invoices").ttl(LONG).start().expect("good options");
        leads(&elector).fail("no table of invoices");
        expect("promoted, token", ELECTION);
        expect("no table of invoices", ELECTION);
        expect("commands to 127.0.0.1", ELECTION);

        let mail = || Task::<u32>::new("mail").retries(0);
        let builder =
            fixture.builder().task(mail(), |_: &Context, _| Err(std::io::Error::other("no mail server")));
        let runner = builder.on_error(|_| panic!("as planned")).start().expect("good options");
        runner.dispatch("mail", &1).expect("it is dispatched");
        expect("no mail server", RUNNER);
        expect("dead letter", RUNNER);
        expect("a callback of the task runner panicked", RUNNER);
        runner.stop(CAP).expect("a clean stop");

        let _follower = Elector::builder(fixture.server.url(), "reports").start().expect("good options");
        fixture.server.kill();
        expect("could not connect to the store of group \"reports\"", ELECTION);

        for (target, text) in MESSAGES.0.lock().expect("no panic").iter() {
            assert!(target.starts_with(ELECTION) || target.starts_with(RUNNER), "{target}: {text}");
        }
    });
}

#[test]
fn a_campaign_that_prints_json_still_warns_of_errors_on_standard_error() {
    let mut server = Server::start();
    server.kill();
    let args = ["campaign", "--group", "invoices", "--format", "json", "--redis", &server.url()];
    Process::capture(&mut taskrunner(&args)).prints("warning   could not connect");
}
