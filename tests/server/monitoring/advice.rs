//! Following our advice about a server loses no data, neither ours nor another program's.

use std::fs;

use harness::command_line::taskrunner;
use harness::electors::{key_of, term_of};
use harness::{CAP, Reply, Server, eventually, run};
use taskrunner::runner::Client;
use tempfile::NamedTempFile;

const GUIDE: &str = include_str!("../../../src/guide/redis.md");
const TASKS: usize = 50;

/// A server that has only snapshots, and holds tasks beside another program's keys.
struct SharedServer {
    server: Server,
    configuration: NamedTempFile,
}

impl SharedServer {
    fn start() -> Self {
        let configuration = NamedTempFile::new().expect("a file");
        // The file comes last, so it overrides the harness's arguments.
        let path = configuration.path().to_str().expect("UTF-8");
        // A restart kills the server, which by default may still have its last write in a buffer.
        let server = Server::with(&["--save", "3600 1", "--appendfsync", "always", "--include", path]);

        let client = Client::builder(server.url(), "shop").task("mail").connect().expect("a client");
        for number in 0..TASKS {
            client.dispatch("mail", &number).expect("an id");
        }
        server.command(&["SET", "blog:title", "News"]);
        server.command(&["RPUSH", "blog:posts", "first", "second"]);
        assert_eq!(server.command(&["SAVE"]).text(), "OK");
        Self { server, configuration }
    }

    fn tasks(&self) -> Reply {
        self.server.command(&["XRANGE", "shop:queue", "-", "+"])
    }

    /// Takes the steps that come before the words `edit`, and then edits the configuration.
    fn follow(&self, advice: &str, edit: &str) {
        let (steps, _) = advice.split_once(edit).expect(advice);
        let fields =
            Vec::from_iter(steps.split([' ', '\n', '`', ',', ';']).filter(|it| it.starts_with("aof_")));
        for quoted in steps.split('`').skip(1).step_by(2) {
            let command = Vec::from_iter(quoted.split(' '));
            match command[0] {
                "CONFIG" => assert_eq!(self.server.command(&command).text(), "OK"),
                "INFO" => eventually(CAP, || {
                    let info = self.server.command(&command);
                    fields.iter().all(|field| info.text().contains(field)).then_some(()).ok_or(info)
                }),
                _ => {}
            }
        }
        fs::write(&self.configuration, "appendonly yes\n").expect("the file is writable");
    }

    fn assert_data_survives(mut self, advice: &str, edit: &str) {
        let tasks = self.tasks();
        // As on a large server, the append-only file has to wait for a snapshot, and is then slow to write.
        assert_eq!(self.server.command(&["CONFIG", "SET", "rdb-key-save-delay", "100000"]).text(), "OK");
        assert!(self.server.command(&["BGSAVE"]).text().contains("started"));

        self.follow(advice, edit);
        // No snapshot has this post.
        self.server.command(&["RPUSH", "blog:posts", "third"]);
        self.server.restart();

        assert_eq!(self.tasks().list().len(), TASKS, "tasks were lost by: {advice}");
        assert_eq!(self.tasks(), tasks);
        assert_eq!(self.server.command(&["GET", "blog:title"]).text(), "News");
        let posts = self.server.command(&["LRANGE", "blog:posts", "0", "-1"]);
        assert_eq!(Vec::from_iter(posts.list().iter().map(Reply::text)), ["first", "second", "third"]);
        assert!(printed(&self.server, "check --group shop").starts_with("found no problem"));
    }
}

/// Both outputs of `taskrunner` with these arguments.
fn printed(server: &Server, arguments: &str) -> String {
    let output = run(taskrunner(&Vec::from_iter(arguments.split(' '))).env("REDIS_URL", server.url()));
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

#[test]
fn the_printed_steps_to_an_append_only_file_keep_all_data() {
    // A lease and a queue each have their own finding.
    for (command, risk) in
        [("check --group shop", "can lose the group's record"), ("problems --group shop", "can lose tasks")]
    {
        let shared = SharedServer::start();
        let output = printed(&shared.server, command);
        let advice = output.lines().skip_while(|line| !line.contains(risk)).nth(1).expect(&output);
        shared.assert_data_survives(advice, "appendonly to yes");
    }
}

#[test]
fn the_guides_steps_to_an_append_only_file_keep_all_data() {
    let (_, section) = GUIDE.split_once("### Turning on the append-only file").expect("the section");
    SharedServer::start().assert_data_survives(section, "`appendonly yes` into `redis.conf`");
}

#[test]
fn check_does_not_vouch_for_an_append_only_file_that_is_still_being_written() {
    let server = &SharedServer::start().server;
    // A minute for each key holds the rewrite back.
    server.command(&["CONFIG", "SET", "rdb-key-save-delay", "60000000"]);
    server.command(&["CONFIG", "SET", "appendonly", "yes"]);

    let output = printed(server, "check --group shop");
    // This ends the server's child process.
    server.command(&["CONFIG", "SET", "appendonly", "no"]);
    assert!(output.contains("do not restart yet"), "{output}");
}

#[test]
fn the_advice_for_a_damaged_token_does_not_repeat_a_job() {
    let server = Server::start();
    let term = term_of(&key_of("backup"));
    let daily = "run --group backup --once-per 24h -- echo copied";
    let at_once = "run --group backup -- echo copied";
    assert!(printed(&server, daily).contains("copied"));
    server.command(&["HSET", &term, "token", "damaged"]);

    let error = printed(&server, at_once);
    assert!(
        error.contains(&format!("field token of {term}")) && error.contains("delete the field"),
        "{error}"
    );
    server.command(&["HDEL", &term, "token"]);

    assert!(printed(&server, daily).contains("skipped"));
    assert!(printed(&server, at_once).contains("copied"));
}
