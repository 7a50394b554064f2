//! Groups under a lease prefix, whose key another program may hold.

use harness::command_line::taskrunner;
use harness::{Process, wait_until};
use rustix::process::Signal;
use serde_json::Value;
use taskrunner::election::{RedisStore, group_status};

use super::Shop;

#[test]
fn a_killed_command_is_critical_only_while_no_other_program_leads() {
    let shop = Shop::new();
    let url = shop.server.url();
    let store = RedisStore::open(&url).expect("a URL").with_lease_prefix("app:");
    let mut command = taskrunner(&["run", "--redis", &url, "--lease-prefix", "app:", "--group", "leader"]);
    let mut leader = Process::capture(command.args(["--", "sleep", "600"]));
    wait_until(|| group_status(&store, "leader").is_ok_and(|status| status.last_run.is_some()));
    leader.signal(Signal::KILL);
    leader.wait();
    let after = |change: &[&str]| -> Value {
        shop.server.command(change);
        shop.problems("--lease-prefix app:").remove(0)
    };

    // A lease that vanishes before its recorded end is parked, and its holder may be alive.
    shop.server.command(&["HSET", "app:leader:{app:leader}:term", "until", "1"]);
    assert_eq!(after(&["DEL", "app:leader"])["severity"], "critical");
    assert_eq!(after(&["SET", "app:leader", "data"])["severity"], "critical", "a lock has an expiry");

    let problem = after(&["SET", "app:leader", "web-1", "EX", "600"]);
    let cause = problem["cause"].to_string();
    assert_eq!([&problem["kind"], &problem["severity"]], ["job_failed", "warning"]);
    assert!(cause.contains("Another program") && !cause.contains("nobody"), "{cause}");
    shop.choose_to_forget(&problem);
    assert!(shop.problems("--lease-prefix app:").is_empty());
}
