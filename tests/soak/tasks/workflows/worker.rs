//! The tasks of the workflows, and the process that runs them: this test binary again.

use std::cell::RefCell;
use std::process::Command;
use std::thread;
use std::time::Duration;

use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::{Admin, CAP, Reply, Server};
use taskrunner::runner::{Context, Queue, Task, TaskResult, TaskRunner};

const ENTRY_POINT: &str = "tasks::workflows::worker::runs_workflows_if_asked_to";

pub(super) const GROUP: &str = "flows";
pub(super) const QUEUES: [&str; 2] = ["queue", "other"];
pub(super) const RECLAIM_DELAY: Duration = Duration::from_secs(1);
pub(super) const STEPS: u32 = 5;
pub(super) const MEMBERS: u32 = 100;

/// Its payload is the chain and the position in it. Every second step changes the queue.
pub(super) fn step(position: u32) -> Task<(u32, u32)> {
    Task::new("step")
        .retries(50)
        .queue(QUEUES[position as usize / 2 % 2])
        .returning::<()>(Duration::from_secs(1))
        .into()
}

/// Its payload is the batch and its number there. Those of every second batch are in another queue than the final task.
pub(super) fn member(batch: u32) -> Task<(u32, u32)> {
    Task::new("member").retries(50).queue(QUEUES[batch as usize % 2])
}

pub(super) fn final_task() -> Task<u32> {
    Task::new("final").retries(50)
}

/// The tasks note their runs on `ledger`.
pub(super) fn command(url: &str, ledger: &Server) -> Command {
    child_command(ENTRY_POINT, (url, ledger.port()))
}

/// The `main` of such a process.
#[test]
#[ignore = "the entry point of a child process"]
fn runs_workflows_if_asked_to() -> TaskResult {
    let Some((url, port)) = child_arguments::<(String, u16)>() else { return Ok(()) };
    // The streams keep every entry, so that the test can count them.
    let queue = |name| Queue::named(name).reclaim_delay(RECLAIM_DELAY).delete_on_ack(false);
    let runner = TaskRunner::builder(url, GROUP)
        .queue(queue(QUEUES[0]))
        .add_queue(queue(QUEUES[1]))
        .workers(16)
        .middleware(move |_, next| {
            note(port, &["INCR", "runs"]);
            let result = next.run();
            // Most kills and pauses should hit a task that has done its work and is not acknowledged.
            thread::sleep(Duration::from_millis(8));
            result
        })
        .task(step(0), move |context: &Context, (chain, position)| {
            if position == 1 {
                context.save_checkpoint(&chain)?;
            }
            if position + 1 < STEPS {
                return context.then(step(position + 1), &(chain, position + 1));
            }
            note(port, &["SADD", "complete", &format!("chain {chain}")]);
            Ok(())
        })
        .task(member(0), move |_: &Context, (batch, number)| -> TaskResult {
            note(port, &["SADD", &format!("batch {batch}"), &number.to_string()]);
            Ok(())
        })
        .task(final_task(), move |context: &Context, batch| -> TaskResult {
            let (name, info) = (format!("batch {batch}"), context.finished_batch().unwrap_or_default());
            let done = note(port, &["SCARD", &name]).int();
            if (done, info.succeeded) != (MEMBERS.into(), MEMBERS.into()) {
                note(port, &["SADD", "early", &format!("{name} after {done} members: {info:?}")]);
            }
            note(port, &["SADD", "complete", &name]);
            Ok(())
        })
        .start()?;
    wait_for_stop();
    Ok(runner.stop(CAP)?)
}

fn note(port: u16, command: &[&str]) -> Reply {
    thread_local!(static LEDGER: RefCell<Option<Admin>> = const { RefCell::new(None) });
    LEDGER.with_borrow_mut(|admin| {
        admin.get_or_insert_with(|| Admin::tcp(port, CAP).expect("it listens")).command(command)
    })
}
