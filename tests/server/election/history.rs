//! The record of terms and runs.

mod commands;

use std::time::{Duration, UNIX_EPOCH};

use harness::electors::{LONG, MS, key_of, leads, long_lease, renews_now, store_at, term_of};
use harness::{CAP, Cluster, Proxy, Server, eventually, prefix};
use taskrunner::election::{
    Elector, ErrorKind, Fence, GroupKind, LeaseStore, MemoryStore, PeriodicRun, Reason, RedisStore, RunLog,
    RunOutcome, Shards, TermEnd, group_status, groups, history, once_per,
};

use crate::connections::logins::{rights, set_user};

fn as_user(server: &Server, rights: &[&str]) -> RedisStore {
    set_user(server, "svc", rights);
    store_at(&server.url().replace("//", "//svc:svc@"))
}

fn leader(store: &(impl LeaseStore + Clone), group: &str) -> Elector {
    let elector =
        Elector::builder(store.clone(), group).name("web 1").ttl(LONG).start().expect("good options");
    leads(&elector);
    elector
}

fn ends(store: &impl LeaseStore) -> Vec<Option<TermEnd>> {
    history(store, "job").expect("readable").terms.iter().map(|term| term.end).collect()
}

fn outcomes(store: &impl LeaseStore) -> Vec<RunOutcome> {
    history(store, "job").expect("readable").runs.iter().map(|run| run.outcome).collect()
}

fn records_terms_and_runs(store: &(impl LeaseStore + Clone)) {
    let log = RunLog::open(store, "job").expect("a good name");
    let status = || log.status().expect("readable");
    assert!(!status().exists);
    let first = leader(store, "job");
    let term = leads(&first);
    assert_eq!(status().kind, Some(GroupKind::Election));
    let due = UNIX_EPOCH + Duration::from_micros(1_800_000_000_000_001);
    log.set_due(&term, None, Some(due)).expect("it leads");
    assert_eq!((status().kind, status().next_due), (Some(GroupKind::Job), Some(due)));

    log.start(&term, Some(due)).expect("it leads");
    let run = log.start(&term, Some(due)).expect("it can be repeated");
    assert_eq!((status().last_run.as_ref(), &*run.instance), (Some(&run), first.id()));
    log.finish(&run, RunOutcome::Failed, &"ü \n-".repeat(99)).expect("it leads");
    assert_eq!(status().last_run.expect("a run").detail, "ü \n-".repeat(50));
    assert_eq!((status().last_due, status().last_success), (None, None));

    let run = log.start(&term, Some(due)).expect("it leads");
    first.step_down(LONG).expect("released");
    log.complete(&run, RunOutcome::Succeeded, "", due).expect("no other term has begun");
    assert!(status().exists && status().leader_since.is_none() && status().has_succeeded_within(LONG));

    let second = leader(store, "job");
    let run = log.start(&leads(&second), None).expect("it leads");
    second.stop().expect("released");
    let _third = leader(store, "job");
    let stale = [
        log.finish(&run, RunOutcome::Succeeded, ""),
        log.set_due(&term, None, Some(due)),
        log.start(&term, None).map(drop),
    ];
    assert_eq!(stale.map(|it| it.expect_err("stale").kind()), [ErrorKind::NotLeading; 3]);
    assert_eq!((status().last_due, status().next_due), (Some(due), None));
    assert_eq!(outcomes(store), [RunOutcome::Abandoned, RunOutcome::Succeeded, RunOutcome::Failed]);
    let released = |reason| Some(TermEnd::Released(reason));
    assert_eq!(ends(store), [None, released(Reason::Stopped), released(Reason::SteppedDown)]);
    let terms = history(store, "job").expect("readable").terms;
    assert_eq!(status().leader_since, Some(terms[0].started_at));
    assert!((terms[1].started_at..=terms[0].started_at).contains(&terms[1].ended_at.expect("released")));
}

#[test]
fn terms_and_runs_are_recorded_under_the_minimal_acl_and_in_memory() {
    records_terms_and_runs(&as_user(&Server::start(), &rights()));
    records_terms_and_runs(&MemoryStore::new());
}

#[test]
fn records_listings_and_fences_work_on_a_cluster() {
    let cluster = Cluster::start();
    records_terms_and_runs(&store_at(&cluster.url()));
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "job"];
    let electors = names.map(|name| leader(&store_at(&cluster.url()), name));
    let nodes = names.map(|name| cluster.master_of(cluster.slot(&key_of(name))));
    assert!(nodes.iter().any(|node| *node != nodes[0]));
    let found = groups(&store_at(&cluster.url())).expect("readable");
    assert_eq!(found.iter().filter_map(|it| it.name.as_deref()).collect::<Vec<_>>(), names);

    let client =
        redis::Client::open(prefix::unrestricted(&cluster.node(nodes[0]).url())).expect("a good URL");
    let (fence, mut connection) =
        (Fence::by_lease(&leads(&electors[0])), client.get_connection().expect("it is up"));
    let mut write = |key: &str| fence.exec(&mut connection, &[key], redis::pipe().set(key, 1));
    write(&format!("{{{}}}:data", electors[0].key())).expect("the lease's slot");
    let error = write("data").expect_err("another slot");
    assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains("Fence::by_key"), "{error}");
}

fn lists_shards_once_and_leaders_with_metadata(store: &(impl LeaseStore + Clone)) {
    let shards = Shards::builder(store.clone(), "feeds", ["a", "b"]).start().expect("good options");
    eventually(CAP, || (shards.held().len() == 2).then_some(()).ok_or("not all are held"));
    let elector =
        Elector::builder(store.clone(), "api").metadata("port 80").ttl(LONG).start().expect("good options");
    leads(&elector);
    let found = groups(store).expect("readable");
    let rows: Vec<_> = found.iter().map(|it| it.name.as_deref().zip(it.kind)).collect();
    assert_eq!(rows, [Some(("api", GroupKind::Election)), Some(("feeds", GroupKind::Shards))]);
    assert_eq!(found[0].lease.leader.as_ref().and_then(|it| it.metadata.as_deref()), Some("port 80"));
    assert!(group_status(store, "feeds").expect("readable").exists);

    let _namesake = leader(store, "feeds");
    let found = groups(store).expect("readable");
    let rows: Vec<_> = found[1..].iter().map(|it| (it.kind, it.lease.leader.is_some())).collect();
    assert_eq!(rows, [(Some(GroupKind::Election), true), (Some(GroupKind::Shards), false)]);
}

#[test]
fn a_sharded_group_is_listed_once_and_a_leader_with_its_metadata() {
    lists_shards_once_and_leaders_with_metadata(&store_at(&Server::start().url()));
    lists_shards_once_and_leaders_with_metadata(&MemoryStore::new());
}

#[test]
#[ignore = "slow"]
fn the_record_keeps_fifty_terms_and_runs_and_the_last_success() {
    let server = Server::start();
    let store = store_at(&server.url());
    once_per(&store, "job", MS, |_| Ok(())).expect("it succeeds");
    let success = group_status(&store, "job").expect("readable").last_success.expect("recorded");
    let (mut tokens, mut sizes) = (Vec::new(), Vec::new());
    for _ in 0..55 {
        let failed = once_per(&store, "job", Duration::ZERO, |term| {
            tokens.insert(0, term.token());
            Err("no".into())
        });
        assert_eq!(failed.expect_err("it fails").kind(), ErrorKind::Failed);
        sizes.push(server.command(&["HLEN", &term_of(&key_of("job"))]).int());
    }
    let found = history(&store, "job").expect("readable");
    assert_eq!(found.terms.iter().map(|it| it.token).collect::<Vec<_>>(), tokens[..50]);
    assert_eq!(found.runs.iter().map(|it| it.token).collect::<Vec<_>>(), tokens[..50]);
    assert_eq!((sizes[49], found.status.last_success), (sizes[54], Some(success)));
}

#[test]
fn a_renewal_writes_the_record_once() {
    let server = Server::start();
    let elector = long_lease(&server.url(), "job").start().expect("good options");
    let calls = || ["hset", "time"].map(|command| server.admin().calls(command));
    leads(&elector);
    let before = calls();
    renews_now(&mut server.admin(), &elector);
    assert_eq!(calls(), before.map(|count| count + 1));
}

#[test]
fn a_write_gives_up_in_an_outage_and_can_be_repeated_afterwards() {
    let server = Server::start();
    let (store, proxy) = (store_at(&server.url()), Proxy::to(&server));
    let (elector, log) =
        (leader(&store, "job"), RunLog::open(&store_at(&proxy.url()), "job").expect("a good name"));
    let run = log.start(&leads(&elector), None).expect("it leads");
    proxy.refuse(true);
    proxy.reset_all();
    assert_eq!(log.finish(&run, RunOutcome::Failed, "").expect_err("cut off").kind(), ErrorKind::Transient);
    proxy.refuse(false);
    log.finish(&run, RunOutcome::Failed, "").expect("reconnected");
    assert_eq!(outcomes(&store), [RunOutcome::Failed]);
}

#[test]
fn the_server_rejects_a_write_that_arrives_after_a_newer_one_or_in_another_term() {
    const WRITE: &str = include_str!(concat!(env!("OUT_DIR"), "/lua/records/store/scripts/write_record.lua"));
    let server = Server::start();
    let elector = leader(&store_at(&server.url()), "job");
    let (token, lease) = (leads(&elector).token(), elector.key());
    let write = |token: u64, revision| {
        server
            .command(&[
                "EVAL",
                WRITE,
                "2",
                lease,
                &term_of(lease),
                &token.to_string(),
                revision,
                "revision",
                "1",
            ])
            .int()
    };
    assert_eq!([write(token - 1, ""), write(token, ""), write(token, "")], [0, 1, 0]);
    server.command(&["SET", lease, "GO"]);
    assert_eq!(write(token, "1"), 0);
}

#[test]
fn terms_and_successes_of_format_2_appear_between_ours() {
    let server = Server::start();
    let (store, term_key) = (store_at(&server.url()), term_of(&key_of("job")));
    let log = RunLog::open(&store, "job").expect("a good name");
    let last_success = || log.status().expect("readable").last_success;
    // As with `--on-failure skip`.
    let fail_and_mark_done = || {
        let (request, elector) =
            (PeriodicRun::request(&store, "job", LONG).expect("it is up"), leader(&store, "job"));
        let term = leads(&elector);
        log.finish(&log.start(&term, None).expect("it leads"), RunOutcome::Failed, "").expect("it leads");
        request.record(&term).expect("it leads");
        term.token()
    };
    let token = fail_and_mark_done() + 1;
    assert_eq!(last_success(), None);
    let (text, time) = (token.to_string(), UNIX_EPOCH + Duration::from_micros(token));
    server.command(&[
        "HSET", &term_key, "token", &text, "since", &text, "holder", "old", "run", &text, "run_by", "old",
    ]);
    let stopped = Some(TermEnd::Released(Reason::Stopped));
    assert_eq!((ends(&store), last_success()), (vec![Some(TermEnd::Unknown), stopped], Some(time)));
    fail_and_mark_done();
    assert_eq!(ends(&store), [stopped, Some(TermEnd::Unknown), stopped]);
    log.start(&leads(&leader(&store, "job")), None).expect("it leads");
    assert_eq!(last_success(), Some(time));
}

#[test]
fn a_damaged_record_stops_neither_the_election_nor_the_next_run() {
    let server = Server::start();
    let store = store_at(&server.url());
    for junk in ["", "x y", "-3", "0.5", "nan", "1e400", "18446744073709551615"] {
        server.command(&["FLUSHALL"]);
        for field in ["terms", "runs", "term:0", "term:1", "last_run", "revision", "next_due", "kind"] {
            server.command(&["HSET", &term_of(&key_of("job")), field, junk]);
        }
        once_per(&store, "job", LONG, |_| Ok(())).expect(junk);
        assert_eq!(outcomes(&store), [RunOutcome::Succeeded], "{junk}");
        assert_eq!(ends(&store), [Some(TermEnd::Released(Reason::Stopped))], "{junk}");
    }
}

#[test]
fn a_read_only_user_lists_the_groups_that_it_may_see_among_many_keys() {
    let server = Server::start();
    let _electors = ["ours", "secret"].map(|group| leader(&store_at(&server.url()), group));
    server.command(&["EVAL", "for i = 1, 5000 do redis.call('SET', 'taskrunner:leader:' .. i, '') end", "0"]);
    server.command(&["SET", &key_of("go"), "GO"]);
    server.command(&["LPUSH", &key_of("broken"), "x"]);
    let keys = ["ours", "go", "broken"].map(|group| format!("~*{}*", key_of(group)));
    let mut rights = vec!["+eval", "+get", "+pttl", "+hmget", &keys[0], &keys[1], &keys[2]];
    let store = as_user(&server, &rights);
    assert!(group_status(&store, "ours").expect("readable").leader_since.is_some());
    let error = groups(&store).expect_err("it may not scan").to_string();
    assert!(error.contains("+scan"), "{error}");
    rights.push("+scan");
    let found = groups(&as_user(&server, &rights)).expect("readable");
    let found: Vec<_> = found.iter().map(|it| (it.name.as_deref(), it.kind, it.lease.key.clone())).collect();
    assert_eq!(
        found,
        [(Some("ours"), Some(GroupKind::Election), key_of("ours")), (None, None, key_of("go"))]
    );
}

#[test]
fn a_log_refuses_the_term_of_a_shard_or_another_group() {
    let store = MemoryStore::new();
    let (log, other) = (RunLog::open(&store, "job").expect("a good name"), leader(&store, "other"));
    let shards = Shards::builder(store, "job", ["a"]).start().expect("good options");
    for term in [leads(&other), eventually(CAP, || shards.leadership("a").ok_or("not held"))] {
        assert_eq!(log.start(&term, None).expect_err("foreign").kind(), ErrorKind::Permanent);
        assert_eq!(log.set_due(&term, None, None).expect_err("foreign").kind(), ErrorKind::Permanent);
    }
}

#[test]
fn a_run_cannot_end_as_running() {
    let store = MemoryStore::new();
    let (log, elector) = (RunLog::open(&store, "job").expect("a good name"), leader(&store, "job"));
    let run = log.start(&leads(&elector), None).expect("it leads");
    assert_eq!(log.finish(&run, RunOutcome::Running, "").expect_err("no end").kind(), ErrorKind::Permanent);
}

#[test]
fn periodic_work_that_ends_in_a_short_outage_is_recorded_as_a_success() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    std::thread::scope(|scope| {
        let done = once_per(&store_at(&proxy.url()), "job", LONG, |_| {
            proxy.refuse(true);
            proxy.reset_all();
            scope.spawn(|| {
                // Longer than a run log retries.
                std::thread::sleep(1300 * MS);
                proxy.refuse(false);
            });
            Ok(())
        });
        assert_eq!(done.expect("recorded"), None);
    });
    assert_eq!(outcomes(&store_at(&server.url())), [RunOutcome::Succeeded]);
}

#[test]
fn a_periodic_run_is_recorded_even_while_replies_are_lost() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let [run, other] = [proxy.url(), server.url()]
        .map(|url| PeriodicRun::request(&store_at(&url), "job", LONG).expect("an answer"));
    let elector = Elector::builder(store_at(&server.url()), "job").ttl(LONG).start().expect("it starts");
    let leadership = elector.wait_for_leadership(CAP).expect("it is alone");
    proxy.hold_replies();
    let recording = std::thread::spawn(move || run.record(&leadership));
    let past = eventually(CAP, || other.past_run().expect("an answer").ok_or("no run"));
    assert_eq!(past.by, elector.id());
    elector.stop().expect("it stops");
    assert_eq!(recording.join().expect("no panic").expect_err("no reply").kind(), ErrorKind::NotLeading);
}

#[test]
fn a_periodic_run_needs_the_clock_of_the_server() {
    let server = Server::start();
    let store = as_user(&server, &["~*", "+@all", "-time"]);
    let error = PeriodicRun::request(&store, "job", LONG).expect_err("it has no time");
    assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains("+time"), "{error}");
}
