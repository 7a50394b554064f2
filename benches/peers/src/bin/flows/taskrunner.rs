//! taskrunner, with its defaults.

use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use taskrunner::runner::{Client, Context, Task, TaskRunner};

use crate::{Engine, Ledger, Shape, StopWorkers, TIMEOUT};

const GROUP: &str = "flows";

pub struct Taskrunner;

fn task() -> Task<usize> {
    Task::new("record")
}

impl Engine for Taskrunner {
    fn dispatch(&self, url: &str, shape: Shape, workflows: &[Range<usize>]) -> Result<()> {
        let client = Client::builder(url, GROUP).connect()?;
        if shape == Shape::Chain {
            let ids = task().dispatch_many(&client, workflows.iter().map(|tasks| tasks.start));
            return Ok(ids.into_iter().try_for_each(|id| id.map(drop))?);
        }
        for tasks in workflows {
            let mut batch = client.batch(task(), &(tasks.end - 1))?;
            batch.add_many(task(), tasks.start..tasks.end - 1)?;
            batch.seal()?;
        }
        Ok(())
    }

    fn start_workers(
        &self,
        url: &str,
        shape: Shape,
        workers: usize,
        ledger: Arc<Ledger>,
    ) -> Result<StopWorkers> {
        let run = move |context: &Context, id: usize| {
            ledger.record(id, "");
            let has_next = shape == Shape::Chain && !(id + 1).is_multiple_of(shape.tasks());
            if has_next { context.then(task(), &(id + 1)) } else { Ok(()) }
        };
        let runner =
            TaskRunner::builder(url, GROUP).workers(workers.try_into()?).task(task(), run).start()?;
        Ok(Box::new(move || Ok(runner.stop(TIMEOUT)?)))
    }
}
