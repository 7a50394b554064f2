//! A candidate in a process of its own: `taskrunner campaign`, and what it prints.

use std::fmt;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::Value;

use super::Process;
use super::command_line::{prefix_option, program};
use super::history::History;

/// How many of the last events a failure shows, and how many of the last readings.
const SHOWN: (usize, usize) = (40, 10);

/// A line of the candidate.
#[derive(Debug, Clone)]
pub struct Line {
    pub value: Value,
    /// When this process read it.
    pub arrived: Instant,
    /// The same as Unix microseconds, to compare with the times in lines.
    pub arrived_us: u64,
}

impl Line {
    pub fn event(&self) -> &str {
        self.value["event"].as_str().unwrap_or_default()
    }

    pub fn is(&self, event: &str) -> bool {
        self.event() == event
    }

    #[track_caller]
    pub fn at_us(&self) -> u64 {
        self.number("at_us")
    }

    pub fn token(&self) -> Option<u64> {
        self.value["token"].as_u64()
    }

    /// A number that the line must have.
    #[track_caller]
    pub fn number(&self, name: &str) -> u64 {
        self.value[name].as_u64().unwrap_or_else(|| panic!("no number {name} in {}", self.value))
    }

    /// A text that the line must have.
    #[track_caller]
    pub fn text(&self, name: &str) -> &str {
        self.value[name].as_str().unwrap_or_else(|| panic!("no text {name} in {}", self.value))
    }
}

/// A running candidate. Dropping it kills it, and shows its last lines if the test is failing.
pub struct Campaign {
    name: String,
    process: Process,
    status: Option<ExitStatus>,
    output: Arc<Output>,
    readers: Vec<JoinHandle<()>>,
}

impl Campaign {
    /// Starts a candidate of the group, with more arguments as on the command line: `&["--ttl", "1s"]`.
    pub fn start(group: &str, url: &str, args: &[&str]) -> Self {
        let mut command = Command::new(program());
        command.args(["campaign", "--group", group, "--redis", url, "--format", "json"]).args(args);
        command.args(prefix_option());
        Self::spawn(command)
    }

    /// Starts a command that prints JSON lines.
    pub fn spawn(mut command: Command) -> Self {
        command.env_remove("REDIS_URL").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        let output = Arc::new(Output::default());
        let (stdout, stderr) = (process.take_stdout(), process.take_stderr());
        let readers = vec![
            spawn_reader("campaign-out", &output, move |output| output.read_lines(stdout)),
            spawn_reader("campaign-err", &output, move |output| output.read_log(stderr)),
        ];
        Self { name: format!("process {}", process.pid()), process, status: None, output, readers }
    }

    /// Sets the name that messages show. Defaults to the process id.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn pid(&self) -> u32 {
        assert!(self.status.is_none(), "{} has ended", self.name);
        self.process.pid()
    }

    /// All lines so far.
    pub fn lines(&self) -> Vec<Line> {
        self.output.lock().lines.clone()
    }

    /// All lines so far except readings (`sample` and `gap`).
    pub fn events(&self) -> Vec<Line> {
        let mut lines = self.lines();
        lines.retain(|line| !line.is("sample") && !line.is("gap"));
        lines
    }

    /// The number of lines so far, to pass to [`wait_for_after`](Self::wait_for_after).
    pub fn mark(&self) -> usize {
        self.output.lock().lines.len()
    }

    /// What the process has written to standard error.
    pub fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.output.lock().log).into_owned()
    }

    /// The process's history, ready to be checked. It is complete once the process has been waited for.
    pub fn history(&self) -> History {
        let state = self.output.lock();
        History::new(&self.name, state.lines.iter().map(|line| &line.value))
    }

    /// Returns the first line that matches, and waits up to `cap` for it.
    #[track_caller]
    pub fn wait_for(&self, fits: impl FnMut(&Line) -> bool, cap: Duration) -> Line {
        self.wait_for_after(0, fits, cap)
    }

    /// Like [`wait_for`](Self::wait_for), but ignores the first `mark` lines.
    #[track_caller]
    pub fn wait_for_after(&self, mark: usize, mut fits: impl FnMut(&Line) -> bool, cap: Duration) -> Line {
        let until = Instant::now() + cap;
        let mut looked = mark;
        let mut state = self.output.lock();
        loop {
            if let Some(line) = state.lines.iter().skip(looked).find(|line| fits(line)) {
                return line.clone();
            }
            looked = state.lines.len().max(mark);
            let left = until.saturating_duration_since(Instant::now());
            if state.ended || !state.invalid.is_empty() || left.is_zero() {
                let why = match &state.invalid[..] {
                    [] if state.ended => "its output ended".to_owned(),
                    [] => format!("{cap:?} have passed"),
                    invalid => format!("it printed lines that are not JSON: {invalid:?}"),
                };
                drop(state); // `report` locks it again.
                panic!("{} did not print the line waited for: {why}\n{}", self.name, self.report());
            }
            state = self.output.grown.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Waits for the first line of this event after the first `mark` lines.
    #[track_caller]
    pub fn wait_event(&self, mark: usize, event: &str, cap: Duration) -> Line {
        self.wait_for_after(mark, |line| line.is(event), cap)
    }

    /// Kills the process (SIGKILL) and reads the rest of its output.
    pub fn kill9(&mut self) {
        self.status = Some(self.process.kill());
        self.join();
    }

    /// Stops the process (SIGSTOP); returns when all its threads have stopped.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    pub fn thaw(&self) {
        self.process.thaw();
    }

    /// Asks the process to end (SIGTERM).
    pub fn terminate(&self) {
        self.process.signal(Signal::TERM);
    }

    /// The exit status if the process has ended; all its output has been read then.
    pub fn try_exit(&mut self) -> Option<ExitStatus> {
        self.status = self.process.try_wait();
        self.status.inspect(|_| self.join())
    }

    /// Waits until the process has ended, and reads the rest of its output.
    #[track_caller]
    pub fn wait_exit(&mut self, cap: Duration) -> ExitStatus {
        let from = Instant::now();
        loop {
            if let Some(status) = self.try_exit() {
                return status;
            }
            if from.elapsed() > cap {
                panic!("{} did not end within {cap:?}\n{}", self.name, self.report());
            }
            thread::sleep(Duration::from_millis(2));
        }
    }

    /// The readers end with the process's output.
    fn join(&mut self) {
        for reader in self.readers.drain(..) {
            reader.join().ok(); // If a reader panicked, the panic was printed and lines are missing.
        }
    }

    /// The last lines and standard error.
    fn report(&self) -> String {
        let state = self.output.lock();
        let of_kind = |readings: bool, most: usize| {
            let is_reading = |line: &Line| line.is("sample") || line.is("gap");
            let lines: Vec<_> = state.lines.iter().filter(|line| is_reading(line) == readings).collect();
            let skipped = lines.len().saturating_sub(most);
            let shown = lines[skipped..].iter().map(|line| format!("{}\n", line.value));
            format!("after {skipped} ---\n{}", shown.collect::<String>())
        };
        let (events, readings) = (of_kind(false, SHOWN.0), of_kind(true, SHOWN.1));
        let log = String::from_utf8_lossy(&state.log);
        format!("--- {}, events {events}--- readings {readings}--- stderr ---\n{log}---", self.name)
    }
}

impl Drop for Campaign {
    fn drop(&mut self) {
        self.kill9();
        if thread::panicking() {
            eprintln!("{}", self.report());
        }
    }
}

impl fmt::Debug for Campaign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Campaign({})", self.name)
    }
}

#[derive(Default)]
struct Output {
    state: Mutex<State>,
    grown: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<Line>,
    /// Lines that are not JSON.
    invalid: Vec<String>,
    log: Vec<u8>,
    ended: bool,
}

impl Output {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_lines(&self, stdout: impl Read) {
        // A killed process may leave half a line; ignore it.
        let mut stdout = BufReader::new(stdout);
        let mut text = String::new();
        while stdout.read_line(&mut text).is_ok() && text.ends_with('\n') {
            let arrived = Instant::now();
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let mut state = self.lock();
            match serde_json::from_str(&text) {
                Ok(value) => {
                    let arrived_us = since.as_micros().try_into().unwrap_or(u64::MAX);
                    state.lines.push(Line { value, arrived, arrived_us });
                }
                Err(_) => state.invalid.push(text.clone()),
            }
            drop(state);
            self.grown.notify_all();
            text.clear();
        }
        self.lock().ended = true;
        self.grown.notify_all();
    }

    fn read_log(&self, mut stderr: impl Read) {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = stderr.read(&mut buffer) {
            self.lock().log.extend_from_slice(&buffer[..length]);
        }
    }
}

fn spawn_reader(
    name: &str,
    output: &Arc<Output>,
    read: impl FnOnce(&Output) + Send + 'static,
) -> JoinHandle<()> {
    let output = Arc::clone(output);
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || read(&output))
        .expect("a thread can be spawned")
}
