//! The shortcuts `limits/hand_over.lua` and `coalesce/swap.lua` have the same result as the rules that they bypass, except in
//! the cases of `differences.lua`.
//!
//! Each call of their scripts runs twice, with and without the shortcut, on copies of the data and at the same virtual time. The
//! tests are Lua programs that run inside the server:
//!
//! - `queue.lua` has the operations, which call the real scripts.
//! - `server.lua` runs a script, and compares the two runs.
//! - `snapshot.lua` decodes the data, and says where the two may differ by design.
//! - `hand_over_cases.lua` and `swap_cases.lua` have a case for each guard, and `differences.lua` the known exceptions.
//! - `random.lua` draws operations from a seed. `SHORTCUTS_SEED` sets the first seed.
//!
//! `guards.rs` removes each guard in turn, to show that its case notices.

#![allow(clippy::print_stderr, reason = "the random test prints its seeds")]

mod guards;

use std::path::Path;
use std::{env, fs};

use harness::scripts::lua_files;
use harness::{Admin, BULK_CAP, Server, rounds};

use crate::ASSEMBLED;

const MODULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/tasks/shortcuts");

/// Each script that has a shortcut, and the function through which it enters that.
const SHORTCUTS: [(&str, &str); 2] =
    [("settle/end_runs.lua", "hand_over"), ("coalesce/dispatch.lua", "swap_tasks")];

/// Redis has no `require` of its own.
const PRELUDE: &str = "local modules, loaded = {}, {}
    local function require(name)
      loaded[name] = loaded[name] or modules[name]()
      return loaded[name]
    end\n";

#[test]
fn a_permit_is_handed_over_only_where_the_rules_would_do_the_same() {
    assert_passes("hand_over_cases", &[]);
}

#[test]
fn a_task_is_swapped_only_where_the_rules_would_do_the_same() {
    assert_passes("swap_cases", &[]);
}

#[test]
fn the_known_differences_from_the_rules_are_as_described() {
    assert_passes("differences", &[]);
}

#[test]
#[ignore = "slow"]
fn random_operations_have_the_same_result_with_and_without_the_shortcuts() {
    let first: u64 = env::var("SHORTCUTS_SEED").map_or(1, |text| text.parse().expect("a number"));
    for seed in first..first + rounds(10, 1) {
        eprintln!("SHORTCUTS_SEED={seed}");
        assert_passes("random", &[&seed.to_string()]);
    }
}

/// Runs a module that returns a list of faults, and asserts that there are none.
#[track_caller]
fn assert_passes(module: &str, arguments: &[&str]) {
    let faults = faults_of(&program(module), arguments);
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

fn faults_of(program: &str, arguments: &[&str]) -> Vec<String> {
    let server = Server::with(&["--lua-time-limit", "600000"]);
    let mut admin = Admin::tcp(server.port(), BULK_CAP).expect("it connects");

    let mut command = vec!["EVAL", program, "0"];
    command.extend(arguments);

    let reply = admin.command(&command);
    reply.list().iter().map(|fault| fault.text().to_owned()).collect()
}

/// One text that runs the module `main`. It has all modules, and as further modules the scripts that they name.
fn program(main: &str) -> String {
    let mut modules = String::new();
    for path in lua_files(Path::new(MODULES)) {
        let name = path.file_stem().expect("a file").to_string_lossy();
        let code = fs::read_to_string(&path).expect("a module");
        modules.push_str(&define_module(&name, &code));
    }

    let mut scripts = String::new();
    let root = Path::new(ASSEMBLED).join("runner/store");
    for path in lua_files(&root) {
        let name = path.strip_prefix(&root).expect("within it").to_string_lossy();
        if modules.contains(&format!("'{name}'")) {
            let code = intercept_shortcut(&name, fs::read_to_string(&path).expect("a script"));
            scripts
                .push_str(&define_module(&name, &format!("return function(redis, KEYS, ARGV)\n{code}end")));
        }
    }
    format!("{PRELUDE}{modules}{scripts}return require('{main}')")
}

fn define_module(name: &str, code: &str) -> String {
    format!("modules['{name}'] = function()\n{code}\nend\n")
}

/// Renames a script's shortcut to `redis.shortcut`, and sends its calls to `redis.enter_shortcut` in `server.lua`.
fn intercept_shortcut(script: &str, code: String) -> String {
    let Some((_, function)) = SHORTCUTS.iter().find(|(name, _)| *name == script) else { return code };

    let head = format!("local function {function}(");
    assert_eq!(code.matches(&head).count(), 1, "{script} must have `{head}` once; update SHORTCUTS");
    code.replace(&head, &format!("{head}...) return redis.enter_shortcut(...) end\nfunction redis.shortcut("))
}
