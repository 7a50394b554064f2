//! A postponement and a debounce belong to the key, whichever task waits there.

use std::time::Instant;

use super::*;

#[test]
fn a_replacement_waits_for_a_postponement() {
    on_server_and_cluster(|server, url| {
        let client = client_at(url);
        let (_runner, next) = start(runner_at(url), &sync(), |context, payload| {
            // This one is replaced before it postpones itself.
            send(&sync(), context.client(), (payload == 101).then_some(102))?;
            if payload % 100 == 1 { Err(Retry::postpone(HOUR).into()) } else { Ok(()) }
        })?;
        send(&sync(), &client, [1])?;
        wait_until(|| payloads(&client, TaskState::Failing) == ["1"]);
        send(&sync(), &client, (2..=25).chain([101]))?;
        wait_until(|| client.stats().is_ok_and(|stats| stats.length == 0));
        assert_eq!(payloads(&client, TaskState::Limited), ["25", "102"]);
        let held = client.inspector().list("queue", &TaskQuery::new(TaskState::Limited))?.tasks;
        assert!(held.iter().all(|task| task.due > task.since && task.waits_for.is_none()), "{held:?}");

        // The postponement ends with the key's last task.
        client.inspector().purge("queue", &[TaskState::Limited], |_| ())?;
        send(&sync(), &client, [26])?;
        assert_eq!([next(), next(), next()], [1, 101, 26]);
        wait_until_empty(server, &client);
        Ok(())
    });
}

#[test]
fn a_replacement_runs_when_the_postponement_ends() -> TaskResult {
    let (server, delay) = (Server::start(), Duration::from_millis(500));
    let (runner, next) = start(runner_at(&server.url()), &sync(), move |context, payload| {
        send(&sync(), context.client(), (payload == 1).then_some(2))?;
        if payload == 1 { Err(Retry::postpone(delay).into()) } else { Ok(()) }
    })?;
    let before = Instant::now();
    runner.dispatch("sync", &1)?;
    assert_eq!([next(), next()], [1, 2]);
    assert!(before.elapsed() >= delay, "{:?}", before.elapsed());
    Ok(())
}

#[test]
fn a_corrected_debounce_applies_to_the_tasks_that_are_held() -> TaskResult {
    let (mistaken, quiet) = (sync().debounce(HOUR, HOUR), Duration::from_millis(50));
    for (corrected, was_deployed) in [(sync().debounce(quiet, HOUR), true), (sync(), false)] {
        let server = Server::start();
        let client = client_at(&server.url());
        if was_deployed {
            let (runner, _) = start(runner_at(&server.url()), &mistaken, |_, _| Ok(()))?;
            send(&Task::new("sync"), &client, [1])?;
            wait_until(|| payloads(&client, TaskState::Limited) == ["1"]);
            runner.stop(CAP)?;
        }
        send(&mistaken, &client, [2])?;
        let (_runner, next) = start(runner_at(&server.url()), &corrected, |_, _| Ok(()))?;
        assert_eq!(next(), 2);
        // A producer may still have the mistake.
        send(&mistaken, &client, [3])?;
        assert_eq!(next(), 3);
        wait_until_empty(&server, &client);
    }
    Ok(())
}
