//! Logins with `valid_for`, from a provider that creates a user for each call, as Vault does.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use harness::stalls::{Stalls, now_us, us};
use harness::{Admin, CAP, Server};
use taskrunner::election::Credentials;

use super::*;

const LIFETIME: Duration = Duration::from_secs(4);
const FETCH_TIME: Duration = Duration::from_millis(200);
const DISPATCHES_PER_SECOND: u32 = 300;
const PRODUCERS: u32 = 10;
/// The guide's bound with the default options: ttl + `wait` + 550 ms.
const RECOVERY: Duration = Duration::from_millis(11_550);

#[test]
fn expiries_fail_no_dispatch_and_end_no_term() {
    in_own_process_within(4 * BULK_CAP, || {
        // One at a time, so that a small machine reaches the rate.
        without_tokens_in_the_log(|| TOPOLOGIES.into_iter().for_each(dispatch_through_expiries));
    });
}

#[test]
fn somebody_leads_soon_after_a_restart_that_loses_the_user() {
    in_own_process_within(BULK_CAP, || without_tokens_in_the_log(restart_without_users));
}

fn restart_without_users() {
    let stalls = Stalls::watch();
    let mut servers = TokenServers::start(Topology::Server);
    let vaults = ["a", "b", "c"].map(|name| Vault::new(name, &servers, Duration::from_secs(3600)));
    let start =
        |vault: &Arc<Vault>| Elector::builder(vault.store(&servers), "g").start().expect("good options");
    let electors = vaults.each_ref().map(start);
    let latest_term = || electors.iter().filter_map(|elector| elector.status().token).max();
    wait_until(|| latest_term().is_some());

    for restarts in 1..=rounds(5, 1) {
        // The restart must not interrupt a fetch.
        wait_until(|| electors.iter().all(|elector| elector.current_leader().is_ok()));
        let before = latest_term();
        servers.primaries[0].restart();
        let restarted_at = now_us();
        wait_until(|| latest_term() > before);
        let took = stalls.time_without(restarted_at, now_us());

        let calls = vaults.each_ref().map(|vault| vault.calls.load(Ordering::SeqCst));
        eprintln!(
            "logins: a leader {took:?} after restart {restarts}, without stalls; calls of each function: {calls:?}"
        );
        assert!(took <= RECOVERY, "{took:?}");
        assert!(calls.iter().all(|calls| *calls <= 1 + restarts), "{calls:?}");
    }
}

fn dispatch_through_expiries(topology: Topology) {
    let expiries = rounds(30, 3);
    let stalls = Stalls::watch();
    let servers = TokenServers::start(topology);
    let vaults = ["first", "second", "client"].map(|name| Vault::new(name, &servers, LIFETIME));
    let work = Arc::new(Mutex::new(Work::default()));
    let instances = [0, 1].map(|index| start_instance(&vaults[index].store(&servers), &work));
    let client = Client::builder(vaults[2].store(&servers), "tasks").connect().expect("good options");

    let began = Instant::now();
    let began_us = now_us();
    let is_over = AtomicBool::new(false);
    let dispatches = AtomicU32::new(0);
    let errors = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..PRODUCERS {
            scope.spawn(|| {
                while !is_over.load(Ordering::SeqCst) && began.elapsed() < BULK_CAP {
                    let number = dispatches.fetch_add(1, Ordering::SeqCst);
                    let due = Duration::from_secs(number.into()) / DISPATCHES_PER_SECOND;
                    thread::sleep(due.saturating_sub(began.elapsed()));
                    if let Err(error) = task().dispatch(&client, &number) {
                        errors.lock().expect("no panic").push(error);
                    }
                }
            });
        }
        eventually(BULK_CAP, || {
            let expired = vaults.each_ref().map(|vault| vault.delete_expired());
            if expired.iter().all(|count| *count >= expiries) { Ok(()) } else { Err(expired) }
        });
        is_over.store(true, Ordering::SeqCst);
    });

    let took = began.elapsed();
    let ended_us = now_us();
    let dispatches = dispatches.into_inner();
    let errors = errors.into_inner().expect("no panic");
    let ended_terms: u64 = instances.iter().map(|(elector, _)| elector.status().counters.demotions).sum();
    let calls = vaults.each_ref().map(|vault| vault.calls.load(Ordering::SeqCst));
    eprintln!(
        "logins: {topology:?}: {expiries} expiries, {dispatches} dispatches in {took:.1?}, {} failed, {ended_terms} terms ended, \
         calls of each function: {calls:?}",
        errors.len(),
    );
    let rate = f64::from(dispatches) / stalls.time_without(began_us, ended_us).as_secs_f64();
    assert!(rate >= 0.9 * f64::from(DISPATCHES_PER_SECOND), "{topology:?}: {rate:.0} a second");
    if (!errors.is_empty() || ended_terms > 0) && has_long_stall(&stalls, began_us, ended_us) {
        eprintln!("logins: {topology:?}: not judged, because the machine stalled: {errors:?}");
        return;
    }
    assert!(errors.is_empty(), "{topology:?}: {errors:?}");
    assert_eq!((ended_terms, work.lock().expect("no panic").terms.len()), (0, 1), "{topology:?}");
    // One call at the start, and one for each half of a lifetime that has begun.
    assert!(calls.iter().all(|calls| LIFETIME / 2 * (calls - 2) <= took), "{topology:?}: {calls:?}");
    wait_until(|| work.lock().expect("no panic").tasks.len() == dispatches as usize);
}

/// Whether stalls have ever taken most of the half lifetime in which connections must move.
fn has_long_stall(stalls: &Stalls, from_us: u64, to_us: u64) -> bool {
    let half_us = us(LIFETIME / 2);
    (from_us..to_us).step_by(100_000).any(|at_us| stalls.within(at_us - half_us, at_us) > half_us / 4 * 3)
}

/// Issues the logins of one store.
struct Vault {
    name: &'static str,
    sockets: Vec<PathBuf>,
    lifetime: Duration,
    calls: AtomicU32,
    expired: AtomicU32,
    /// Each user with its expiry, the oldest first.
    users: Mutex<VecDeque<(String, Instant)>>,
}

impl Vault {
    fn new(name: &'static str, servers: &TokenServers, lifetime: Duration) -> Arc<Self> {
        let sockets = servers.primaries.iter().map(Server::socket).collect();
        Arc::new(Self {
            name,
            sockets,
            lifetime,
            calls: 0.into(),
            expired: 0.into(),
            users: Mutex::default(),
        })
    }

    fn store(self: &Arc<Self>, servers: &TokenServers) -> RedisStore {
        let vault = Arc::clone(self);
        servers.store().with_credentials(move || {
            let number = vault.calls.fetch_add(1, Ordering::SeqCst);
            let user = format!("{}-{number}", vault.name);
            let password = format!("{TOKEN_PREFIX}{number}");
            vault.command(&["ACL", "SETUSER", &user, "on", &format!(">{password}"), "~*", "&*", "+@all"])?;
            vault.users.lock().expect("no panic").push_back((user.clone(), Instant::now() + vault.lifetime));
            thread::sleep(FETCH_TIME);
            Ok(Credentials::new(Some(&user), &password).valid_for(vault.lifetime))
        })
    }

    /// Deletes the expired users, which closes their connections. Returns how many have expired so far.
    fn delete_expired(&self) -> u32 {
        let mut users = self.users.lock().expect("no panic");
        while let Some((user, _)) = users.front().filter(|(_, expiry)| *expiry <= Instant::now()) {
            self.command(&["ACL", "DELUSER", user]).expect("the servers run");
            self.expired.fetch_add(1, Ordering::SeqCst);
            users.pop_front();
        }
        self.expired.load(Ordering::SeqCst)
    }

    fn command(&self, words: &[&str]) -> std::io::Result<()> {
        self.sockets.iter().try_for_each(|socket| Admin::unix(socket, CAP)?.try_command(words).map(drop))
    }
}
