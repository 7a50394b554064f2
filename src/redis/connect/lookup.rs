//! Look-ups that may block for ever: the addresses of a name, the credentials that a program fetches, the certificate
//! authorities of the system.
//!
//! Nothing can end such a function from outside; the system's own name look-up takes ten seconds and more if the name
//! servers are silent. So each runs on a thread of its own, and is waited for no longer than the deadline allows.

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use crate::base::os::{PairEnd, socket_pair};
use crate::base::{Instant, PerProcess, locked, log, named_thread};
use crate::redis::deadline::Deadline;
use crate::redis::error::CallError;

/// A look-up that may fall back on an earlier result gets this part of the time left: the rest is for using that result.
const PARTS: usize = 2;

/// For this long after a late look-up of a name has ended, the next attempt takes its result instead of starting another.
const FRESH_FOR: Duration = Duration::from_secs(5);

/// How many names are remembered. Cluster nodes and Sentinels name other hosts, and one that lies must fill neither the
/// memory nor the system with threads.
const MAX_NAMES: usize = 64;

/// Counts the look-ups that are running. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Lookups(Arc<(Mutex<LookupCount>, Condvar)>);

#[derive(Debug, Default)]
struct LookupCount {
    running: usize,
    /// Each of these counts one more until `running` is zero.
    dependents: Vec<Lookups>,
}

impl Lookups {
    /// Waits until this time for all of them to end, and returns how many still run.
    pub(crate) fn wait(&self, until: Instant) -> usize {
        let (count, ended) = &*self.0;
        let limit: Duration = until.time_left();
        ended
            .wait_timeout_while(locked(count), limit, |count| count.running > 0)
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .running
    }

    /// If any look-up is running, `dependent` counts it too, until it ends.
    pub(in crate::redis) fn count_also_in(&self, dependent: &Self) {
        let (count, _) = &*self.0;
        let mut count = locked(count);
        if count.running > 0 && !count.dependents.iter().any(|it| it.is(dependent)) {
            dependent.add_one();
            count.dependents.push(dependent.clone());
        }
    }

    fn add_one(&self) {
        let (count, _) = &*self.0;
        locked(count).running += 1;
    }

    fn remove_one(&self) {
        let (count, ended) = &*self.0;
        let mut count = locked(count);
        count.running -= 1;
        if count.running == 0 {
            count.dependents.drain(..).for_each(|it| it.remove_one());
            ended.notify_all();
        }
    }

    /// Whether the two share their count.
    pub(in crate::redis) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    #[cfg(test)]
    pub(crate) fn running(&self) -> usize {
        self.wait(Instant::now())
    }
}

/// Held by the thread of a look-up, which ends with dropping it, also after a panic.
struct RunningGuard {
    lookups: Lookups,
    /// The other end becomes readable.
    ended: PairEnd,
}

impl RunningGuard {
    fn new(lookups: &Lookups, ended: PairEnd) -> Self {
        lookups.add_one();
        Self { lookups: lookups.clone(), ended }
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.lookups.remove_one();
        // Closing is not enough while a forked child has a copy. This fails only if the other end is gone.
        self.ended.shutdown(Shutdown::Write).ok();
    }
}

/// One thing that is looked up again and again. At most one look-up runs, which clones share.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Lookup<T> {
    /// Stays here until somebody has waited for its end.
    running: Arc<Mutex<Option<Arc<RunningLookup<T>>>>>,
    lookups: Lookups,
}

/// A function that runs on a thread of its own.
#[derive(Debug)]
pub(in crate::redis) struct RunningLookup<T> {
    /// Becomes readable when the thread ends.
    ended: PairEnd,
    /// Stays empty if the thread panics.
    result: Arc<OnceLock<Returned<T>>>,
}

/// What a function returned, and when.
#[derive(Debug)]
struct Returned<T> {
    value: Result<T, Arc<io::Error>>,
    at: Instant,
}

impl<T: Send + Sync + 'static> RunningLookup<T> {
    /// `thread` names the thread, and `doing` describes the look-up in errors.
    pub(in crate::redis) fn start(
        thread: &str,
        doing: &str,
        lookups: &Lookups,
        function: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<Arc<Self>, CallError> {
        let not_started =
            |error| CallError::not_sent(format!("could not start a thread for {doing}")).with_source(error);
        let (ended, of_thread) = socket_pair().map_err(not_started)?;
        let result = Arc::new(OnceLock::new());
        let guard = RunningGuard::new(lookups, of_thread);
        let slot = Arc::clone(&result);
        let run = move || {
            // Dropped last, when the result is there.
            let _guard = guard;
            slot.get_or_init(|| Returned { value: function().map_err(Arc::new), at: Instant::now() });
        };
        named_thread(thread).spawn(run).map_err(not_started)?;
        Ok(Arc::new(Self { ended, result }))
    }

    /// Waits for the thread to end.
    pub(in crate::redis) fn wait(&self, doing: &str, deadline: &Deadline) -> Result<(), CallError> {
        deadline.wait_readable(&self.ended).map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => CallError::too_slow(doing, deadline),
            _ => CallError::not_sent(format!("could not wait for {doing}")).with_source(error),
        })
    }
}

impl<T: Clone + Send + Sync + 'static> Lookup<T> {
    pub(in crate::redis) fn new(lookups: &Lookups) -> Self {
        Self { running: Arc::default(), lookups: lookups.clone() }
    }

    /// What `function` returns. If a look-up runs already, this waits for that one: threads must not pile up behind one
    /// that is stuck.
    pub(in crate::redis) fn run(
        &self,
        thread: &str,
        doing: &str,
        function: impl FnOnce() -> io::Result<T> + Send + 'static,
        deadline: &Deadline,
    ) -> Result<T, CallError> {
        let running = match &mut *locked(&self.running) {
            Some(running) => Arc::clone(running),
            none => Arc::clone(none.insert(RunningLookup::start(thread, doing, &self.lookups, function)?)),
        };
        self.finish(&running, doing, deadline)
    }

    fn finish(
        &self,
        running: &Arc<RunningLookup<T>>,
        doing: &str,
        deadline: &Deadline,
    ) -> Result<T, CallError> {
        running.wait(doing, deadline)?;
        // Several may have waited for it; the next call starts another one.
        locked(&self.running).take_if(|other| Arc::ptr_eq(other, running));
        match running.result.get().map(|returned| &returned.value) {
            Some(Ok(found)) => Ok(found.clone()),
            Some(Err(error)) => {
                Err(CallError::not_sent(format!("{doing} failed")).with_source(Arc::clone(error)))
            }
            None => Err(CallError::not_sent(format!("{doing} panicked"))),
        }
    }

    /// Drops the result of a look-up that nobody has waited for to its end, so that the next call starts another.
    #[cfg(feature = "tls")]
    pub(in crate::redis) fn forget_late_result(&self) {
        self.forget_result_after(Duration::ZERO);
    }

    /// Drops a late result that has reached this age.
    fn forget_result_after(&self, age: Duration) {
        locked(&self.running)
            .take_if(|running| running.result.get().is_some_and(|returned| returned.at.elapsed() >= age));
    }

    pub(in crate::redis) fn is_running(&self) -> bool {
        locked(&self.running).as_ref().is_some_and(|running| running.result.get().is_none())
    }
}

/// Finds the addresses of a host and a port. Clones share the last good results.
#[derive(Clone)]
pub(crate) struct Resolver {
    function: Arc<ResolverFn>,
    /// The connectors that use a name own its result. Once they are gone, nobody would notice that the name has moved.
    last_good: Arc<Mutex<HashMap<Name, Weak<LastGood>>>>,
}

/// A host and a port.
type Name = (String, u16);

/// A forked child starts with a copy, since it may be unable to look up names.
type LastGood = PerProcess<Mutex<Option<Found>>>;

/// A name's addresses, and when their look-up began.
#[derive(Clone, Debug)]
struct Found {
    addresses: Vec<SocketAddr>,
    asked_at: Instant,
}

type ResolverFn = dyn Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync;

impl Resolver {
    pub(crate) fn new(
        resolve: impl Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self { function: Arc::new(resolve), last_good: Arc::default() }
    }

    /// Calls the function and keeps its result, whether or not anybody still waits for it.
    fn resolve(&self, name: &Name, last_good: &Weak<LastGood>) -> io::Result<Vec<SocketAddr>> {
        let asked_at = Instant::now();
        let addresses = (self.function)(&name.0, name.1)?;
        if addresses.is_empty() {
            return Err(io::Error::other("it has no address"));
        }

        if let Some(last_good) = last_good.upgrade() {
            let mut last_good = last_good.lock_own_copy();
            if last_good.as_ref().is_none_or(|found| found.asked_at <= asked_at) {
                *last_good = Some(Found { addresses: addresses.clone(), asked_at });
            }
        }
        Ok(addresses)
    }

    /// The result that the users of this name share. It is empty if the caller is the only one.
    fn share(&self, name: &Name) -> Arc<LastGood> {
        let mut by_name = locked(&self.last_good);
        by_name.retain(|_, last_good| last_good.strong_count() > 0);
        let last_good = by_name.get(name).and_then(Weak::upgrade).unwrap_or_default();
        by_name.insert(name.clone(), Arc::downgrade(&last_good));
        last_good
    }
}

impl Default for Resolver {
    /// The system's `getaddrinfo`.
    fn default() -> Self {
        Self::new(|host, port| Ok((host, port).to_socket_addrs()?.collect()))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

/// One connector's use of a name.
#[derive(Debug)]
struct UsedName {
    lookup: Lookup<Vec<SocketAddr>>,
    last_good: Arc<LastGood>,
    /// Whether a look-up has ended or timed out for this connector.
    has_tried: AtomicBool,
}

impl UsedName {
    fn last_addresses(&self) -> Option<Vec<SocketAddr>> {
        self.last_good.lock_own_copy().as_ref().map(|found| found.addresses.clone())
    }
}

/// The addresses of names, each with a look-up of its own.
#[derive(Debug)]
pub(in crate::redis) struct Names {
    resolver: Resolver,
    by_name: Mutex<HashMap<Name, Arc<UsedName>>>,
    lookups: Lookups,
}

impl Names {
    pub(in crate::redis) fn new(resolver: Resolver, lookups: &Lookups) -> Self {
        Self { resolver, by_name: Mutex::default(), lookups: lookups.clone() }
    }

    /// The addresses of a host in the order to try them; at least one. They are the last good ones if the look-up
    /// fails or is late.
    ///
    /// The first attempt gives the look-up all of its time, and fails if it is late. The name may have moved since another
    /// connector looked it up, and the old server may still accept writes.
    pub(in crate::redis) fn addresses(
        &self,
        host: &str,
        port: u16,
        deadline: &Deadline,
    ) -> Result<Vec<SocketAddr>, CallError> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let resolver = self.resolver.clone();
        let name = (host.to_owned(), port);
        let used = self.used_name(host, port)?;
        let last_good = Arc::downgrade(&used.last_good);
        let resolve = move || resolver.resolve(&name, &last_good);

        let is_first = !used.has_tried.load(Ordering::Relaxed);
        let deadline = deadline.share(if is_first || used.last_addresses().is_none() { 1 } else { PARTS });
        used.lookup.forget_result_after(FRESH_FOR);
        let result = used.lookup.run("tr-lookup", &format!("looking up the name {host}"), resolve, &deadline);
        used.has_tried.store(true, Ordering::Relaxed);

        match (result, used.last_addresses()) {
            (result, None) => result,
            // Another connector's look-up may have overtaken this one.
            (Ok(_), Some(newest)) => Ok(newest),
            (Err(timeout), _) if is_first && deadline.remaining().is_none() => Err(timeout),
            (Err(error), Some(last)) => {
                log::debug!("{error}; using the last result");
                Ok(last)
            }
        }
    }

    /// Waits for a look-up that was too late for [`addresses`](Self::addresses). `None` if there is none, or it fails.
    pub(in crate::redis) fn late_addresses(
        &self,
        host: &str,
        port: u16,
        deadline: &Deadline,
    ) -> Option<Vec<SocketAddr>> {
        let used = Arc::clone(locked(&self.by_name).get(&(host.to_owned(), port))?);
        let running = locked(&used.lookup.running).clone()?;
        used.lookup.finish(&running, "looking up a name", deadline).ok()?;
        used.last_addresses()
    }

    fn used_name(&self, host: &str, port: u16) -> Result<Arc<UsedName>, CallError> {
        let mut by_name = locked(&self.by_name);
        let name = (host.to_owned(), port);
        if by_name.len() >= MAX_NAMES && !by_name.contains_key(&name) {
            let idle =
                by_name.iter().find(|(_, used)| !used.lookup.is_running()).map(|(name, _)| name.clone());
            let Some(idle) = idle else {
                return Err(CallError::not_sent(format!(
                    "looking up the name {host} failed: too many other look-ups are running"
                )));
            };
            by_name.remove(&idle);
        }
        let used = by_name.entry(name).or_insert_with_key(|name| {
            Arc::new(UsedName {
                lookup: Lookup::new(&self.lookups),
                last_good: self.resolver.share(name),
                has_tried: AtomicBool::new(false),
            })
        });
        Ok(Arc::clone(used))
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::base::pretend_to_be_forked;

    const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

    /// A connector that has looked up `redis`.
    fn parent() -> Names {
        let names = Names::new(Resolver::new(|_, _| Ok(vec![ADDRESS])), &Lookups::default());
        let used = names.used_name("redis", 1).expect("there is room");
        let last_good = Arc::downgrade(&used.last_good);
        names.resolver.resolve(&("redis".to_owned(), 1), &last_good).expect("an address");
        names
    }

    fn last_addresses_in_a_child(parent: &Names) -> Option<Vec<SocketAddr>> {
        let (resolver, (found, addresses)) = (parent.resolver.clone(), crossbeam_channel::bounded(1));
        thread::spawn(move || {
            pretend_to_be_forked();
            let used = Names::new(resolver, &Lookups::default()).used_name("redis", 1);
            found.send(used.expect("there is room").last_addresses())
        });
        addresses.recv_timeout(servers::CAP).expect("the child does not hang")
    }

    /// An idle subscription takes the lock now and then, so a program cannot choose a safe moment to fork.
    #[test]
    fn a_forked_child_does_not_wait_for_its_parents_lock() {
        let parent = parent();
        let used = parent.used_name("redis", 1).expect("it is in use");
        let _held = used.last_good.lock_own_copy();
        assert_eq!(last_addresses_in_a_child(&parent), None);
    }

    #[test]
    fn a_forked_child_knows_its_parents_last_addresses() {
        assert_eq!(last_addresses_in_a_child(&parent()), Some(vec![ADDRESS]));
    }
}
