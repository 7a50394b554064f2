//! A new timing or queue neither drops nor repeats an occurrence that has only raced with the leader.

use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use harness::run;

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

/// Sets a schedule in the queue `reports`. `interfere` gets each command from number `first` on, and whether it is that one.
/// Returns `None` if the call had fewer commands, and otherwise whether it succeeded.
fn move_with(
    server: &Server,
    schedule: Schedule,
    first: usize,
    interfere: impl Fn(&mut Vec<Vec<u8>>, bool) + Send + Sync + 'static,
) -> Option<bool> {
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&sent);
    let proxy = command_proxy::start(server, move |command| {
        if command.iter().any(|word| word.starts_with(b"shop:")) {
            let number = counter.fetch_add(1, Ordering::SeqCst);
            if number >= first {
                interfere(command, number == first);
            }
        }
    });
    let client = Client::builder(proxy.url(), "shop").call_limit(CAP).connect().expect("a client");
    let result = client.set_schedule(note().queue("reports"), "", schedule);
    (sent.load(Ordering::SeqCst) > first).then_some(result.is_ok())
}

/// The schedules of both queues.
fn copies(client: &Client) -> Vec<ScheduleInfo> {
    let list = |queue| client.for_queue(queue).and_then(|it| it.schedules()).expect("an answer");
    ["queue", "reports"].map(list).concat()
}

fn wait_for_dispatch(client: &Client, until: SystemTime) {
    wait_until(|| copies(client).iter().all(|copy| copy.next > Some(until)));
}

#[test]
#[ignore = "slow"]
fn each_occurrence_runs_once_wherever_another_client_interrupts_a_move() -> TaskResult {
    let server = Server::start();
    let (runner, runs) = Runs::start(TaskRunner::builder(server.url(), "shop").add_queue("reports"), note());
    let client = runner.client();
    for step in 0.. {
        client.set_schedule(note(), "", often("ada"))?;
        let mut seen = runs.until("");

        let rival = client.clone();
        let outcome = move_with(&server, often("ada"), step, move |_, is_first| {
            if is_first {
                rival.set_schedule(note(), "", often("ada")).expect("it is set");
                wait_for_dispatch(&rival, SystemTime::now() + TICK);
            }
            wait_for_dispatch(&rival, SystemTime::now());
        });
        assert_ne!(outcome, Some(false), "step {step}");
        assert_eq!(copies(client).len(), 1, "step {step}");
        wait_for_dispatch(client, SystemTime::now() + TICK);
        client.remove_schedule("ada")?;

        seen.extend(runs.drain(client));
        seen.extend(runs.drain(&client.for_queue("reports")?));
        let mut dues = Vec::from_iter(seen.iter().map(|(_, due)| due.expect("it was due")));
        dues.sort();
        assert!(dues.windows(2).all(|pair| pair[0] + TICK == pair[1]), "step {step}: {dues:?}");
        if outcome.is_none() {
            assert!(step > 0, "the proxy has seen no command");
            break;
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_move_that_fails_at_any_step_can_be_repeated_undone_or_removed() -> TaskResult {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    for next_queue in [Some("reports"), Some("queue"), None] {
        for step in 0.. {
            let due = ago(1);
            let schedule = at(due, 24, "ada");
            client.set_schedule(note(), "", schedule.clone())?;
            server.command(&["HSET", "shop:queue:stored-schedules:shop", "done:ada", &unix_ms(due - HOUR)]);

            // Redis refuses a command without its arguments.
            let outcome = move_with(&server, schedule.clone(), step, |command, _| command.truncate(1));
            if outcome.is_none() {
                assert_eq!(server.command(&["KEYS", "shop:queue:stored-*"]).list(), []);
            }
            if let Some(queue) = next_queue {
                client.set_schedule(note().queue(queue), "", schedule)?;
                let pending = Vec::from_iter(copies(&client).iter().map(|copy| copy.next));
                assert_eq!(pending, [Some(due)], "step {step}, then {queue}");
            }
            client.remove_schedule("ada")?;
            assert_eq!(server.command(&["KEYS", "*stored*"]).list(), [], "step {step}");
            if outcome.is_none() {
                break;
            }
        }
    }
    Ok(())
}

#[test]
fn a_move_keeps_the_progress_of_a_clock_that_is_ahead_unless_it_is_far_ahead() -> TaskResult {
    let fixture = QueueFixture::new("skewed");
    let client = fixture.client().call_limit(CAP).connect()?;
    let (near, far) = (ago(0) + Duration::from_secs(20), ago(0) + HOUR);
    for (name, done, next) in [("near", near, near + 24 * HOUR), ("far", far, far)] {
        client.set_schedule(note(), "", at(done, 24, name))?;
        set_done(&fixture, name, done);
        for call in ["move", "repeat"] {
            client.set_schedule(note().queue("reports"), "", at(done, 24, name))?;
            assert_eq!(info(&client, name).next, Some(next), "{name}, after the {call}");
        }
    }
    Ok(())
}

#[test]
fn a_client_that_loses_its_claim_tries_again_although_no_replica_confirms() -> TaskResult {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "default", "-wait"]);
    let rival = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    let (cancelled, cancellations) = unbounded();
    let proxy = command_proxy::start(&server, move |command| {
        // Only the last step sends the timing.
        if cancelled.is_empty() && command.iter().any(|word| word.starts_with(b"every ")) {
            cancelled.send(rival.remove_schedule("ada")).ok();
        }
    });

    let client = Client::builder(proxy.url(), "shop").wait_for_replicas(1).call_limit(CAP).connect()?;
    let error = client.set_schedule(note(), "", rarely("ada")).expect_err("no replica has it");
    assert_eq!(error.kind(), ErrorKind::Unknown);
    assert!(!cancellations.try_recv()??, "the rival finds only a claim");
    assert_eq!(copies(&client).len(), 1);
    Ok(())
}

#[test]
fn many_clients_can_add_one_name_to_one_queue_at_once() -> TaskResult {
    let fixture = QueueFixture::new("crowd");
    let client = fixture.client().call_limit(CAP).connect()?;
    let start = Barrier::new(32);
    thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| {
                start.wait();
                client.set_schedule(note(), "", rarely("ada")).expect("it is set");
            });
        }
    });
    assert!(client.remove_schedule("ada")?);
    Ok(())
}

#[test]
fn a_full_server_accepts_an_unchanged_schedule_that_has_a_leftover_claim() -> TaskResult {
    let fixture = QueueFixture::new("leftover");
    let client = fixture.client().call_limit(CAP).connect()?;
    let (hash, schedule) = (key(&fixture, "stored-schedules"), rarely("ada"));
    client.set_schedule(note(), "", schedule.clone())?;
    fixture.server.command(&["HSET", &hash, "claim:ada", "1-1"]);
    fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    client.set_schedule(note(), "", schedule)?;
    assert_eq!(fixture.server.command(&["HEXISTS", &hash, "claim:ada"]).int(), 0);
    Ok(())
}

#[test]
fn forget_deletes_what_a_failed_move_has_left() -> TaskResult {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
    client.set_schedule(note(), "", rarely("ada"))?;
    move_with(&server, rarely("ada"), 0, |command, _| {
        if command.iter().any(|word| word.starts_with(b"every ")) {
            command.truncate(1);
        }
    });
    assert_eq!(server.command(&["KEYS", "*stored*"]).list().len(), 2, "a claim and a trace");

    forget(&server, "+hscan");
    assert_eq!(server.command(&["KEYS", "*stored*"]).list(), []);
    Ok(())
}

#[test]
fn forget_deletes_only_the_claims_of_a_large_hash_or_warns_that_it_may_not() -> TaskResult {
    let server = Server::start();
    let hash = "shop:queue:stored-schedules:shop";
    let fill = "for n = 1, 2000 do redis.call('HSET', KEYS[1], 'claim:' .. n, 1, 'message:' .. n, 1) end";
    server.command(&["EVAL", fill, "1", hash]);

    for (right, warns, fields_left) in [("-hscan", true, 4000), ("+hscan", false, 2000)] {
        // This registers the queue.
        let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
        client.set_schedule(note(), "", rarely("ada"))?;
        client.remove_schedule("ada")?;

        let log = forget(&server, right);
        assert_eq!(log.contains("could not clean up"), warns, "{log}");
        assert_eq!(server.command(&["HLEN", hash]).int(), fields_left);
    }
    Ok(())
}

/// Forgets the group with the released permissions and this one. Returns the command's standard error.
fn forget(server: &Server, right: &str) -> String {
    let rights = format!("{MINIMAL_ACL} ~shop:reports* +zcard +zcount +xrevrange +scan {right}");
    set_user(server, "app", &Vec::from_iter(rights.split_whitespace()));
    let url = server.url().replace("://", "://app:app@");
    let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
    let output = run(command.args(["forget", "--group", "shop", "--redis", &url]));
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn setting_a_schedule_needs_neither_hget_nor_hdel() -> TaskResult {
    for denied in ["-hget", "-hdel"] {
        let server = Server::start();
        let client = Client::builder(server.url(), "shop").call_limit(CAP).connect()?;
        // This registers the queue, which needs more permissions.
        client.set_schedule(note(), "", rarely("grace"))?;
        server.command(&["ACL", "SETUSER", "default", denied]);

        let schedule = rarely("ada");
        for payload in ["new", "new", "changed"] {
            client.set_schedule(note(), payload, schedule.clone()).expect(denied);
        }
    }
    Ok(())
}

#[test]
fn a_call_succeeds_if_only_commands_after_its_write_fail() {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").call_limit(CAP).connect().expect("a client");
    client.set_schedule(note(), "", rarely("ada")).expect("it is set");

    let is_written = AtomicBool::new(false);
    let has_succeeded = move_with(&server, rarely("ada"), 0, move |command, _| {
        let is_write = command.iter().any(|word| word.starts_with(b"every "));
        if is_written.fetch_or(is_write, Ordering::SeqCst) {
            command.truncate(1);
        }
    });
    assert_eq!(has_succeeded, Some(true));
    let has = |hash, field| server.command(&["HEXISTS", hash, field]).int() == 1;
    assert!(has("shop:reports:stored-schedules:shop", "timing:ada"));
    assert!(has("shop:queue:stored-schedules:shop", "trace:ada"), "the clean-up has failed");
}
