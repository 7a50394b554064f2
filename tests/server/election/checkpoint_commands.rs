//! Operators see a checkpoint's size and age, and never its content.

use harness::command_line::taskrunner;
use harness::dashboard::Dashboard;
use harness::electors::{LONG, leads, long_lease, store_at};
use harness::{CAP, Server, run};
use serde_json::Value;
use taskrunner::election::Shards;

const CONTENT: &str = "customer-4711";

/// Runs a command that must succeed, and returns its standard error and then its output.
fn command(server: &Server, args: &[&str]) -> String {
    let output = run(taskrunner(args).env("REDIS_URL", server.url()));
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8([output.stderr, output.stdout].concat()).expect("text");
    assert!(!printed.contains(CONTENT), "{printed}");
    printed
}

#[test]
fn status_and_the_dashboard_show_a_checkpoint_without_reading_it_and_forget_deletes_it() {
    let server = Server::start();
    let start = || long_lease(&server.url(), "relay").start().expect("good options");
    let leader = start();
    leads(&leader).save_checkpoint(CONTENT).expect("it leads");

    let commands = server.monitor(CAP);
    let text = command(&server, &["status", "--group=relay"]);
    assert!(text.contains("checkpoint of 13 bytes, saved "), "{text}");
    let json: Value =
        serde_json::from_str(&command(&server, &["status", "--group=relay", "--format=json"])).expect("JSON");
    assert_eq!(json["checkpoint_bytes"], 13);
    assert!(
        (json["since_us"].as_u64()..=json["now_us"].as_u64()).contains(&json["checkpoint_saved_us"].as_u64())
    );
    let page =
        Dashboard::start(&server.url(), None, &[]).shows("/election?group=relay", &["13 bytes, saved "]);
    assert!(!page.text.contains(CONTENT), "{page:?}");
    server.command(&["ECHO", "all is read"]);
    for line in commands.take_while(|line| !line.contains("all is read")) {
        let reads_whole_record = line.to_uppercase().contains("HGETALL") && line.contains(":term\"");
        assert!(!line.contains("\"checkpoint\"") && !reads_whole_record, "{line}");
    }

    leader.stop().expect("it releases");
    let text = command(&server, &["forget", "--group=relay"]);
    assert!(text.contains("deleting 1 checkpoint of group \"relay\", with 13 bytes"), "{text}");
    assert!(text.ends_with("its history, 1 checkpoint\n"), "{text}");
    let next = start();
    assert_eq!(leads(&next).checkpoint().expect("it leads"), None);
}

#[test]
fn the_same_holds_for_the_checkpoints_of_shards() {
    let server = Server::start();
    let (saved, saves) = crossbeam_channel::unbounded();
    let shards = Shards::builder(store_at(&server.url()), "feeds", ["a", "b"]).lead(move |_, term| {
        term.save_checkpoint(CONTENT)?;
        saved.send(())?;
        Ok(term.sleep(LONG)?)
    });
    let shards = shards.start().expect("good options");
    (0..2).for_each(|_| saves.recv_timeout(CAP).expect("each shard saves"));

    let text = command(&server, &["status", "--group=feeds"]);
    assert!(text.contains("26 bytes in 2 shards, the oldest saved "), "{text}");
    Dashboard::start(&server.url(), None, &[])
        .shows("/shards?group=feeds", &["Checkpoints", "13 bytes, saved "]);

    shards.stop().expect("it releases");
    let text = command(&server, &["forget", "--group=feeds"]);
    assert!(text.contains("deleting 2 checkpoints"), "{text}");
}
