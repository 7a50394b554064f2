//! The guide's program that syncs schedules.

use std::thread;

use crossbeam_channel::RecvTimeoutError;
use harness::{Gate, Relay};

use super::*;
use crate::guide::examples;
use crate::guide::examples::programs::stored_schedules::{Database, sync};

/// Runs the guide's `sync` on a database that the test can change.
struct SyncFixture {
    runner: TaskRunner,
    client: Client,
    database: Arc<Database>,
    /// Holds the first command about the customer `ada`.
    gate: Gate,
    /// The names of the schedules that a sync has set.
    set: Receiver<String>,
    /// Each sync's `context.cancelled()`.
    cancellations: Receiver<Receiver<()>>,
    results: Receiver<TaskResult>,
    _proxy: Relay,
}

impl SyncFixture {
    fn start(server: &Server, customers: &[&str]) -> Self {
        let gate = Gate::new();
        let (note_set, set) = unbounded();
        let proxy = command_proxy::start(server, {
            let gate = gate.clone();
            let is_first = AtomicBool::new(true);
            move |command| {
                let words = || command.iter().map(|word| String::from_utf8_lossy(word));
                if words().any(|word| word.ends_with("report:ada")) && is_first.swap(false, Ordering::SeqCst)
                {
                    gate.pass().expect("the test opens the gate");
                }
                if words().any(|word| word.starts_with("0 8 * * * "))
                    && let Some(name) = words().find(|word| word.starts_with("report:"))
                {
                    note_set.send(name.into_owned()).ok();
                }
            }
        });

        let zones = customers.iter().map(|&customer| (customer.into(), "UTC".into()));
        let database = Arc::new(Database::new(zones.collect()));
        let (note_start, cancellations) = unbounded();
        let (note_result, results) = unbounded();
        let builder = TaskRunner::builder(proxy.url(), "shop").task(Task::<()>::new("sync"), {
            let database = Arc::clone(&database);
            move |context: &Context, ()| -> TaskResult {
                note_start.send(context.cancelled().clone())?;
                Ok(note_result.send(sync(context, &database))?)
            }
        });
        // A leader would send commands about the schedules too.
        let builder = builder.election(|elector| elector.candidate(false));
        let runner = builder.call_limit(CAP).start().expect("it starts");
        let client = Client::builder(server.url(), "shop").call_limit(CAP).connect().expect("a client");
        Self { runner, client, database, gate, set, cancellations, results, _proxy: proxy }
    }

    /// Runs one sync, and calls `meanwhile` once it is dispatched.
    fn sync(&self, meanwhile: impl FnOnce()) -> TaskResult {
        Task::<()>::new("sync").dispatch(&self.client, &()).expect("it is dispatched");
        meanwhile();
        self.results.recv_timeout(CAP).expect("the sync ends")
    }

    fn stored(&self) -> Vec<String> {
        self.client.schedules().expect("a list").into_iter().map(|schedule| schedule.name).collect()
    }
}

#[test]
fn the_guides_sync_sets_only_what_differs() -> TaskResult {
    let server = Server::start();
    let fixture = SyncFixture::start(&server, &["moved", "rezoned", "same"]);
    let set_by_sync = || {
        fixture.sync(|| ()).expect("it succeeds");
        // One call can send its script twice.
        let mut names = Vec::from_iter(fixture.set.try_iter());
        names.dedup();
        names
    };
    assert_eq!(set_by_sync(), ["report:moved", "report:rezoned", "report:same"]);
    assert_eq!(set_by_sync(), [""; 0]);

    let morning = Schedule::cron("0 8 * * *", "UTC").name("report:moved");
    fixture.client.set_schedule(Task::<String>::new("report").queue("former"), "moved", morning)?;
    fixture.database.lock().expect("no panic").insert("rezoned".into(), "Asia/Tokyo".into());
    assert_eq!(set_by_sync(), ["report:moved", "report:rezoned"]);
    assert_eq!(set_by_sync(), [""; 0]);
    Ok(())
}

#[test]
fn the_guides_sync_does_not_restore_a_schedule_that_is_removed_meanwhile() -> TaskResult {
    let server = Server::start();
    let fixture = SyncFixture::start(&server, &["ada", "bob", "cy"]);
    // The sync is setting ada's schedule, and has yet to reach bob's.
    let remove_two = || {
        for customer in ["ada", "bob"] {
            fixture.database.lock().expect("no panic").remove(customer);
            fixture.client.remove_schedule(&format!("report:{customer}")).expect("an answer");
        }
    };
    fixture.sync(|| fixture.gate.hold(remove_two))?;
    assert_eq!(fixture.stored(), ["report:cy"]);
    Ok(())
}

#[test]
fn the_guides_sync_ends_at_a_stop() {
    let server = Server::start();
    let fixture = SyncFixture::start(&server, &["ada", "bob"]);
    let runner = &fixture.runner;
    let result = thread::scope(|scope| {
        let begin_stop = || {
            scope.spawn(|| runner.stop(CAP).expect("a clean stop"));
            let cancelled = fixture.cancellations.recv_timeout(CAP).expect("the sync has started");
            assert_eq!(cancelled.recv_timeout(CAP), Err(RecvTimeoutError::Disconnected));
        };
        fixture.sync(|| fixture.gate.hold(begin_stop))
    });
    assert_eq!(fixture.stored(), ["report:ada"]);
    assert!(result.is_err(), "an unfinished sync must run again");
}

#[test]
#[ignore = "slow"]
fn the_guides_program_prunes_every_queue_and_restores_its_schedules_after_an_empty_restart() -> TaskResult {
    let mut server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    let report = Task::<String>::new("report").queue("former");
    for name in ["report:departed", "unrelated"] {
        client.set_schedule(&report, "", rarely(name))?;
    }
    // These two are listed before the departed customer.
    client.set_schedule(note().queue("former"), "", rarely("report:another-task"))?;
    let builder = TaskRunner::builder(server.url(), "shop").queue("former".into());
    let (declaring, _runs) = Runs::start(builder.periodic(&report, "", rarely("report:declared")), report);
    let exists = |name| client.schedule(name).ok().map(|found| found.is_some());
    // This saves the wait for the sync's next occurrence.
    let sync = || wait_until(|| client.run_schedule("sync-reports").is_ok());
    wait_until(|| exists("report:declared") == Some(true));

    let _program = examples::start("stored_schedules", &server.url());
    sync();
    // The sync goes by name, so this customer is its last.
    wait_until(|| exists("report:globex") == Some(true));
    assert_eq!(exists("report:departed"), Some(false));
    assert_eq!(
        ["report:acme", "report:globex", "report:another-task", "unrelated"].map(exists),
        [Some(true); 4]
    );
    declaring.stop(CAP)?;

    server.restart();
    sync();
    wait_until(|| ["report:acme", "report:globex"].map(exists) == [Some(true); 2]);
    assert_eq!(exists("unrelated"), Some(false));
    Ok(())
}

#[test]
fn the_guides_program_sets_its_schedules_although_it_cannot_list_a_queue() -> TaskResult {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    client.set_schedule(note().queue("denied"), "", rarely("unrelated"))?;
    set_user(&server, "tasks", &Vec::from_iter(MINIMAL_ACL.split_whitespace()));

    let _program = examples::start("stored_schedules", &server.url().replace("://", "://tasks:tasks@"));
    wait_until(|| client.run_schedule("sync-reports").is_ok());
    wait_until(|| client.stats().is_ok_and(|stats| stats.dead_letters > 0));
    assert!(info(&client, "report:acme").stored && info(&client, "report:globex").stored);
    Ok(())
}
