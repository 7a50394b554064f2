//! Failures are reported with their reason, retried with a pause, and recovered from.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, process, thread};

use harness::electors::{
    LONG, MS, Name, SAFE_TTL, attempts, builder, demotion, expect_configuration_errors, expect_listeners,
    expiring, follows, holder, key_of, known_group, leads, long_lease, next, promoted, prompt_renewal,
    renews, renews_now, settles, side_by_side, term_of, wait_for_errors,
};
use harness::go::others_elect;
use harness::procfs::our_threads;
use harness::{
    Admin, CAP, Proxy, Reply, Server, eventually, in_own_process, rounds, unique_group, wait_until,
};
use taskrunner::election::{
    Elector, ErrorKind, Event, Operation, Reason, RedisStore, RenewErrorPolicy, Role, inspect,
};
use tempfile::TempDir;

/// Seen in other libraries: after its lease had expired, an elector reported for ever that it led, and stopped
/// contending.
#[test]
fn a_lone_instance_leads_again_after_its_server_was_gone_or_stood_still_for_three_ttls() {
    let ttl = 300 * MS;
    let policies = [RenewErrorPolicy::Demote, RenewErrorPolicy::Retry];
    side_by_side(
        policies.into_iter().flat_map(|policy| [(policy, false), (policy, true)]),
        |(policy, freezes)| {
            let mut server = Server::start();
            let lone = expiring(&server.url(), &unique_group("away"), ttl).renew_error(policy).start();
            let lone = lone.expect("good options");
            let events = lone.events();
            let before = next(&events, "promoted", promoted);
            if freezes {
                server.freeze();
            } else {
                server.kill();
            }
            // The outage lasts for at least three ttls.
            thread::sleep(3 * ttl);
            assert!(!lone.is_leader());
            if freezes {
                server.thaw();
            } else {
                server.restart();
            }
            assert!(leads(&lone).token() > before);
            renews(&lone, 2);
            lone.stop().expect("the server answers");
            let demotions = events.iter().filter_map(|event| demotion(&event));
            assert_eq!(demotions.filter(|(token, _)| *token == before).count(), 1, "{policy:?}");
        },
    );
}

/// Seen in other libraries: after one failure nobody led any more, and each failure left a thread behind.
#[test]
#[cfg(target_os = "linux")]
fn after_each_freeze_one_of_three_leads_and_there_are_no_more_threads() {
    in_own_process(|| {
        let server = Server::start();
        let (group, ttl) = (unique_group("freezes"), 100 * MS);
        let electors = [(); 3].map(|()| expiring(&server.url(), &group, ttl).start().expect("good"));
        let leader = |after: u64| {
            eventually(CAP, || {
                let all: Vec<_> = electors.iter().filter_map(Elector::leadership).collect();
                match &all[..] {
                    [one] if one.token() > after => Ok(one.token()),
                    other => Err(format!("{other:?}")),
                }
            })
        };
        let mut token = leader(0);
        // The threads for release notifications start and set their names a little later.
        let threads = [&["tr-driver"; 3][..], &["tr-io"; 3], &["tr-lead"], &["tr-releases"; 3]].concat();
        let expect_threads = || {
            eventually(CAP, || match our_threads() {
                now if now == threads => Ok(()),
                now => Err(now),
            });
        };
        expect_threads();
        for _ in 0..rounds(20, 3) {
            server.freeze();
            // The freeze outlasts every lease.
            thread::sleep(2 * ttl);
            assert!(electors.iter().all(|elector| !elector.is_leader()), "nobody can prove it");
            server.thaw();
            token = leader(token);
        }
        expect_threads();
        for elector in &electors {
            elector.stop().expect("the server answers");
        }
    });
}

/// Seen in other libraries: an elector that could not reach its server went on as if it led.
#[test]
fn an_instance_whose_server_is_down_at_its_start_says_so_and_leads_once_the_server_is_up() {
    let mut server = Server::start();
    let (group, url) = (unique_group("down"), server.url());
    server.kill();
    let elector = builder(&url, &group).wait(100 * MS).start().expect("the start does no I/O");
    for _ in 0..3 {
        let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
        assert_eq!((error.kind(), error.operation()), (ErrorKind::Transient, Some(Operation::Connect)));
        assert!(!elector.is_leader() && elector.leadership().is_none());
    }
    assert_eq!(elector.status().role, Role::Follower);
    server.restart();
    elector.wait_for_leadership(CAP).expect("leads");
}

/// Seen in other libraries: once the server had lost its scripts, nothing worked until the client was restarted.
#[test]
fn a_server_that_forgets_its_scripts_all_the_time_costs_nothing() {
    let mut server = Server::start();
    let elector = long_lease(&server.url(), &unique_group("flush")).start().expect("good options");
    let mut admin = server.admin();
    let flush = || assert_eq!(server.command(&["SCRIPT", "FLUSH"]).text(), "OK");
    // In the second round the server has run each script before.
    for _ in 0..2 {
        leads(&elector);
        flush();
        renews_now(&mut admin, &elector);
        flush();
        elector.set_candidate(false).expect("released");
        flush();
        elector.set_candidate(true).expect("it runs");
    }
    leads(&elector);
    elector.set_candidate(false).expect("released");
    assert_eq!(elector.status().counters.errors, 0);
    server.restart();
    elector.set_candidate(true).expect("it runs");
    leads(&elector);
    elector.stop().expect("released");
}

/// Seen in other libraries: the client stayed connected to a server that had been demoted, and every renewal failed
/// until a restart.
#[test]
fn a_leader_whose_server_is_demoted_follows_the_name_to_the_new_one() {
    side_by_side(["yes", "no"], |serves_stale_data| {
        let (old, new) = (Server::start(), Server::start());
        let name = Name::of(&old).plain();
        let group = known_group(&mut old.admin(), "failover");
        let start = || name.builder(&group).ttl(SAFE_TTL).wait(200 * MS).start().expect("good options");
        let electors = [start(), start()];
        let first = eventually(CAP, || electors.iter().find_map(Elector::leadership).ok_or("nobody leads"));
        // With "yes" the demoted server answers READONLY, with "no" MASTERDOWN. It closes no existing connection.
        old.command(&["CONFIG", "SET", "replica-serve-stale-data", serves_stale_data]);
        // As in a failover, the old server becomes a replica that waits for its data. The new one knows nothing of
        // the lease.
        name.move_to(&new);
        assert_eq!(old.command(&["REPLICAOF", "127.0.0.1", "1"]).text(), "OK");
        // The first term goes on there, unless its renewal has reached the old server.
        eventually(CAP, || {
            let holder = holder(&mut new.admin(), electors[0].key());
            let leader = electors.iter().find(|it| it.is_leader() && holder.as_deref() == Some(it.id()));
            leader.map(drop).ok_or("nobody leads there")
        });
        let second = electors.iter().find_map(Elector::leadership).expect("it leads");
        assert!(second.token() == first.token() || !first.is_valid());
        for elector in &electors {
            for error in elector.on_error().try_iter() {
                assert_eq!(error.kind(), ErrorKind::WrongNode, "{error}");
            }
        }
    });
}

/// Seen in other libraries: a connection that hung blocked the loop for minutes, and was used again afterwards.
#[test]
fn whatever_hangs_is_left_for_a_new_connection_and_its_late_reply_is_nobodys() {
    side_by_side(["handshake", "renewal", "attempt", "release"], |phase| {
        let server = Server::with(&["--requirepass", "secret"]);
        let mut admin = server.admin();
        admin.command(&["AUTH", "secret"]);
        let proxy = Proxy::to(&server);
        let (url, group) = (proxy.url().replace("redis://", "redis://:secret@"), unique_group("hangs"));
        match phase {
            "handshake" => proxy.hold(),
            "attempt" => _ = admin.command(&["SET", &key_of(&group), "foreign", "PX", "120000"]),
            _ => {}
        }
        let elector = builder(&url, &group).ttl(SAFE_TTL).wait(100 * MS).start().expect("good options");
        let old = matches!(phase, "renewal" | "release").then(|| leads(&elector));
        if phase != "handshake" {
            expect_listeners(&mut admin, elector.key(), 1);
        }
        match phase {
            // Executed, but without a reply.
            "renewal" => proxy.hold_replies(),
            "attempt" => {
                follows(&elector);
                proxy.hold();
                proxy.wait_for_held_script();
                admin.command(&["DEL", elector.key()]);
            }
            "release" => {
                proxy.hold();
                leads(&elector).step_down();
            }
            _ => {}
        }
        // Two connections were made at the start. In the handshake both of them hang.
        let replaced = if phase == "handshake" { 2 } else { 1 };
        wait_until(|| proxy.traffic().connections >= 2 + replaced && !elector.is_leader());
        proxy.pass();
        let new = leads(&elector);
        assert!(old.is_none_or(|old| new.token() > old.token()), "{phase}");
        // Late replies that still come out of the proxy change nothing.
        renews_now(&mut admin, &elector);
        assert!(new.is_valid(), "{phase}: {:?}", elector.status());
    });
}

/// Seen in other libraries: the client queued what it could not send, and sent all of it after it had reconnected.
#[test]
fn nothing_that_was_given_up_is_sent_when_the_server_is_back() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let elector =
        expiring(&proxy.url(), &unique_group("queue"), 400 * MS).wait(20 * MS).start().expect("good options");
    let old = leads(&elector).token();
    proxy.refuse(true);
    proxy.reset_all();
    let before = elector.status().counters.attempts;
    attempts(&elector, 10);
    let mut monitor = server.monitor(CAP);
    proxy.refuse(false);
    // Its commands until one of a new term. An acquire has the number of the attempt; the others have a token.
    loop {
        let line = monitor.next().expect("a renewal comes");
        let words: Vec<_> = line.split("\" \"").map(|word| word.trim_end_matches('"')).collect();
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        match (line.contains("] \"EVAL"), words.len()) {
            (true, 20) => assert!(number(8) >= before + 10, "attempt {} had been given up", words[8]),
            (true, 8..) => return assert!(number(6) > old, "{:?} had been given up", &words[5..]),
            _ => {}
        }
    }
}

/// Seen in other libraries: a request without an answer took all the time until the deadline.
#[test]
fn a_connection_that_stalls_leaves_time_for_a_renewal_over_a_new_one() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    // A renewal may take a sixth of the ttl, and 4.5 s remain until the deadline when it is due.
    let elector = builder(&proxy.url(), &unique_group("stalls"))
        .ttl(10_000 * MS)
        .renew_error(RenewErrorPolicy::Retry)
        .start()
        .expect("good options");
    let (events, leadership) = (elector.events(), leads(&elector));
    expect_listeners(&mut server.admin(), elector.key(), 1);
    let renewals = elector.status().counters.renewals;
    let connections = proxy.traffic().connections;
    proxy.hold();
    // The connection for release notifications is not replaced, because no reply is expected on it.
    eventually(CAP, || match proxy.traffic().connections {
        now if now > connections => Ok(()),
        now => Err(now),
    });
    proxy.pass();
    eventually(CAP, || match elector.status().counters.renewals {
        now if now > renewals => Ok(()),
        now => Err(now),
    });
    assert!(leadership.is_valid());
    elector.stop().expect("released");
    let errors: Vec<_> = events.iter().filter(|event| matches!(event, Event::Error(_))).collect();
    assert!(errors.is_empty(), "{errors:?}");
}

/// The processor time that this process has used, in hundredths of a second.
fn cpu_ticks() -> u64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process::id())).expect("this process lives");
    // The name before the other fields may contain spaces. The two fields are the 14th and the 15th.
    let fields = stat.rsplit_once(')').expect("a name in parentheses").1;
    fields.split_whitespace().skip(11).take(2).map(|field| field.parse::<u64>().expect("a number")).sum()
}

/// Seen in other libraries: a connection that never recovered, or an error path without a pause, caused a hot loop.
#[test]
#[cfg(target_os = "linux")]
fn no_failure_makes_a_hot_loop_and_each_is_recovered_from() {
    in_own_process(|| {
        const WAIT: Duration = Duration::from_millis(200);

        type Step = fn(&mut Admin, &Proxy, &str);
        let faults: [(&str, Step, Step); 6] = [
            ("refused", |_, proxy, _| proxy.refuse(true), |_, proxy, _| proxy.refuse(false)),
            (
                "a key of the wrong type",
                |admin, _, key| _ = admin.command(&["RPUSH", key, "x"]),
                |admin, _, key| _ = admin.command(&["DEL", key]),
            ),
            (
                "a right is missing",
                |admin, _, _| _ = admin.command(&["ACL", "SETUSER", "default", "-@scripting"]),
                |admin, _, _| _ = admin.command(&["ACL", "SETUSER", "default", "+@all"]),
            ),
            (
                "a wrong password",
                |admin, _, _| _ = admin.command(&["CONFIG", "SET", "requirepass", "secret"]),
                |admin, _, _| _ = admin.command(&["CONFIG", "SET", "requirepass", ""]),
            ),
            (
                "too many clients",
                |admin, _, _| _ = admin.command(&["CONFIG", "SET", "maxclients", "1"]),
                |admin, _, _| _ = admin.command(&["CONFIG", "SET", "maxclients", "100"]),
            ),
            ("a black hole", |_, proxy, _| proxy.hold(), |_, proxy, _| proxy.pass()),
        ];
        let scenes: Vec<_> = faults
            .iter()
            .map(|(name, begin, end)| {
                let server = Server::start();
                let (mut admin, proxy) = (server.admin(), Proxy::to(&server));
                let build = |group| builder(&proxy.url(), group).ttl(1000 * MS).wait(WAIT);
                let group = unique_group("hot-loop");
                let key = key_of(&group);
                begin(&mut admin, &proxy, &key);
                let elector = build(&group).start().expect("good options");
                (name, end, server, admin, proxy, key, elector)
            })
            .collect();
        for (name, .., elector) in &scenes {
            wait_for_errors(elector, 2);
            assert!(!elector.is_leader(), "{name}");
        }
        let counts = || -> Vec<_> {
            let count = |(.., proxy, _, elector): &(_, _, Server, Admin, Proxy, String, Elector)| {
                (elector.status().counters.attempts, proxy.traffic().connections)
            };
            scenes.iter().map(count).collect()
        };
        let (from, before, ticks) = (Instant::now(), counts(), cpu_ticks());
        for ((.., elector), (attempts, _)) in scenes.iter().zip(&before) {
            wait_until(|| elector.status().counters.attempts >= attempts + rounds(8, 3));
        }
        let (after, ticks, took) = (counts(), cpu_ticks() - ticks, from.elapsed());
        // Full jitter halves the average pause, and some pauses are very short.
        let most = (took.as_millis() / WAIT.as_millis()) as u64 * 4 + 10;
        for ((before, after), (name, ..)) in before.iter().zip(&after).zip(&scenes) {
            let attempts = after.0 - before.0;
            assert!(attempts <= most, "{name}: {attempts} attempts in {took:?}");
            // The connection for release notifications is retried separately.
            let connections = after.1 - before.1;
            assert!(connections <= 2 * most, "{name}: {connections} connections in {took:?}");
        }
        // The total of all six electors and their proxies. A loop without a pause would use a whole core.
        assert!(
            ticks * 10 < took.as_millis() as u64 / 4,
            "{ticks} hundredths of a second of the processor in {took:?}"
        );
        for (name, end, _server, mut admin, proxy, key, elector) in scenes {
            end(&mut admin, &proxy, &key);
            let led = elector.wait_for_leadership(CAP);
            led.unwrap_or_else(|error| panic!("{name}: {}", error));
        }
    });
}

/// A server that saves to a directory that can be deleted.
fn server_with_directory() -> (Server, TempDir) {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let server = Server::with(&["--dir", dir.path().to_str().expect("a path in ASCII")]);
    (server, dir)
}

/// A temporary fault of a server.
struct Fault {
    name: &'static str,
    /// The code of the errors with which the server answers meanwhile.
    code: &'static str,
    kind: ErrorKind,
    begin: fn(&Server, &Path),
    end: fn(&Server),
}

const FAULTS: &[Fault] = &[
    Fault {
        name: "a script that does not end",
        code: "BUSY",
        kind: ErrorKind::Transient,
        begin: keep_busy,
        end: kill_script,
    },
    Fault {
        name: "too few replicas",
        code: "NOREPLICAS",
        kind: ErrorKind::Transient,
        begin: |server, _| config(server, "min-replicas-to-write", "1"),
        end: |server| config(server, "min-replicas-to-write", "0"),
    },
    Fault {
        name: "a disk that cannot be written",
        code: "MISCONF",
        kind: ErrorKind::Transient,
        begin: fail_to_save,
        end: |server| config(server, "stop-writes-on-bgsave-error", "no"),
    },
    Fault {
        name: "a replica",
        code: "READONLY",
        kind: ErrorKind::WrongNode,
        begin: |server, _| _ = server.command(&["REPLICAOF", "127.0.0.1", "1"]),
        end: |server| _ = server.command(&["REPLICAOF", "NO", "ONE"]),
    },
    Fault {
        name: "a replica without its primary",
        code: "MASTERDOWN",
        kind: ErrorKind::WrongNode,
        begin: |server, _| {
            config(server, "replica-serve-stale-data", "no");
            server.command(&["REPLICAOF", "127.0.0.1", "1"]);
        },
        end: |server| _ = server.command(&["REPLICAOF", "NO", "ONE"]),
    },
];

fn config(server: &Server, name: &str, value: &str) {
    assert_eq!(server.command(&["CONFIG", "SET", name, value]).text(), "OK");
}

/// Runs an endless script, and waits until the server answers others with BUSY.
fn keep_busy(server: &Server, _: &Path) {
    config(server, "lua-time-limit", "20");
    let mut admin = server.admin_within(CAP);
    // Nobody reads its reply. When the connection ends, the script goes on.
    admin.send(&["EVAL", "while true do end", "0"]).expect("sent");
    let mut other = server.admin_within(CAP);
    eventually(CAP, || match other.command(&["PING"]) {
        Reply::Error(error) if error.starts_with("BUSY") => Ok(()),
        reply => Err(reply),
    });
}

fn kill_script(server: &Server) {
    let mut admin = server.admin_within(CAP);
    assert_eq!(admin.command(&["SCRIPT", "KILL"]).text(), "OK");
    // The script ends a moment later.
    eventually(CAP, || match admin.command(&["PING"]) {
        Reply::Text(_) => Ok(()),
        reply => Err(reply),
    });
}

/// Deletes the directory to which the server saves.
fn fail_to_save(server: &Server, dir: &Path) {
    let mut admin = server.admin();
    fs::remove_dir_all(dir).expect("a directory of the test's");
    config(server, "save", "3600 1");
    admin.command(&["BGSAVE"]);
    eventually(CAP, || match admin.command(&["SET", "any", "thing"]) {
        Reply::Error(error) if error.starts_with("MISCONF") => Ok(()),
        reply => Err(reply),
    });
}

/// Seen in other libraries: a temporary fault was reported as fatal, and afterwards only one instance could lead.
#[test]
fn a_fault_that_passes_before_the_deadline_costs_a_leader_that_retries_nothing() {
    side_by_side(FAULTS, |fault| {
        let (server, dir) = server_with_directory();
        // Without a subscription no renewal is early.
        server.command(&["ACL", "SETUSER", "default", "-subscribe"]);
        let proxy = Proxy::to(&server);
        // When a renewal is due, 3.6 s remain until the deadline.
        let elector = long_lease(&proxy.url(), &unique_group("passes")).ttl(8000 * MS);
        let elector = elector.renew_error(RenewErrorPolicy::Retry).start().expect("good options");
        let leadership = leads(&elector);
        wait_for_errors(&elector, 1);
        proxy.hold_requests();
        proxy.wait_for_held_script();
        (fault.begin)(&server, dir.path());
        let (renewals, replies) = (elector.status().counters.renewals, proxy.traffic().to_client.chunks);
        proxy.pass();
        // The renewal and its first retry are refused.
        wait_until(|| proxy.traffic().to_client.chunks >= replies + 2);
        assert_eq!(elector.status().counters.renewals, renewals, "{}: renewed during the fault", fault.name);
        (fault.end)(&server);
        wait_until(|| elector.status().counters.renewals > renewals);
        assert!(leadership.is_valid(), "{}: {:?}", fault.name, elector.status());
        elector.stop().expect("released");
        for error in elector.on_error().try_iter() {
            assert_eq!(error.operation(), Some(Operation::Subscribe), "{}: {error}", fault.name);
        }
    });
}

/// The same with a fault that lasts longer than the lease.
#[test]
fn a_fault_that_outlasts_the_lease_ends_the_term_and_another_follows_once_it_has_passed() {
    side_by_side(FAULTS, |fault| {
        let (server, dir) = server_with_directory();
        let elector = expiring(&server.url(), &unique_group("outlasts"), 400 * MS);
        let elector = elector.renew_error(RenewErrorPolicy::Retry).start().expect("good options");
        let events = elector.events();
        let token = next(&events, "promoted", promoted);
        (fault.begin)(&server, dir.path());
        let demoted = next(&events, "demoted", demotion);
        assert_eq!(demoted, (token, Reason::Expired), "{}: the lease expired and was not lost", fault.name);
        // It keeps trying, and reports the reason each time.
        for _ in 0..4 {
            next(&events, fault.code, |event| {
                let Event::Error(error) = event else { return None };
                let chain = error.to_string();
                // A server that has just become busy does not answer at all.
                assert!([ErrorKind::Transient, fault.kind].contains(&error.kind()), "{chain}");
                let is_named = chain.contains(fault.code) || chain.contains("is a replica");
                (is_named && error.operation() != Some(Operation::Subscribe)).then_some(())
            });
        }
        (fault.end)(&server);
        assert!(leads(&elector).token() > token, "{}", fault.name);
    });
}

/// Seen in other libraries: a server that is loading its data does answer, but with LOADING.
#[test]
fn a_server_that_loads_its_data_is_waited_for_and_gives_the_lease_back() {
    let mut server = Server::with(&["--key-load-delay", "10000", "--rdbcompression", "no"]);
    let elector = builder(&server.url(), &unique_group("loads"))
        .ttl(12_000 * MS)
        .wait(300 * MS)
        .renew_error(RenewErrorPolicy::Retry)
        .start()
        .expect("good options");
    let leadership = leads(&elector);
    let follower = builder(&server.url(), elector.group()).wait(300 * MS).start().expect("good options");
    // Loading takes two seconds, and the server looks for clients after each 2 MB.
    let fill = "local value = string.rep('x', 100000)
        for n = 1, 200 do redis.call('SET', 'key' .. n, value) end
        return redis.call('DBSIZE')";
    assert_eq!(server.command(&["EVAL", fill, "0"]).int(), 202);
    // The harness disables saving, so do it here.
    assert_eq!(server.command(&["SAVE"]).text(), "OK");
    let events = follower.events();
    // Returns when everything has been loaded.
    server.restart();
    let loading = next(&events, "with LOADING", |event| match event {
        Event::Error(error) if error.to_string().contains("LOADING") => Some(error.clone()),
        _ => None,
    });
    assert_eq!(loading.kind(), ErrorKind::Transient, "{}", loading);
    // The leader renews as soon as it has a new connection for release notifications.
    let renewals = elector.status().counters.renewals;
    eventually(CAP, || match elector.status().counters.renewals {
        now if now > renewals => Ok(()),
        now => Err(now),
    });
    assert!(leadership.is_valid() && elector.on_demote().is_empty());
    let error = elector.on_error().try_iter().find(|it| it.operation() != Some(Operation::Subscribe));
    assert!(error.is_none(), "{error:?}");
}

/// Seen in other libraries: the client needed a command that the server did not have yet, or that its operator had
/// disabled.
#[test]
fn an_election_needs_none_of_the_commands_that_some_servers_lack() {
    // Servers before Redis 6 have no HELLO, and managed ones no ROLE. Without SUBSCRIBE and PUBLISH there are only no
    // release notifications.
    let common = [
        "CLIENT", "CONFIG", "SCRIPT", "EVALSHA", "INFO", "WAIT", "COMMAND", "MONITOR", "KEYS", "SELECT",
        "MULTI", "WATCH", "PING",
    ];
    let without = |more: &[&'static str]| [&common[..], more].concat();
    let servers = [
        (without(&[]), true),
        (without(&["HELLO"]), true),
        (without(&["HELLO", "ROLE", "AUTH"]), true),
        (without(&["HELLO", "ROLE", "SUBSCRIBE", "PUBLISH"]), false),
    ];
    side_by_side(servers, |(lacks, notifies)| {
        let args: Vec<_> = lacks.iter().flat_map(|command| ["--rename-command", command, ""]).collect();
        let server = Server::with(&args);
        let group = unique_group("lacks");
        let ttl = if notifies { LONG } else { SAFE_TTL };
        let wait = if notifies { LONG } else { 50 * MS };
        let start = || builder(&server.url(), &group).ttl(ttl).wait(wait).start().expect("good options");
        let leader = start();
        let first = leads(&leader);
        let follower = start();
        follows(&follower);
        if notifies {
            // Only a release notification makes the follower lead within the cap, so it must be subscribed.
            expect_listeners(&mut server.admin(), leader.key(), 2);
        } else {
            renews(&leader, 1);
        }
        leader.stop().expect("released");
        let second = leads(&follower);
        assert!(second.token() > first.token(), "{lacks:?}");
        let store = RedisStore::open(&server.url()).expect("a good url");
        let seen = inspect(&store, &group).expect("the server answers").leader.expect("somebody leads");
        assert_eq!((seen.id.as_str(), seen.token), (follower.id(), Some(second.token())));
        follower.stop().expect("released");
    });
}

/// Seen in other libraries: if the server lacked a feature, the error did not name it.
#[test]
fn a_server_without_scripts_is_told_by_name() {
    let server = Server::with(&["--rename-command", "EVAL", ""]);
    let elector = builder(&server.url(), &unique_group("no-eval")).start().expect("good options");
    let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
    let chain = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Permanent, "{chain}");
    assert!(chain.contains("unknown command") && chain.contains("EVAL"), "{chain}");
}

#[test]
fn a_lease_without_expiry_is_a_configuration_error_that_names_key_and_holder() {
    let server = Server::start();
    let group = unique_group("unending");
    let (key, wait) = (key_of(&group), 100 * MS);
    let mut admin = server.admin();
    admin.command(&["SET", &key, "forever"]);
    let started = Instant::now();
    let elector = builder(&server.url(), &group).wait(wait).start().expect("good options");
    expect_configuration_errors(&elector, started, wait, 1..=3, &["held by forever without an expiry"]);
    expect_configuration_errors(&elector, started, wait, 4..=5, &[&key]);
    let sent = admin.scripts();
    let most = (started.elapsed().as_millis() / wait.as_millis()) as u32 + 2;
    assert!(sent <= most.into(), "{sent} scripts in {:?}: a hot loop", started.elapsed());
    assert!(!elector.is_leader());
    assert_eq!(admin.command(&["GET", &key]).text(), "forever");
    assert_eq!(admin.command(&["PTTL", &key]).int(), -1);
    admin.command(&["DEL", &key]);
    elector.wait_for_leadership(CAP).expect("leads once the key is gone");
}

#[test]
fn a_term_key_of_the_wrong_type_is_a_configuration_error_and_starves_nobody() {
    let server = Server::start();
    let group = unique_group("wrong-type");
    let (key, wait) = (key_of(&group), 100 * MS);
    let mut admin = server.admin();
    admin.command(&["SET", &term_of(&key), "not a hash"]);
    let started = Instant::now();
    let elector = builder(&server.url(), &group).wait(wait).start().expect("good options");
    expect_configuration_errors(&elector, started, wait, 1..=5, &["WRONGTYPE"]);
    assert_eq!(admin.command(&["EXISTS", &key]).int(), 0, "a lease was left behind");
    others_elect(&elector, || server.admin());
    // Four commands of the Go instances are counted as well, and one of ours may be on its way.
    let sent = admin.scripts();
    let most = (started.elapsed().as_millis() / wait.as_millis()) as u32 + 6;
    assert!(sent <= most.into(), "{sent} scripts in {:?}: a hot loop", started.elapsed());
    expect_configuration_errors(&elector, started, wait, 6..=7, &["WRONGTYPE"]);
    assert_eq!(admin.command(&["EXISTS", &key]).int(), 0, "a lease was left behind");
    assert_eq!(admin.command(&["GET", &term_of(&key)]).text(), "not a hash");
    admin.command(&["DEL", &term_of(&key)]);
    elector.wait_for_leadership(CAP).expect("leads once the key is gone");
}

#[test]
fn connections_that_are_killed_while_idle_cost_nothing() {
    let server = Server::start();
    let mut admin = server.admin();
    let group = unique_group("killed-idle");
    // If the early renewal fails, the next one comes only after the cap.
    let start = || long_lease(&server.url(), &group).ttl(10 * LONG).jitter(Duration::ZERO).start();
    let leader = start().expect("good options");
    let leadership = leads(&leader);
    let follower = start().expect("good options");
    expect_listeners(&mut admin, leader.key(), 2);
    settles(&mut admin, &follower);
    let before = follower.status().counters.attempts;
    assert_eq!(admin.command(&["CLIENT", "KILL", "TYPE", "normal"]).int(), 2);
    // The follower makes an attempt when it has subscribed again.
    prompt_renewal(&mut admin, leader.key(), 2);
    wait_until(|| leader.status().counters.renewals > 0 && follower.status().counters.attempts > before);
    follower.current_leader().expect("the server answers");
    assert!(leadership.is_valid());
    assert_eq!([leader, follower].map(|elector| elector.status().counters.errors), [0, 0]);
}
