//! `taskrunner demo` from outside: what it shows, in which order, and how long it takes.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::Process;

struct Demo {
    process: Process,
    stdout: BufReader<ChildStdout>,
}

impl Demo {
    fn start() -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
        // The last line repeats this name.
        command.arg0("taskrunner").arg("demo").env_remove("RUST_LOG").stdin(Stdio::null());
        // Nobody listens there: the demo must not look for a server.
        command.env("REDIS_URL", "redis://127.0.0.1:1/");
        let mut process = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        Self { stdout: BufReader::new(process.take_stdout()), process }
    }

    /// The next line; `None` at the end.
    fn line(&mut self) -> Option<String> {
        let mut text = String::new();
        self.stdout.read_line(&mut text).expect("a pipe can be read");
        (!text.is_empty()).then_some(text)
    }
}

/// A line of the table: the time, the state of each candidate, and what happens.
#[derive(Debug)]
struct Line {
    seconds: f64,
    states: [String; 3],
    text: String,
    read: Instant,
}

impl Line {
    /// `None` for a line that is not of the table.
    fn parse(line: &str) -> Option<Self> {
        let (seconds, rest) = line.split_once(" s  ")?;
        let columns = [0, 9, 18].map(|from| rest.get(from..from + 9));
        let [Some(a), Some(b), Some(c)] = columns else { return None };
        Some(Self {
            seconds: seconds.trim().parse().ok()?,
            states: [a, b, c].map(|state| state.trim().to_owned()),
            text: rest[27..].trim_end().to_owned(),
            read: Instant::now(),
        })
    }

    /// Who leads, if one does. Fails if several do.
    #[track_caller]
    fn leader(&self) -> Option<usize> {
        let leads: Vec<_> = (0..3).filter(|index| self.states[*index] == "LEADS").collect();
        assert!(leads.len() <= 1, "{self:?}");
        leads.first().copied()
    }
}

#[test]
fn the_demo_shows_a_crash_a_clean_stop_and_who_leads_then() {
    let from = Instant::now();
    let mut demo = Demo::start();
    let mut lines = Vec::new();
    let mut all = String::new();
    while let Some(line) = demo.line() {
        assert!(line.chars().count() <= 80, "{line:?}");
        lines.extend(Line::parse(&line));
        all += &line;
    }
    let status = demo.process.wait();
    let took = from.elapsed();
    let mut stderr = String::new();
    demo.process.take_stderr().read_to_string(&mut stderr).expect("text");
    assert_eq!((status.code(), stderr.as_str()), (Some(0), ""));
    assert!((Duration::from_secs(7)..Duration::from_secs(20)).contains(&took), "{took:?}");

    let [first, crash, second, stop, third, last_stop] = &lines[..] else { panic!("{all}") };
    // Any candidate may win the election, but each time it is another one.
    let mut leaders = [first, second, third].map(|line| line.leader().expect("one leads"));
    assert_eq!(crash.states[leaders[0]], "crashed");
    assert_eq!(stop.states[leaders[1]], "stopped");
    leaders.sort_unstable();
    assert_eq!(leaders, [0, 1, 2], "{all}");
    assert!([crash, stop, last_stop].iter().all(|line| line.leader().is_none()), "{all}");
    assert!(lines.is_sorted_by(|one, next| one.seconds <= next.seconds), "{all}");

    // The lease of the crashed leader had more than a second left. Without the release notification, the next attempt
    // after the stop would come a second later, when the follower expected the lease to end.
    assert!(
        second.seconds - crash.seconds > 1.0 && second.text.ends_with(" ms after the lease's end"),
        "{all}"
    );
    assert!(third.seconds - stop.seconds < 0.75 && third.text.ends_with(" ms later"), "{all}");
    // Each line is printed when it happens.
    let early = last_stop.read.saturating_duration_since(crash.read);
    assert!(early > Duration::from_secs(4), "the crash was printed only {early:?} before the end");
    assert!(all.trim_end().ends_with("taskrunner campaign --group demo"), "{all}");
}

#[test]
fn a_signal_ends_the_demo_at_once() {
    let mut demo = Demo::start();
    assert!(demo.line().is_some_and(|line| line.starts_with("Three candidates")));
    let from = Instant::now();
    // Not SIGINT: a shell makes its background jobs ignore it, and the children of this process inherit that.
    demo.process.signal(Signal::TERM);
    let status = demo.process.wait();
    assert_eq!(status.signal(), Some(Signal::TERM.as_raw()), "{status}");
    assert!(from.elapsed() < Duration::from_secs(5), "it took {:?}", from.elapsed());
}
