//! Programs that only a few tests need, and that a new contributor may not have.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, thread};

use super::run;

/// Prometheus's `promtool`, or `None` if the test must be skipped.
pub fn promtool() -> Option<PathBuf> {
    let chosen = env::var("PROMTOOL").ok().filter(|path| !path.is_empty());
    let found = find(&[chosen.as_deref().unwrap_or("promtool")], &["--version"]);
    found.or_else(|| skip("promtool; `tests/servers.sh --promtool` downloads it"))
}

/// A Python that has the `redis` package, or `None` if the test must be skipped.
pub fn python() -> Option<PathBuf> {
    let found = find(&["python3", "/usr/bin/python3"], &["-c", "from redis import Redis"]);
    found.or_else(|| skip("Python 3 with the redis package (Debian: python3-redis)"))
}

/// The linter for Lua, or `None` if the test must be skipped.
pub fn luacheck() -> Option<PathBuf> {
    find(&["luacheck"], &["--version"]).or_else(|| skip("luacheck (Debian: lua-check)"))
}

/// SQLite's shell, or `None` if the test must be skipped.
pub fn sqlite3() -> Option<PathBuf> {
    // `RETURNING` needs version 3.35.
    let sql = "CREATE TABLE t (a); DELETE FROM t RETURNING a";
    find(&["sqlite3"], &[":memory:", sql]).or_else(|| skip("sqlite3 3.35 or later (Debian: sqlite3)"))
}

/// Valgrind, or `None` if the test must be skipped.
pub fn valgrind() -> Option<PathBuf> {
    find(&["valgrind"], &["--version"]).or_else(|| skip("Valgrind (Debian: valgrind)"))
}

/// The first of the programs that succeeds with these arguments.
fn find(programs: &[&str], args: &[&str]) -> Option<PathBuf> {
    // `env` turns a missing program into an exit status.
    let works = |program: &&&str| {
        run(Command::new("env").arg(program).args(args).stdin(Stdio::null())).status.success()
    };
    programs.iter().find(works).map(PathBuf::from)
}

/// Says why the calling test is skipped. In CI, it fails instead.
pub(super) fn skip<T>(needs: &str) -> Option<T> {
    assert!(env::var_os("CI").is_none_or(|value| value.is_empty()), "this test needs {needs}");
    let line = format!("skipped: {} needs {needs}\n", thread::current().name().unwrap_or("a test"));
    // The test runner would hide `eprintln!` in a test that passes.
    io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
    None
}
