//! One machine of a shop: a program with an elector, shards and a task runner, a service under `run`, and `cron`.
//!
//! All have their default settings, and share a directory. They fail while it has the file `down`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use harness::command_line::taskrunner;
use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::{CAP, Process};
use rustix::process::Signal;
use taskrunner::election::{Elector, Leadership, Shards};
use taskrunner::runner::{Context, Schedule, Task, TaskResult, TaskRunner};

use super::SECOND;

/// How the program marks each call of `on_error`.
const ERROR: &str = "on_error: ";
/// Runs until it can delete the file `crash`.
const SERVICE: &str = "until rm crash 2>/dev/null; do sleep 1; done; exit 1";

/// A version of the crontab, with the time at which it was built.
#[derive(Clone)]
pub(super) struct Image {
    pub(super) crontab: String,
    built_at: SystemTime,
}

pub(super) struct Machine {
    pub(super) name: String,
    file: PathBuf,
    program: Process,
    service: Process,
    cron: Process,
}

impl Image {
    pub(super) fn build(crontab: String) -> Self {
        Self { crontab, built_at: SystemTime::now() }
    }

    fn copy_to(&self, file: &Path) {
        fs::write(file, &self.crontab).expect("a writable directory");
        File::open(file).and_then(|file| file.set_modified(self.built_at)).expect("it is ours");
    }
}

impl Machine {
    pub(super) fn start(url: &str, directory: &Path, name: String, image: &Image) -> Self {
        let file = directory.join(format!("{name}.crontab"));
        image.copy_to(&file);
        let command = |words: &[&str]| {
            let mut command = taskrunner(words);
            command.args(["--redis", url, "--name", &name]).current_dir(directory);
            command
        };
        let service =
            Process::capture(command(&["run", "--group", "worker"]).args(["--", "sh", "-c", SERVICE]));
        let cron = Process::capture(command(&["cron", "--group", "jobs"]).arg(&file));

        let mut program = child_command("problems::machine::works_until_its_input_ends", (url, &name));
        let program = Process::capture(program.current_dir(directory));
        program.prints("started");
        cron.prints("scheduling");
        Self { name, file, program, service, cron }
    }

    pub(super) fn reload(&self, image: &Image) {
        image.copy_to(&self.file);
        self.cron.signal(Signal::HUP);
        self.cron.prints("reloaded");
    }

    /// Stops these machines at the same time. Returns what their `on_error` has heard.
    pub(super) fn stop_all(mut machines: Vec<Self>) -> Vec<String> {
        for machine in &mut machines {
            machine.program.close_stdin();
            machine.cron.signal(Signal::TERM);
            if machine.service.try_wait().is_none() {
                machine.service.signal(Signal::TERM);
            }
        }
        for machine in &mut machines {
            assert_eq!(machine.program.exit_code(), 0);
            machine.cron.wait();
            machine.service.wait();
        }
        machines.iter().flat_map(Self::errors).collect()
    }

    pub(super) fn errors(&self) -> Vec<String> {
        self.program.stderr().lines().filter(|line| line.contains(ERROR)).map(str::to_owned).collect()
    }
}

/// As in the guide. The payload is the number of an event, and there are three customers.
pub(super) fn webhook() -> Task<u32> {
    Task::new("webhook").rate_limit(5, SECOND).concurrency_by(1, |event: &u32| (event % 3).to_string())
}

fn use_database() -> TaskResult {
    if Path::new("down").exists() { Err("the database is down".into()) } else { Ok(()) }
}

fn keep_working(leadership: &Leadership) -> TaskResult {
    while leadership.sleep(SECOND / 2).is_ok() {
        use_database()?;
    }
    Ok(())
}

fn deliver(_: &Context, event: u32) -> TaskResult {
    use_database()?;
    let mut file = File::options().create(true).append(true).open("delivered")?;
    Ok(file.write_all(format!("{event}\n").as_bytes())?)
}

#[test]
#[ignore = "the entry point of a child process"]
fn works_until_its_input_ends() -> TaskResult {
    let Some((url, name)) = child_arguments::<(String, String)>() else { return Ok(()) };
    let elector = Elector::builder(&url, "relay")
        .name(&name)
        .on_error(|error| eprintln!("{ERROR}{error}"))
        .lead(|leadership| keep_working(&leadership))
        .start()?;
    let shards = Shards::builder(&url, "feeds", (0..12).map(|number| number.to_string()))
        .name(&name)
        .on_error(|_, error| eprintln!("{ERROR}{error}"))
        .lead(|_, leadership| keep_working(&leadership))
        .start()?;
    let runner = TaskRunner::builder(&url, "shop")
        .on_error(|error| eprintln!("{ERROR}{error}"))
        .task(webhook(), deliver)
        .task("tick", |_: &Context, (): ()| use_database())
        .periodic("tick", &(), Schedule::every(Duration::from_secs(5)))
        .start()?;
    eprintln!("started");

    wait_for_stop();
    elector.stop()?;
    shards.stop()?;
    Ok(runner.stop(CAP)?)
}
