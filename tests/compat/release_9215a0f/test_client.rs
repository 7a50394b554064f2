//! Users' unit tests of their middleware and workflows.

use std::io;

use crossbeam_channel::unbounded;
use taskrunner::runner::{Completion, Context, Error, Retry, Task, TestClient};

use super::HOUR;
use super::shop::succeed;
use crate::harness::LIMIT;

#[test]
fn the_test_client_runs_middleware_and_reports_dead_letters() {
    let (died, deaths) = unbounded();
    let client = TestClient::new()
        .middleware(|_, next| next.run().map_err(|error| Retry::never(error).into()))
        .on_dead_letter(move |task| _ = died.send(task.headers().clone()));
    client.prepare("mail").queue("urgent").header("tenant", "acme").send(&7).unwrap();
    assert_eq!(client.dispatched_to::<u32>("urgent", "mail"), [7]);
    assert_eq!(client.dispatched_headers("mail")[0]["tenant"], "acme");
    client.run("mail", |_, _: u32| Err("on purpose")).unwrap_err();
    assert_eq!(deaths.try_recv().unwrap()["tenant"], "acme");
    assert!(Retry::never(io::Error::other("on purpose")).get_ref().is::<io::Error>());
}

#[test]
fn the_test_client_runs_workflows() {
    let (client, zip) = (TestClient::new(), Task::<u32>::new("zip").returning::<u32>(HOUR));
    let mut batch = zip.prepare(&client).batch(&20).unwrap();
    let member = batch.add(Task::<u32>::new("resize"), &1).unwrap();
    batch.seal().unwrap();
    let resize = |context: &Context, number: u32| {
        context.report_progress(1, 4)?;
        context.then(Task::<u32>::new("upload"), &number)
    };
    assert_eq!((client.run("resize", resize).unwrap(), client.run("upload", succeed).unwrap()), (1, 1));
    assert_eq!(client.progress(&member).map(|it| (it.done, it.total)), Some((1, 4)));
    assert_eq!(client.run_with_result(&zip, |_, number| Ok::<_, Error>(number + 1)).unwrap(), 1);
    let id = client.batch_info(batch.id()).unwrap().unwrap().final_task_id.unwrap();
    assert_eq!(zip.wait(&client, &id, LIMIT).unwrap(), Some(Completion::Succeeded(21)));
}

#[test]
fn a_test_gives_its_context_a_queue_headers_and_a_client() {
    let client = TestClient::new();
    let context =
        Context::for_test("mail").with_queue("urgent").with_header("tenant", "acme").with_client(&client);
    assert_eq!((context.queue(), context.header("tenant")), ("urgent", Some("acme")));
    context.save_checkpoint(&3).unwrap();
    assert_eq!(context.checkpoint().unwrap(), Some(3));
    context.client().dispatch("receipt", &7).unwrap();
    client.assert_dispatched("receipt", &7);
}
