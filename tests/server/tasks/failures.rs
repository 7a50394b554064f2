//! Tasks that fail, and what becomes of them: no loss, no loop, no dead worker.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use crossbeam_channel::unbounded;
use harness::go::go_reclaims;
use harness::{BULK_CAP, CAP, eventually, wait_until};
use taskrunner::runner::{Context, DeadLetterFilter, ErrorKind, Task, TaskRunner};

use super::{DEAD, NO_RECLAIM, QueueFixture, RECLAIM, Remaining, STREAM, field, noting};

#[test]
fn a_task_that_panics_costs_no_worker_and_the_error_says_what_the_panic_said() {
    let fixture = QueueFixture::new("panics");
    let (note, noted) = noting::<u32>();
    let runner = fixture
        .builder()
        .workers(1)
        .task(Task::new("panics").retries(0), |_: &Context, text: String| -> Result<(), io::Error> {
            panic!("oh {text}")
        })
        .task("note", note)
        .start()
        .expect("it starts");
    for _ in 0..3 {
        runner.dispatch("panics", "dear").expect("it is dispatched");
    }
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)), "the one worker goes on");
    fixture.wait_until_empty();
    assert!(fixture.wait_for_error(ErrorKind::Panicked, "panicked: oh dear").contains("\"panics\""));
    let dead = fixture.dead_letters();
    assert_eq!(dead.len(), 3);
    assert!(field(&dead[0], "error").contains("oh dear"));
    assert_eq!(field(&dead[0], "attempts"), "1");
    assert!(field(&dead[0], "payload").contains(r#""task_name":"panics""#));
}

#[test]
fn a_hook_for_failed_tasks_that_fails_or_panics_is_tried_again_and_then_the_entry_goes_to_the_dead() {
    for panics in [false, true] {
        let fixture = QueueFixture::new("callback");
        let (call, calls) = unbounded();
        let runner = fixture
            .builder()
            .task(Task::new("fails").retries(0), |_: &Context, (): ()| Err(io::Error::other("no luck")))
            .failed_task_tries(3)
            .on_failed_task(move |failed| {
                assert!(failed.error().to_string().ends_with("no luck") && failed.attempts() == 1);
                call.send(()).ok();
                assert!(!panics, "a callback that panics");
                Err(io::Error::other("no help"))
            })
            .start()
            .expect("it starts");
        let from = SystemTime::now();
        runner.dispatch("fails", &()).expect("it is dispatched");
        for tries in 1..3 {
            let failing = eventually(CAP, || {
                runner.client().failing(1).expect("a list").pop().ok_or("it has not failed")
            });
            assert!(calls.len() == tries && failing.due >= Some(from + NO_RECLAIM), "{failing:?}");
            runner.client().retry_now(None).expect("an answer");
            wait_until(|| calls.len() > tries);
        }
        fixture.wait_until_empty();
        assert_eq!(calls.len(), 3);
        let [letter] = &fixture.dead_letters()[..] else { panic!("{:?}", fixture.dead_letters()) };
        assert!(field(letter, "error").ends_with("attempt 1) failed: no luck"), "{letter:?}");
        assert_eq!((field(letter, "attempts"), letter.len(), runner.activity().failed), ("1", 5, 1));
        fixture.wait_for_error(ErrorKind::Lost, "dead letter");
    }
}

#[test]
fn an_entry_that_cannot_be_read_goes_to_the_dead_as_it_is_and_holds_nothing_up() {
    let fixture = QueueFixture::new("poison");
    let (note, noted) = noting::<u32>();
    let runner = fixture.builder().workers(1).task("note", note).start().expect("it starts");
    let poison = ["", "{", "[]", "null", "7", r#"{"task_name":7}"#];
    for payload in poison {
        fixture.add_entry("payload", payload);
    }
    fixture.add_entry("other", "field");
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
    fixture.wait_until_empty();
    let dead = fixture.dead_letters();
    let mut payloads: Vec<_> = dead[..]
        .iter()
        .filter(|fields| fields[0].0 == "payload")
        .map(|fields| field(fields, "payload"))
        .collect();
    payloads.sort_unstable();
    let mut expected = poison;
    expected.sort_unstable();
    assert_eq!(payloads, expected);
    let other = dead.iter().find(|fields| fields[0].0 == "other").expect("the other one, too");
    assert_eq!(field(other, "other"), "field");
    assert!(field(other, "error").contains("no field payload"));
    // After the stop everything has been reported.
    runner.stop(CAP).expect("it stops");
    let reported = fixture.errors(ErrorKind::Lost);
    assert_eq!(reported.len(), 7, "{reported:#?}");
    assert!(noted.try_recv().is_err());
}

#[test]
fn bytes_that_are_no_text_reach_the_dead_byte_by_byte() {
    let fixture = QueueFixture::new("bytes");
    let script = r"return redis.call('XADD', KEYS[1], '*', 'payload', '\255\254{}\0')";
    fixture.server.command(&["EVAL", script, "1", STREAM]);
    let _runner = fixture.builder().start().expect("it starts");
    fixture.wait_until_empty();
    let same =
        r"local e = redis.call('XRANGE', KEYS[1], '-', '+')[1][2]; return e[2] == '\255\254{}\0' and 1 or 0";
    assert_eq!(fixture.server.command(&["EVAL", same, "1", DEAD]).int(), 1);
    fixture.wait_for_error(ErrorKind::Payload, "not UTF-8");
}

#[test]
fn a_task_that_nobody_here_knows_waits_for_an_instance_that_does() {
    let fixture = QueueFixture::new("unknown");
    let first = fixture.builder().start().expect("it starts");
    fixture.add_entry("payload", r#"{"task_name":"new","payload":1}"#);
    fixture.wait_for_error(ErrorKind::UnknownTask, "\"new\"");
    drop(first);
    let (note, noted) = noting::<u32>();
    let _second = fixture.builder().task("new", note).start().expect("it starts");
    assert_eq!(noted.recv_timeout(CAP).expect("it is done").0, 1);
    fixture.wait_until_empty();
    assert!(fixture.dead_letters().is_empty());
}

/// A task that nobody knows, and that has waited for more than an hour since.
fn let_an_hour_pass(fixture: &QueueFixture) {
    fixture.wait_for_error(ErrorKind::UnknownTask, "\"new\"");
    eventually(CAP, || {
        let consumer = &format!("{}:unknown:new", fixture.group);
        let pending = fixture.server.command(&["XPENDING", STREAM, &fixture.group, "-", "+", "1", consumer]);
        let Some(entry) = pending.list().first() else { return Err("not returned") };
        let id = entry.list()[0].text();
        let claim = [
            "XCLAIM",
            STREAM,
            &fixture.group,
            consumer,
            "0",
            id,
            "IDLE",
            "4000000",
            "RETRYCOUNT",
            "0",
            "JUSTID",
        ];
        fixture.server.command(&claim);
        Ok(())
    });
}

#[test]
fn a_task_that_nobody_knows_goes_to_the_dead_letters_after_an_hour_and_not_before() {
    let fixture = QueueFixture::new("nobody");
    let _runner = fixture.reclaiming_builder().failed_task_tries(2).start().expect("it starts");
    fixture.add_entry("payload", r#"{"task_name":"new","payload":1}"#);
    fixture.wait_for_error(ErrorKind::UnknownTask, "\"new\"");
    // Several searches for idle entries.
    fixture.server.executes("xpending", 8);
    assert_eq!(fixture.remaining(), Remaining { entries: 1, pending: 1 });
    assert_eq!(fixture.errors(ErrorKind::UnknownTask).len(), 1, "it is left to others");
    let_an_hour_pass(&fixture);
    fixture.wait_until_empty();
    assert!(field(&fixture.dead_letters()[0], "error").contains("\"new\""));
}

#[test]
fn a_task_that_only_go_workers_know_can_be_claimed_by_them_at_once_and_as_if_new() {
    // Go workers claim what has been idle for as long as this.
    const DELAY: Duration = Duration::from_secs(60);
    let fixture = QueueFixture::new("go-only");
    let runner = fixture.builder().queue(fixture.queue().reclaim_delay(DELAY)).start().expect("it starts");
    let mut go = fixture.server.admin();
    let id = fixture.add_entry("payload", r#"{"task_name":"new","payload":1}"#);
    fixture.wait_for_error(ErrorKind::UnknownTask, "\"new\"");
    let claimed = eventually(CAP, || match go_reclaims(&mut go, STREAM, &fixture.group, DELAY) {
        claimed if claimed.is_empty() => Err("nothing to claim"),
        claimed => Ok(claimed),
    });
    assert_eq!(claimed, [(id, 0)]);
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn however_many_tasks_are_unknown_each_is_given_back() {
    const TASKS: u32 = 5000;
    let fixture = QueueFixture::new("many-unknown");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let runner =
        fixture.builder().queue(fixture.queue().reclaim_delay(4 * BULK_CAP)).start().expect("it starts");
    fixture.fill(TASKS);
    let all = TASKS.to_string();
    // Only a task that was given back looks idle for the reclaim delay.
    let idle = (4 * BULK_CAP).as_millis().to_string();
    eventually(BULK_CAP, || {
        let given_back =
            fixture.server.command(&["XPENDING", STREAM, &fixture.group, "IDLE", &idle, "-", "+", &all]);
        match given_back.list().len() {
            count if count == TASKS as usize => Ok(()),
            count => Err(count),
        }
    });
    runner.stop(CAP).expect("it stops");
    assert_eq!(fixture.errors(ErrorKind::Transient), [""; 0]);
}

#[test]
fn what_go_workers_have_given_up_and_claim_again_and_again_ends_all_the_same() {
    let fixture = QueueFixture::new("go-given-up");
    let (note, noted) = noting::<u32>();
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
    let id = fixture.add_entry("payload", r#"{"task_name":"note","payload":1}"#);
    let read = ["XREADGROUP", "GROUP", &fixture.group, "go_host_1", "COUNT", "9", "STREAMS", STREAM, ">"];
    fixture.server.command(&read);
    let claim = ["XCLAIM", STREAM, &fixture.group, "go_host_1", "0", &id, "RETRYCOUNT", "20", "JUSTID"];
    fixture.server.command(&claim);
    let _runner = fixture.reclaiming_builder().task("note", note).start().expect("it starts");
    let mut go = fixture.server.admin();
    eventually(CAP, || {
        if fixture.remaining() == Remaining::NONE {
            return Ok(());
        }
        // A Go worker looks once every reclaim delay, and between two tasks.
        std::thread::sleep(RECLAIM + RECLAIM / 2);
        Err(go_reclaims(&mut go, STREAM, &fixture.group, RECLAIM))
    });
    assert!(noted.try_recv().is_err(), "it has had its tries");
    assert_eq!(fixture.dead_letters().len(), 1);
}

#[test]
fn the_hook_for_failed_tasks_gets_what_is_unknown_or_cannot_be_read() {
    let fixture = QueueFixture::new("hooked");
    let (given_up, of_given_up) = unbounded();
    let _runner = fixture
        .reclaiming_builder()
        .on_failed_task(move |failed| {
            let (name, message) = (failed.name().map(str::to_owned), failed.message().map(<[u8]>::to_vec));
            given_up.send((name, failed.payload().map(str::to_owned), message)).ok();
            Ok::<(), io::Error>(())
        })
        .start()
        .expect("it starts");
    let unknown = r#"{"task_name":"new","payload":[1]}"#;
    fixture.add_entry("payload", unknown);
    let_an_hour_pass(&fixture);
    fixture.add_entry("payload", "{");
    fixture.add_entry("other", "field");
    let mut given_up: Vec<_> = [(); 3].map(|()| of_given_up.recv_timeout(CAP).expect("given up")).into();
    given_up.sort();
    let text = |text: &str| Some(text.to_owned());
    let bytes = |text: &str| Some(text.as_bytes().to_vec());
    assert_eq!(
        given_up,
        [(None, None, None), (None, None, bytes("{")), (text("new"), text("[1]"), bytes(unknown))],
    );
    fixture.wait_until_empty();
    assert!(fixture.dead_letters().is_empty());
}

#[test]
#[ignore = "slow"]
fn a_hook_that_is_told_errors_and_blocks_or_panics_holds_nothing_up() {
    let fixture = QueueFixture::new("blocks");
    let calls = Arc::new(AtomicU32::new(0));
    let (release, of_release) = crossbeam_channel::bounded::<()>(0);
    let of_hook = Arc::clone(&calls);
    let runner = fixture
        .builder()
        .task(Task::new("fails").retries(0), |_: &Context, (): ()| Err(io::Error::other("no luck")))
        .on_error(move |_| {
            of_hook.fetch_add(1, Ordering::SeqCst);
            of_release.recv().ok();
            panic!("a callback that panics");
        })
        .start()
        .expect("it starts");
    for _ in 0..1000 {
        runner.dispatch("fails", &()).expect("it is dispatched");
    }
    fixture.wait_until_empty();
    eventually(CAP, || match runner.activity() {
        activity if activity.failed >= 1000 && activity.missed > 0 => Ok(()),
        activity => Err(activity),
    });
    assert_eq!(fixture.dead_letters().len(), 1000);
    drop(release);
    eventually(CAP, || {
        if calls.load(Ordering::SeqCst) > 200 { Ok(()) } else { Err(calls.load(Ordering::SeqCst)) }
    });
    runner.stop(CAP).expect("it stops");
}

/// More of them than are settled at once.
#[test]
#[ignore = "slow"]
fn what_the_dead_do_not_take_stays_pending_and_holds_nothing_up() {
    let fixture = QueueFixture::new("no-dead");
    let (note, noted) = noting::<u32>();
    let runner = fixture
        .builder()
        .queue(fixture.queue().reclaim_delay(2 * RECLAIM))
        .task("note", note)
        .start()
        .expect("it starts");
    fixture.server.command(&["SET", DEAD, "no stream"]);
    let script = "for _ = 1, 1500 do redis.call('XADD', KEYS[1], '*', 'payload', '{') end";
    fixture.server.command(&["EVAL", script, "1", STREAM]);
    fixture.wait_for_error(ErrorKind::Permanent, "WRONGTYPE");
    for number in 0..50 {
        runner.dispatch("note", &number).expect("it is dispatched");
    }
    for _ in 0..50 {
        noted.recv_timeout(BULK_CAP).expect("it is done");
    }
    eventually(CAP, || match fixture.remaining() {
        Remaining { entries: 1500, .. } => Ok(()),
        left => Err(left),
    });
    fixture.server.command(&["DEL", DEAD]);
    fixture.wait_until_empty();
    assert_eq!(fixture.dead_letters().len(), 1500);
}

/// An error whose text, and whose end, is code that panics.
#[derive(Debug)]
struct Explosive;

impl std::fmt::Display for Explosive {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        panic!("no text")
    }
}

impl std::error::Error for Explosive {}

impl Drop for Explosive {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            panic!("no end")
        }
    }
}

#[test]
fn errors_and_panics_that_panic_themselves_cost_no_worker() {
    let fixture = QueueFixture::new("explosive");
    let (note, noted) = noting::<u32>();
    let of_hook = AtomicU32::new(0);
    let runner = fixture
        .builder()
        .workers(1)
        .task(Task::new("text").retries(0), |_: &Context, (): ()| Err(Explosive))
        .task(Task::new("carried").retries(0), |_: &Context, (): ()| -> Result<(), io::Error> {
            std::panic::panic_any(Explosive)
        })
        .task("note", note)
        .failed_task_tries(1)
        .on_failed_task(move |_| match of_hook.fetch_add(1, Ordering::SeqCst) {
            0 => Err(Explosive),
            _ => std::panic::panic_any(Explosive),
        })
        .start()
        .expect("it starts");
    runner.dispatch("text", &()).expect("it is dispatched");
    runner.dispatch("carried", &()).expect("it is dispatched");
    runner.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)), "the one worker goes on");
    fixture.wait_until_empty();
    assert_eq!(fixture.dead_letters().len(), 2);
    fixture.wait_for_error(ErrorKind::Panicked, "no text");
    assert_eq!(fixture.errors(ErrorKind::System), [""; 0]);
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn while_there_is_no_memory_for_the_dead_what_has_ended_is_acknowledged_and_nothing_is_done_twice() {
    let fixture = QueueFixture::new("oom");
    // What is too long for a script is moved by a command, which the server refuses while it has no memory.
    let script = "local fields = {} for i = 1, 7000 do fields[i] = '{' end \
                  return redis.call('XADD', KEYS[1], '*', unpack(fields))";
    let poison = fixture.server.command(&["EVAL", script, "1", STREAM]).text().to_owned();
    fixture.fill(3000);
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let (note, noted) = noting::<u32>();

    let queue = fixture.queue().reclaim_delay(Duration::from_secs(3));
    let runner = fixture.builder().queue(queue).task("note", note).start().expect("it starts");
    fixture.wait_for_error(ErrorKind::Transient, &format!("move the entry {poison}"));
    for _ in 0..3000 {
        assert_eq!(noted.recv_timeout(CAP).expect("it is done").1, 1);
    }
    eventually(CAP, || match fixture.remaining() {
        Remaining { entries: 1, pending: 1 } => Ok(()),
        left => Err(left),
    });
    // For longer than the reclaim delay it is tried, and kept here.
    fixture.server.executes("xclaim", 4);
    assert_eq!(runner.activity().failed, 1);
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    fixture.wait_until_empty();
    assert_eq!(field(&fixture.dead_letters()[0], "attempts"), "1");
    assert!(noted.try_recv().is_err());
}

/// Its tasks have filled it, and only who does them makes room.
#[test]
fn workers_empty_a_server_that_has_no_memory_left_for_their_group() {
    let fixture = QueueFixture::new("full");
    fixture.fill(100);
    let client = fixture.client();
    let client = client.task("note").connect().expect("a good description");
    client.dispatch_after("note", &101, Duration::ZERO).expect("it is dispatched");
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let (note, noted) = noting::<u32>();
    let _runner = fixture.builder().task("note", note).start().expect("it starts");
    let mut done: Vec<_> = (0..101).map(|_| noted.recv_timeout(CAP).expect("it is done").0).collect();
    done.sort_unstable();
    assert!(done.into_iter().eq(1..=101));
    fixture.wait_until_empty();
}

/// It is then that a queue is long, and more workers would help.
#[test]
fn a_server_without_memory_is_measured_like_any_and_its_capacity_decided() {
    const EVERY: Duration = Duration::from_millis(50);
    let fixture = QueueFixture::new("full-measured");
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let ((note, _noted), (measured, of_measured)) = (noting::<u32>(), unbounded());
    let runner = fixture
        .builder()
        .task("note", note)
        .workers(1)
        .max_workers(3)
        .capacity(|_| 3)
        .decide_every(EVERY)
        .measure_every(EVERY)
        .on_measured(move |found| _ = measured.send((found.instances, found.timings.contains_key("note"))))
        .start()
        .expect("it starts");
    eventually(CAP, || match runner.activity().workers {
        3 => Ok(()),
        workers => Err((workers, fixture.errors(ErrorKind::Transient))),
    });
    // What is there already can be done.
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    fixture.fill(10);
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    eventually(CAP, || match of_measured.recv_timeout(CAP) {
        Ok((1, true)) => Ok(()),
        found => Err(found),
    });
    fixture.assert_only_memory_was_short();
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn an_entry_with_very_many_fields_goes_to_the_dead_like_any() {
    let fixture = QueueFixture::new("fields");
    let script = "local fields = {} for i = 1, 7000 do fields[i] = tostring(i) end \
                  redis.call('XADD', KEYS[1], '*', unpack(fields))";
    fixture.server.command(&["EVAL", script, "1", STREAM]);
    // And one that no script can pass on.
    let fields: Vec<_> = (0..40_000).map(|number| number.to_string()).collect();
    let add: Vec<_> = ["XADD", STREAM, "*"].into_iter().chain(fields.iter().map(String::as_str)).collect();
    fixture.server.command(&add);
    let (note, _noted) = noting::<u32>();
    let runner = fixture.builder().task("note", note).start().expect("it starts");
    fixture.wait_until_empty();
    let dead = fixture.dead_letters();
    assert_eq!(dead.iter().map(Vec::len).collect::<Vec<_>>(), [3504, 20_004]);
    assert_eq!((field(&dead[1], "38"), field(&dead[1], "attempts")), ("39", "1"));
    // And comes back like any.
    let client = runner.client().clone();
    assert_eq!(client.requeue(&DeadLetterFilter::all()).expect("it is answered").tasks, 2);
    let again = eventually(CAP, || match fixture.dead_letters() {
        again if again.len() == 2 => Ok(again),
        again => Err(again.len()),
    });
    // The error names the new entry.
    let without_error = |letter: &Vec<(String, String)>| letter[..letter.len() - 1].to_vec();
    assert!(again.iter().map(without_error).eq(dead.iter().map(without_error)));
}

/// More of them than may wait for the server.
#[test]
#[ignore = "slow"]
fn what_may_not_be_deleted_is_acknowledged_all_the_same_and_a_stop_is_bounded() {
    const TASKS: u32 = 12_000;

    let fixture = QueueFixture::new("no-xdel");
    // A large acknowledgement deletes with XTRIM.
    fixture
        .server
        .command(&["ACL", "SETUSER", "keeps", "on", ">pass", "~*", "&*", "+@all", "-xdel", "-xtrim"]);
    fixture.fill(TASKS);
    let (note, noted) = noting::<u32>();
    let errors = Arc::new(Mutex::new(Vec::new()));
    let of_hook = Arc::clone(&errors);
    let url = fixture.server.url().replace("redis://", "redis://keeps:pass@");
    let runner = TaskRunner::builder(url, fixture.group.as_str())
        .queue(fixture.queue())
        .call_limit(CAP)
        .task("note", note)
        .on_error(move |error| of_hook.lock().expect("no panic with it").push(error.to_string()))
        .start()
        .expect("it starts");
    for _ in 0..TASKS {
        noted.recv_timeout(CAP).expect("it is done");
    }
    runner.stop(CAP).expect("all that is done is acknowledged");
    assert_eq!(fixture.remaining(), Remaining { entries: TASKS.into(), pending: 0 });
    let errors = errors.lock().expect("no panic with it");
    assert!(errors.iter().any(|text| text.contains("delete") && text.contains("xdel")), "{errors:?}");
    assert!(errors.iter().any(|text| text.contains("trim it")), "{errors:?}");
    assert!(errors.len() < 200, "{} errors", errors.len());
    assert!(noted.try_recv().is_err());
}
