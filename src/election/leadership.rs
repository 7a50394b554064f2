//! The proof of leadership: a token, and a deadline that every call compares with the clock.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, PoisonError, Weak};
#[cfg(not(loom))]
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
#[cfg(loom)]
use loom::sync::{Condvar, Mutex, MutexGuard};

use super::error::{Error, ErrorKind};
use super::guard::Guards;
use super::key::Group;
use super::measurements::Measurements;
use super::status::{Inspection, Role, Status};
use crate::clock::Instant;

/// The longest wait for the driver's answer to a look: two call limits, and some slack.
const LOOK_LIMIT: Duration = Duration::from_millis(4500);

/// Asks the driver who holds the lease. The answer goes to the sender.
type LookFunction = dyn Fn(Sender<Result<Inspection, Error>>) + Send + Sync;

/// One term in which this instance leads.
///
/// Every call compares the term's deadline with the clock, so no thread has to run for the term to end. The term can
/// still end between a check and the effect of what you do after it: pass the [`token`](Self::token) to the resource that
/// you change, and have that refuse older tokens. For Redis, [`Fence`](super::Fence) does that.
///
/// Clones are cheap.
#[derive(Clone)]
pub struct Leadership {
    shared: Arc<SharedState>,
    token: u64,
    since: Instant,
    lost: Receiver<()>,
}

impl Leadership {
    /// The term's fencing token. It is larger than that of every earlier term of the group.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// When this instance was promoted.
    #[must_use]
    pub fn since(&self) -> Instant {
        self.since
    }

    /// The hash tag of the lease, without braces. In a cluster, data for [`Fence::by_lease`](super::Fence::by_lease)
    /// needs the same tag.
    ///
    /// It equals [`Elector::key`](super::Elector::key), or for a shard [`Shards::hash_tag`](super::Shards::hash_tag).
    /// A term made by [`for_test`](Self::for_test) has the tag `test`.
    ///
    /// # Examples
    ///
    /// ```
    /// let leadership = taskrunner::election::Leadership::for_test(1);
    /// let key = format!("{{{}}}:cursor", leadership.hash_tag());
    /// assert_eq!(key, "{test}:cursor");
    /// ```
    #[must_use]
    pub fn hash_tag(&self) -> &str {
        self.group().map_or("test", Group::hash_tag)
    }

    /// Whether this instance still leads in this term.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Fails once the term has ended. Call it with `?` between the steps of your work.
    ///
    /// # Errors
    ///
    /// [`NotLeading`](super::ErrorKind::NotLeading) once the term has ended.
    pub fn check(&self) -> Result<(), Error> {
        if self.is_valid() { Ok(()) } else { Err(Error::not_leading(self.token)) }
    }

    /// Says that your work goes on, if [`heartbeat`](super::Builder::heartbeat) asks for that. Costs next to nothing.
    pub fn alive(&self) {
        self.shared.set_alive(self.token, Instant::now());
    }

    /// Waits between two steps of your work. Returns earlier if the term ends. The wait counts as work that goes on, as
    /// by [`alive`](Self::alive).
    ///
    /// # Errors
    ///
    /// [`NotLeading`](super::ErrorKind::NotLeading) once the term has ended.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, ErrorKind, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "demo").start()?;
    /// let leadership = elector.wait_for_leadership(None)?;
    /// leadership.sleep(Duration::from_millis(10))?;
    /// elector.stop()?;
    /// let error = leadership.sleep(Duration::from_secs(60)).expect_err("the term has ended");
    /// assert_eq!(error.kind(), ErrorKind::NotLeading);
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn sleep(&self, duration: Duration) -> Result<(), Error> {
        let end = Instant::now() + duration;
        self.shared.set_alive(self.token, end);
        loop {
            self.check()?;
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            // The channel disconnects when the term ends. That can be late, so the wait ends by the deadline, too.
            self.lost.recv_timeout(left.min(self.remaining())).ok();
        }
    }

    /// How long the term lasts if no renewal succeeds. Zero once it has ended.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.shared.lock().remaining(self.token)
    }

    /// A channel that disconnects when the term ends, for `select!`. It never carries a message.
    ///
    /// After a suspend of the machine it may disconnect late, once the elector's thread has woken up;
    /// [`is_valid`](Self::is_valid) is never late.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use taskrunner::election::{Elector, MemoryStore};
    ///
    /// let elector = Elector::builder(MemoryStore::new(), "demo").start()?;
    /// let leadership = elector.wait_for_leadership(None)?;
    /// let work = crossbeam_channel::after(Duration::from_millis(10));
    /// crossbeam_channel::select! {
    ///     recv(leadership.lost()) -> _ => println!("lost"),
    ///     recv(work) -> _ => println!("worked"),
    /// }
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    #[must_use]
    pub fn lost(&self) -> &Receiver<()> {
        &self.lost
    }

    /// Gives up this term, unless it has ended, and does not contend for one `wait`.
    ///
    /// Returns at once. [`lost`](Self::lost) disconnects when the term has ended.
    pub fn step_down(&self) {
        (self.shared.step_down)(self.token);
    }

    /// A term for unit tests of leader work. It needs no elector, store or thread, and lasts until
    /// [`step_down`](Self::step_down), which ends it before returning.
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::election::Leadership;
    ///
    /// let leadership = Leadership::for_test(7);
    /// assert!(leadership.check().is_ok());
    /// leadership.step_down();
    /// assert!(leadership.check().is_err());
    /// ```
    #[must_use]
    pub fn for_test(token: u64) -> Self {
        let shared = Arc::new_cyclic(|shared: &Weak<SharedState>| {
            let shared = Weak::clone(shared);
            SharedState::new(move |_| _ = shared.upgrade().map(|shared| shared.end_term()))
        });
        let term = ProvenTerm {
            token,
            since: Instant::now(),
            deadline: Instant::NEVER,
            alive_at: None,
            lost: bounded(0),
        };
        let leadership = shared.leadership_of(&term);
        shared.lock().begin(term);
        leadership
    }
}

impl Leadership {
    pub(super) fn shared(&self) -> &SharedState {
        &self.shared
    }

    pub(crate) fn group(&self) -> Option<&Group> {
        self.shared.group.as_ref()
    }

    /// Asks the elector's store whether this term holds the lease. `None` if there is no answer.
    pub(crate) fn holds_lease(&self) -> Option<bool> {
        let (done, answer) = bounded(1);
        self.shared.look.as_ref()?(done);
        let leader = answer.recv_timeout(LOOK_LIMIT).ok()?.ok()?.leader;
        Some(leader.is_some_and(|leader| leader.token == Some(self.token)))
    }

    /// Notes that the leader work begins to run, or has ended.
    pub(crate) fn set_working(&self, works: bool) {
        let mut state = self.shared.lock();
        state.is_working = works;
        if let Some(term) = state.term.as_mut().filter(|term| term.token == self.token) {
            term.alive_at = works.then(Instant::now);
        }
    }

    /// Whether the term lasts, or its lease is still kept for a handover.
    pub(crate) fn is_protected(&self) -> bool {
        self.is_valid() || self.is_handing_over()
    }

    /// Whether the term ended before its deadline, and its leader work or a guard is still within the grace period.
    pub(crate) fn is_handing_over(&self) -> bool {
        let state = self.shared.lock();
        state.last_token == Some(self.token)
            && state.has_ended_early
            && (state.is_working || state.guards.count > 0)
            && state.status.overrun.is_none()
            && state.outcome.is_none()
    }
}

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership")
            .field("token", &self.token)
            .field("since", &self.since)
            .field("remaining", &self.remaining())
            .finish()
    }
}

/// What the driver's thread and the user's threads share: the present term and its deadline, the status, and the outcome
/// of the elector.
///
/// The driver and every reader read the clock under the same lock. So after a reader has seen the deadline pass, no
/// renewal can extend the term. `loom_models` checks this, and the other rules here, in every interleaving of threads.
pub(crate) struct SharedState {
    state: Mutex<ElectorState>,
    changed: Condvar,
    /// The keys that fenced writes check. A term made for a test has none.
    group: Option<Group>,
    look: Option<Box<LookFunction>>,
    /// Tells the driver that the user is done with the term with this token: it steps down, or its last guard is gone.
    step_down: Box<dyn Fn(u64) + Send + Sync>,
}

// The state is behind a lock and `step_down` only sends a message, so a caught panic leaves nothing half done.
impl RefUnwindSafe for SharedState {}

#[derive(Default)]
struct ElectorState {
    /// The token of the present term, or of the last one.
    last_token: Option<u64>,
    /// Whether that term has ended before its deadline.
    has_ended_early: bool,
    /// Whether its leader work is running.
    is_working: bool,
    guards: Guards,
    /// Until when the lease keeps other instances from leading, less the safety margin.
    lease_until: Option<Instant>,
    term: Option<ProvenTerm>,
    /// How the elector ended, if it has.
    outcome: Option<Result<(), Error>>,
    /// Why this instance cannot lead until somebody changes something.
    obstacle: Option<Error>,
    /// Without the fields that depend on the clock, which [`SharedState::status`] adds.
    status: Status,
    measurements: Measurements,
}

struct ProvenTerm {
    token: u64,
    since: Instant,
    deadline: Instant,
    /// When the leader work has last shown that it goes on, if it runs. In the future while it sleeps.
    alive_at: Option<Instant>,
    /// Dropping the sender notifies [`Leadership::lost`]. That must happen after `term` was set to `None`.
    lost: (Sender<()>, Receiver<()>),
}

impl ProvenTerm {
    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

impl ElectorState {
    fn begin(&mut self, term: ProvenTerm) {
        (self.last_token, self.has_ended_early) = (Some(term.token), false);
        self.lease_until = Some(term.deadline);
        self.term = Some(term);
    }

    /// Fails while leader work or a guard outlives its grace period.
    fn check_overrun(&self) -> Result<(), Error> {
        let Some((token, ended_at)) = self.status.overrun else { return Ok(()) };
        Err(Error::overrun(token, ended_at.elapsed(), self.guards.count > 0))
    }

    fn remaining(&self, token: u64) -> Duration {
        let term = self.term.as_ref().filter(|term| term.token == token);
        term.map_or(Duration::ZERO, ProvenTerm::remaining)
    }

    fn valid_term(&self) -> Option<&ProvenTerm> {
        self.term.as_ref().filter(|term| Instant::now() < term.deadline)
    }
}

impl SharedState {
    pub(crate) fn new(step_down: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self {
            state: Mutex::new(ElectorState::default()),
            changed: Condvar::new(),
            group: None,
            look: None,
            step_down: Box::new(step_down),
        }
    }

    pub(crate) fn in_group(self, group: Group) -> Self {
        Self { group: Some(group), ..self }
    }

    pub(crate) fn with_look(
        self,
        look: impl Fn(Sender<Result<Inspection, Error>>) + Send + Sync + 'static,
    ) -> Self {
        Self { look: Some(Box::new(look)), ..self }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.lock().valid_term().is_some()
    }

    pub(crate) fn leadership(self: &Arc<Self>) -> Option<Leadership> {
        self.lock().valid_term().map(|term| self.leadership_of(term))
    }

    /// Waits until this instance leads, for at most `timeout`.
    pub(crate) fn wait(self: &Arc<Self>, timeout: Option<Duration>) -> Result<Leadership, Error> {
        self.wait_with(timeout, false)
    }

    /// Waits until this instance leads, or cannot lead until somebody changes something.
    pub(crate) fn wait_until_obstacle(self: &Arc<Self>) -> Result<Leadership, Error> {
        self.wait_with(None, true)
    }

    fn wait_with(
        self: &Arc<Self>,
        timeout: Option<Duration>,
        until_obstacle: bool,
    ) -> Result<Leadership, Error> {
        let deadline = timeout.map_or(Instant::NEVER, |timeout| Instant::now() + timeout);
        let mut state = self.lock();
        loop {
            if let Some(term) = state.valid_term() {
                return Ok(self.leadership_of(term));
            }
            match &state.outcome {
                Some(Ok(())) => return Err(Error::stopped()),
                Some(Err(error)) => return Err(error.clone()),
                None => {}
            }
            state.check_overrun()?;
            if let Some(error) = state.obstacle.as_ref().filter(|_| until_obstacle) {
                return Err(error.clone());
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Error::timeout(timeout.unwrap_or_default()));
            }
            let woken = self.changed.wait_timeout(state, left);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Begins a term, unless the elector has ended: `stop()` does not wait for ever for a driver that is held up, so the
    /// driver can come here late.
    pub(crate) fn begin_term(
        self: &Arc<Self>,
        token: u64,
        sent_at: Instant,
        deadline: Instant,
    ) -> Option<Leadership> {
        let mut state = self.lock();
        if state.outcome.is_some() {
            return None;
        }
        state.status.counters.promotions += 1;
        state.status.renewed_at = Some(sent_at);
        let since = Instant::now();
        let term = ProvenTerm { token, since, deadline, alive_at: None, lost: bounded(0) };
        let leadership = self.leadership_of(&term);
        state.begin(term);
        self.changed.notify_all();
        Some(leadership)
    }

    /// Moves the term's deadline. Returns false if the present deadline has passed, because then the term has ended.
    pub(crate) fn renew_term(&self, sent_at: Instant, deadline: Instant) -> bool {
        let mut state = self.lock();
        let now = Instant::now();
        let Some(term) = state.term.as_mut().filter(|term| now < term.deadline) else { return false };
        term.deadline = deadline;
        state.lease_until = Some(deadline);
        state.status.counters.renewals += 1;
        state.status.renewed_at = Some(sent_at);
        true
    }

    /// Notes that the lease was renewed after its term, or with `None` that it no longer protects anything.
    pub(crate) fn set_lease_until(&self, until: Option<Instant>) {
        self.lock().lease_until = until;
    }

    fn set_alive(&self, token: u64, at: Instant) {
        let mut state = self.lock();
        let term = state.term.as_mut().filter(|term| term.token == token);
        if let Some(alive_at) = term.and_then(|term| term.alive_at.as_mut()) {
            *alive_at = at.max(*alive_at);
        }
    }

    /// When the leader work has last shown that it goes on, if this instance leads and the work runs.
    pub(crate) fn alive_at(&self) -> Option<Instant> {
        self.lock().term.as_ref().and_then(|term| term.alive_at)
    }

    /// When the present term ends if it is not renewed.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.lock().term.as_ref().map(|term| term.deadline)
    }

    /// Ends the term, and then notifies [`Leadership::lost`]. Returns since when this instance has not led.
    pub(crate) fn end_term(&self) -> Instant {
        let mut state = self.lock();
        state.has_ended_early = state.valid_term().is_some();
        let now = Instant::now();
        state.status.counters.demotions += 1;
        state.status.role = Role::Releasing;
        let term = state.term.take();
        drop(state);
        term.map_or(now, |term| term.deadline.min(now))
    }

    /// Sets why this instance cannot lead until somebody changes something, if that is so.
    pub(crate) fn set_obstacle(&self, obstacle: Option<Error>) {
        let mut state = self.lock();
        if obstacle.is_some() {
            self.changed.notify_all();
        }
        state.obstacle = obstacle;
    }

    pub(crate) fn obstacle(&self) -> Option<Error> {
        self.lock().obstacle.clone()
    }

    pub(crate) fn update_status(&self, update: impl FnOnce(&mut Status)) {
        let mut state = self.lock();
        let overrun = state.status.overrun;
        update(&mut state.status);
        if state.status.overrun != overrun {
            self.changed.notify_all();
        }
    }

    pub(crate) fn measure(&self, measure: impl FnOnce(&mut Measurements)) {
        measure(&mut self.lock().measurements);
    }

    /// The metrics of this group, as text.
    pub(crate) fn metrics(&self, group: &str) -> String {
        let status = self.status();
        let measurements = self.lock().measurements.clone();
        measurements.render(group, &status)
    }

    /// Fails if this instance cannot lead until its process is started again, or until its leader work returns.
    pub(crate) fn check_health(&self) -> Result<(), Error> {
        let state = self.lock();
        match &state.outcome {
            Some(Err(error)) if matches!(error.kind(), ErrorKind::Crashed | ErrorKind::Overrun) => {
                return Err(error.clone());
            }
            _ => {}
        }
        state.check_overrun()
    }

    pub(crate) fn status(&self) -> Status {
        let state = self.lock();
        let mut status = state.status.clone();
        // After its grace period leader work keeps this instance from asking anything.
        status.failing_since = status.failing_since.filter(|_| status.overrun.is_none());
        status.lease_remaining =
            state.lease_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()));
        // One reading of the clock decides both the role and the remaining time.
        let term = state.term.as_ref().map(|term| (term.token, term.remaining()));
        if let Some((token, remaining)) = term.filter(|(_, remaining)| !remaining.is_zero()) {
            status.role = Role::Leader;
            status.token = Some(token);
            status.remaining = remaining;
            return status;
        }
        // The driver may not have noticed yet that the term is over.
        status.leader.take_if(|leader| leader.token.is_some() && leader.token == state.last_token);
        if state.outcome.is_some() {
            status.role = Role::Stopped;
        }
        status
    }

    /// Ends the term and all waiting. The first outcome stays.
    pub(crate) fn end_elector(&self, outcome: Result<(), Error>) {
        let mut state = self.lock();
        let term = state.term.take();
        state.outcome.get_or_insert(outcome);
        self.changed.notify_all();
        drop(state);
        // Notifies `lost`.
        drop(term);
    }

    /// Whether the elector has ended without a crash.
    pub(crate) fn has_stopped(&self) -> bool {
        let kind = |error: Error| error.kind();
        self.outcome().is_some_and(|outcome| outcome.err().map(kind) != Some(ErrorKind::Crashed))
    }

    /// How the elector ended, if it has.
    pub(crate) fn outcome(&self) -> Option<Result<(), Error>> {
        self.lock().outcome.clone()
    }

    fn leadership_of(self: &Arc<Self>, term: &ProvenTerm) -> Leadership {
        let (token, since, lost) = (term.token, term.since, term.lost.1.clone());
        Leadership { shared: Arc::clone(self), token, since, lost }
    }

    fn lock(&self) -> MutexGuard<'_, ElectorState> {
        // Nothing panics under this lock, so a poisoned one holds consistent data.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Guards. Each one is either refused, or counted before the machine decides to release the lease.
impl SharedState {
    /// Runs a step of the machine while no guard can be added, and returns whether one exists. `step` is given that, too,
    /// and returns whether the machine still leads. It must not wait.
    pub(crate) fn decide(&self, step: impl FnOnce(bool) -> bool) -> bool {
        let guards = &mut self.lock().guards;
        guards.has_term_ended = !step(guards.count > 0);
        guards.count > 0
    }

    pub(super) fn try_add_guard(&self, token: u64) -> bool {
        let mut state = self.lock();
        let is_open = !state.guards.has_term_ended && !state.guards.is_stopping;
        let is_added = is_open && !state.remaining(token).is_zero();
        if is_added {
            state.guards.add();
        }
        is_added
    }

    pub(super) fn add_guard(&self) {
        self.lock().guards.add();
    }

    pub(super) fn remove_guard(&self, token: u64) {
        let mut state = self.lock();
        state.guards.count -= 1;
        let is_awaited = state.guards.count == 0 && state.guards.has_term_ended && state.outcome.is_none();
        drop(state);
        if is_awaited {
            (self.step_down)(token);
        }
    }

    /// Refuses all further guards, so that [`uses_guards`](Self::uses_guards) is final.
    pub(crate) fn refuse_guards(&self) {
        self.lock().guards.is_stopping = true;
    }

    pub(crate) fn uses_guards(&self) -> bool {
        self.lock().guards.is_used
    }
}

impl fmt::Debug for SharedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The formatter may be slow, or call is_leader(), so the lock is released before it is used.
        let (token, outcome) = {
            let state = self.lock();
            (state.term.as_ref().map(|term| term.token), state.outcome.clone())
        };
        f.debug_struct("SharedState").field("token", &token).field("outcome", &outcome).finish()
    }
}

#[cfg(all(test, loom))]
mod loom_models;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::status::Counters;

    const HOUR: Duration = Duration::from_secs(3600);

    fn shared() -> Arc<SharedState> {
        Arc::new(SharedState::new(|_| {}))
    }

    #[test]
    fn a_term_stands_until_its_deadline_without_anybody_ending_it() {
        let shared = shared();
        let leadership =
            shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        assert!(shared.is_leader() && leadership.is_valid());
        assert_eq!(leadership.token(), 7);
        leadership.check().expect("it stands");
        assert!(
            shared.renew_term(Instant::now(), Instant::now()),
            "a deadline may be set to any instant while the term stands"
        );
        assert!(!shared.is_leader() && !leadership.is_valid());
        assert_eq!(leadership.remaining(), Duration::ZERO);
        let error = leadership.check().expect_err("it has ended");
        assert!(error.to_string().contains("token 7"), "{error}");
    }

    #[test]
    fn no_extension_brings_back_a_term_whose_deadline_has_passed() {
        let shared = shared();
        let leadership = shared.begin_term(7, Instant::now(), Instant::now()).expect("it has not ended");
        assert!(!shared.renew_term(Instant::now(), Instant::now() + HOUR));
        assert!(!shared.is_leader() && !leadership.is_valid() && shared.leadership().is_none());
    }

    #[test]
    fn the_end_of_the_elector_ends_its_term_and_no_term_begins_after_it() {
        let shared = shared();
        let first = shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        assert!(first.lost().try_recv().is_err_and(|error| error.is_empty()));
        assert!(shared.outcome().is_none());
        shared.end_elector(Ok(()));
        assert!(shared.outcome().is_some_and(|outcome| outcome.is_ok()));
        // As by a driver that was held up, and then comes to an answer that it received long ago.
        assert!(shared.begin_term(8, Instant::now(), Instant::now() + HOUR).is_none());
        assert!(!shared.is_leader() && shared.leadership().is_none() && !first.is_valid());
        assert!(first.lost().try_recv().is_err_and(|error| error.is_disconnected()));
        shared.wait(None).expect_err("stopped");
    }

    #[test]
    fn the_end_of_an_expired_term_is_its_deadline() {
        let shared = shared();
        let deadline = Instant::now();
        shared.begin_term(7, Instant::now(), deadline).expect("it has not ended");
        assert_eq!(shared.end_term(), deadline);
        let before = Instant::now();
        shared.begin_term(8, Instant::now(), before + HOUR).expect("it has not ended");
        let ended = shared.end_term();
        assert!(before <= ended && ended <= Instant::now());
    }

    #[test]
    fn an_earlier_leadership_does_not_become_valid_with_a_later_term() {
        let shared = shared();
        let earlier = shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        shared.end_term();
        let later = shared.begin_term(8, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
        assert!(later.is_valid() && !earlier.is_valid());
    }

    #[test]
    fn the_status_says_leader_only_while_the_term_stands_and_counts_what_has_happened() {
        let shared = shared();
        let role_and_token = || {
            let status = shared.status();
            assert_eq!(status.role == Role::Leader, !status.remaining.is_zero());
            (status.role, status.token)
        };
        assert_eq!(role_and_token(), (Role::Follower, None));
        let sent_at = Instant::now();
        shared.begin_term(7, sent_at, sent_at + HOUR).expect("it has not ended");
        assert_eq!(role_and_token(), (Role::Leader, Some(7)));
        // The deadline passes, and the driver has not ended the term yet.
        assert!(shared.renew_term(sent_at + HOUR, Instant::now()));
        assert_eq!(role_and_token(), (Role::Follower, None));
        shared.end_term();
        assert_eq!(role_and_token(), (Role::Releasing, None));
        let status = shared.status();
        assert_eq!(status.renewed_at, Some(sent_at + HOUR));
        let Counters { promotions, renewals, demotions, .. } = status.counters;
        assert_eq!((promotions, renewals, demotions), (1, 1, 1));
        shared.end_elector(Ok(()));
        assert_eq!(role_and_token(), (Role::Stopped, None));
    }

    #[test]
    fn waiting_ends_with_the_term_the_timeout_or_the_elector() {
        let shared = shared();
        let timeout = shared.wait(Some(Duration::ZERO)).expect_err("nobody leads");
        assert_eq!(timeout.kind(), ErrorKind::Timeout);
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| shared.wait(None));
            shared.begin_term(7, Instant::now(), Instant::now() + HOUR).expect("it has not ended");
            assert_eq!(waiter.join().expect("no panic").expect("leads").token(), 7);
            shared.end_term();
            let waiter = scope.spawn(|| shared.wait(Some(Duration::MAX)));
            shared.end_elector(Ok(()));
            let stopped = waiter.join().expect("no panic").expect_err("stopped");
            assert_eq!(stopped.kind(), ErrorKind::Stopped);
        });
    }
}
