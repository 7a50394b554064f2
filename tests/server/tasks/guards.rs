//! The scripts' guards and budgets, on data that is hard to bring about through the API: races, repeats and lost keys.
//!
//! The tests call the assembled scripts directly. The first lines of each script explain its keys, arguments and reply.
//! A test has several cases, which share its server.

mod budgets;
mod dropped;
mod early_exits;
mod in_use;

use std::fs;

use harness::{Admin, Reply, Server};

use crate::ASSEMBLED;

/// The keys of `limits/dispatch.lua`, and of other scripts that need only the limits.
const LIMITS: &str = "stream limits lanes tasks held timers checks";

/// The keys of `includes/queue.lua`.
const QUEUE: &str = "stream limits lanes tasks held timers checks index cancelled records expiries outbox \
                     ended-locks delayed retries retries-index history finished finished-expiries";

/// Its arguments, for the group `g` in a queue that deletes acknowledged entries.
const OPTIONS: &str = "1, 'g', 1, '', ''";

/// The keys and arguments of a fence that lets every caller pass.
const FENCE: &str = "fence fence";
const ANYONE: &str = "'none', '', ''";

/// The names that a test's Lua can use.
const PRELUDE: &str = r#"local call, pack = redis.call, cmsgpack.pack
    local function message(bytes) return '{"task_name":"job","payload":"' .. string.rep('0123456789', bytes / 10) .. '"}' end
    local SMALL = message(0)
    local ONE_AT_A_TIME, TEN_AT_A_TIME = '1 0 1 job\t1\n', '10 0 10 job\t1\n'
    local function coalescing(key) return 'coalesce 0,0\n1 0 1 job\t1"' .. key .. '"\n' end
    local function member_of(batch) return '{"":"1 ' .. batch .. '"}' end
    local function each(count, make)
      local values = {}
      for i = 1, count do values[i] = make(i) end
      return values
    end"#;

/// A server whose key `stream` has the group `g`.
struct ScriptFixture {
    server: Server,
}

impl ScriptFixture {
    fn new() -> Self {
        let fixture = Self { server: Server::start() };
        fixture.reset();
        fixture
    }

    /// Deletes all data, so that the next case can use the same server.
    fn reset(&self) {
        self.command("FLUSHALL");
        self.command("XGROUP CREATE stream g 0 MKSTREAM");
    }

    /// Sends these words, which must not fail.
    #[track_caller]
    fn command(&self, words: &str) -> Reply {
        let reply = self.server.command(&Vec::from_iter(words.split(' ')));
        assert!(!matches!(reply, Reply::Error(_)), "{words}: {reply:?}");
        reply
    }

    /// Runs Lua that writes large or binary data.
    #[track_caller]
    fn prepare(&self, lua: &str) {
        assert_eq!(self.server.command(&["EVAL", &format!("{PRELUDE}\n{lua}"), "0"]), Reply::Nil);
    }

    /// Adds small tasks with the ids `1-1`, `1-2` and so on.
    fn add_entries(&self, count: u32) {
        self.prepare(&format!(
            "for i = 1, {count} do call('XADD', 'stream', '1-' .. i, 'payload', SMALL) end"
        ));
    }

    /// Delivers the next entries to the consumer `me`.
    fn fetch(&self, count: u32) {
        self.command(&format!("XREADGROUP GROUP g me COUNT {count} STREAMS stream >"));
    }

    /// Calls a script of the queue, which must not fail.
    #[track_caller]
    fn call(&self, script: &str, keys: &str, arguments: &str) -> Reply {
        let reply = self.eval(&format!("runner/store/{script}"), keys, arguments);
        assert!(!matches!(reply, Reply::Error(_)), "{script}: {reply:?}");
        reply
    }

    /// Calls the script at this path within `src`, which may fail.
    fn eval(&self, path: &str, keys: &str, arguments: &str) -> Reply {
        eval_on(&mut self.server.admin(), path, keys, arguments)
    }
}

/// The keys have spaces between them. The arguments are a list of Lua expressions, since many are large or binary.
fn eval_on(connection: &mut Admin, path: &str, keys: &str, arguments: &str) -> Reply {
    let script = fs::read_to_string(format!("{ASSEMBLED}/{path}")).expect(path);
    let script = format!(
        "local ARGV
        do
          {PRELUDE}
          ARGV = {{{arguments}}}
          for i, value in ipairs(ARGV) do ARGV[i] = tostring(value) end
        end
        {script}"
    );

    let keys = Vec::from_iter(keys.split(' '));
    connection.command(&[&["EVAL", &script, &keys.len().to_string()], &keys[..]].concat())
}

/// A reply in one line, such as `[1 [a b] nil]`.
fn show(reply: &Reply) -> String {
    match reply {
        Reply::Nil => "nil".to_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Text(text) | Reply::Error(text) => text.clone(),
        Reply::List(values) => format!("[{}]", Vec::from_iter(values.iter().map(show)).join(" ")),
    }
}
