//! Checks the layout on which `assemble.rs` relies when it drops and moves functions.

use std::collections::BTreeSet;

use super::tokens::{is_name_char, tokens};

/// What a script's lines have opened and declared so far.
#[derive(Default)]
pub(crate) struct LayoutCheck<'a> {
    /// How many blocks of an unindented function are open, including its own.
    depth: u32,
    /// The names that unindented lines have declared.
    names: BTreeSet<&'a str>,
}

impl<'a> LayoutCheck<'a> {
    /// Takes a script's next line, which has no comment.
    pub(crate) fn check(&mut self, line: &'a str) -> Result<(), String> {
        if line.starts_with('\t') {
            return Err("indent with spaces, which show where a function ends".to_owned());
        }
        if self.depth > 0 {
            return self.follow_function(line);
        }

        if let Some(rest) = line.strip_prefix("local function").filter(|rest| !rest.starts_with(is_name_char))
        {
            let name = rest.strip_prefix(' ').and_then(|rest| rest.split_once('(')).map(|(name, _)| name);
            let name = name.filter(|name| name.chars().all(is_name_char));
            self.declare(name.ok_or("expected local function NAME(")?)?;
            self.follow_function(line)
        } else if let Some(rest) = line.strip_prefix("local ") {
            let names = rest.split_once('=').map_or(rest, |(names, _)| names);
            names.split(',').try_for_each(|name| self.declare(name.trim()))
        } else {
            Ok(())
        }
    }

    /// A function that is moved behind a second declaration would use the wrong one.
    fn declare(&mut self, name: &'a str) -> Result<(), String> {
        let is_new = self.names.insert(name);
        if is_new || name == "_" { Ok(()) } else { Err(format!("`{name}` is declared a second time")) }
    }

    /// Checks that the function ends exactly where its indentation says.
    fn follow_function(&mut self, line: &str) -> Result<(), String> {
        let is_first = self.depth == 0;
        let mut has_ended = false;
        for token in tokens(line) {
            if has_ended {
                return Err("no code may follow a function's `end` on its line".to_owned());
            }
            match token {
                "function" | "if" | "do" => self.depth += 1,
                "end" => {
                    self.depth = self.depth.saturating_sub(1);
                    has_ended = self.depth == 0;
                }
                _ => {}
            }
        }

        let is_laid_out = if has_ended { line == "end" } else { line.starts_with(' ') };
        if is_first || is_laid_out {
            return Ok(());
        }
        Err("a function's body must be indented, and its `end` must stand alone and unindented".to_owned())
    }
}
