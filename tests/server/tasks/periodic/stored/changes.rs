//! A new timing or queue neither drops nor repeats an occurrence that has only raced with the leader.

use std::sync::Barrier;
use std::thread;

use super::*;

/// A whole second, so many seconds ago.
fn ago(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(UNIX_EPOCH.elapsed().expect("after 1970").as_secs() - seconds)
}

/// Due at this time of day, and every so many hours from it.
fn at(time: SystemTime, hours: u64, name: &str) -> Schedule {
    let seconds = time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let all = Vec::from_iter((0..24 / hours).map(|n| ((seconds / 3600 + n * hours) % 24).to_string()));
    let expression = format!("{} {} {} * * *", seconds % 60, seconds / 60 % 60, all.join(","));
    Schedule::cron(&expression, "UTC").name(name).missed(Missed::All)
}

#[test]
fn only_a_pending_occurrence_of_the_last_minute_that_both_timings_have_survives() {
    in_own_process(|| {
        let warnings = warnings();
        for (task, hours) in [(note(), 12), (note().queue("reports"), 24), (note().queue("reports"), 12)] {
            let fixture = QueueFixture::new("changed");
            let client = fixture.client().connect().expect("a client");
            let (recent, old) = (ago(2), ago(90));
            for (name, before, done, after) in [
                ("raced", recent, recent - HOUR, recent),
                ("dispatched", recent, recent, recent),
                ("paused", recent, recent - HOUR, recent),
                ("old", old, old - HOUR, old),
                ("unshared", ago(20), recent - HOUR, recent),
            ] {
                client.set_schedule(note(), name, at(before, 24, name)).expect("it is set");
                set_done(&fixture, name, done);
                if name == "paused" {
                    client.pause_schedule(name).expect("it exists");
                }
                client.set_schedule(&task, name, at(after, hours, name)).expect("it is changed");
                let is_due = info(&client, name).next.is_some_and(|next| next <= recent);
                assert_eq!(is_due, name == "raced", "{name}");
            }
            let (_runner, runs) = Runs::start(fixture.builder().add_queue("reports"), task);
            assert_eq!(runs.until("raced"), [("raced".to_owned(), Some(recent))]);
        }

        // Each of the three changes drops two occurrences, and warns of the first. Two of them are moves.
        let parts = ["\"old\" drops", "\"unshared\" drops", " drops ", "\"paused\" is no longer paused"];
        assert_eq!(parts.map(|part| warnings.with(part).len()), [3, 0, 3, 2]);
    });
}

#[test]
fn old_and_new_instances_that_set_it_at_once_leave_one_schedule_with_its_occurrence() -> TaskResult {
    let fixture = QueueFixture::new("contended");
    let client = fixture.client().call_limit(CAP).connect()?;
    let queues = [client.clone(), client.for_queue("reports")?];
    for round in 0..20 {
        let (name, due) = (&round.to_string(), ago(1));
        client.set_schedule(note(), "", at(due, 24, name))?;
        set_done(&fixture, name, due - HOUR);

        let start = &Barrier::new(2 * queues.len());
        thread::scope(|scope| {
            for queue in queues.iter().chain(&queues) {
                scope.spawn(move || {
                    start.wait();
                    queue.set_schedule(note(), "", at(due, 24, name)).expect("it is set");
                });
            }
        });

        let found = [queues[0].schedules()?, queues[1].schedules()?].concat();
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.next)), [Some(due)], "round {round}");
        client.remove_schedule(name)?;
    }
    Ok(())
}
