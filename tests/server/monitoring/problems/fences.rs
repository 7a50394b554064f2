//! A fence that keeps rejecting a group's terms is a problem. One that the group has passed is not.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use harness::electors::{LONG, leads, long_lease};
use harness::{CAP, eventually};
use serde_json::Value;
use taskrunner::election::{Elector, Fence, Leadership, Shards, WorkResult, group_status};

use super::{HOUR, Shop};

/// How long a rejected instance pauses.
const WAIT: Duration = Duration::from_millis(20);

impl Shop {
    fn elector(&self) -> Elector {
        long_lease(&self.server.url(), "billing").wait(WAIT).start().expect("it starts")
    }

    #[track_caller]
    fn has_only(&self, severity: &str, kind: &str, words: &[&str]) {
        eventually(CAP, || {
            let problems = self.problems("");
            let fits = |problem: &Value| {
                let has_words = words.iter().all(|word| problem.to_string().contains(word));
                problem["severity"] == severity && problem["kind"] == kind && has_words
            };
            if matches!(&problems[..], [only] if fits(only)) { Ok(()) } else { Err(problems) }
        });
    }
}

fn keep_writing(row: &AtomicU64, term: &Leadership) -> WorkResult {
    loop {
        term.check_token(row.fetch_max(term.token(), Ordering::SeqCst))?;
        term.sleep(WAIT)?;
    }
}

/// Rejects this many terms, each of them twice, and waits for the next.
fn reject(count: usize, next_term: impl Fn() -> Leadership) {
    for _ in 0..count {
        let term = next_term();
        for _ in 0..2 {
            term.check_token(term.token() + 1).expect_err("a larger token");
        }
    }
    next_term();
}

#[test]
#[ignore = "slow"]
fn two_groups_that_share_a_fence_are_both_reported() {
    static ROW: AtomicU64 = AtomicU64::new(0);
    let shop = Shop::new();
    let groups = ["billing", "invoices"];
    let _electors = groups.map(|group| {
        let builder = long_lease(&shop.server.url(), group).wait(WAIT);
        builder.lead(|term| keep_writing(&ROW, &term)).start().expect("it starts")
    });
    for group in groups {
        shop.reports("failing", &["critical", group, "A fence keeps rejecting", "its own row or key"]);
    }
}

#[test]
#[ignore = "slow"]
fn four_shards_that_share_a_fence_are_one_problem() {
    static ROW: AtomicU64 = AtomicU64::new(0);
    let shop = Shop::new();
    let builder = Shards::builder(shop.server.url(), "feeds", ["a", "b", "c", "d"]).ttl(LONG).wait(WAIT);
    let shards = builder.lead(|_, term| keep_writing(&ROW, &term)).start().expect("it starts");
    shop.has_only("critical", "failing_shards", &["A fence keeps rejecting", "a, b, c, d", "higher token"]);
    shards.health().expect("no instance is at fault");
}

#[test]
fn five_rejected_terms_are_a_warning_and_ten_are_critical_but_none_has_failed() {
    let shop = Shop::new();
    let elector = shop.elector();
    for more in [1, 3] {
        reject(more, || leads(&elector));
        assert_eq!(shop.problems(""), [Value::Null; 0]);
    }
    reject(1, || leads(&elector));
    shop.has_only("warning", "failing", &["rejected 5 terms", "the database has a higher token"]);
    reject(5, || leads(&elector));
    shop.has_only("critical", "failing", &["rejected 10 terms"]);

    let status = group_status(&shop.server.url(), "billing").expect("the server answers");
    assert!(status.last_failure.is_none());
    assert_eq!(elector.status().counters.errors, 0);
    shop.has_no_problem();
}

#[test]
fn a_single_rejection_of_each_shard_is_no_problem() {
    let shop = Shop::new();
    let names = ["a", "b", "c", "d", "e"];
    let shards = Shards::builder(shop.server.url(), "feeds", names).ttl(LONG).wait(WAIT);
    let shards = shards.start().expect("it starts");
    for name in names {
        reject(1, || eventually(CAP, || shards.held().remove(name).ok_or("not held")));
    }
    assert_eq!(shop.problems(""), [Value::Null; 0]);
}

#[test]
#[ignore = "slow"]
fn a_fence_key_that_no_token_can_pass_is_named() {
    let shop = Shop::new();
    shop.server.command(&["SET", "billing:fence", "9000000000000001"]);
    let client = redis::Client::open(shop.server.url()).expect("a good URL");
    let mut connection = client.get_connection().expect("it connects");
    let elector = shop.elector();
    for _ in 0..5 {
        let fence = Fence::by_key(&leads(&elector), "billing:fence");
        fence.exec(&mut connection, &[], &redis::pipe()).expect_err("a larger token");
    }
    shop.has_only("warning", "failing", &["billing:fence", "use up"]);
}

#[test]
#[ignore = "slow"]
fn a_periodic_job_whose_runs_are_all_rejected_keeps_its_problem_and_gets_the_cause() {
    let shop = Shop::new();
    let job = |term: Leadership| Ok(term.check_token(term.token() + 1)?);
    let builder = long_lease(&shop.server.url(), "billing").wait(WAIT);
    let _elector = builder.every(HOUR, job).start().expect("it starts");
    shop.has_only("critical", "job_failed", &["A fence has rejected", "its own row or key"]);
}
