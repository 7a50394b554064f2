//! An id names one task, in any queue and on any server.

use std::collections::HashSet;
use std::thread;
use std::time::Duration;

use harness::{CAP, Server};
use taskrunner::runner::{Client, Completion, Context, Task, TaskResult, TaskRunner};

use crate::connections::logins::set_user;

const HOUR: Duration = Duration::from_secs(3600);

fn connect(url: &str) -> Client {
    Client::builder(url, "shop").call_limit(CAP).connect().expect("valid options")
}

fn parts(id: &str) -> (u64, u64) {
    let (ms, number) = id.split_once('-').expect("a stream id");
    (ms.parse().expect("a number"), number.parse().expect("a number"))
}

#[test]
#[ignore = "slow"]
fn servers_that_get_tasks_at_the_same_time_give_out_different_ids_in_order() {
    let plain = Task::<u32>::new("plain");
    let tasks = [plain.clone(), plain.clone().unique_by(HOUR, u32::to_string), plain.concurrency(5)];
    let dispatch = || {
        let server = Server::start();
        let client = connect(&server.url());
        let of_task = |task: &Task<u32>| {
            let single = Vec::from_iter((0..50).map(|number| task.dispatch(&client, &number)));
            single.into_iter().chain(task.dispatch_many(&client, 50..1200))
        };
        let ids = Vec::from_iter(tasks.iter().flat_map(of_task).map(|id| parts(&id.expect("dispatched"))));
        assert!(ids.is_sorted() && ids.iter().all(|(_, number)| *number >= 1_000_000_000), "{ids:?}");
        ids
    };
    let ids =
        thread::scope(|scope| [(); 2].map(|()| scope.spawn(dispatch)).map(|it| it.join().expect("no panic")));
    assert_eq!(HashSet::<_>::from_iter(ids.concat()).len(), 2 * 3 * 1200);
}

#[test]
fn a_producer_that_others_overtake_adds_each_task_once_and_in_order() -> TaskResult {
    let (server, task) = (Server::start(), Task::<u32>::new("plain"));
    for overtaken_at in [0, 1500, 2500] {
        server.command(&["FLUSHALL"]);
        let (client, mut admin) = (connect(&server.url()), server.admin());
        task.dispatch(&client, &0)?;
        let payloads = (1..4000).inspect(|number| {
            if *number == overtaken_at + 1 {
                admin.command(&["XADD", "shop:queue", "99999999999999-0", "other", "producer"]);
            }
        });
        let ids = task.dispatch_many(&client, payloads).into_iter().collect::<Result<Vec<_>, _>>()?;
        let entries = server.command(&["XRANGE", "shop:queue", "-", "+"]);
        let ours = Vec::from_iter(
            entries.list().iter().filter(|entry| entry.list()[1].list()[0].text() == "payload"),
        );
        assert_eq!(Vec::from_iter(ours[1..].iter().map(|entry| entry.list()[0].text())), ids);
        assert!(
            (0..)
                .zip(ours)
                .all(|(number, entry)| entry.list()[1].list()[1].text().ends_with(&format!(":{number}}}")))
        );
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_producer_that_has_the_stream_to_itself_needs_few_scripts_and_stays_behind_the_clock() -> TaskResult {
    let (server, task) = (Server::start(), Task::<u32>::new("plain"));
    let (client, mut admin) = (connect(&server.url()), server.admin());
    for number in 0..500 {
        let (ms, _) = parts(&task.dispatch(&client, &number)?);
        let time = admin.command(&["TIME"]);
        assert!(
            ms <= time.list()[0].text().parse::<u64>()? * 1000 + time.list()[1].text().parse::<u64>()? / 1000
        );
    }
    assert_eq!(admin.calls("xadd"), 500);
    assert!(admin.scripts() < 250);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_stream_that_is_ahead_of_the_clock_counts_on() -> TaskResult {
    let server = Server::start();
    let (client, task) = (connect(&server.url()), Task::<u32>::new("plain"));
    server.command(&["XADD", "shop:queue", "99999999999999-5", "payload", "{}"]);
    let ids = [task.clone(), task.concurrency(9)].map(|task| task.dispatch_many(&client, [1, 2]));
    let ids = Vec::from_iter(ids.into_iter().flatten().map(|id| parts(&id.expect("dispatched"))));
    assert!(ids.is_sorted() && ids[..2] == [(99_999_999_999_999, 6), (99_999_999_999_999, 7)], "{ids:?}");
    assert_eq!(client.stats()?.waiting, 5);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_producer_that_may_not_run_scripts_or_read_the_clock_dispatches_in_order() -> TaskResult {
    for (user, commands) in [("noscripts", &["+xadd"][..]), ("noclock", &["+xadd", "+eval"])] {
        let server = Server::start();
        set_user(&server, user, &[&["-@all", "~*"], commands].concat());
        let client = connect(&server.url().replace("redis://", &format!("redis://{user}:{user}@")));
        let task = Task::<u32>::new("plain");
        let mut ids = task.dispatch_many(&client, 0..2500).into_iter().collect::<Result<Vec<_>, _>>()?;
        ids.push(task.prepare(&client).header("a", "b").send(&2500)?.id().to_owned());
        let entries = server.command(&["XRANGE", "shop:queue", "-", "+"]);
        assert_eq!(entries.list().len(), 2501);
        for (number, (entry, id)) in entries.list().iter().zip(&ids).enumerate() {
            assert_eq!(entry.list()[0].text(), id);
            assert!(entry.list()[1].list()[1].text().ends_with(&format!(":{number}}}")));
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_wait_gets_its_own_result_by_the_receipt_and_never_that_of_another_queue() -> TaskResult {
    let server = Server::start();
    let (client, echo) = (connect(&server.url()), Task::<u32>::new("echo").queue("a").returning::<u32>(HOUR));
    let runner = TaskRunner::builder(server.url(), "shop").call_limit(CAP).add_queue("a").add_queue("b");
    let _runner = runner.task_with_result(&echo, |_: &Context, number| Ok::<_, String>(number)).start()?;
    let send = |number: u32| echo.prepare(&client).queue(["a", "b"][number as usize % 2]).send(&number);
    let sent = (0..200).map(send).collect::<Result<Vec<_>, _>>()?;
    for (number, sent) in (0..).zip(&sent) {
        assert_eq!(echo.wait_for(&client, sent, CAP)?, Some(Completion::Succeeded(number)));
    }
    for sent in sent.iter().filter(|sent| sent.queue() == "b") {
        assert_eq!(echo.wait(&client, sent.id(), Duration::ZERO)?, None);
    }
    Ok(())
}
