//! Users with few rights, passwords that change, and functions for credentials.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use harness::cluster::join;
use harness::electors::{
    MS, SAFE_TTL, builder, demotion, expect_configuration_errors, expect_listeners, expiring, follows,
    holder, leads, long_lease, next, patient, renews, renews_now, side_by_side,
};
use harness::warnings::warnings;
use harness::{Admin, CAP, Server, eventually, in_own_process, unique_group, wait_until};
use taskrunner::election::{
    Credentials, Elector, Error, ErrorKind, Event, Operation, Reason, RedisStore, RenewErrorPolicy, Strict,
    inspect,
};
use taskrunner::runner::{Client, Context, Task, TaskRunner};

pub(crate) const OF_STRICT: [&str; 2] = ["+info", "+wait"];

pub(crate) const OF_CLUSTER: [&str; 1] = ["+asking"];

pub(crate) const OF_SENTINEL: [&str; 4] =
    ["-@all", "+sentinel|get-master-addr-by-name", "+sentinel|master", "+sentinel|replicas"];

/// The rights that a user needs, as the guide documents them.
const KEYS: [&str; 2] = ["~taskrunner:leader:*", "~{taskrunner:leader:*"];

const CHANNELS: [&str; 2] = ["resetchannels", "&taskrunner:leader:*"];

const IN_SCRIPTS: [&str; 9] =
    ["+get", "+set", "+del", "+pttl", "+pexpire", "+hset", "+hdel", "+hmget", "+time"];

const COMMANDS: [&str; 3] = ["+eval", "+publish", "+subscribe"];

const ALL_COMMANDS: [&str; 6] = [
    ">pass",
    "~taskrunner:leader:*",
    "~{taskrunner:leader:*",
    "resetchannels",
    "&taskrunner:leader:*",
    "+@all",
];

pub(crate) fn rights() -> Vec<&'static str> {
    [&KEYS[..], &CHANNELS, &["-@all"], &COMMANDS, &IN_SCRIPTS].concat()
}

#[test]
fn the_documentation_names_the_rights_that_are_tested() {
    // A table's cell has to escape a `|`.
    let text = include_str!("../../../src/guide/redis.md").replace(r"\|", "|");
    for right in rights().into_iter().chain(OF_STRICT).chain(OF_CLUSTER).chain(OF_SENTINEL) {
        assert!(text.contains(right), "{right}");
    }
}

/// Creates a user with exactly these rights. The password is the same as the name.
pub(crate) fn set_user(server: &Server, user: &str, rights: &[&str]) {
    server.command(&["ACL", "DELUSER", user]);
    let password = format!(">{user}");
    let rights = Vec::from_iter(rights.iter().map(|rule| harness::prefix::acl(rule)));
    let mut command = vec!["ACL", "SETUSER", user, "on", &password];
    command.extend(rights.iter().map(String::as_str));
    assert_eq!(server.command(&command).text(), "OK");
}

/// Skips the panic hook, which can take seconds over its first backtrace.
fn panic_at_once() -> ! {
    std::panic::resume_unwind(Box::new("the vault is broken"))
}

fn url(server: &Server, user: &str) -> String {
    server.url().replace("redis://", &format!("redis://{user}:{user}@"))
}

#[test]
fn an_election_works_with_exactly_the_rights_that_are_documented() {
    let server = Server::start();
    set_user(&server, "svc", &rights());
    let (group, url) = (unique_group("rights"), url(&server, "svc"));
    let start = || long_lease(&url, &group).start().expect("good options");
    let first = start();
    let before = leads(&first).token();
    let mut admin = server.admin();
    renews_now(&mut admin, &first);
    // Only a release notification makes the second one lead in time.
    let second = start();
    follows(&second);
    expect_listeners(&mut admin, first.key(), 2);
    first.stop().expect("released");
    assert!(leads(&second).token() > before);
    let store = RedisStore::open(&url).expect("a good url");
    assert_eq!(inspect(&store, &group).expect("it may look").leader.expect("one leads").id, second.id());
    second.stop().expect("released");
    // The same after a crash, when the lease expires by itself.
    admin.command(&["SET", second.key(), "foreign", "PX", "300"]);
    let third = start();
    leads(&third);
    for elector in [&first, &second, &third] {
        let errors: Vec<_> = elector.on_error().try_iter().map(|error| error.to_string()).collect();
        assert!(errors.is_empty(), "{errors:?}");
    }
}

#[test]
fn a_wrong_password_ends_a_wait_without_a_timeout_and_the_instance_leads_once_it_is_right() {
    let server = Server::start();
    let elector = builder(&url(&server, "late"), &unique_group("late")).wait(100 * MS).start();
    let elector = elector.expect("good options");
    let error = elector.wait_for_leadership(None).expect_err("nobody knows this user");
    assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
    assert!(error.to_string().contains("WRONGPASS"), "{error}");
    set_user(&server, "late", &rights());
    leads(&elector);
    elector.stop().expect("released");
}

/// Checks that permanent errors name the missing right, again and again.
#[track_caller]
pub(crate) fn expect_named(elector: &Elector, right: &str, names: &[&str], operation: Option<Operation>) {
    let (errors, from) = (elector.on_error(), Instant::now());
    let next = || errors.recv_deadline(from + CAP).unwrap_or_else(|_| panic!("{right}: no such error"));
    let received = std::iter::repeat_with(next);
    // A stall or a closed connection can cause transient errors in between.
    let fits = |error: &Error| {
        error.kind() != ErrorKind::Transient && (operation.is_none() || error.operation() == operation)
    };
    for error in received.filter(fits).take(3) {
        let chain = error.to_string();
        assert_eq!(error.kind(), ErrorKind::Permanent, "{right}: {chain}");
        assert!(names.iter().any(|name| chain.contains(name)), "{chain:?} does not name {right}");
    }
}

#[test]
fn a_database_and_strict_need_the_rights_that_are_documented_for_them() {
    let server = Server::start();
    set_user(&server, "all", &[&rights()[..], &OF_STRICT, &["+select"]].concat());
    let group = unique_group("more");
    let elector = builder(&format!("{}&db=3", url(&server, "all")), &group);
    let ttl = 500 * MS;
    let strict = |replicas| Strict::replicas(replicas).longest_ttl(ttl);
    let elector = patient(elector).ttl(ttl).wait(100 * MS).strict(strict(0)).start().expect("good options");
    leads(&elector);
    elector.stop().expect("released");
    let strict = |replicas| Strict::replicas(replicas).longest_ttl(SAFE_TTL);
    for (right, replicas, database) in [("select", 0, "&db=3"), ("info", 0, ""), ("wait", 1, "")] {
        let user = format!("no-{right}");
        let held = [&rights()[..], &OF_STRICT, &["+select"]].concat();
        set_user(&server, &user, &[&held[..], &[&format!("-{right}")]].concat());
        let url = format!("{}{database}", url(&server, &user));
        let elector =
            builder(&url, &unique_group(right)).ttl(SAFE_TTL).wait(100 * MS).strict(strict(replicas));
        let elector = elector.start().expect("good options");
        expect_named(&elector, right, &[right, &right.to_uppercase()], None);
        assert!(!elector.is_leader(), "without {right}");
    }
}

fn without(right: &str) -> Vec<&'static str> {
    rights().into_iter().filter(|other| *other != right).collect()
}

/// A name for a user without this right that needs no encoding in a URL.
fn user_without(right: &str) -> String {
    right
        .chars()
        .map(|c| {
            if c.is_alphanumeric() {
                c
            } else if c == '{' {
                'b'
            } else {
                'x'
            }
        })
        .collect()
}

#[test]
fn each_right_that_is_missing_is_named_and_leaves_the_lease_to_those_who_have_it() {
    let server = Server::start();
    thread::scope(|scope| {
        for right in [&KEYS[..], &["+eval"], &IN_SCRIPTS].concat() {
            let server = &server;
            scope.spawn(move || {
                let (user, group) = (user_without(right), unique_group("missing"));
                set_user(server, &user, &without(right));
                let limited = builder(&url(server, &user), &group).ttl(SAFE_TTL).wait(100 * MS).start();
                let limited = limited.expect("good options");
                let name = right.trim_start_matches('+');
                expect_named(&limited, right, &[name], Some(Operation::Acquire));
                let lease = server.command(&["EXISTS", limited.key()]);
                assert_eq!(lease.int(), 0, "a lease was left behind without {right}");
                let other = expiring(&server.url(), &group, 300 * MS).start().expect("good options");
                leads(&other);
                renews(&other, 1);
                assert_eq!(limited.status().counters.promotions, 0, "without {right}");
            });
        }
    });
}

/// Redis 7.2 and later name the user in a refusal.
#[test]
fn the_name_of_a_user_does_not_change_what_a_refusal_means() {
    let server = Server::start();
    for right in ["+eval", "+hmget"] {
        let errors = ["plain", "keycloak", "channels", "READONLY", "OOM"].map(|user| {
            set_user(&server, user, &[&without(right)[..], &["allkeys"]].concat());
            let elector = builder(&url(&server, user), "g").wait(100 * MS).start().expect("good options");
            let errors = elector.on_error();
            let mut errors = std::iter::repeat_with(|| errors.recv_timeout(CAP).expect("it is refused"));
            let error = errors.find(|error| error.to_string().contains(&right[1..])).expect("it never ends");
            (error.kind(), error.to_string().replace(&format!("User {user} "), "User "))
        });
        assert!(errors.iter().all(|error| *error == errors[0]), "{errors:#?}");
    }
}

#[test]
fn a_missing_right_for_wakes_is_named_and_costs_no_more_than_time() {
    let server = Server::start();
    for (right, names) in [("+subscribe", "subscribe"), (CHANNELS[1], CHANNELS[1])] {
        let user = user_without(right);
        set_user(&server, &user, &without(right));
        let elector = builder(&url(&server, &user), &unique_group("no-channel")).wait(100 * MS).start();
        let elector = elector.expect("good options");
        leads(&elector);
        let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
        let chain = error.to_string();
        assert_eq!(
            (error.kind(), error.operation()),
            (ErrorKind::Permanent, Some(Operation::Subscribe)),
            "{chain}"
        );
        assert!(chain.contains(names), "{chain}");
        elector.stop().expect("released");
    }
}

/// Only a warning reports this, because the release itself has succeeded.
#[test]
fn a_release_without_the_right_to_publish_is_logged_once_for_each_group() {
    in_own_process(|| {
        let (log, server) = (warnings(), Server::start());
        set_user(&server, "mute", &without("+publish"));
        for (group, warnings_so_far) in [("first", 1), ("first", 1), ("second", 2)] {
            let elector = builder(&url(&server, "mute"), group).start().expect("good options");
            leads(&elector);
            elector.stop().expect("released");
            assert_eq!(server.command(&["EXISTS", elector.key()]).int(), 0);
            assert_eq!(log.with("PUBLISH failed").len(), warnings_so_far, "{group}");
        }
    });
}

/// Two never lead at once, and the lease goes to the one that has the rights.
#[test]
fn whichever_right_is_taken_from_a_leader_another_one_leads_after_it() {
    let server = Server::start();
    thread::scope(|scope| {
        for right in [&KEYS[..], &["+eval"], &IN_SCRIPTS].concat() {
            let server = &server;
            scope.spawn(move || {
                let (user, group) = (user_without(right), unique_group("taken"));
                set_user(server, &user, &rights());
                let limited = expiring(&url(server, &user), &group, 600 * MS).start();
                let limited = limited.expect("good options");
                let before = leads(&limited).token();

                let demotions = limited.on_demote();
                set_user(server, &user, &without(right));
                if ["+set", "+hset", "+time", "+del"].contains(&right) {
                    // Renewals do not need this right, so end the term. The release may fail.
                    limited.stop().ok();
                }
                let other = long_lease(&server.url(), &group).wait(100 * MS).start().expect("good options");
                demotions.recv_timeout(CAP).expect("the term ends");
                let after = leads(&other).token();
                assert!(!limited.is_leader() && after > before, "{right}: there are two");
            });
        }
    });
}

/// A password that a test changes, and a function that knows it.
#[derive(Clone)]
struct Vault(Arc<Mutex<String>>);

impl Vault {
    fn give(&self) -> io::Result<Credentials> {
        Ok(Credentials::new(Some("svc"), &self.0.lock().expect("no panic")))
    }
}

/// Changes the password, and disconnects the clients that logged in with the old one.
fn rotate(server: &Server, password: &str) {
    let password = format!(">{password}");
    assert_eq!(server.command(&["ACL", "SETUSER", "svc", "resetpass", &password]).text(), "OK");
    server.command(&["CLIENT", "KILL", "USER", "svc"]);
}

#[test]
fn a_password_that_changes_mid_term_costs_nothing_where_a_function_knows_the_new_one() {
    let server = Server::start();
    set_user(&server, "svc", &rights());
    let vault = Vault(Arc::new(Mutex::new("svc".to_owned())));
    let (known, ttl) = (vault.clone(), 20_000 * MS);
    // The credentials in the URL are not used.
    let url = server.url().replace("redis://", "redis://nobody:nothing@");
    let store = RedisStore::open(&url).expect("a good url").with_credentials(move || known.give());
    let (group, retry) = (unique_group("rotated"), RenewErrorPolicy::Retry);
    let elector = Elector::builder(store, &group).ttl(ttl).renew_error(retry).start().expect("good options");
    for password in ["second-secret", "third-secret"] {
        // A leader renews at once when it is disconnected, but only once in a while in each term.
        elector.step_down(Duration::ZERO).expect("released");
        let leadership = leads(&elector);
        expect_listeners(&mut server.admin(), elector.key(), 1);
        let renewals = elector.status().counters.renewals;
        password.clone_into(&mut vault.0.lock().expect("no panic"));
        rotate(&server, password);
        wait_until(|| elector.status().counters.renewals > renewals);
        assert!(leadership.is_valid());
    }
    // An elector that does not learn the new password.
    let url = server.url().replace("redis://", "redis://svc:third-secret@");
    let old = expiring(&url, &unique_group("old-password"), 400 * MS).renew_error(retry);
    let old = old.start().expect("good options");
    leads(&old);
    rotate(&server, "fourth-secret");
    expect_named(&old, "the password", &["WRONGPASS"], None);
    let demotion = old.on_demote().recv_timeout(CAP).expect("the lease cannot be renewed");
    assert_eq!(demotion.reason, Reason::Expired);
    let shown = format!("{:?} {:?}", old.on_error().try_iter().collect::<Vec<_>>(), vault.give());
    assert!(!shown.contains("secret"), "{shown}");
}

/// A store that logs in as `old`, and a function that makes it log in as `new`.
fn changing_user(url: &str) -> (RedisStore, impl Fn() + use<>) {
    let user = Arc::new(Mutex::new("old"));
    let known = Arc::clone(&user);
    let store = RedisStore::open(url).expect("a good url").with_credentials(move || {
        let user = *known.lock().expect("no panic");
        Ok(Credentials::new(Some(user), user))
    });
    (store, move || *user.lock().expect("no panic") = "new")
}

/// Takes rights from the old user of an elector, a runner and a client. Returns once all of them work again.
fn work_as_the_new_user(url: &str, servers: &[&Server], change: &str) {
    for server in servers {
        for user in ["old", "new"] {
            set_user(server, user, &["allkeys", "allchannels", "+@all"]);
        }
    }
    let (store, change_user) = changing_user(url);
    let elector = Elector::builder(store.clone(), "g").ttl(4 * CAP).wait(100 * MS);
    let elector = patient(elector).start().expect("good options");
    let task = || Task::<u32>::new("note");
    let (sender, done) = crossbeam_channel::unbounded();
    let runner = TaskRunner::builder(store.clone(), "tasks").call_limit(CAP);
    let runner = runner.task(task(), move |_: &Context, number: u32| sender.send(number));
    let runner = runner.start().expect("good options");
    let client = Client::builder(store, "tasks").call_limit(CAP).connect().expect("good options");
    let works = |number: u32| {
        // A refused call is repeated, unless a script had begun.
        let dispatch = || task().dispatch_after(&client, &number, MS);
        match change {
            "reset" => drop(dispatch().expect("no call fails")),
            _ => drop(eventually(CAP, dispatch)),
        }
        while done.recv_timeout(CAP).expect("the task runs") != number {}
        let token = leads(&elector).token();
        eventually(CAP, || elector.step_down(Duration::ZERO));
        assert!(leads(&elector).token() > token);
    };
    works(1);

    change_user();
    for server in servers {
        assert_eq!(server.command(&["ACL", "SETUSER", "old", change]).text(), "OK");
    }
    works(2);
    let channel = format!("{}:wake", elector.key());
    let listeners = |server: &&Server| server.command(&["PUBSUB", "NUMSUB", &channel]).list()[1].int();
    wait_until(|| servers.iter().map(listeners).sum::<i64>() == 1);
    runner.stop(CAP).expect("it stops");
}

#[test]
fn a_new_user_takes_over_when_the_old_one_is_reset() {
    let server = Server::start();
    work_as_the_new_user(&server.url(), &[&server], "reset");
}

#[test]
fn a_new_user_takes_over_when_the_old_one_is_refused_within_scripts() {
    let server = Server::start();
    work_as_the_new_user(&server.url(), &[&server], "-time");
}

#[test]
fn a_new_user_takes_over_on_every_node_of_a_cluster() {
    let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    join(&nodes.each_ref().map(|node| (node, node.port())));
    work_as_the_new_user(&nodes[0].cluster_url(), &nodes.each_ref(), "reset");
}

#[test]
fn a_new_user_takes_over_behind_a_sentinel() {
    let primary = Server::start();
    let lines = format!("sentinel monitor m 127.0.0.1 {} 1\n", primary.port());
    let sentinel = Server::configured(&lines, &["--sentinel"]);
    work_as_the_new_user(
        &format!("redis-sentinel://{}/m?ephemeral=true", sentinel.address()),
        &[&primary],
        "reset",
    );
}

#[test]
fn a_missing_right_causes_no_storm_of_logins() {
    const CALLS: u64 = 100;
    let server = Server::start();
    for user in ["same", "0", "1"] {
        set_user(&server, user, &["allkeys", "+@all", "-xadd"]);
    }
    // One function always returns the same user, and the other never does so twice in a row.
    for users in [["same", "same"], ["0", "1"]] {
        let asked = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&asked);
        let store = RedisStore::open(&server.url()).expect("a good url").with_credentials(move || {
            let user = users[count.fetch_add(1, Ordering::SeqCst) % 2];
            Ok(Credentials::new(Some(user), user))
        });
        let client = Client::builder(store, "tasks").call_limit(CAP).connect().expect("good options");
        let is_refused = || Task::<()>::new("note").dispatch(&client, &()).is_err();
        assert!(is_refused());

        let logins = server.admin().calls("hello");
        assert!((0..CALLS).all(|_| is_refused()));
        let logins = server.admin().calls("hello") - logins;
        assert!(logins < if users[0] == users[1] { 1 } else { CALLS / 2 }, "{logins} logins");
        assert!((asked.load(Ordering::SeqCst) as u64) < CALLS / 2, "{asked:?}");
    }
}

#[test]
fn a_refusal_does_not_cost_the_old_user_its_connection_before_the_new_one_exists() {
    let server = Server::start();
    set_user(&server, "old", &["allkeys", "+@all", "-xadd"]);
    let (store, change_user) = changing_user(&server.url());
    let client = Client::builder(store, "tasks").call_limit(CAP).connect().expect("good options");
    let task = || Task::<()>::new("note");
    task().dispatch_after(&client, &(), CAP).expect("this needs no XADD");

    change_user();
    task().dispatch(&client, &()).expect_err("this does");
    task().dispatch_after(&client, &(), CAP).expect("the old user is still logged in");
}

#[test]
fn a_function_for_credentials_that_fails_panics_or_hangs_is_bounded_and_its_last_answer_used() {
    let server = Server::start();
    set_user(&server, "svc", &rights());
    let (hold, held) = crossbeam_channel::bounded::<()>(0);
    let (calls, running, most) =
        (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (called, ran, high) = (Arc::clone(&calls), Arc::clone(&running), Arc::clone(&most));
    let store = RedisStore::open(&server.url()).expect("a good url").with_credentials(move || {
        high.fetch_max(ran.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        let call = called.fetch_add(1, Ordering::SeqCst);
        let result = match call % 4 {
            // The first two calls are for the first two connections.
            _ if call < 2 => Ok(Credentials::new(Some("svc"), "svc")),
            1 => Err(io::Error::other("the vault is sealed")),
            2 => {
                ran.fetch_sub(1, Ordering::SeqCst);
                panic_at_once()
            }
            3 => {
                held.recv().ok();
                Err(io::Error::other("the vault was away"))
            }
            _ => Err(io::Error::other("the vault is empty")),
        };
        ran.fetch_sub(1, Ordering::SeqCst);
        result
    });
    let elector =
        Elector::builder(store, unique_group("vault")).ttl(SAFE_TTL).renew_error(RenewErrorPolicy::Retry);
    let elector = elector.start().expect("good options");
    let leadership = elector.wait_for_leadership(CAP).expect("leads");
    for _ in 0..4 {
        let before = calls.load(Ordering::SeqCst);
        server.command(&["CLIENT", "KILL", "USER", "svc"]);
        renews(&elector, 1);
        wait_until(|| calls.load(Ordering::SeqCst) > before || running.load(Ordering::SeqCst) == 1);
        assert!(leadership.is_valid(), "after {before} calls");
    }
    eventually(CAP, || match running.load(Ordering::SeqCst) {
        1 => Ok(()),
        running => {
            server.command(&["CLIENT", "KILL", "USER", "svc"]);
            Err(running)
        }
    });
    renews(&elector, 1);
    assert_eq!(most.load(Ordering::SeqCst), 1, "two calls at once");
    let stopped = elector.stop().expect_err("a call is running");
    assert_eq!(stopped.kind(), ErrorKind::Overrun, "{}", stopped);
    drop(hold);
    // The thread ends a moment after the function, and a repeated stop does not wait for it.
    eventually(CAP, || elector.stop());
    assert_eq!(running.load(Ordering::SeqCst), 0);
}

#[test]
fn a_function_for_credentials_that_starts_to_fail_is_logged_once() {
    in_own_process(|| {
        let log = warnings();
        let server = Server::start();
        set_user(&server, "svc", &rights());
        let vault = Arc::new(Mutex::new(Some("svc")));
        let known = Arc::clone(&vault);
        let store = RedisStore::open(&server.url()).expect("a good url").with_credentials(move || {
            let password = known.lock().expect("no panic").ok_or(io::Error::other("the vault is sealed"))?;
            Ok(Credentials::new(Some("svc"), password))
        });
        let elector = Elector::builder(store, "g").wait(100 * MS).start().expect("good options");
        leads(&elector);
        expect_listeners(&mut server.admin(), elector.key(), 1);

        *vault.lock().expect("no panic") = None;
        for _ in 0..2 {
            server.command(&["CLIENT", "KILL", "USER", "svc"]);
            expect_listeners(&mut server.admin(), elector.key(), 1);
        }
        wait_until(|| !log.with("the vault is sealed").is_empty());
        assert_eq!(log.with("the vault is sealed").len(), 1);
    });
}

#[test]
fn a_function_for_credentials_that_has_given_none_yet_is_an_error_that_may_pass() {
    let server = Server::start();
    let (hold, held) = crossbeam_channel::bounded::<()>(0);
    type Give = Box<dyn Fn() -> io::Result<Credentials> + Send + Sync>;
    let cases: [(&str, Give); 3] = [
        ("sealed", Box::new(|| Err(io::Error::other("the vault is sealed")))),
        ("panicked", Box::new(|| panic_at_once())),
        (
            "took longer",
            Box::new(move || {
                held.recv().ok();
                Err(io::Error::other("it was away"))
            }),
        ),
    ];
    for (part, give) in cases {
        let store = RedisStore::open(&server.url()).expect("a good url").with_credentials(give);
        let elector = Elector::builder(store, unique_group("none")).ttl(SAFE_TTL).wait(100 * MS).start();
        let elector = elector.expect("good options");
        let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
        let chain = error.to_string();
        assert_eq!(
            (error.kind(), error.operation()),
            (ErrorKind::Transient, Some(Operation::Connect)),
            "{chain}"
        );
        assert!(chain.contains("getting the credentials") && chain.contains(part), "{chain}");
    }
    // Lets the waiting thread end.
    drop(hold);
}

fn give_rights(server: &Server, rights: &[&str]) {
    let command = ["ACL", "SETUSER", "svc", "on"].iter().chain(rights).copied().collect::<Vec<_>>();
    assert_eq!(server.command(&command).text(), "OK");
}

fn svc_url(server: &Server) -> String {
    server.url().replace("redis://", "redis://svc:pass@")
}

/// Seen in other libraries: a right that was withdrawn during a term was mistaken for the loss of the lease.
#[test]
fn a_right_that_is_taken_away_and_given_back_in_time_costs_a_leader_that_retries_nothing() {
    side_by_side([true, false], |gives_back| {
        let server = Server::start();
        give_rights(&server, &ALL_COMMANDS);
        // Without a subscription no renewal is early.
        give_rights(&server, &["-subscribe"]);
        let ttl = if gives_back { 8000 * MS } else { SAFE_TTL };
        let elector = builder(&svc_url(&server), &unique_group("mid-term"))
            .ttl(ttl)
            .wait(200 * MS)
            .renew_error(RenewErrorPolicy::Retry)
            .start()
            .expect("good options");
        let (events, leadership) = (elector.events(), leads(&elector));
        give_rights(&server, &["-pexpire"]);
        let mut admin = server.admin();
        if gives_back {
            let (renewals, scripts) = (elector.status().counters.renewals, admin.scripts());
            // The renewal and its first retry are refused.
            wait_until(|| admin.scripts() >= scripts + 2);
            assert_eq!(elector.status().counters.renewals, renewals, "it was renewed without the right");
            give_rights(&server, &["+pexpire"]);
            eventually(CAP, || match elector.status().counters.renewals {
                now if now > renewals => Ok(()),
                now => Err(now),
            });
            assert!(leadership.is_valid());
            return;
        }
        let demoted = next(&events, "demoted", demotion);
        assert_eq!(demoted, (leadership.token(), Reason::Expired), "a missing right is no loss");
        let error = next(&events, "of the renewal", |event| match event {
            Event::Error(error) if error.operation() != Some(Operation::Subscribe) => Some(error.clone()),
            _ => None,
        });
        assert_eq!((error.kind(), error.operation()), (ErrorKind::Permanent, Some(Operation::Renew)));
        // It released the lease that it could not renew, so that others can acquire it.
        eventually(CAP, || holder(&mut admin, elector.key()).map_or(Ok(()), Err));
        give_rights(&server, &["+@all"]);
        assert!(leads(&elector).token() > leadership.token());
        elector.stop().expect("released");
    });
}

#[test]
fn user_and_password_of_a_url_are_percent_encoded() {
    let server = Server::with(&["--requirepass", "p@ss:w/r%d#?"]);
    let mut admin = server.admin();
    assert_eq!(admin.command(&["AUTH", "p@ss:w/r%d#?"]).text(), "OK");
    let rights = ["ACL", "SETUSER", "us/er@x:", "on", ">s&c=r+t %41", "~*", "&*", "+@all"];
    assert_eq!(admin.command(&rights).text(), "OK");
    let (port, socket) = (server.port(), server.socket());
    let socket = socket.display();
    for (url, user) in [
        (format!("redis://:p%40ss%3Aw%2Fr%25d%23%3F@127.0.0.1:{port}?ephemeral=true"), "default"),
        (
            format!("redis://us%2Fer%40x%3A:s%26c%3Dr%2Bt%20%2541@127.0.0.1:{port}/0?ephemeral=true"),
            "us/er@x:",
        ),
        (format!("unix://{socket}?pass=p%40ss%3Aw%2Fr%25d%23%3F&ephemeral=true"), "default"),
        (
            format!(
                "redis+unix://{socket}?user=us%2Fer%40x%3A&pass=s%26c%3Dr%2Bt%20%2541&db=5&ephemeral=true"
            ),
            "us/er@x:",
        ),
    ] {
        let elector = builder(&url, &unique_group("login")).start().expect("good options");
        elector.wait_for_leadership(CAP).unwrap_or_else(|error| panic!("{url}: {}", error));
        eventually(CAP, || match &admin.our_unsubscribed_clients()[..] {
            [client] if client.contains(&format!(" user={user} ")) => Ok(()),
            clients => Err(format!("{url}: {clients:?}")),
        });
        elector.stop().expect("released");
        eventually(CAP, || match admin.our_unsubscribed_clients() {
            clients if clients.is_empty() => Ok(()),
            clients => Err(clients),
        });
    }
    let wrong = format!("redis://us%2Fer%40x%3A:hunter2@127.0.0.1:{port}?ephemeral=true");
    let elector = builder(&wrong, &unique_group("login")).start().expect("good options");
    let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
    assert_eq!((error.kind(), error.operation()), (ErrorKind::Permanent, Some(Operation::Connect)));
    let shown = format!("{} {error:?} {elector:?}", error);
    assert!(shown.contains("WRONGPASS") && !shown.contains("hunter2"), "{shown}");
}

#[test]
#[ignore = "slow"]
fn a_password_changed_mid_term_ends_the_term_at_the_next_reconnect_and_not_before() {
    let server = Server::start();
    let mut admin = server.admin();
    let set_password = |admin: &mut Admin, password: &str| {
        let command =
            ["ACL", "SETUSER", "svc", "on", "resetpass", &format!(">{password}"), "~*", "&*", "+@all"];
        assert_eq!(admin.command(&command).text(), "OK");
    };
    set_password(&mut admin, "old-secret");
    let url = format!("redis://svc:old-secret@127.0.0.1:{}?ephemeral=true", server.port());
    let group = unique_group("password");
    let (ttl, wait) = (SAFE_TTL, 100 * MS);
    let elector = builder(&url, &group).ttl(ttl).wait(wait).start().expect("good options");
    let token = elector.wait_for_leadership(CAP).expect("leads").token();
    // The connection for release notifications may log in a moment after the leader was elected.
    eventually(CAP, || match admin.command(&["CLIENT", "LIST"]).text().matches(" user=svc ").count() {
        2 => Ok(()),
        connections => Err(connections),
    });
    set_password(&mut admin, "new-secret");
    renews(&elector, 1);
    assert_eq!(elector.leadership().map(|leadership| leadership.token()), Some(token));
    assert!(elector.on_error().is_empty());

    let killed = Instant::now();
    // The connection for operations, and the one for release notifications.
    assert_eq!(admin.command(&["CLIENT", "KILL", "USER", "svc"]).int(), 2);
    let demotion = elector.on_demote().recv_timeout(CAP).expect("demoted");
    assert_eq!((demotion.token, demotion.reason), (token, Reason::RenewError));
    // The errors of the renewal and of the release come at once; later ones are `wait` apart.
    expect_configuration_errors(&elector, killed, Duration::ZERO, 1..=2, &["WRONGPASS"]);
    expect_configuration_errors(&elector, killed, wait, 1..=4, &["WRONGPASS"]);
    assert!(!elector.is_leader());
    set_password(&mut admin, "old-secret");
    assert!(elector.wait_for_leadership(CAP).expect("leads again").token() > token);
    for error in elector.on_error().try_iter() {
        assert!(!error.to_string().contains("secret"), "{}", error.to_string());
    }
}
