//! What the two processes of `run` tell each other, one message in each line.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;
use std::{env, fmt, io};

use crate::base::Instant;

/// What the supervisor tells the keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The command may run until then. Both processes read the same clock.
    Until(Instant),
    /// Pass this signal on.
    Forward(i32),
    /// Pass this signal on, and kill the command if it has not ended after the grace period.
    StopWith(i32),
    /// The same with SIGTERM, unless the grace period has begun already.
    Stop,
    /// Like `Stop`, but the supervisor allows only this grace period.
    StopWithin(Duration),
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Until(deadline) => write!(f, "until {}", deadline.as_nanos()),
            Self::Forward(signal) => write!(f, "forward {signal}"),
            Self::StopWith(signal) => write!(f, "stop-with {signal}"),
            Self::Stop => f.write_str("stop"),
            Self::StopWithin(grace) => write!(f, "stop-within {}", grace.as_millis()),
        }
    }
}

impl Order {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (name, number) = line.split_once(' ').unwrap_or((line, ""));
        match name {
            "until" => Some(Self::Until(Instant::from_nanos(number.parse().ok()?))),
            "forward" => Some(Self::Forward(number.parse().ok()?)),
            "stop" => Some(Self::Stop),
            "stop-within" => Some(Self::StopWithin(Duration::from_millis(number.parse().ok()?))),
            "stop-with" => Some(Self::StopWith(number.parse().ok()?)),
            _ => None,
        }
    }
}

/// A line from the keeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// The command has exited by itself, and left processes behind.
    Exited(ExitStatus),
    /// The names of such processes, which are now being stopped.
    Leftovers(String),
    /// The command before a crontab line's final `&` has failed, and the keeper has not stopped it.
    DetachedFailed(ExitStatus),
    /// It has ended, but a signal has kept its shell from reporting the status.
    DetachedUnknown,
    /// A trap of the line has accepted its failure. This withdraws an earlier failure.
    DetachedExcused(ExitStatus),
    /// The shell that waits for that command has an `EXIT` trap. `TrapEnded` follows, unless the keeper is killed.
    TrapSet,
    TrapEnded(ExitStatus),
    /// Why the system does not run the command. [`Report::Failed`] follows.
    Refused(String),
    Report(Report),
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(status) => write!(f, "exited {}", status.into_raw()),
            Self::Leftovers(names) => write!(f, "leftovers {names}"),
            Self::DetachedFailed(status) => write!(f, "detached-failed {}", status.into_raw()),
            Self::DetachedUnknown => f.write_str("detached unknown"),
            Self::DetachedExcused(status) => write!(f, "detached-excused {}", status.into_raw()),
            Self::TrapSet => f.write_str("trap set"),
            Self::TrapEnded(status) => write!(f, "trap {}", status.into_raw()),
            Self::Refused(reason) => write!(f, "refused {reason}"),
            Self::Report(report) => report.fmt(f),
        }
    }
}

impl Message {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        match line.split_once(' ') {
            Some(("exited", status)) => Some(Self::Exited(ExitStatus::from_raw(status.parse().ok()?))),
            Some(("leftovers", names)) => Some(Self::Leftovers(names.to_owned())),
            Some(("detached-failed", status)) => {
                Some(Self::DetachedFailed(ExitStatus::from_raw(status.parse().ok()?)))
            }
            Some(("detached", "unknown")) => Some(Self::DetachedUnknown),
            Some(("detached-excused", status)) => {
                Some(Self::DetachedExcused(ExitStatus::from_raw(status.parse().ok()?)))
            }
            Some(("trap", "set")) => Some(Self::TrapSet),
            Some(("trap", status)) => Some(Self::TrapEnded(ExitStatus::from_raw(status.parse().ok()?))),
            Some(("refused", reason)) => Some(Self::Refused(reason.to_owned())),
            _ => Report::parse(line).map(Self::Report),
        }
    }
}

/// What the keeper tells the supervisor before it ends. A keeper that is killed tells nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The command has ended.
    Ended { status: ExitStatus, cause: Cause },
    /// The command was not started, because too little of the leadership was left.
    TooLate,
    /// The system did not start the command. The keeper has said why.
    Failed,
}

/// What ended a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The command exited without being asked to.
    Exit,
    /// The same, but the processes that it left had to be stopped.
    Linger,
    Order,
    /// The lease was about to run out.
    Deadline,
    /// A process was waiting for the terminal.
    Terminal,
}

impl Cause {
    const ALL: [Self; 5] = [Self::Exit, Self::Linger, Self::Order, Self::Deadline, Self::Terminal];
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended { status, cause } => write!(f, "{cause:?} {}", status.into_raw()),
            Self::TooLate => f.write_str("too-late"),
            Self::Failed => f.write_str("failed"),
        }
    }
}

impl Report {
    fn parse(line: &str) -> Option<Self> {
        let (name, status) = line.split_once(' ').unwrap_or((line, "0"));
        let status = ExitStatus::from_raw(status.parse().ok()?);
        match name {
            "too-late" => Some(Self::TooLate),
            "failed" => Some(Self::Failed),
            _ => {
                let cause = Cause::ALL.into_iter().find(|cause| format!("{cause:?}") == name)?;
                Some(Self::Ended { status, cause })
            }
        }
    }
}

/// This program, also if its file was replaced meanwhile.
pub(crate) fn own_program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { env::current_exe() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_read_as_it_was_written() {
        for order in [
            Order::Until(Instant::from_nanos(7)),
            Order::Forward(10),
            Order::StopWith(15),
            Order::Stop,
            Order::StopWithin(Duration::from_millis(400)),
        ] {
            assert_eq!(Order::parse(&order.to_string()), Some(order));
        }
        let ended = Cause::ALL.map(|cause| Report::Ended { status: ExitStatus::from_raw(3 << 8), cause });
        let reports = ended.into_iter().chain([Report::TooLate, Report::Failed]).map(Message::Report);
        let status = ExitStatus::from_raw(9);
        let others = [
            Message::Exited(status),
            Message::Leftovers("a, b".to_owned()),
            Message::DetachedFailed(status),
            Message::DetachedUnknown,
            Message::DetachedExcused(status),
            Message::TrapSet,
            Message::TrapEnded(status),
            Message::Refused("no memory".to_owned()),
        ];
        for message in reports.chain(others) {
            assert_eq!(Message::parse(&message.to_string()), Some(message));
        }
        assert_eq!((Order::parse("until soon"), Report::parse("")), (None, None));
    }
}
