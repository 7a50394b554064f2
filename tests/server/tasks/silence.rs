//! An outage of Redis is not a crash. These tests skip its duration, and `tests/soak.sh tasks` waits for real ones.

use std::time::UNIX_EPOCH;

use harness::Proxy;
use taskrunner::runner::Task;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Makes it look as if nobody had reached the server for this long. Each entry was idle for `idle_before` by then.
fn skip_outage(fixture: &QueueFixture, lasts: Duration, idle_before: Duration) {
    let script = "for _, row in ipairs(redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 100)) do
          redis.call('XCLAIM', KEYS[1], ARGV[1], row[2], 0, row[1], 'IDLE', ARGV[2] + ARGV[3], 'JUSTID')
        end
        redis.call('DEL', KEYS[2])
        local earlier = function(time) return string.format('%.0f', time - ARGV[2]) end
        local record = string.gsub(redis.call('GET', KEYS[3]), '%d%d+', earlier)
        return redis.call('SET', KEYS[3], record)";
    let search = format!("{STREAM}:reclaim:{}", fixture.group);
    let [lasts, idle] = [lasts, idle_before].map(|time| time.as_millis().to_string());
    let call = ["EVAL", script, "3", STREAM, &search, &last_look(fixture), &fixture.group, &lasts, &idle];
    assert_eq!(fixture.server.command(&call).text(), "OK");
}

fn last_look(fixture: &QueueFixture) -> String {
    format!("{STREAM}:last:reclaim:{}", fixture.group)
}

/// When an instance last looked for idle entries, and when the grace ends, in Unix ms.
fn look_and_grace(fixture: &QueueFixture) -> Option<(u128, u128)> {
    let record = fixture.server.command(&["GET", &last_look(fixture)]);
    let numbers =
        Vec::from_iter((record != Reply::Nil).then(|| record.text())?.split(' ').flat_map(str::parse));
    Some((numbers[0], numbers[2]))
}

/// Waits for a look from now on. Returns whether that was within a grace.
fn next_look_is_in_grace(fixture: &QueueFixture, since: u128) -> bool {
    eventually(CAP, || {
        let (look, ends) = look_and_grace(fixture).filter(|(look, _)| *look >= since).ok_or("no look")?;
        Ok::<_, &str>(look < ends)
    })
}

fn now() -> u128 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_millis()
}

/// An instance whose task `note` reports its attempt, and then runs until it is asked to end.
fn busy(fixture: &QueueFixture, url: String) -> (TaskRunner, Receiver<u32>) {
    let (began, attempts) = unbounded();
    let builder = TaskRunner::builder(url, fixture.group.as_str()).queue(fixture.queue()).call_limit(CAP);
    let run = move |context: &Context, _: u32| {
        began.send(context.attempt()).ok();
        context.sleep(HOUR)
    };
    (
        builder.interrupt_after(Duration::ZERO).task(Task::new("note"), run).start().expect("it starts"),
        attempts,
    )
}

/// A group whose only instance is gone, and has left one task.
fn with_crashed_instance() -> QueueFixture {
    let fixture = QueueFixture::new("crashed");
    let (runner, _) = busy(&fixture, fixture.server.url());
    next_look_is_in_grace(&fixture, 0);
    runner.stop(CAP).expect("it stops");
    fixture.fill(1);
    abandon_all_entries(&fixture);
    fixture
}

#[test]
#[ignore = "slow"]
fn an_instance_that_returns_late_keeps_its_task_from_one_that_starts_after_the_outage() {
    // The second outage is longer than the idle time of an entry that was handed back.
    for outage in [2 * NO_RECLAIM, 48 * HOUR] {
        let fixture = QueueFixture::new("late");
        let proxy = Proxy::to(&fixture.server);
        let (_late, first_run) = busy(&fixture, proxy.url());
        fixture.fill(1);
        assert_eq!(first_run.recv_timeout(CAP), Ok(1));
        next_look_is_in_grace(&fixture, 0);

        proxy.hold();
        fixture.server.command(&["PING"]);
        skip_outage(&fixture, outage, Duration::ZERO);
        let since = now();
        let (_new, second_run) = busy(&fixture, fixture.server.url());
        assert!(next_look_is_in_grace(&fixture, since));

        // However slow the machine is, the heartbeat arrives within the grace, which then ends.
        let record = format!(
            "{} {} {} 1",
            since,
            since - outage.as_millis() - CAP.as_millis(),
            since + HOUR.as_millis()
        );
        fixture.server.command(&["SET", &last_look(&fixture), &record]);
        proxy.pass();
        let idle = || {
            fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1"]).list()[0].list()[2]
                .int()
        };
        wait_until(|| idle() < 10_000);
        fixture.server.command(&["DEL", &last_look(&fixture)]);
        assert!(!next_look_is_in_grace(&fixture, now()));

        let pending = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1"]);
        assert_eq!(pending.list()[0].list()[3], Reply::Int(1), "its number of deliveries");
        assert_eq!((first_run.len(), second_run.len()), (0, 0));
    }
}

#[test]
#[ignore = "slow"]
fn the_task_of_an_instance_that_died_in_the_outage_is_reclaimed_after_the_grace() {
    let fixture = with_crashed_instance();
    skip_outage(&fixture, HOUR, Duration::ZERO);
    let (_new, attempts) = busy(&fixture, fixture.server.url());
    assert!(attempts.recv_timeout(CAP).is_ok_and(|attempt| attempt > 1));
    assert!(!next_look_is_in_grace(&fixture, 0));
}

#[test]
fn a_task_that_was_abandoned_before_the_outage_gets_no_grace() {
    let fixture = with_crashed_instance();
    skip_outage(&fixture, HOUR, 2 * NO_RECLAIM);
    // It lengthens the grace beyond the test's patience, and leaves the gap as it is.
    let record = format!("{} {} {} 1", now(), now() - HOUR.as_millis(), now() + HOUR.as_millis());
    fixture.server.command(&["SET", &last_look(&fixture), &record]);
    let (_new, attempts) = busy(&fixture, fixture.server.url());
    assert!(attempts.recv_timeout(CAP).is_ok_and(|attempt| attempt > 1));
}

#[test]
#[ignore = "slow"]
fn the_next_instance_reclaims_what_one_has_left_that_stopped_within_the_grace() {
    let fixture = with_crashed_instance();
    skip_outage(&fixture, HOUR, Duration::ZERO);
    let since = now();
    let (short_lived, _) = busy(&fixture, fixture.server.url());
    assert!(next_look_is_in_grace(&fixture, since));
    short_lived.stop(CAP).expect("it stops");

    skip_outage(&fixture, HOUR, HOUR);
    let (_next, attempts) = busy(&fixture, fixture.server.url());
    assert!(attempts.recv_timeout(CAP).is_ok());
    let record = fixture.server.command(&["GET", &last_look(&fixture)]);
    assert!(record.text().ends_with(" 1"), "the two gaps have counted together: {record:?}");
}
