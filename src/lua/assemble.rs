//! Assembles Lua scripts from their files.
//!
//! The line `--#include "PATH"` stands for the file at that path, relative to the file that has the line. A script gets
//! each file once, where it is first named. A file that no other file includes is a script.
//!
//! Without `EVALSHA` every call sends the whole script, so indentation, empty lines and comments are left out. No
//! string or comment may therefore span lines.
//!
//! Redis also runs every definition on every call, so a script loses the functions that it never names. Such a definition
//! starts with an unindented `local function`, and ends on that line or with the next unindented `end`.
//!
//! A script's *fast path* is its code before its last group of unindented includes. Functions that it does not need are defined
//! after it. So no name may be declared twice at the top level, which `layout.rs` checks along with the indentation.
//!
//! A *part* is a function whose name starts with `open_`. Functions that only one part needs are defined when that is called.
//! This also keeps a script below Lua's limit of 200 local names.

use std::collections::{BTreeMap, BTreeSet};

use super::layout::LayoutCheck;
use super::tokens::{is_string, tokens, without_comment};

/// The text of each file, by its path with `/` as the separator.
pub(crate) type Files = BTreeMap<String, String>;

/// Assembles every script among these files.
pub(crate) fn assemble_all(files: &Files) -> Result<Files, String> {
    let (mut assemblies, mut included) = (Vec::new(), BTreeSet::new());
    for path in files.keys() {
        let mut script =
            Assembly { files, lines: Vec::new(), fast_path_end: 0, open: Vec::new(), done: BTreeSet::new() };
        script.append(path)?;
        script.done.remove(path);
        included.append(&mut script.done);
        assemblies.push((path, script));
    }

    let mut assembled = Files::new();
    for (path, script) in assemblies.iter().filter(|(path, _)| !included.contains(*path)) {
        assembled.insert((*path).clone(), script.text()?);
    }
    Ok(assembled)
}

/// Replaces the name of each constant with its value. Unlike a `local`, that adds nothing to send or to run.
pub(crate) fn with_values(script: &str, constants: &[(&str, u64)]) -> String {
    let with_value = |name: &str| match constants.iter().find(|(constant, _)| *constant == name) {
        Some((_, value)) => value.to_string(),
        None => name.to_owned(),
    };
    let mut text = String::new();
    for token in tokens(script) {
        if is_string(token) {
            text.push_str(token);
        } else {
            // Names that are joined without spaces make one token.
            text.push_str(&Vec::from_iter(token.split("..").map(with_value)).join(".."));
        }
    }
    text
}

fn ends_name(next: char) -> bool {
    !next.is_alphanumeric() && next != '_'
}

/// A line of code, still indented, and where it comes from.
struct Line<'a> {
    code: &'a str,
    path: &'a str,
    number: u32,
}

struct Assembly<'a> {
    files: &'a Files,
    /// The code so far.
    lines: Vec<Line<'a>>,
    /// How many of the lines come before the includes that follow a fast path, or 0.
    fast_path_end: usize,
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
        let (path, source) =
            self.files.get_key_value(path).ok_or_else(|| format!("{}, which does not exist", chain()))?;
        if !self.done.insert(path.to_owned()) {
            return Ok(());
        }
        let is_script = self.open.is_empty();
        let mut follows_code = false;
        self.open.push(path.to_owned());
        for (number, indented) in (1..).zip(source.lines().map(str::trim_end)) {
            let line = indented.trim_start();
            if let Some(directive) = line.strip_prefix("--#") {
                let target = directive.strip_prefix("include \"").and_then(|rest| rest.strip_suffix('"'));
                let target =
                    target.ok_or_else(|| format!("{path}:{number}: expected --#include \"PATH\""))?;
                if is_script && follows_code && indented == line {
                    self.fast_path_end = self.lines.len();
                }
                follows_code = false;
                self.append(&resolve(path, target))?;
            } else if line.contains("[[") || line.contains("[=") || line.ends_with('\\') {
                return Err(format!("{path}:{number}: a string or comment must not span lines"));
            } else if !line.is_empty() && !line.starts_with("--") {
                self.lines.push(Line { code: without_comment(indented), path, number });
                follows_code = true;
            }
        }
        self.open.pop();
        Ok(())
    }

    fn text(&self) -> Result<String, String> {
        let mut layout = LayoutCheck::default();
        let mut lines = Vec::new();
        for Line { code, path, number } in &self.lines {
            layout.check(code).map_err(|error| format!("{path}:{number}: {error}"))?;
            lines.push(*code);
        }
        let (fast_path, rest) = lines.split_at(self.fast_path_end);
        let (fast_path, postponed) = split_off_unused_functions(fast_path);
        let (rest, _) = split_off_unused_functions(&[&postponed, rest].concat());
        let blocks = split_into_blocks(&rest);
        Ok(join_lines(&fast_path) + &text_within(None, &blocks, &enclosing_parts(&blocks)))
    }
}

/// Returns the lines that this code needs, and those of the functions that it never names.
fn split_off_unused_functions<'a>(lines: &[&'a str]) -> (Vec<&'a str>, Vec<&'a str>) {
    let (mut used, mut unused) = (Vec::new(), Vec::new());
    let mut named = BTreeSet::new();
    // Backwards, since only later code can name a local function.
    for block in split_into_blocks(lines).into_iter().rev() {
        if function_name(block).is_none_or(|name| named.contains(name)) {
            named.extend(names_in(block));
            used.push(block);
        } else {
            unused.push(block);
        }
    }
    used.reverse();
    unused.reverse();
    (used.concat(), unused.concat())
}

/// For each block, the innermost part that has all its uses, as the position of that part's block. `None` is the top level.
fn enclosing_parts(blocks: &[Block<'_, '_>]) -> Vec<Option<usize>> {
    let mut enclosing = vec![None; blocks.len()];
    // For each name, the parts around all its uses so far, the outermost first.
    let mut parts_around_uses = BTreeMap::<&str, Vec<usize>>::new();
    for (position, block) in blocks.iter().enumerate().rev() {
        let function = function_name(block);
        let mut parts = function.and_then(|name| parts_around_uses.get(name)).cloned().unwrap_or_default();
        enclosing[position] = parts.last().copied();

        let is_part = function.is_some_and(|name| name.starts_with("open_")) && block.len() > 1;
        if is_part {
            parts.push(position);
        }
        for name in names_in(block) {
            let around_uses = parts_around_uses.entry(name).or_insert_with(|| parts.clone());
            around_uses.retain(|part| parts.contains(part));
        }
    }
    enclosing
}

/// The text of the blocks that this part encloses.
fn text_within(part: Option<usize>, blocks: &[Block<'_, '_>], enclosing: &[Option<usize>]) -> String {
    let mut text = String::new();
    for (position, block) in blocks.iter().enumerate().filter(|(position, _)| enclosing[*position] == part) {
        let helpers = text_within(Some(position), blocks, enclosing);
        match block[0].split_once('(') {
            // The original function goes behind its helpers, so that they do not see its parameters.
            Some((head, parameters)) if !helpers.is_empty() => {
                let body = join_lines(&block[1..]);
                text.push_str(&format!(
                    "{head}(...)\n{helpers}return (function({parameters}\n{body})(...)\nend\n"
                ));
            }
            _ => text.push_str(&join_lines(block)),
        }
    }
    text
}

/// An unindented line, with the indented lines and the `end` that follow it.
type Block<'lines, 'text> = &'lines [&'text str];

fn split_into_blocks<'lines, 'text>(lines: &'lines [&'text str]) -> Vec<Block<'lines, 'text>> {
    lines.chunk_by(|_, next| next.starts_with(' ') || *next == "end").collect()
}

fn function_name<'text>(block: Block<'_, 'text>) -> Option<&'text str> {
    let (name, _) = block[0].strip_prefix("local function ")?.split_once('(')?;
    Some(name)
}

fn names_in<'text>(block: Block<'_, 'text>) -> impl Iterator<Item = &'text str> {
    block.iter().flat_map(|line| line.split(ends_name))
}

fn join_lines(lines: &[&str]) -> String {
    lines.iter().flat_map(|line| [line.trim_start(), "\n"]).collect()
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
