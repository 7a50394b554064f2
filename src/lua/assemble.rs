//! Assembles Lua scripts from their files.
//!
//! The line `--#include "PATH"` stands for the file at that path, relative to the file that has the line. A script gets
//! each file once, where it is first named. A file that no other file includes is a script.
//!
//! `EVAL` sends the whole script with every call, so indentation, empty lines and whole-line comments are left out. No
//! string or comment may therefore span lines.

use std::collections::{BTreeMap, BTreeSet};

/// The text of each file, by its path with `/` as the separator.
pub(crate) type Files = BTreeMap<String, String>;

/// Assembles every script among these files.
pub(crate) fn assemble_all(files: &Files) -> Result<Files, String> {
    let (mut assembled, mut included) = (Files::new(), BTreeSet::new());
    for path in files.keys() {
        let mut script = Assembly { files, text: String::new(), open: Vec::new(), done: BTreeSet::new() };
        script.append(path)?;
        script.done.remove(path);
        included.extend(script.done);
        assembled.insert(path.clone(), script.text);
    }
    assembled.retain(|path, _| !included.contains(path));
    Ok(assembled)
}

struct Assembly<'a> {
    files: &'a Files,
    text: String,
    /// The chain of includes that leads to the present file.
    open: Vec<String>,
    done: BTreeSet<String>,
}

impl Assembly<'_> {
    fn append(&mut self, path: &str) -> Result<(), String> {
        let chain = || format!("{} includes {path}", self.open.join(" includes "));
        if self.open.iter().any(|open| open == path) {
            return Err(format!("{}, which makes a circle", chain()));
        }
        let source = self.files.get(path).ok_or_else(|| format!("{}, which does not exist", chain()))?;
        if !self.done.insert(path.to_owned()) {
            return Ok(());
        }
        self.open.push(path.to_owned());
        for (number, line) in (1..).zip(source.lines().map(str::trim)) {
            if let Some(directive) = line.strip_prefix("--#") {
                let target = directive.strip_prefix("include \"").and_then(|rest| rest.strip_suffix('"'));
                let target =
                    target.ok_or_else(|| format!("{path}:{number}: expected --#include \"PATH\""))?;
                self.append(&resolve(path, target))?;
            } else if line.contains("[[") || line.contains("[=") || line.ends_with('\\') {
                return Err(format!("{path}:{number}: a string or comment must not span lines"));
            } else if !line.is_empty() && !line.starts_with("--") {
                self.text.extend([line, "\n"]);
            }
        }
        self.open.pop();
        Ok(())
    }
}

/// The path of `target`, which is relative to the file `from`.
fn resolve(from: &str, target: &str) -> String {
    let mut parts: Vec<_> = from.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        if part != ".." || parts.pop().is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}
