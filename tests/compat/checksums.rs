//! Keeps the frozen programs and fixtures frozen. `main.rs` says when a program may change.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use sha1::{Digest, Sha1};

#[test]
fn no_frozen_file_was_edited_added_or_removed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat");
    let programs = files(&root, "frozen").into_iter().filter(|path| path.ends_with(".rs"));
    let fixtures = names(&root.join("../fixtures")).filter(|name| name.ends_with(".tsv"));
    let paths = programs.chain(fixtures.map(|name| format!("../fixtures/{name}")));
    let found: BTreeSet<_> = paths.map(|path| checksum_line(&root, &path)).collect();

    let frozen: BTreeSet<_> = include_str!("SHA1SUMS").lines().map(str::to_owned).collect();
    let changed: BTreeSet<_> =
        found.symmetric_difference(&frozen).filter_map(|line| line.split(' ').next_back()).collect();
    assert!(
        changed.is_empty(),
        "these frozen files do not match SHA1SUMS; restore them from git: {changed:?}"
    );
}

/// What `sha1sum` prints for this path in `root`.
fn checksum_line(root: &Path, path: &str) -> String {
    let content = fs::read(root.join(path)).expect("a readable file");
    let sum: String = Sha1::digest(content).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{sum}  {path}")
}

/// The files at or below this path in `root`, relative to `root`.
fn files(root: &Path, path: &str) -> Vec<String> {
    let full_path = root.join(path);
    if !full_path.is_dir() {
        return vec![path.to_owned()];
    }
    names(&full_path).flat_map(|name| files(root, &format!("{path}/{name}"))).collect()
}

fn names(dir: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(dir).expect("a readable directory");
    entries.map(|entry| entry.expect("a readable entry").file_name().to_string_lossy().into_owned())
}
