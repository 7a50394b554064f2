//! Keeps the frozen programs and fixtures frozen. `tests/freeze.sh` adds those of a new release.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use sha1::{Digest, Sha1};

#[test]
fn no_frozen_file_was_edited_added_or_removed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat");
    let mut found = BTreeSet::new();
    for release in names(&root).filter(|name| name.starts_with("release_")) {
        let declaration = format!("\n    {release}\n");
        assert!(include_str!("main.rs").contains(&declaration), "main.rs does not compile {release}");
        for file in names(&root.join(&release)).filter(|name| name.ends_with(".rs")) {
            found.insert(checksum_line(&root, &format!("{release}/{file}")));
        }
    }
    for file in names(&root.join("../fixtures")).filter(|name| name.ends_with(".tsv")) {
        found.insert(checksum_line(&root, &format!("../fixtures/{file}")));
    }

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

fn names(dir: &Path) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(dir).expect("a readable directory");
    entries.map(|entry| entry.expect("a readable entry").file_name().to_string_lossy().into_owned())
}
