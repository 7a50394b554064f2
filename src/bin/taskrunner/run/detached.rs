//! How the keeper learns the result of `job` in a crontab line such as `mkdir -p out; job &`.
//!
//! Only a parent gets an exit status. The line's shell cannot wait for the *detached* command, since its traps must run
//! when the line ends. So a subshell, the *waiter*, starts that command, and reports to the keeper through a pipe.

use std::ffi::{OsStr, OsString};
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use rustix::process::Pid;

use super::cron::syntax::before_final_ampersand;

/// Scripts for bash also use descriptors above 9, as in `exec 200>lock`.
const CLOSE_HIGH_DESCRIPTORS: &str =
    r#"set +f; for fd in /proc/self/fd/*; do [ "${fd##*/}" -le 9 ] || eval "exec ${fd##*/}>&-" || :; done; "#;

/// The keeper's view of a detached command.
pub(super) struct Detached {
    /// Replaces the keeper's command.
    pub(super) command: Vec<OsString>,
    pub(super) waiter: Option<Pid>,
    pub(super) failure: Option<ExitStatus>,
    pipe: PipeReader,
}

impl Detached {
    /// Adds a waiter to a command that ends in `SHELL -c LINE`. `None` if the shell finds no detached command in the line.
    pub(super) fn prepare(command: &[OsString]) -> io::Result<Option<Self>> {
        let [.., shell, _, line] = command else { return Ok(None) };
        let Some(code) = line.to_str().and_then(before_final_ampersand) else { return Ok(None) };

        // The shell opens the pipe by its path, so the line's commands inherit no file from us.
        let (pipe, _) = io::pipe()?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), pipe.as_raw_fd());
        let Some(line) = with_waiter(shell, code, &path)? else { return Ok(None) };

        let mut command = command.to_vec();
        command.pop();
        command.push(line.into());
        Ok(Some(Self { command, waiter: None, failure: None, pipe }))
    }

    /// Reads what the shell and the waiter have reported since the last call. Each writes its line at once.
    pub(super) fn read_reports(&mut self) {
        let mut reports = Vec::new();
        // This ends with `WouldBlock` while the waiter has the pipe open.
        self.pipe.read_to_end(&mut reports).ok();

        for report in String::from_utf8_lossy(&reports).lines() {
            match report.split_once(' ') {
                Some(("waiter", pid)) => self.waiter = pid.parse().ok().and_then(Pid::from_raw),
                Some(("failed", code)) => {
                    self.failure = code.parse().ok().map(|code: i32| ExitStatus::from_raw(code << 8));
                }
                _ => {}
            }
        }
    }
}

/// Takes a line without its final `&`, and returns it with a waiter around its last command.
///
/// That command is the shortest end of the line that the shell can parse by itself. Merely appending `|| report` would
/// turn off `set -e` inside it.
fn with_waiter(shell: &OsStr, code: &str, pipe: &str) -> io::Result<Option<String>> {
    // The waiter closes its files, so that it holds none of the shell's locks.
    let close_others = if Path::new(shell).ends_with("bash") { CLOSE_HIGH_DESCRIPTORS } else { "" };
    let wait = format!(
        "exec >>{pipe} <&- 2>&- 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-; {close_others}\
         wait $! || {{ set -- $?; echo failed $1; exit $1; }}"
    );

    // The line keeps its status, which only zsh can make a failure.
    let announce = format!("(exit $?) && {{ echo waiter $! >>{pipe} || :; }}");

    for start in possible_starts(shell, code) {
        let (before, last) = code.split_at(start);
        let line = format!("{before}{{ {last} & {wait}; }} & {announce}");
        if can_parse(shell, last)? && can_parse(shell, before)? && can_parse(shell, &line)? {
            return Ok(Some(line));
        }
    }
    Ok(None)
}

/// The offsets at which a detached command may begin, from the last to the first.
fn possible_starts(shell: &OsStr, code: &str) -> impl Iterator<Item = usize> {
    // In `a && b &`, zsh detaches only `b`.
    let is_zsh = Path::new(shell).ends_with("zsh");
    let is_start = move |at: &usize| match code.split_at_checked(*at) {
        Some((before, _)) if before.ends_with("&&") || before.ends_with("||") => is_zsh,
        Some((before, rest)) if before.ends_with('&') => {
            !before.ends_with("|&") && !rest.starts_with(['&', '>', '!'])
        }
        Some((before, _)) => before.is_empty() || before.ends_with(';'),
        None => false,
    };
    (0..code.len()).rev().filter(is_start)
}

/// Runs none of the code. If the shell hangs, the supervisor ends the run as it would if the line did.
fn can_parse(shell: &OsStr, code: &str) -> io::Result<bool> {
    let mut command = Command::new(shell);
    command.arg("-n").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    // A variable such as BASH_ENV would make a shell run a file.
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));

    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // The shell stops reading at a syntax error. Outside a function, zsh would fail `! a` even without running it.
        input.write_all(format!("f() {{\n{code}\n:\n}}").as_bytes()).ok();
    }
    Ok(child.wait()?.success())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::wait_until;

    /// Runs a line with a waiter. Returns its sorted output, and the exit code that the waiter has reported.
    fn run(shell: &str, line: &str) -> (String, Option<i32>) {
        let prepared = Detached::prepare(&[shell, "-c", line].map(OsString::from)).expect("the shell starts");
        let mut detached = prepared.expect(line);
        let output = Command::new(shell).args(&detached.command[1..]).output().expect("it starts");
        detached.read_reports();
        assert!(output.status.success(), "{shell}: {line}: {output:?}");

        // A process that has ended has no files, even before it is reaped.
        let files = format!("/proc/{}/fd", detached.waiter.expect(line).as_raw_pid());
        wait_until(|| std::fs::read_dir(&files).map_or(true, |mut files| files.next().is_none()));
        detached.read_reports();
        let printed = String::from_utf8_lossy(&output.stdout);
        let mut words = Vec::from_iter(printed.split_whitespace());
        words.sort_unstable();
        (words.join(" "), detached.failure.and_then(|status| status.code()))
    }

    #[test]
    fn the_waiter_reports_on_the_whole_last_command_and_changes_nothing_in_it() {
        let cases = [
            ("echo a; echo b &", "a b", None),
            ("echo a & exit 7& # b; c &", "a", Some(7)),
            ("true; false && echo a &", "", Some(1)),
            ("true; echo a 2>&1 | (cat; exit 7) &", "a", Some(7)),
            ("true; exec sh -c 'echo a; exit 7' &", "a", Some(7)),
            ("true; no-such-program &", "", Some(127)),
            ("true; (set -e; false; echo a) &", "", Some(1)),
            ("set -eu; true; { false; echo a; } &", "", Some(1)),
            ("true; for it in a b; do echo $it; done &", "a b", None),
            ("true; { echo a; } && { true; exit 7; } &", "a", Some(7)),
            ("true; case a in a) exit 7;; esac &", "", Some(7)),
            (r#"true; echo é\;b "$(echo "c;d"; echo e)" &"#, "c;d e é;b", None),
            ("trap 'echo trapped' EXIT; it=7; exit $it &", "trapped", Some(7)),
            ("trap wait EXIT; true; exit 7 &", "", Some(7)),
        ];
        for shell in ["sh", "bash"] {
            for (line, output, failure) in cases {
                assert_eq!(run(shell, line), (output.to_owned(), failure), "{shell}: {line}");
            }
        }
        for line in ["true; false &>/dev/null &", "true; echo a |& (grep -q a && exit 1) &"] {
            assert_eq!(run("bash", line).1, Some(1), "{line}");
        }
    }

    #[test]
    fn only_in_zsh_can_a_detached_command_begin_within_a_list() {
        let starts = |shell: &str| Vec::from_iter(possible_starts(shell.as_ref(), "a;b&&c||d"));
        assert_eq!(starts("/bin/sh"), [2, 0]);
        assert_eq!(starts("/bin/zsh"), [8, 5, 2, 0]);
    }

    #[test]
    fn a_line_without_a_detached_command_gets_no_waiter() {
        for line in ["a;#comment &", "a; (b &", "a; b"] {
            let command = ["sh", "-c", line].map(OsString::from);
            assert!(Detached::prepare(&command).expect("the shell starts").is_none(), "{line}");
        }
    }
}
