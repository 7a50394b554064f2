//! Starts the keepers, and kills what they leave behind. One process can supervise many runs at once.
//!
//! The processes of a run are below its keeper. If that dies, this process adopts them. So whatever is below no live keeper
//! is left over from some run, and has to be killed.

use std::io;
use std::process::Command;
use std::sync::Mutex;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::descendants::{self, Children};
use crate::base::locked;

pub(crate) struct Reaper(Mutex<Known>);

struct Known {
    /// The keepers whose runs go on. None has been reaped, so these are still their ids.
    keepers: Vec<Pid>,
    /// Children inherited from a shell that has `exec`ed this program.
    earlier: Vec<Pid>,
}

impl Reaper {
    pub(crate) fn new() -> io::Result<Self> {
        descendants::adopt_orphans()?;
        Ok(Self(Mutex::new(Known { keepers: Vec::new(), earlier: descendants::below_this_one(&[]) })))
    }

    pub(crate) fn spawn(&self, command: &mut Command) -> io::Result<Pid> {
        // Locked first, or another thread would take the child for a leftover.
        let mut known = locked(&self.0);
        let keeper = Pid::from_child(&command.spawn()?);
        known.keepers.push(keeper);
        Ok(keeper)
    }

    pub(crate) fn resume(&self, keeper: Pid) {
        if locked(&self.0).keepers.contains(&keeper) {
            kill_process(keeper, Signal::CONT).ok();
        }
    }

    /// Kills a keeper's process group, and all leftovers. Returns how many were still there, or `None` once it is certain that
    /// none is.
    pub(crate) fn kill_leftovers(&self, keeper: Pid) -> io::Result<Option<usize>> {
        let mut known = locked(&self.0);
        known.retire(keeper);
        loop {
            match descendants::reap()? {
                Children::None => return Ok(None),
                Children::Ended(pid, _) => {
                    known.retire(pid);
                    known.earlier.retain(|earlier| *earlier != pid);
                }
                Children::Suspended(..) => {}
                Children::Alive => break,
            }
        }
        let others = [&known.keepers[..], &known.earlier].concat();
        // One look can miss a process that is being adopted.
        let left = (0..2)
            .map(|_| descendants::below_this_one(&others))
            .find(|left| !left.is_empty())
            .unwrap_or_default();
        descendants::signal_all(&left, Signal::KILL);
        // Without `/proc` nobody knows what is left. macOS has none, and there only the process group is ended.
        let is_known = !others.is_empty() || !cfg!(target_os = "linux");
        Ok((!left.is_empty() || !is_known).then_some(left.len()))
    }
}

impl Known {
    fn retire(&mut self, keeper: Pid) {
        if self.keepers.contains(&keeper) {
            // The id of a group is not reused while it has members.
            kill_process_group(keeper, Signal::KILL).ok();
            self.keepers.retain(|other| *other != keeper);
        }
    }
}
