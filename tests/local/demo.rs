//! `taskrunner demo` from outside: what it shows, and in which order.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Stdio};

use harness::{Process, run};
use rustix::process::Signal;

fn demo() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
    // The last line repeats this name.
    command.arg0("taskrunner").arg("demo").env_remove("RUST_LOG").stdin(Stdio::null());
    // Nobody listens there: the demo must not look for a server.
    command.env("REDIS_URL", "redis://127.0.0.1:1/");
    command
}

/// A line of the table: the time, the state of each candidate, and what happens.
#[derive(Debug)]
struct Line {
    seconds: f64,
    states: [String; 3],
    text: String,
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
    let output = run(&mut demo());
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    let all = String::from_utf8(output.stdout).expect("text");
    assert!(all.lines().all(|line| line.chars().count() < 80), "{all}");
    let lines: Vec<_> = all.lines().filter_map(Line::parse).collect();

    let [first, crash, second, stop, third, last_stop] = &lines[..] else { panic!("{all}") };
    // Any candidate may win the election, but each time it is another one.
    let mut leaders = [first, second, third].map(|line| line.leader().expect("one leads"));
    assert_eq!(crash.states[leaders[0]], "crashed");
    assert_eq!(stop.states[leaders[1]], "stopped");
    leaders.sort_unstable();
    assert_eq!(leaders, [0, 1, 2], "{all}");
    assert!([crash, stop, last_stop].iter().all(|line| line.leader().is_none()), "{all}");
    assert!(lines.is_sorted_by(|one, next| one.seconds <= next.seconds), "{all}");

    assert!(second.text.ends_with(" ms after the lease's end"), "{all}");
    assert!(third.text.ends_with(" ms later"), "{all}");
    assert!(all.trim_end().ends_with("taskrunner campaign --group demo"), "{all}");
}

#[test]
fn a_signal_ends_the_demo_at_once() {
    let mut demo = Process::capture(&mut demo());
    demo.prints("LEADS");
    // Not SIGINT: a shell makes its background jobs ignore it, and the children of this process inherit that.
    demo.signal(Signal::TERM);
    let status = demo.wait();
    assert_eq!(status.signal(), Some(Signal::TERM.as_raw()), "{status}");
    let printed = demo.stdout();
    assert!(printed.starts_with("Three candidates") && !printed.contains("campaign --group"), "{printed}");
}
