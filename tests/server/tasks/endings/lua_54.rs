//! The scripts mean the same in Lua 5.4, which some servers have instead of 5.1.
//!
//! A proxy rewrites each script so that it knows which numbers would be floats. `lua_54.lua` makes the differences errors.

use std::collections::HashMap;
use std::fs;
use std::sync::Mutex;

use harness::{Admin, CAP, Reply, Server, command_proxy};

use super::{cases, run_all, tour};
use crate::tasks::hosted::nodes;

const PRELUDE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/tasks/endings/lua_54.lua");

#[test]
fn the_proxy_refuses_what_differs_and_nothing_else() {
    let server = Server::start();
    let proxy = strict_proxy(&server);
    let mut client = Admin::tcp(proxy.address.port(), CAP).expect("it connects");
    let mut eval = |expression: &str| client.command(&["EVAL", &format!("return {expression}"), "0"]);

    let different = [
        "math.max('1', 2)",
        "{4 / 2}",
        "'a' .. 2 ^ 3",
        "tostring(1e3 + 1)",
        "cjson.decode('[1]')",
        "string.format('%d', 0.5)",
        "pcall(redis.pcall, 'GET', 4 / 2)",
    ];
    for (count, expression) in (1..).zip(different) {
        eval(expression);
        assert_eq!(differences(&server).len(), count, "{expression}");
    }
    for same in ["math.floor(7 / 2)", "4 / 2 == 2 and 0.5 < 1 and '1' + 2", "#'1/2'", "tonumber('inf') or 3"]
    {
        assert_eq!(eval(same), Reply::Int(3), "{same}");
    }
}

#[test]
fn the_queue_works_on_a_server() {
    assert_no_difference(&Server::start(), "redis");
}

#[test]
fn the_queue_works_on_a_cluster() {
    let [node] = nodes();
    assert_no_difference(&node, "redis+cluster");
}

fn assert_no_difference(server: &Server, scheme: &str) {
    use super::{ALL, BATCH, BY_NAME, COALESCING, IDEMPOTENCY_KEY, UNIQUE};
    let proxy = strict_proxy(server);
    let port = proxy.address.port();
    // A cluster's node would otherwise lead its clients past the proxy.
    server.command(&["CONFIG", "SET", "cluster-announce-port", &port.to_string()]);

    tour::run(server, &format!("{scheme}://{}", proxy.address)).expect("the tour succeeds");
    assert_eq!(differences(server), [""; 0]);
    let features = [COALESCING | IDEMPOTENCY_KEY, UNIQUE | BATCH | BY_NAME].map(|left_out| ALL & !left_out);
    run_all(server, &format!("{scheme}://127.0.0.1:{port}"), cases(&features));
    assert_eq!(differences(server), [""; 0]);
}

/// They are read from the server's log, since a script may catch the error.
pub(crate) fn differences(server: &Server) -> Vec<String> {
    server.log().lines().filter(|line| line.contains("differs in Lua 5.4")).map(str::to_owned).collect()
}

pub(crate) fn strict_proxy(server: &Server) -> harness::Relay {
    let prelude = fs::read_to_string(PRELUDE).expect("the prelude");
    let rewritten = Mutex::new(HashMap::new());
    command_proxy::with_script_texts(server, move |command| {
        if command[0] == b"EVAL" {
            let mut rewritten = rewritten.lock().expect("no panic with it");
            let script = rewritten.entry(command[1].clone()).or_insert_with(|| {
                let script = rewrite(str::from_utf8(&command[1]).expect("a script is text"));
                format!("{prelude}return no_floats('a reply', (function()\n{script}\nend)())").into_bytes()
            });
            command[1].clone_from(script);
        }
    })
}

/// Routes divisions, powers, comparisons and float literals through the prelude. The operators' precedence finds the operands.
fn rewrite(mut script: &str) -> String {
    let mut rewritten = String::new();
    while !script.is_empty() {
        let (token, rest) = script.split_at(token_length(script));
        let is_float = token.starts_with(|it: char| it.is_ascii_digit()) && token.contains(['.', 'e']);
        rewritten += &match token {
            "/" | "^" => format!("{token} AS_FLOAT {token}"),
            "<" | "<=" | ">" | ">=" | "==" | "~=" => format!(" .. AS_PLAIN {token} AS_PLAIN .. "),
            _ if is_float => format!("to_float({token})"),
            _ => token.to_owned(),
        };
        script = rest;
    }
    rewritten
}

fn token_length(script: &str) -> usize {
    let bytes = script.as_bytes();
    let length_while = |continues: &dyn Fn(usize) -> bool| {
        (1..bytes.len()).find(|at| !continues(*at)).unwrap_or(bytes.len())
    };
    match bytes {
        [quote @ (b'\'' | b'"'), ..] => {
            let mut at = 1;
            while bytes[at] != *quote {
                at += if bytes[at] == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        [b'-', b'-', ..] => length_while(&|at| bytes[at] != b'\n'),
        [b'0'..=b'9', ..] => length_while(&|at| {
            matches!(bytes[at - 1..], [_, b'0'..=b'9' | b'.' | b'e', ..] | [b'e', b'-', ..])
        }),
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            length_while(&|at| bytes[at].is_ascii_alphanumeric() || bytes[at] == b'_')
        }
        [b'<' | b'>' | b'=' | b'~', b'=', ..] => 2,
        _ => 1,
    }
}
