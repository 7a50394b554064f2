//! Every way to run a job, crossed with the options of the election, with `interruptible`, and with callbacks that hang or panic.
//!
//! Each case has a group of its own. Only the task runner uses the server.

mod program;

use std::thread;
use std::time::Duration;

use harness::electors::side_by_side;
use harness::warnings::warnings;
use harness::{CAP, Server, eventually, in_own_process, wait_until};
use taskrunner::election::ErrorKind;

use self::program::{HEARTBEAT, Instance, Program};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Lead,
    Run,
    Every,
    Service,
    Spawn,
    /// `on_promote` starts a thread, and `on_demote` joins it.
    Callbacks,
    Channels,
    Guard,
    Shards,
    Runner,
}

const WAYS: [Way; 10] = {
    use Way::*;
    [Lead, Run, Every, Service, Spawn, Callbacks, Channels, Guard, Shards, Runner]
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Setting {
    Defaults,
    Heartbeat,
    /// `wait_for_callbacks(false)`.
    Notifying,
    Strict,
    /// A heartbeat, and every option that is not listed here.
    Rest,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    PromotePanics,
    PromoteHangs,
    DemotePanics,
    DemoteHangs,
}

/// An instance that leads without doing the job, and what the log must say of its group.
struct IdleLeader {
    instance: Instance,
    group: String,
    warning: &'static str,
}

/// Checks each way with each of these rows.
fn cross(rows: &[(Setting, Fault)]) -> Vec<IdleLeader> {
    let server = Server::start();
    thread::scope(|scope| {
        let mut cases = Vec::new();
        for &(setting, fault) in rows {
            for way in WAYS {
                let program = Program::new(way, setting, fault, &server.url());
                let thread = thread::Builder::new().name(program.group.clone());
                cases.push(thread.spawn_scoped(scope, move || check(&program, fault)).expect("a thread"));
            }
        }
        cases.into_iter().filter_map(|case| case.join().expect("the case passes")).collect()
    })
}

fn check(program: &Program, fault: Fault) -> Option<IdleLeader> {
    let first = program.start(fault);
    let term = first.promotions.recv_timeout(CAP).expect("it leads");
    if matches!(fault, Fault::DemotePanics | Fault::DemoteHangs) {
        program.wait_for_steps();
        term.step_down();
        // The worst case: it wins again, unless the fault keeps it out.
        wait_until(|| first.is_leader() || !first.is_healthy());
    }
    if let Some(warning) = warning_in_place_of_the_job(program, fault) {
        return Some(IdleLeader { instance: first, group: program.group.clone(), warning });
    }

    first.wait_until_ready();
    let _standby = program.start(Fault::None);
    if fault == Fault::None {
        thread::sleep(HEARTBEAT + Duration::from_millis(200));
    }
    program.wait_for_steps();

    // The heartbeat watches `on_promote`.
    if fault == Fault::None || (fault == Fault::PromoteHangs && program.setting != Setting::Rest) {
        assert!(term.is_valid(), "it keeps its term");
        assert!(first.is_healthy());
    }
    if program.setting == Setting::Notifying {
        assert!(first.is_healthy(), "a notification fails no health check");
    }
    None
}

/// The cases in which nobody does the job, because a healthy program makes the same calls.
fn warning_in_place_of_the_job(program: &Program, fault: Fault) -> Option<&'static str> {
    match (fault, program.way) {
        (Fault::PromoteHangs, _) if program.setting == Setting::Rest => None,
        // It may be a warm-up.
        (Fault::PromoteHangs, Way::Lead | Way::Run | Way::Every | Way::Service | Way::Shards) => {
            (program.setting != Setting::Notifying).then_some("nobody does the job; with a heartbeat")
        }
        // It may be the job itself.
        (Fault::PromoteHangs, Way::Spawn | Way::Callbacks) => Some("on_promote has not returned"),
        // The program has said that `on_promote` starts no job.
        (Fault::DemoteHangs, Way::Spawn | Way::Callbacks) if program.setting == Setting::Notifying => {
            Some("on_demote has not returned")
        }
        _ => None,
    }
}

#[test]
fn a_healthy_program_keeps_its_term_and_does_its_job() {
    cross(&[Setting::Heartbeat, Setting::Notifying, Setting::Rest].map(|setting| (setting, Fault::None)));
}

/// The first term of a strict group begins only after a ttl.
#[test]
#[ignore = "slow"]
fn a_healthy_program_does_so_with_the_other_settings_too() {
    cross(&[Setting::Defaults, Setting::Strict].map(|setting| (setting, Fault::None)));
}

#[test]
#[ignore = "slow"]
fn after_a_callback_hangs_or_panics_somebody_does_the_job_or_the_log_says_why_not() {
    in_own_process(|| {
        let logged = warnings();
        // These cover each value of `wait_for_callbacks`, and a heartbeat.
        let rows =
            |fault| [Setting::Defaults, Setting::Notifying, Setting::Rest].map(|setting| (setting, fault));
        // Each case has a dozen threads or more, so all at once would stall a small machine.
        cross(&rows(Fault::PromotePanics));
        let mut idle_leaders = cross(&rows(Fault::PromoteHangs));
        idle_leaders.extend(cross(&rows(Fault::DemoteHangs)));
        cross(&rows(Fault::DemotePanics));

        for IdleLeader { instance, group, warning } in idle_leaders {
            eventually(CAP, || {
                let lines = logged.with(&group);
                if lines.iter().any(|line| line.contains(warning)) { Ok(()) } else { Err((&group, lines)) }
            });
            assert!(instance.is_leader() && instance.is_healthy(), "{group}");
        }
    });
}

/// Checks in each way that a blocking call ends with its term, and that the job then starts again.
fn interrupt_each_way(setting: Setting) {
    let server = Server::start();
    side_by_side(WAYS, |way| {
        let mut program = Program::new(way, setting, Fault::None, &server.url());
        let calls = program.block_in_job();
        let instance = program.start(Fault::None);
        let call = calls.recv_timeout(CAP).expect("the job blocks");

        call.term.step_down();
        assert_eq!(call.outcome.recv_timeout(CAP), Ok(Some(ErrorKind::NotLeading)), "{}", program.group);
        let next = calls.recv_timeout(CAP).expect("the job starts again");
        assert!(next.term.token() > call.term.token() && instance.is_healthy(), "{}", program.group);
    });
}

#[test]
fn an_interruptible_call_ends_with_its_term() {
    interrupt_each_way(Setting::Defaults);
}

#[test]
#[ignore = "slow"]
fn an_interruptible_call_does_so_with_the_other_settings_too() {
    for setting in [Setting::Heartbeat, Setting::Notifying, Setting::Strict, Setting::Rest] {
        interrupt_each_way(setting);
    }
}
