//! Delayed and periodic tasks that are due so often that the leader dispatches some during each move of a slot.

use std::convert::Infallible;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use harness::stalls::{now_us, us};
use taskrunner::runner::{Builder, Client, Context, ErrorKind, Missed, Schedule, Task, TaskRunner};

use super::Instance;
use crate::chaos::MS;
use crate::chaos::record::{Event, Kind, Payload};

pub(in crate::chaos) const SCHEDULES: [&str; 2] = ["declared", "stored"];
pub(in crate::chaos) const INTERVAL: Duration = Duration::from_millis(200);
pub(in crate::chaos) const BRIEF_DELAY: Duration = Duration::from_millis(100);

pub(super) fn start(instance: &'static Instance, builder: Builder) -> TaskRunner {
    let [declared, stored] = SCHEDULES;
    let periodic = Task::<String>::new("periodic");
    let schedule = |name: &str| Schedule::every(INTERVAL).name(name).missed(Missed::All);
    let runner = builder
        .task(brief(), |context, payload| run_brief(instance, context, payload))
        .task(&periodic, |context, schedule| run_periodic(instance, context, schedule))
        .periodic(&periodic, declared, schedule(declared))
        .start()
        .expect("valid options");

    let client = runner.client().clone();
    client.set_schedule(&periodic, stored, schedule(stored)).expect("the servers work");
    thread::spawn(move || produce(instance, &client));
    runner
}

fn brief() -> Task<Payload> {
    Task::new("Brief")
}

fn run_brief(instance: &Instance, context: &Context, task: Payload) -> Result<(), Infallible> {
    instance.recorder.add(Event::Started { task: task.clone(), id: context.id().to_owned() });
    instance.recorder.add(Event::Succeeded { task });
    Ok(())
}

fn run_periodic(instance: &Instance, context: &Context, schedule: String) -> Result<(), Infallible> {
    let due =
        context.due().expect("nobody runs it by hand").duration_since(UNIX_EPOCH).expect("a recent time");
    instance.recorder.add(Event::Occurred { schedule, due: us(due) });
    Ok(())
}

fn produce(instance: &Instance, client: &Client) {
    for number in 0..u32::MAX {
        thread::sleep(50 * MS);
        if !instance.has_faults() {
            continue;
        }
        let task =
            Payload { key: instance.settings.name.clone(), kind: Kind::Brief, number, is_durable: false };
        let since = now_us();
        match brief().dispatch_after(client, &task, BRIEF_DELAY) {
            Ok(delayed) => {
                instance.recorder.add(Event::Dispatched { task, id: delayed.id().to_owned(), since });
            }
            Err(error) => {
                if error.kind() == ErrorKind::Transient {
                    instance.recorder.add(Event::Refused { task });
                }
                instance.record_error(error.kind(), error);
            }
        }
    }
}
