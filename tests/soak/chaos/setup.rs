//! The set-up of a run: its servers, and the processes of its instances.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, PipeWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};

use harness::Process;
use harness::fleet::child_command;
use rustix::process::{self, Rlimit, getrlimit, setrlimit};

use super::instance::{Order, Settings, Workload};
use super::network::INSTANCES;
use super::record::{Event, Recorder};
use super::resource::Resource;
use super::servers::Servers;

/// What an instance must know about the servers.
pub(super) trait Deployment {
    fn url(&self) -> String;

    /// How many replicas each primary has.
    fn replicas(&self) -> u32;

    /// For each port that a server announces with a host name, the one that this machine must use.
    fn routes(&self, machine: usize) -> BTreeMap<u16, u16>;
}

pub(super) struct Setup<S = Servers> {
    machines: [Machine; INSTANCES],
    pub(super) servers: S,
    workload: Workload,
    resource: Resource,
    pub(super) recorder: Recorder,
    /// The number of deploys so far.
    pub(super) version: AtomicU32,
    processes: AtomicU32,
    dir: PathBuf,
}

/// Runs one instance at a time.
#[derive(Default)]
struct Machine {
    /// A fault holds this lock while the instance is frozen or down.
    process: Mutex<Option<Process>>,
    orders: Mutex<Option<PipeWriter>>,
}

/// The process of one instance, which no other fault can touch meanwhile.
pub(super) struct Claim<'a, S> {
    setup: &'a Setup<S>,
    machine: usize,
    process: MutexGuard<'a, Option<Process>>,
}

impl<S: Deployment> Setup<S> {
    pub(super) fn start(workload: Workload, dir: &Path, start_servers: impl FnOnce(&Recorder) -> S) -> Self {
        // The proxies have two descriptors for each connection.
        let limit = getrlimit(process::Resource::Nofile);
        setrlimit(process::Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
            .expect("the hard limit");
        let recorder = Recorder::new(dir, "test");
        let setup = Self {
            machines: Default::default(),
            servers: start_servers(&recorder),
            workload,
            resource: Resource::start(),
            recorder,
            version: AtomicU32::new(0),
            processes: AtomicU32::new(0),
            dir: dir.to_owned(),
        };
        (0..INSTANCES).filter_map(|machine| setup.claim(machine)).for_each(|mut claim| claim.start());
        setup
    }

    /// The machine's instance, unless another fault has it. Records it if that has exited by itself.
    pub(super) fn claim(&self, machine: usize) -> Option<Claim<'_, S>> {
        let mut claim =
            Claim { setup: self, machine, process: self.machines[machine].process.try_lock().ok()? };
        if let Some(status) = claim.process.as_mut().and_then(Process::try_wait) {
            self.recorder.add(Event::Trouble(format!("instance {machine} has exited: {status}")));
            claim.start();
        }
        Some(claim)
    }

    pub(super) fn order(&self, machine: usize, order: Order) {
        if let Some(orders) = &mut *self.machines[machine].orders.lock().expect("no fault has panicked") {
            // The instance may have been killed.
            writeln!(orders, "{}", serde_json::json!(order)).ok();
        }
    }
}

impl<S: Deployment> Claim<'_, S> {
    pub(super) fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("it has been started")
    }

    pub(super) fn start(&mut self) {
        let Self { setup, machine, .. } = *self;
        let settings = Settings {
            name: format!("m{machine}-{}", setup.processes.fetch_add(1, Ordering::Relaxed)),
            machine,
            version: setup.version.load(Ordering::Relaxed),
            url: setup.servers.url(),
            routes: setup.servers.routes(machine),
            replicas: setup.servers.replicas(),
            workload: setup.workload,
            resource: setup.resource.urls(),
            history: setup.dir.clone(),
        };
        let log = File::create(setup.dir.join(format!("{}.log", settings.name))).expect("a file");
        let (stdin, orders) = io::pipe().expect("a pipe");
        let mut command = child_command("chaos::instance::main", &settings);
        command.env("RUST_BACKTRACE", "0");
        *self.process = Some(Process::spawn(command.stdin(stdin).stderr(log)));
        *setup.machines[machine].orders.lock().expect("no fault has panicked") = Some(orders);
    }

    /// Stops the instance gracefully.
    pub(super) fn stop(&mut self) {
        let Self { setup, machine, .. } = *self;
        *setup.machines[machine].orders.lock().expect("no fault has panicked") = None;
        let status = self.process().wait();
        if !status.success() {
            setup.recorder.add(Event::Trouble(format!("instance {machine} has stopped with {status}")));
        }
    }
}
