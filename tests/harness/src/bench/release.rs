//! Builds a benchmark's program against an earlier commit.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Returns the executable, which is optimized if the benchmark is. Needs the git history.
pub fn build(commit: &str, source: &str) -> PathBuf {
    let mut build = Command::new("tests/scripts/build_against_release.sh");
    // With the variables that cargo sets for this program, the nested build would compile some dependencies again.
    let is_inherited = |name: &str| {
        name == "OUT_DIR" || name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    env::vars().filter(|(name, _)| is_inherited(name)).for_each(|(name, _)| _ = build.env_remove(name));
    build.args([commit, source]).args((!cfg!(debug_assertions)).then_some("release"));
    let output = build.stderr(Stdio::inherit()).output().expect("the script runs");
    assert!(output.status.success(), "could not build {source} against {commit}");
    String::from_utf8(output.stdout).expect("a path").trim_end().into()
}
