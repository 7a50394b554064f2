//! What is sent again after each kind of refusal and cut. `resends.txt` has the cases, and explains its columns.

use std::collections::HashMap;
use std::net::Shutdown;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use super::fake::hello;
use super::*;
use crate::base::locked;
use crate::redis::call::changes::ServerChanges;

const COMMANDS: [&str; 3] = ["A", "B", "C"];

#[test]
fn only_commands_that_have_not_run_are_sent_again() {
    let rows = include_str!("resends.txt").lines().filter(|row| !row.is_empty() && !row.starts_with('#'));
    let mut wrong = Vec::new();
    for row in rows {
        let columns = Vec::from_iter(row.split('|').map(str::trim));
        let found = Case::new(columns[0], columns[1]).play();
        if found != columns[2..] {
            wrong.push(format!("{row}\n    but found: {}", found.join(" | ")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// One row's two servers and its client.
struct Case<'a> {
    setup: &'a str,
    nodes: [TcpListener; 2],
    /// The replies that each command has yet to get.
    replies: Mutex<HashMap<&'a str, std::str::Split<'a, char>>>,
    /// What each socket has carried.
    received: Mutex<Vec<String>>,
}

impl<'a> Case<'a> {
    fn new(setup: &'a str, replies: &'a str) -> Self {
        let names = COMMANDS.into_iter().chain(["WAIT"]);
        let replies = names.zip(replies.split(' ').map(|replies| replies.split(','))).collect();
        Self {
            setup,
            nodes: [listen().0, listen().0],
            replies: Mutex::new(replies),
            received: Mutex::default(),
        }
    }

    fn has(&self, word: &str) -> bool {
        self.setup.contains(word)
    }

    fn address(&self, node: usize) -> SocketAddr {
        self.nodes[node].local_addr().expect("an address")
    }

    /// Returns what the servers have received, and what the caller has got.
    fn play(&self) -> [String; 2] {
        let is_over = &AtomicBool::new(false);
        let got = thread::scope(|scope| {
            for (node, listener) in self.nodes.iter().enumerate() {
                scope.spawn(move || {
                    let peers = std::iter::repeat_with(|| Peer::accept(listener));
                    for peer in peers.take_while(|_| !is_over.load(Ordering::SeqCst)) {
                        scope.spawn(move || self.serve(node, peer));
                    }
                });
            }
            let got = self.call();
            is_over.store(true, Ordering::SeqCst);
            for node in 0..self.nodes.len() {
                TcpStream::connect(self.address(node)).expect("it wakes the listener");
            }
            got
        });
        [locked(&self.received).join("; "), got]
    }

    fn serve(&self, node: usize, mut peer: Peer) {
        peer.stream.set_nodelay(true).expect("a socket option");
        peer.expect("HELLO");
        let socket = {
            let mut received = locked(&self.received);
            received.push(format!("{node}:"));
            received.len() - 1
        };
        if socket > 0 && self.has("loading") {
            return peer.send(b"-LOADING not yet\r\n");
        }
        peer.send(&hello(if self.has("cluster") { "cluster" } else { "standalone" }, "master"));

        let mut executed = 0;
        while let Some(words) = peer.command() {
            let name = &*words[0];
            if name != "PING" {
                locked(&self.received)[socket].push_str(&format!(" {name}"));
            }
            let planned = locked(&self.replies).get_mut(name).and_then(Iterator::next);
            let reply = match planned.unwrap_or("ok") {
                "ok" if name == "WAIT" => format!(":{}", std::mem::take(&mut executed)),
                "ok" => {
                    executed += usize::from(COMMANDS.contains(&name));
                    format!("+{name}")
                }
                "cut" => {
                    peer.stream.shutdown(Shutdown::Write).ok();
                    continue;
                }
                "junk" => "junk".to_owned(),
                "demoted" => "-UNBLOCKED force unblock from blocking operation".to_owned(),
                "denied" => "-ERR ACL failure in script".to_owned(),
                "nodigest" => "-NOPERM no permissions to run the 'evalsha' command".to_owned(),
                code @ ("MOVED" | "ASK") => format!("-{code} {SLOT} {}", self.address(1 - node)),
                code => format!("-{code} refused"),
            };
            peer.send(format!("{reply}\r\n").as_bytes());
        }
    }

    fn endpoint(&self) -> Endpoint {
        let urls = [0, 1].map(|node| format!("redis://{}", self.address(node)));
        let endpoint = if self.has("cluster") { Endpoint::cluster(urls) } else { Endpoint::parse(&urls[0]) };
        let endpoint = endpoint.expect("good URLs");
        if !self.has("users") {
            return endpoint;
        }
        let was_asked = AtomicBool::new(false);
        endpoint.with_credentials(move || {
            let user = if was_asked.swap(true, Ordering::SeqCst) { "new" } else { "old" };
            Ok(Credentials::new(Some(user), "secret"))
        })
    }

    fn call(&self) -> String {
        let endpoint = self.endpoint();
        let mut connection = connection_to(&endpoint);
        let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
        let mut route = CallRoute::default();
        if !self.has("fresh") {
            route = connection.call_and_wait(&Request::one(KEY, &cmd("PING")), None, &deadline).route;
        }
        if self.has("guarded") {
            let changes = ServerChanges::new(&endpoint);
            connection.guard.only_in = Some((KEY.into(), changes.generation(KEY)));
            connection.guard.changes = Some(changes);
        }

        let mut request = Request::about(KEY);
        COMMANDS.iter().for_each(|name| request.add(&cmd(name)));
        if self.has("again") {
            return describe(&connection.call_again(&mut route, &request, &deadline).expect("it is kept"));
        }
        if self.has("halves") {
            return describe(&connection.call_in_halves(&request, &deadline).replies);
        }
        let wait = self.has("wait").then(|| Wait::new(1, LONG));
        let Response { mut replies, wait, mut route, is_outdated, .. } =
            connection.call_and_wait(&request, wait, &deadline);
        connection.ask_again(&mut route, KEY, &cmd("CHECK"), &deadline);
        replies.extend(wait.map(|wait| wait.map(|count| Value::Int(count.into()))));
        describe(&replies) + if is_outdated { " outdated" } else { "" }
    }
}

fn describe(replies: &[Reply]) -> String {
    let words = replies.iter().map(|reply| match reply {
        Ok(value) => redis::from_redis_value_ref(value).expect("a word or a number"),
        Err(error) if error.outcome() == Outcome::Refused => format!("{:?}", error.class()),
        Err(error) => format!("{:?}", error.outcome()),
    });
    Vec::from_iter(words).join(" ")
}
