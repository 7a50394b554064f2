//! One stored schedule for each policy for missed times. No instance serves their queues, so the streams keep every task.

use std::time::Duration;

use harness::{CAP, Reply, Server, wait_until};
use taskrunner::runner::{Client, Error, Missed, Schedule, Task};

pub(crate) const PERIOD_MS: u64 = 200;
pub(crate) const POLICIES: [Missed; 3] = [Missed::Once, Missed::Skip, Missed::All];

pub(crate) struct Reports<'a> {
    server: &'a Server,
    group: &'a str,
    client: Client,
}

/// In Unix ms.
#[derive(Debug)]
pub(crate) struct Dispatch {
    pub(crate) due: u64,
    pub(crate) added: u64,
}

impl<'a> Reports<'a> {
    pub(crate) fn new(server: &'a Server, group: &'a str) -> Result<Self, Error> {
        let client = Client::builder(server.url(), group).call_limit(CAP).connect()?;
        Ok(Self { server, group, client })
    }

    pub(crate) fn set_schedules(&self, queue: &str) -> Result<(), Error> {
        for policy in POLICIES {
            let name = name(queue, policy);
            let schedule = Schedule::every(Duration::from_millis(PERIOD_MS)).name(&name).missed(policy);
            self.client.set_schedule(Task::<String>::new("report").queue(queue), &name, schedule)?;
        }
        Ok(())
    }

    /// Waits until each schedule of this queue has added a task.
    pub(crate) fn wait_for_each_policy(&self, queue: &str) {
        wait_until(|| POLICIES.iter().all(|policy| !self.dispatches(queue, *policy).is_empty()));
    }

    pub(crate) fn dispatches(&self, queue: &str, policy: Missed) -> Vec<Dispatch> {
        let name = name(queue, policy);
        let parse = |entry: &Reply| {
            let [id, fields] = entry.list() else { panic!("{entry:?}") };
            let [_, message, _, due] = fields.list() else { return None };
            message.text().contains(&name).then(|| Dispatch {
                due: due.text().parse().expect("ms"),
                added: id.text().split_once('-').expect("an id").0.parse().expect("ms"),
            })
        };
        let entries = self.server.command(&["XRANGE", &format!("{}:{queue}", self.group), "-", "+"]);
        entries.list().iter().filter_map(parse).collect()
    }
}

fn name(queue: &str, policy: Missed) -> String {
    format!("{queue}-{}", policy.as_str())
}
