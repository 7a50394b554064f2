//! The fleet of child processes.

use std::process::{self, Command, Stdio};

use harness::fleet::{child_arguments, child_command, this_test, wait_for_stop};
use harness::{Fleet, Journal, JournalWriter, Process};
use serde::{Deserialize, Serialize};

use crate::harness::panic_of;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Event {
    Started(u32),
    Stopped(u32),
}

#[test]
fn a_stopped_child_cleans_up_and_a_killed_one_does_not() {
    if let Some(journal) = child_arguments::<JournalWriter<Event>>() {
        journal.write(Event::Started(process::id()));
        wait_for_stop();
        journal.write(Event::Stopped(process::id()));
        return;
    }

    let mut journal = Journal::<Event>::new();
    let mut fleet = Fleet::new();
    fleet.fill(3, &mut child_command(&this_test(), journal.writer()));
    let pids = fleet.pids();
    for pid in &pids {
        journal.wait_for(|event| *event == Event::Started(*pid));
    }

    fleet.kill(pids[1]);
    fleet.stop_all();
    assert_eq!(journal.entries()[3..], [Event::Stopped(pids[0]), Event::Stopped(pids[2])]);
}

#[test]
fn filling_replaces_only_the_missing_processes() {
    let mut fleet = Fleet::new();
    fleet.fill(3, &mut cat());
    let before = fleet.pids();

    fleet.kill(fleet.oldest());
    fleet.fill(3, &mut cat());
    assert_eq!(fleet.pids()[..2], before[1..]);
    assert_eq!(fleet.pids().len(), 3);
}

#[test]
fn each_process_has_its_own_input_and_attachment() {
    let mut fleet = Fleet::new();
    let [first, second] = [(); 2].map(|()| {
        let output = Journal::of_text();
        fleet.add_with(Process::spawn(cat().stdout(output.file())), output)
    });

    fleet.send(second, "two");
    fleet.attachment(second).wait_for(|line| line == "two");
    fleet.send(first, "one");
    assert_eq!(fleet.stop(first).entries(), ["one"]);
    assert_eq!(fleet.kill(second).entries(), ["two"]);
}

#[test]
fn neither_a_kill_nor_a_stop_hides_that_a_child_has_failed() {
    for end in [Fleet::kill_all, Fleet::stop_all] {
        let mut fleet = Fleet::new();
        let pid = fleet.add(Process::spawn(Command::new("sh").args(["-c", "exit 7"])));
        fleet.process(pid).wait();

        let message = panic_of(|| end(&mut fleet));
        assert!(message.contains("exit status: 7"), "{message}");
    }
}

fn cat() -> Command {
    let mut command = Command::new("cat");
    command.stdin(Stdio::piped());
    command
}
