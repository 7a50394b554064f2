//! The guide's program that syncs schedules, and the warnings for programs that differ from it.

use super::*;
use crate::guide::examples;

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
    wait_until(|| exists("report:departed") == Some(false));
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
    set_user(&server, "tasks", &Vec::from_iter(RELEASED_ACL.split_whitespace()));

    let _program = examples::start("stored_schedules", &server.url().replace("://", "://tasks:tasks@"));
    wait_until(|| client.run_schedule("sync-reports").is_ok());
    wait_until(|| client.stats().is_ok_and(|stats| stats.dead_letters > 0));
    assert!(info(&client, "report:acme").stored && info(&client, "report:globex").stored);
    Ok(())
}

#[test]
fn schedules_that_share_a_unique_lock_get_one_warning() {
    in_own_process(|| {
        let warnings = warnings();
        let fixture = QueueFixture::new("shared-lock");
        let client = fixture.client().connect().expect("a client");
        for name in ["ada", "bob", "cy"] {
            let set = |task, schedule| client.set_schedule(task, name, rarely(schedule)).expect("it is set");
            set(Task::<String>::new("keyed").unique_by(HOUR, String::clone), name);
            set(Task::new("alone").unique(HOUR), "alone");
            set(Task::new("shared").unique(HOUR), name);
        }
        let found = warnings.with("unique_by");
        assert!(matches!(&found[..], [only] if only.contains("task \"shared\"")), "{found:?}");
    });
}
