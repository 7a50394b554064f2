//! The capacity that the leader decides: followers apply it at once, and not what an old leader decided.

use std::thread;
use std::time::{Duration, Instant};

use harness::candidates::now_us;
use harness::{CAP, Proxy, Reply, Server, Stalls, eventually, median, unique_group};
use taskrunner::runner::{Context, TaskRunner};

use super::process::{self, ANSWER, ASK, ASKED, WANTED, Work, election};
use super::{LONG_TTL, queue};

/// How soon a follower has as many workers as the leader has published.
const APPLIED_WITHIN: Duration = Duration::from_millis(100);
/// How often a follower looks for what it did not hear of.
const LOOK_EVERY: Duration = Duration::from_secs(5);

fn follower(server: &Server, group: &str, decides: u32) -> TaskRunner {
    TaskRunner::builder(server.url(), group)
        .queue(queue())
        .max_workers(50)
        .decide_every(Duration::from_millis(50))
        .task("note", |_: &Context, _: u64| Ok::<(), std::io::Error>(()))
        .election(election("0", LONG_TTL))
        .capacity(move |_| decides)
        .start()
        .expect("it starts")
}

fn published(server: &Server, key: &str) -> Reply {
    server.command(&["HGET", key, "workers"])
}

#[test]
fn a_follower_has_as_many_workers_within_100_ms_and_none_that_an_old_leader_decided() {
    let (server, group) = (Server::start(), unique_group("capacity"));
    let key = format!("taskrunner:{group}:capacity");
    server.command(&["SET", WANTED, "10"]);
    let proxy = Proxy::to(&server);
    let mut leader = process::start_through(&proxy.url(), &server, &group, Work::Decide);
    eventually(CAP, || {
        (process::leader(&server, &group) == Some(leader.pid())).then_some(()).ok_or("nobody leads")
    });
    let follower = follower(&server, &group, 33);

    let stalls = Stalls::watch();
    let mut took = Vec::new();
    for workers in 11..=30_u32 {
        server.command(&["SET", WANTED, &workers.to_string()]);
        // It is counted from the last look that did not find it published: the time told is an upper bound.
        let mut from_us = now_us();
        eventually(CAP, || {
            let looked_us = now_us();
            match published(&server, &key) {
                Reply::Text(found) if found == workers.to_string() => Ok(()),
                found => {
                    from_us = looked_us;
                    Err(found)
                }
            }
        });
        eventually(CAP, || match follower.activity().workers {
            found if found == workers => Ok(()),
            found => Err(found),
        });
        let applied = stalls.time_without(from_us, now_us());
        assert!(
            applied < LOOK_EVERY / 4,
            "{workers} workers after {applied:?}: the follower did not hear of it"
        );
        took.push(applied);
    }
    took.sort_unstable();
    let (half, worst) = (median(&took), took[took.len() - 1]);
    eprintln!("20 decisions: applied by a follower within {half:.1?} (median), {worst:.1?} (worst)");
    assert!(half < APPLIED_WITHIN, "{took:?}");

    // While nobody may tell anything, and nobody listen, a decision is made: it is found by a look.
    server.command(&["ACL", "SETUSER", "default", "resetchannels"]);
    server.command(&["SET", WANTED, "20"]);
    let wanted = Reply::Text("20".to_owned());
    eventually(CAP, || match published(&server, &key) {
        found if found == wanted => Ok(()),
        found => Err(found),
    });
    let from_us = now_us();
    server.command(&["ACL", "SETUSER", "default", "allchannels"]);
    eventually(CAP, || match follower.activity().workers {
        20 => Ok(()),
        found => Err(found),
    });
    let found =
        stalls.expect_waits("finding a decision that was not heard of", from_us..now_us(), 1, LOOK_EVERY);
    eprintln!("a decision that was not heard of: found within {found:.1?}");

    // The leader stands still in the moment in which it has sent a decision, which does not arrive, and loses the lease;
    // the follower leads then, and decides otherwise.
    server.command(&["SET", WANTED, ASK]);
    server.command(&["BLPOP", ASKED, "60"]);
    server.command(&["SET", WANTED, "44"]);
    proxy.hold_from("$2\r\n44\r\n", || drop(server.command(&["RPUSH", ANSWER, "44"])));
    leader.freeze();
    eventually(CAP, || follower.is_leader().then_some(()).ok_or("it does not lead"));
    eventually(CAP, || match (follower.activity().workers, published(&server, &key)) {
        (33, Reply::Text(text)) if text == "33" => Ok(()),
        found => Err(found),
    });
    let token = server.command(&["HGET", &key, "token"]);
    // What it decided arrives now. It comes back, and says it once more.
    let mut monitor = server.monitor(CAP);
    proxy.pass();
    let decision = format!("\"44\" \"{key}:wake\"");
    assert!(monitor.any(|command| command.contains(&decision)));
    leader.thaw();
    let old = format!("1 {} 44", u64::MAX >> 12);
    server.command(&["PUBLISH", &format!("{key}:wake"), &old]);
    let until = Instant::now() + LONG_TTL;
    while Instant::now() < until {
        let workers = follower.activity().workers;
        let found = [published(&server, &key), server.command(&["HGET", &key, "token"])];
        assert_eq!((workers, found), (33, [Reply::Text("33".to_owned()), token.clone()]));
        assert!(follower.is_leader());
        thread::sleep(Duration::from_millis(5));
    }
    leader.finish();
    follower.stop(CAP).expect("it stops");
}
