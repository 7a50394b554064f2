//! The program of one case of the table.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use harness::electors::{MS, SAFE_TTL};
use harness::{CAP, wait_until};
use taskrunner::election::{
    Builder, Elector, ErrorKind, Leadership, MemoryStore, RenewErrorPolicy, Shards, Strict, WorkResult,
};
use taskrunner::runner::TaskRunner;

use super::{Fault, Setting, Way};

/// Long enough that a healthy job keeps it on a busy machine.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(2);
const STEP: Duration = Duration::from_millis(200);

pub(super) struct Program {
    pub(super) way: Way,
    pub(super) setting: Setting,
    pub(super) group: String,
    store: MemoryStore,
    url: String,
    job: Job,
}

/// Applies a setting to the builder of an elector or of shards.
macro_rules! configured {
    ($builder:expr, $setting:expr) => {{
        let builder = $builder.ttl(SAFE_TTL).wait(500 * MS).grace_period(2000 * MS);
        match $setting {
            Setting::Defaults => builder,
            Setting::Heartbeat => builder.heartbeat(HEARTBEAT),
            Setting::Notifying => builder.wait_for_callbacks(false),
            Setting::Strict => builder.strict(Strict::replicas(0).longest_ttl(SAFE_TTL)),
            Setting::Rest => builder
                .heartbeat(HEARTBEAT)
                .renew_error(RenewErrorPolicy::Retry)
                .safety_margin(400 * MS)
                .jitter(50 * MS)
                .name("web")
                .metadata("its address")
                .candidate(false),
        }
    }};
}

impl Program {
    pub(super) fn new(way: Way, setting: Setting, fault: Fault, url: &str) -> Self {
        let group = format!("{way:?}-{setting:?}-{fault:?}");
        Self { way, setting, group, store: MemoryStore::new(), url: url.to_owned(), job: Job::default() }
    }

    /// Makes the job block in `interruptible`. The channel gets a message as each call begins.
    pub(super) fn block_in_job(&mut self) -> Receiver<BlockedCall> {
        let (began, calls) = unbounded();
        self.job.blocked_calls = Some(began);
        calls
    }

    /// Waits until some instance does the job. One step would not show that, since it may be an ended term's last.
    #[track_caller]
    pub(super) fn wait_for_steps(&self) {
        let steps = || self.job.steps.load(Ordering::Relaxed);
        let goal = steps() + 2;
        wait_until(|| steps() >= goal);
    }

    pub(super) fn start(&self, fault: Fault) -> Instance {
        let (promoted, promotions) = unbounded();
        let (unblock, blocked) = unbounded();
        let job = self.job.clone();
        let callbacks = Callbacks { way: self.way, fault, job, promoted, blocked, threads: unbounded() };
        let handle = match self.way {
            Way::Shards => Handle::Shards(Box::new(self.start_shards(callbacks))),
            Way::Runner => Handle::Runner(Box::new(self.start_runner(callbacks))),
            _ => Handle::Elector(self.start_elector(callbacks)),
        };
        Instance { promotions, _unblock: unblock, handle }
    }

    fn start_elector(&self, callbacks: Callbacks) -> Arc<Elector> {
        let builder = configure(Elector::builder(self.store.clone(), &self.group), self.setting, callbacks);
        let job = self.job.clone();
        let builder = match self.way {
            Way::Lead => builder.lead(move |leadership| job.run(&leadership)),
            Way::Every => builder.every(Duration::from_secs(1), move |leadership| {
                job.block_if_asked(&leadership)?;
                job.step();
                Ok(())
            }),
            Way::Service => builder
                .service(move |leadership| Ok::<_, String>(job.on_a_thread(leadership)), JoinHandle::join),
            _ => builder,
        };
        let elector = Arc::new(builder.start().expect("valid options"));
        elector.set_candidate(true).expect("it runs");

        let way = self.way;
        let job = self.job.clone();
        let of_thread = Arc::clone(&elector);
        thread::spawn(move || main_thread(way, &of_thread, &job));
        elector
    }

    fn start_shards(&self, callbacks: Callbacks) -> Shards {
        let job = self.job.clone();
        let of_demote = callbacks.clone();
        let shards = configured!(Shards::builder(self.store.clone(), &self.group, ["only"]), self.setting)
            .on_promote(move |_, leadership| callbacks.on_promote(leadership))
            .on_demote(move |_, _| of_demote.on_demote())
            .lead(move |_, leadership| job.run(&leadership))
            .start()
            .expect("valid options");
        shards.set_candidate(true).expect("it runs");
        shards
    }

    /// A runner's job is its chores, of which measuring is one.
    fn start_runner(&self, callbacks: Callbacks) -> TaskRunner {
        let job = self.job.clone();
        let setting = self.setting;
        let runner = TaskRunner::builder(&self.url, &self.group)
            .workers(1)
            .measure_every(STEP)
            .on_measured(move |_| job.step())
            .election(move |builder| configure(builder, setting, callbacks))
            .start()
            .expect("valid options");
        runner.elector().set_candidate(true).expect("it runs");
        runner
    }
}

fn configure(builder: Builder, setting: Setting, callbacks: Callbacks) -> Builder {
    let mut builder = configured!(builder, setting);
    if setting == Setting::Rest {
        // These two only inform, so even a healthy program may block in them.
        let [of_error, of_leader] = [callbacks.clone(), callbacks.clone()];
        builder =
            builder.priority(1).on_error(move |_| of_error.hang()).on_new_leader(move |_| of_leader.hang());
    }
    let of_demote = callbacks.clone();
    builder
        .on_promote(move |leadership| callbacks.on_promote(leadership))
        .on_demote(move |_| of_demote.on_demote())
}

/// What the program does after the start, until its elector stops or overruns. The job's only error is the end of its term.
fn main_thread(way: Way, elector: &Elector, job: &Job) {
    match way {
        Way::Run => drop(elector.run(|leadership| job.run(&leadership))),
        Way::Channels => {
            for leadership in elector.on_promote() {
                job.run(&leadership).ok();
            }
        }
        Way::Guard => {
            while let Ok(leadership) = elector.wait_for_leadership(None) {
                let _guard = leadership.hold_release();
                job.run(&leadership).ok();
            }
        }
        _ => {}
    }
}

/// Counts its steps, over all instances of a program.
#[derive(Clone, Default)]
struct Job {
    steps: Arc<AtomicU64>,
    blocked_calls: Option<Sender<BlockedCall>>,
}

pub(super) struct BlockedCall {
    pub(super) term: Leadership,
    /// Gets the kind of the error that `interruptible` has returned.
    pub(super) outcome: Receiver<Option<ErrorKind>>,
}

impl Job {
    fn step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    fn block_if_asked(&self, leadership: &Leadership) -> WorkResult {
        let Some(calls) = &self.blocked_calls else { return Ok(()) };
        let (wake, woken) = unbounded();
        let (returned, outcome) = unbounded();
        let call = || {
            calls.send(BlockedCall { term: leadership.clone(), outcome }).ok();
            woken.recv_timeout(2 * CAP).ok();
            Err("interrupted")
        };
        let result = leadership.interruptible(call, || _ = wake.send(()));
        returned.send(result.as_ref().err().map(|error| error.kind())).ok();
        Ok(result??)
    }

    fn run(&self, leadership: &Leadership) -> WorkResult {
        self.block_if_asked(leadership)?;
        loop {
            leadership.alive();
            leadership.sleep(STEP)?;
            self.step();
        }
    }

    fn on_a_thread(&self, leadership: Leadership) -> JobThread {
        let job = self.clone();
        thread::spawn(move || drop(job.run(&leadership)))
    }
}

type JobThread = JoinHandle<()>;

#[derive(Clone)]
struct Callbacks {
    way: Way,
    fault: Fault,
    job: Job,
    promoted: Sender<Leadership>,
    blocked: Receiver<()>,
    threads: (Sender<JobThread>, Receiver<JobThread>),
}

impl Callbacks {
    fn on_promote(&self, leadership: Leadership) {
        self.promoted.send(leadership.clone()).ok();
        self.panic_on(Fault::PromotePanics);
        if self.fault == Fault::PromoteHangs {
            self.hang();
        }

        let job = self.job.clone();
        match self.way {
            Way::Spawn => leadership.spawn(move |leadership| job.run(&leadership)),
            // The chores never block, so that takes a job beside them.
            Way::Runner if job.blocked_calls.is_some() => {
                leadership.spawn(move |leadership| job.run(&leadership));
            }
            Way::Callbacks => self.threads.0.send(job.on_a_thread(leadership)).expect("it has both ends"),
            _ => {}
        }
    }

    fn on_demote(&self) {
        self.panic_on(Fault::DemotePanics);
        if self.fault == Fault::DemoteHangs {
            self.hang();
        }
        if let Ok(thread) = self.threads.1.try_recv() {
            thread.join().expect("no panic");
        }
    }

    /// Skips the panic hook, whose backtraces would take much of the test's time.
    fn panic_on(&self, fault: Fault) {
        if self.fault == fault {
            std::panic::resume_unwind(Box::new("as planned"));
        }
    }

    /// Blocks until the instance is dropped.
    fn hang(&self) {
        self.blocked.recv_timeout(4 * CAP).ok();
    }
}

pub(super) struct Instance {
    pub(super) promotions: Receiver<Leadership>,
    /// It is dropped before the handle, whose stop would wait for a callback that hangs.
    _unblock: Sender<()>,
    handle: Handle,
}

enum Handle {
    Elector(Arc<Elector>),
    Shards(Box<Shards>),
    Runner(Box<TaskRunner>),
}

impl Instance {
    pub(super) fn is_leader(&self) -> bool {
        match &self.handle {
            Handle::Elector(elector) => elector.is_leader(),
            Handle::Shards(shards) => !shards.held().is_empty(),
            Handle::Runner(runner) => runner.is_leader(),
        }
    }

    pub(super) fn is_healthy(&self) -> bool {
        match &self.handle {
            Handle::Elector(elector) => elector.health().is_ok(),
            Handle::Shards(shards) => shards.health().is_ok(),
            Handle::Runner(runner) => runner.health().is_ok(),
        }
    }

    /// Waits until another instance can join without moving the shard.
    pub(super) fn wait_until_ready(&self) {
        if let Handle::Shards(shards) = &self.handle {
            shards.wait_until_ready(CAP).expect("it is ready");
        }
    }
}

impl Drop for Handle {
    /// The program's main thread shares the elector, so dropping ours would not stop it.
    fn drop(&mut self) {
        if let Self::Elector(elector) = self {
            // The case's fault may fail the stop.
            elector.stop().ok();
        }
    }
}
