//! The server compiles every script. Unlike a linter, it also has limits on locals and upvalues.

use std::fs;
use std::path::Path;

use harness::scripts::lua_files;
use harness::{Reply, Server};

use crate::ASSEMBLED;

#[test]
fn the_server_loads_every_script() {
    let (server, paths) = (Server::start(), lua_files(Path::new(ASSEMBLED)));
    assert!(["renew.lua", "end_runs.lua"].iter().all(|name| paths.iter().any(|path| path.ends_with(name))));
    for path in paths {
        let reply = server.command(&["SCRIPT", "LOAD", &fs::read_to_string(&path).expect("readable")]);
        assert!(matches!(&reply, Reply::Text(digest) if digest.len() == 40), "{}: {reply:?}", path.display());
    }
}
