//! What Windows has in place of `own_process.rs`.

use std::process::Command;
use std::{env, thread};

/// Runs the calling test again in a new process, and `body` only there. `run_under_wine.sh` limits the time.
pub fn in_own_process(body: impl FnOnce()) {
    const VARIABLE: &str = "TASKRUNNER_TEST_OWN_PROCESS";
    if env::var_os(VARIABLE).is_some() {
        return body();
    }
    let output = Command::new(env::current_exe().expect("a running test has a file"))
        .args([
            "--include-ignored",
            "--exact",
            thread::current().name().expect("a test's thread has its name"),
        ])
        .env(VARIABLE, "1")
        .output()
        .expect("the test starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{}:\n{printed}", output.status);
}
