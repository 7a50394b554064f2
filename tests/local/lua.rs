//! The assembly of Lua scripts, and the rules that their sources follow.

#[path = "../../src/lua/assemble.rs"]
mod assemble;

use std::fs;
use std::path::Path;
use std::process::Command;

use assemble::{Files, assemble_all};

use crate::support::run;
use crate::support::scripts::{ASSEMBLED, lua_files};
use crate::support::tools::luacheck;

fn files(files: &[(&str, &str)]) -> Files {
    files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect()
}

#[test]
fn a_script_gets_each_include_once_and_loses_only_comments_and_indentation() {
    let sources = files(&[
        (
            "a/script.lua",
            "-- µs\r\n--#include \"b/two.lua\"\r\n\r\n  --#include \"../one.lua\"\r\n  x = ' -- ü' -- y",
        ),
        ("a/b/two.lua", "--#include \"../../one.lua\"\ntwo\n"),
        ("one.lua", "one"),
        ("plain.lua", "- 1\n"),
    ]);
    let scripts = files(&[("a/script.lua", "one\ntwo\nx = ' -- ü' -- y\n"), ("plain.lua", "- 1\n")]);
    assert_eq!(assemble_all(&sources), Ok(scripts));
}

#[test]
fn a_mistake_in_a_source_names_its_file() {
    for (text, expected) in [
        ("--#include \"a.lua\"", "a.lua includes b.lua includes a.lua, which makes a circle"),
        ("--#include \"../c.lua\"", "a.lua includes b.lua includes ../c.lua, which does not exist"),
        ("\n--#inclde \"c.lua\"", "b.lua:2: expected --#include \"PATH\""),
        ("--[[ a long comment", "b.lua:1: a string or comment must not span lines"),
        ("x = 'a\\", "b.lua:1: a string or comment must not span lines"),
    ] {
        let sources = files(&[("a.lua", "--#include \"b.lua\""), ("b.lua", text)]);
        assert_eq!(assemble_all(&sources), Err(expected.to_owned()));
    }
}

#[test]
fn luacheck_accepts_every_script_as_assembled() {
    let Some(luacheck) = luacheck() else { return };
    // A script may leave a part of an include unused (211, 231).
    let options = "--quiet --std lua51 --no-max-line-length --ignore 211 231 --read-globals redis cjson cmsgpack KEYS ARGV --";
    let output = run(Command::new(luacheck).args(options.split(' ')).args(lua_files(Path::new(ASSEMBLED))));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn keys_and_arguments_have_names_and_one_file_reads_the_clock() {
    let mut faults = Vec::new();
    for path in lua_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) {
        let source = fs::read_to_string(&path).expect("readable");
        for line in source.lines().map(str::trim).filter(|line| !line.starts_with("--")) {
            let mut indexes = ["KEYS[", "ARGV["].into_iter().flat_map(|table| line.split(table).skip(1));
            let has_position = indexes.any(|index| index.starts_with(|it: char| it.is_ascii_digit()));
            let is_naming = line.starts_with("local ") && !line.contains("redis.");
            let reads_clock = line.contains("redis.call('TIME')") && !path.ends_with("lua/time.lua");
            if has_position && !is_naming || line.contains("#KEYS -") || reads_clock {
                faults.push(format!("{}: {line}", path.display()));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
