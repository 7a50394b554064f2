use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use signal_hook::consts::{SIGKILL, SIGSEGV, SIGTERM};

use super::*;

const TERMINATED: u8 = 143;

/// What happens in a run of a line that ends in `&`. An event that is impossible at its turn is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    CommandExits,
    ShellWaits,
    ShellExits,
    /// A stop signal that the keeper did not send.
    ShellIsSignalled,
    KeeperStops,
}

/// The processes of a run, which give the verdict only what a keeper can see.
#[derive(Default)]
struct World {
    verdict: Verdict,
    sent: Vec<Message>,
    /// The command's status if nobody stops it, and if our stop does.
    own_code: u8,
    stopped_code: u8,
    /// Whether the line's trap ends with `exit 0`.
    is_trap_accepting: bool,
    /// The shell's status if our stop reaches any other trap.
    stopped_shell: ExitStatus,
    /// Whether another process makes our stop signal the group although the command has ended.
    has_leftovers: bool,
    ended_with: Option<u8>,
    was_command_stopped: bool,
    was_orphaned: bool,
    is_stopping: bool,
    is_shell_signalled: bool,
    has_shell_waited: bool,
    has_shell_exited: bool,
}

impl World {
    fn random(random: &mut StdRng) -> Self {
        let mut code = |codes: &[u8]| *codes.choose(random).expect("there are some");
        let mut world = Self {
            own_code: code(&[0, 0, 1, 7, 127, TERMINATED]),
            stopped_code: code(&[0, 1, TERMINATED]),
            ..Self::default()
        };
        let shells = [exit_code(1), exit_code(TERMINATED), ExitStatus::from_raw(SIGKILL)];
        world.stopped_shell = *shells.choose(random).expect("there are some");
        world.has_leftovers = random.random();
        world.is_trap_accepting = random.random();
        world.see(Observation::Detached);
        world
    }

    fn see(&mut self, observation: Observation) {
        self.verdict.note(observation);
        self.sent.extend(self.verdict.take_failure());
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::CommandExits if self.ended_with.is_none() => {
                let code = if self.was_command_stopped { self.stopped_code } else { self.own_code };
                self.ended_with = Some(code);
                if self.has_shell_exited {
                    self.was_orphaned = true;
                    self.see(Observation::DetachedEnded(exit_code(code)));
                }
            }
            Event::ShellWaits if !self.has_shell_waited && !self.has_shell_exited => {
                let Some(status) = self.ended_with.map(exit_code) else { return };
                self.has_shell_waited = true;
                self.see(Observation::DetachedEnded(status));
            }
            Event::ShellExits if !self.has_shell_exited => self.exit_shell(),
            Event::ShellIsSignalled => self.is_shell_signalled = true,
            Event::KeeperStops => {
                let has_detached_ended = self.ended_with.is_some();
                self.was_command_stopped |= !has_detached_ended;
                self.is_shell_signalled |= !has_detached_ended || self.has_leftovers;
                self.is_stopping = true;
                self.see(Observation::Stop { cause: Cause::Order, has_detached_ended });
            }
            Event::CommandExits | Event::ShellWaits | Event::ShellExits => {}
        }
    }

    /// Only a signal makes the shell leave a command that is running.
    fn exit_shell(&mut self) {
        if !self.has_shell_waited && (self.ended_with.is_some() || !self.is_shell_signalled) {
            return;
        }
        self.has_shell_exited = true;
        let status = match self.ended_with {
            _ if self.is_trap_accepting => exit_code(0),
            _ if self.is_stopping => self.stopped_shell,
            Some(code) => exit_code(code),
            None => exit_code(0),
        };
        self.see(Observation::Exited(status));
    }

    /// What the supervisor has to hear last.
    fn expected(&self) -> Option<Message> {
        let status = exit_code(self.own_code);
        match self.own_code {
            0 => None,
            _ if self.was_command_stopped => None,
            _ if self.is_trap_accepting && !self.was_orphaned => Some(Message::DetachedExcused(status)),
            _ => Some(Message::DetachedFailed(status)),
        }
    }
}

#[test]
fn in_any_order_a_failure_counts_once_unless_our_stop_may_have_caused_it_or_the_trap_accepts_it() {
    use Event::*;
    let mut orders = BTreeSet::new();
    for seed in 0..10_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::random(&mut random);
        let mut events = vec![CommandExits, ShellWaits, ShellExits];
        events.extend([ShellIsSignalled, KeeperStops].into_iter().filter(|_| random.random_ratio(3, 4)));
        events.shuffle(&mut random);

        // What was skipped happens afterwards.
        for event in events.iter().chain(&[CommandExits, ShellWaits, ShellExits]) {
            world.apply(*event);
        }

        assert_eq!(world.sent.pop(), world.expected(), "seed {seed}: {events:?}");
        // Only the trap can withdraw a failure.
        assert!(world.sent.len() <= usize::from(world.is_trap_accepting), "seed {seed}: {events:?}");
        let cause = if world.is_stopping { Cause::Order } else { Cause::Exit };
        assert_eq!(world.verdict.report(), Report::Ended { status: exit_code(0), cause }, "seed {seed}");
        orders.insert(events);
    }
    // The permutations of three events, of four in two ways, and of all five.
    assert_eq!(orders.len(), 6 + 2 * 24 + 120);
}

fn failure_after(observations: &[Observation]) -> Option<Message> {
    let mut verdict = Verdict::default();
    for observation in [Observation::Detached].iter().chain(observations) {
        verdict.note(*observation);
    }
    verdict.take_failure()
}

#[test]
fn a_failure_waits_for_the_trap_but_not_beyond_a_stop() {
    let failed = Observation::DetachedEnded(exit_code(7));
    let stop = Observation::Stop { cause: Cause::Order, has_detached_ended: true };
    assert_eq!(failure_after(&[failed]), None);
    assert_eq!(failure_after(&[failed, stop]), Some(Message::DetachedFailed(exit_code(7))));
}

#[test]
fn a_shell_that_reports_nothing_is_judged_by_its_own_status() {
    let exited = Observation::Exited(exit_code(7));
    assert_eq!(failure_after(&[exited]), Some(Message::DetachedFailed(exit_code(7))));
}

#[test]
fn an_orphan_that_crashes_or_is_killed_has_failed() {
    for status in [SIGSEGV, SIGKILL, SIGTERM].map(ExitStatus::from_raw) {
        let orphaned = [Observation::Exited(exit_code(0)), Observation::DetachedEnded(status)];
        assert_eq!(failure_after(&orphaned), Some(Message::DetachedFailed(status)));
    }
}

#[test]
fn a_trap_that_calls_exit_decides_the_result() {
    let exit = |code| {
        failure_after(&[Observation::DetachedEnded(exit_code(7)), Observation::Exited(exit_code(code))])
    };
    assert_eq!(exit(0), Some(Message::DetachedExcused(exit_code(7))));
    assert_eq!(exit(3), Some(Message::DetachedFailed(exit_code(3))));
}

#[test]
fn a_command_that_does_not_detach_has_its_own_status_and_the_first_cause() {
    let mut verdict = Verdict::default();
    for cause in [Cause::Deadline, Cause::Order] {
        verdict.note(Observation::Stop { cause, has_detached_ended: false });
    }
    verdict.note(Observation::Exited(exit_code(7)));
    assert_eq!(verdict.take_failure(), None);
    assert_eq!(verdict.report(), Report::Ended { status: exit_code(7), cause: Cause::Deadline });
}
