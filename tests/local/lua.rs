//! The assembly of Lua scripts, and the rules that their sources follow.

#[path = "../../src/lua/assemble.rs"]
mod assemble;
#[path = "../../src/lua/layout.rs"]
mod layout;
#[path = "../../src/lua/tokens.rs"]
mod tokens;

use std::fs;
use std::path::Path;
use std::process::Command;

use assemble::{Files, assemble_all, with_values};
use harness::run;
use harness::scripts::lua_files;
use harness::tools::luacheck;

/// The folder with the scripts as they are sent.
const ASSEMBLED: &str = concat!(env!("OUT_DIR"), "/lua");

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
    let scripts = files(&[("a/script.lua", "one\ntwo\nx = ' -- ü'\n"), ("plain.lua", "- 1\n")]);
    assert_eq!(assemble_all(&sources), Ok(scripts));
}

#[test]
fn a_shared_constant_is_replaced_only_as_a_whole_name() {
    let script = with_values("f(SIZE,MAX_SIZE) + SIZE2 % SIZE", &[("SIZE", 50)]);
    assert_eq!(script, "f(50,MAX_SIZE) + SIZE2 % 50");
}

#[test]
fn a_constants_name_stays_in_a_string_and_as_a_field() {
    let script = with_values(r#"f('a\' SIZE', "SIZE"..SIZE, queue.SIZE)"#, &[("SIZE", 50)]);
    assert_eq!(script, r#"f('a\' SIZE', "SIZE"..50, queue.SIZE)"#);
}

#[test]
fn a_comment_at_the_end_of_a_line_has_no_effect() {
    let source = "local function unused()\n  f()\nend -- of unused\nlocal functions = 1 -- it's no string";
    let assembled = assemble_all(&files(&[("script.lua", source)]));
    assert_eq!(assembled, Ok(files(&[("script.lua", "local functions = 1\n")])));
}

/// Git may convert line ends in a checkout on Windows.
#[test]
#[ignore = "slow"]
fn sources_with_crlf_line_ends_give_the_same_scripts() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let assemble_with = |line_end: &str| {
        let sources = lua_files(&root).into_iter().map(|path| {
            let text = fs::read_to_string(&path).expect("a source");
            (path.display().to_string(), text.replace('\n', line_end))
        });
        assemble_all(&sources.collect()).expect("the sources are valid")
    };
    let scripts = assemble_with("\n");
    assert!(!scripts.is_empty());
    assert!(assemble_with("\r\n") == scripts, "the scripts differ");
}

#[test]
fn a_mistake_in_a_source_names_its_file() {
    let not_laid_out =
        "b.lua:2: a function's body must be indented, and its `end` must stand alone and unindented";
    for (text, expected) in [
        ("--#include \"a.lua\"", "a.lua includes b.lua includes a.lua, which makes a circle"),
        ("--#include \"../c.lua\"", "a.lua includes b.lua includes ../c.lua, which does not exist"),
        ("\n--#inclde \"c.lua\"", "b.lua:2: expected --#include \"PATH\""),
        ("--[[ a long comment", "b.lua:1: a string or comment must not span lines"),
        ("x = 'a\\", "b.lua:1: a string or comment must not span lines"),
        ("do\n\tf()", "b.lua:2: indent with spaces, which show where a function ends"),
        ("local function g (a) end", "b.lua:1: expected local function NAME("),
        ("local function g() end; x = 2", "b.lua:1: no code may follow a function's `end` on its line"),
        ("local function g()\nf()\nend", not_laid_out),
        ("local function g()\n  f() end\n  x = 2", not_laid_out),
        ("local x = 1\nlocal y, x = 2, 3", "b.lua:2: `x` is declared a second time"),
    ] {
        let sources = files(&[("a.lua", "--#include \"b.lua\""), ("b.lua", text)]);
        assert_eq!(assemble_all(&sources), Err(expected.to_owned()));
    }
}

#[test]
#[ignore = "slow"]
fn luacheck_accepts_every_script_as_assembled() {
    let Some(luacheck) = luacheck() else { return };
    // A script may leave a constant of an include unused (211, 231), and include files after naming its inputs (431).
    let options = "--quiet --std lua51 --no-max-line-length --ignore 211 231 \
                   431/queue 431/lease 431/term_key 431/caller 431/holder \
                   --read-globals redis cjson cmsgpack KEYS ARGV --";
    let all = lua_files(Path::new(ASSEMBLED));
    assert!(!all.is_empty(), "no scripts in {ASSEMBLED}");
    // All scripts together take seconds of CPU time, so a busy machine could not check them within one time limit.
    for scripts in all.chunks(8) {
        let output = run(Command::new(&luacheck).args(options.split(' ')).args(scripts));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    }
}

#[test]
fn a_script_loses_the_functions_that_it_does_not_use() {
    let include = "local function a() end\nlocal function b() end\nlocal function ab()\n  if b() then\n    ab()\n  end\nend\n\
                   local function c()\n  a()\nend";
    let sources = files(&[("script.lua", "--#include \"all.lua\"\n-- ab\npcall(c)"), ("all.lua", include)]);
    let script = "local function a() end\nlocal function c()\na()\nend\npcall(c)\n";
    assert_eq!(assemble_all(&sources), Ok(files(&[("script.lua", script)])));
}

#[test]
fn a_fast_path_defines_only_the_functions_that_it_needs() {
    let sources = files(&[
        ("script.lua", "--#include \"early.lua\"\nif a() then return end\n--#include \"late.lua\"\nd()"),
        ("early.lua", "local function a() end\nlocal function b() a() end\nlocal function c() end"),
        ("late.lua", "--#include \"early.lua\"\nlocal function d() b() end"),
    ]);
    let script = "local function a() end\nif a() then return end\n\
                  local function b() a() end\nlocal function d() b() end\nd()\n";
    assert_eq!(assemble_all(&sources), Ok(files(&[("script.lua", script)])));
}

#[test]
fn a_part_defines_the_functions_that_only_it_needs() {
    let source = "local function shared() end\nlocal function of_inner() shared() end\nlocal function of_both() end\n\
                  local function open_inner()\n  of_inner(of_both)\nend\n\
                  local function open_outer(x)\n  open_inner(of_both)\nend\n\
                  shared(open_outer)";
    let script = "local function shared() end\n\
                  local function open_outer(...)\nlocal function of_both() end\n\
                  local function open_inner(...)\nlocal function of_inner() shared() end\n\
                  return (function()\nof_inner(of_both)\nend\n)(...)\nend\n\
                  return (function(x)\nopen_inner(of_both)\nend\n)(...)\nend\n\
                  shared(open_outer)\n";
    assert_eq!(assemble_all(&files(&[("script.lua", source)])), Ok(files(&[("script.lua", script)])));
}

struct Source {
    /// Within `src`.
    path: String,
    text: String,
    is_script: bool,
}

impl Source {
    fn code(&self) -> impl Iterator<Item = &str> {
        self.text.lines().filter(|line| !line.is_empty() && !line.trim_start().starts_with("--"))
    }
}

/// Fails with the lines that `find` returns for any Lua file.
#[track_caller]
fn assert_no_lines(find: impl Fn(&Source) -> Vec<&str>) {
    let (root, mut faults) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), Vec::new());
    for file in lua_files(&root) {
        let path = file.strip_prefix(&root).expect("within src").display().to_string();
        let is_script = Path::new(ASSEMBLED).join(&path).exists();
        let source = Source { path, text: fs::read_to_string(file).expect("readable"), is_script };
        faults.extend(find(&source).iter().map(|line| format!("{}: {line}", source.path)));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

const INPUTS: [&str; 2] = ["KEYS", "ARGV"];

#[test]
fn an_include_only_defines_functions_and_constants() {
    let is_constant = |line: &str| {
        let parts = line.strip_prefix("local ").and_then(|rest| rest.split_once(" = "));
        parts.is_some_and(|(names, value)| !names.contains(char::is_lowercase) && !value.contains("redis."))
    };
    let is_allowed = |line: &str| {
        let defines = line.starts_with("local function ") || is_constant(line);
        (defines || line.starts_with([' ', '}']) || line == "end")
            && !INPUTS.iter().any(|it| line.contains(it))
    };
    assert_no_lines(|source| source.code().filter(|line| !source.is_script && !is_allowed(line)).collect());
}

#[test]
fn a_shared_include_imports_no_subject() {
    assert_no_lines(|source| {
        let is_subject = |line: &&str| line.starts_with("--#include \"../") && !line.contains("/lua/");
        source.text.lines().filter(|_| source.path.contains("/includes/")).filter(is_subject).collect()
    });
}

#[test]
fn the_first_lines_of_a_script_name_its_keys_and_arguments() {
    assert_no_lines(|source| {
        let comment = Vec::from_iter(source.text.lines().take_while(|line| line.starts_with("--")));
        let lines = source.text.lines().skip_while(|line| line.is_empty() || line.starts_with("--"));
        let head = Vec::from_iter(
            lines.take_while(|line| ["local ", "  ", "}", "--"].iter().any(|it| line.starts_with(it))),
        );
        let misuses = |line: &str, table: &str| {
            let is_described = comment.iter().any(|line| line.contains(table));
            // Later lines may only loop over a list of any length.
            let has_position = line.split(table).skip(1).any(|rest| {
                rest.trim_start_matches(['[', ',', ' ']).starts_with(|it: char| it.is_ascii_digit())
                    && !line.contains(&format!("#{table}{rest}"))
            });
            let is_shifted = line.contains(&format!("table.remove({table}")) || line.contains("#KEYS -");
            line.contains(table) && (!is_described || is_shifted || has_position && !head.contains(&line))
        };
        source.code().filter(|line| INPUTS.iter().any(|table| misuses(line, table))).collect()
    });
}

#[test]
fn no_script_depends_on_the_number_of_keys_that_a_queue_has() {
    let has_late_position = |line: &&str| {
        (10..100).any(|at| line.contains(&format!("KEYS[{at}]")) || line.contains(&format!("KEYS, {at})")))
    };
    assert_no_lines(|source| {
        source.code().filter(|_| source.text.contains("new_queue(")).filter(has_late_position).collect()
    });
}

#[test]
fn one_file_reads_the_clock_and_one_appends_tasks() {
    // The other two add dead letters, and test a permission.
    let appending = ["includes/append.lua", "dead/letters.lua", "includes/access.lua"];
    // With the include, a renewal would not fit into one packet.
    let timing = ["lua/time.lua", "scripts/renew.lua"];
    for (call, owners) in [("redis.call('TIME')", &timing[..]), ("'XADD'", &appending)] {
        assert_no_lines(|source| {
            let is_owner = owners.iter().any(|owner| source.path.ends_with(owner));
            source.code().filter(|line| !is_owner && line.contains(call)).collect()
        });
    }
}

/// The owner of each stored layout, and pieces of code that would show knowledge of that layout.
const LAYOUTS: [(&str, &[&str]); 17] = [
    ("includes/held.lua", &["hold/"]),
    ("includes/terms.lua", &["% RING_SIZE"]),
    ("includes/streak.lua", &["(%d+) (%d+) (%d+) (%d+)"]),
    ("includes/slots.lua", &["'standby:", "':rank'"]),
    ("includes/successor.lua", &["'^(%d+) (.+)'"]),
    ("includes/rank.lua", &["rank:sub(6)", "'9'"]),
    ("includes/retry_member.lua", &["cmsgpack.pack(id", "cmsgpack.unpack(member"]),
    ("includes/retry_field.lua", &["id .. ' 0 '", "'^%S+ (%d+)'"]),
    ("includes/index_member.lua", &["id .. ' ' .. entry", "'[ 0'"]),
    ("includes/messages.lua", &[r#""payload":"#, r#"{"id":"#, r#"{"unique":"#]),
    ("limits/task_record.lua", &["cmsgpack.pack(false", "_, _, _, _, _"]),
    ("limits/lane_record.lua", &["(%S*) (%S*) (%S*)", "rep('%S* '"]),
    ("limits/lane_name.lua", &[r"name, '\t'", r"'\t1'", r"'^[^\t]*'"]),
    ("limits/lane_list.lua", &["1 0 1", "(%d+ %d+ %d+)", "coalesce "]),
    ("limits/limit_record.lua", &[r#""waiting":"#, r#""coalescing":"#]),
    ("schedules/fields.lua", &["'timing:", "'done:", "'declared:", "'trace:"]),
    ("workflow/outbox.lua", &["'ZADD', queue.outbox", "head, body"]),
];

#[test]
fn only_its_owner_knows_a_stored_layout() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let all = lua_files(&root);
    for (owner, pieces) in LAYOUTS {
        let path = all.iter().find(|path| path.ends_with(owner)).expect(owner);
        let text = fs::read_to_string(path).expect("readable");
        assert!(pieces.iter().all(|piece| text.contains(piece)), "{owner} lacks one of {pieces:?}");

        // The election and the queue share no layout, but some of theirs look alike.
        let is_of_queue = path.starts_with(root.join("runner"));
        assert_no_lines(|source| {
            if source.path.ends_with(owner) || source.path.starts_with("runner") != is_of_queue {
                return Vec::new();
            }
            source.code().filter(|line| pieces.iter().any(|piece| line.contains(piece))).collect()
        });
    }
}

#[test]
fn no_script_spells_out_the_budget_of_bytes() {
    assert_no_lines(|source| source.code().filter(|line| line.contains("1048576")).collect());
}
