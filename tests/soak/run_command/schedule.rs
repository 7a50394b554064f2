//! A schedule on three machines that are killed and restarted.

use std::collections::BTreeSet;

use harness::Process;
use harness::command_line::taskrunner;

use super::*;

const INTERVAL: Duration = Duration::from_secs(2);
/// Each line has the event, the due time and the machine.
const SCRIPT: &str =
    "echo begin $TASKRUNNER_DUE $MACHINE >> $OUT; sleep 0.5; echo end $TASKRUNNER_DUE $MACHINE >> $OUT";

#[derive(Debug)]
struct Attempt {
    due: String,
    machine: usize,
    has_ended: bool,
}

/// The runs so far. Panics if two of them overlap.
fn attempts(journal: &mut Journal<String>) -> Vec<Attempt> {
    let mut attempts: Vec<Attempt> = Vec::new();
    for line in journal.entries() {
        let [event, due, machine] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line:?}") };
        let machine = machine.parse().expect("a number");
        if event == "begin" {
            attempts.push(Attempt { due: due.to_owned(), machine, has_ended: false });
        } else {
            let last = attempts.last_mut().expect("it has begun");
            assert!((last.due.as_str(), last.machine) == (due, machine), "{line:?} overlaps {last:?}");
            last.has_ended = true;
        }
    }
    attempts
}

#[test]
fn each_due_time_completes_and_starts_again_only_after_a_kill() {
    let (due_times, faults) = rounds((300, 100), (6, 4));
    let seed: u64 = rand::random();
    eprintln!("schedule: seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let (server, group) = (Server::start(), unique_group("schedule"));
    let (mut journal, messages) = (Journal::of_text(), Journal::of_text());
    let out = journal.path().to_owned();
    let mut numbers = 0_usize..;
    let mut start = || {
        let number = numbers.next().expect("it is endless");
        let mut command =
            taskrunner(&["run", "--group", &group, "--every", "2s", "--ttl", "1s", "--missed", "all"]);
        command
            .args(["--redis", &server.url(), "--", "sh", "-c", SCRIPT])
            .env("OUT", &out)
            .env("MACHINE", number.to_string());
        command.stderr(messages.file());
        (number, Process::spawn(&mut command))
    };
    let wait_for_due_time = |journal: &mut Journal<String>, count: usize| {
        eventually(CAP, || {
            thread::sleep(PULSE * 10);
            let begun = attempts(journal).chunk_by(|a, b| a.due == b.due).count();
            if begun >= count { Ok(()) } else { Err(begun) }
        });
    };
    let mut machines = [start(), start(), start()];
    // The machines that were killed. A restart lets the run finish, so it excuses no repeat.
    let mut interrupted = BTreeSet::new();
    for fault in 0..faults {
        wait_for_due_time(&mut journal, 1 + fault * due_times / faults);
        // During a run, around its end, or between runs.
        let window = [0..300, 450..550, 0..2000][fault % 3].clone();
        thread::sleep(Duration::from_millis(random.random_range(window)));
        let leader = attempts(&mut journal).last().expect("one has begun").machine;
        let is_kill = fault % 2 == 0;
        machines.sort_by_key(|(number, _)| *number != leader);
        for machine in machines.iter_mut().take(if is_kill { 1 } else { 3 }) {
            machine.1.signal(if is_kill { Signal::KILL } else { Signal::TERM });
            machine.1.wait();
            interrupted.extend(is_kill.then_some(machine.0));
            *machine = start();
        }
    }
    wait_for_due_time(&mut journal, due_times + 1);
    drop(machines);

    let (attempts, messages) = (attempts(&mut journal), fs::read_to_string(messages.path()).expect("text"));
    let first = humantime::parse_rfc3339(&attempts[0].due).expect("a time");
    let (mut repeats, mut stalls) = (0, 0);
    for (index, runs) in (0..).zip(attempts.chunk_by(|a, b| a.due == b.due).take(due_times)) {
        let (last, earlier) = runs.split_last().expect("no chunk is empty");
        assert_eq!(
            humantime::parse_rfc3339(&last.due),
            Ok(first + INTERVAL * index),
            "a due time is missing"
        );
        assert!(last.has_ended, "{runs:?} did not complete");
        for run in earlier {
            let its_last = attempts.iter().rfind(|other| other.machine == run.machine).expect("this one");
            let was_stopped = interrupted.contains(&run.machine) && std::ptr::eq(run, its_last);
            // A stalled machine can lose so short a lease.
            let lost_lease =
                [" was interrupted and will be repeated: the instance no longer leads", " may be repeated"]
                    .iter()
                    .any(|message| messages.contains(&format!("{}{message}", run.due)));
            assert!(was_stopped || lost_lease, "{runs:?} started again without a kill");
            repeats += 1;
            stalls += usize::from(!was_stopped);
        }
    }
    eprintln!(
        "schedule: {due_times} due times, {0} kills and {0} rolling restarts: {repeats} repeats, {stalls} of them after a lost lease",
        faults / 2
    );
    assert!(repeats > 0, "no fault has hit a run");
}
