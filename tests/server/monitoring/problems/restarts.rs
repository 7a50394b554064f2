//! Groups whose terms are short.

use std::time::Duration;

use harness::electors::{LONG, leads};
use harness::{CAP, wait_until};
use taskrunner::election::{Elector, once_per};

use super::{Shop, completes, succeed};

fn start(shop: &Shop) -> Elector {
    let elector = Elector::builder(shop.server.url(), "billing").ttl(LONG).start().expect("good options");
    wait_until(|| elector.status().leader.is_some());
    elector
}

#[test]
fn a_restart_loop_is_reported_until_a_term_lasts() {
    let shop = Shop::new();
    (0..5).for_each(|_| _ = leads(&start(&shop)));
    let _lasting = start(&shop);
    let problem = shop.problems("").pop().expect("a problem");
    assert_eq!(problem["summary"], "Group billing keeps changing its leader");
    shop.paste(problem["command"].as_str().expect("a command"));
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_job_that_works_in_short_rounds_is_reported_only_while_they_fail() {
    let shop = Shop::new();
    let elector = Elector::builder(shop.server.url(), "billing").ttl(LONG).wait(Duration::from_millis(10));
    let elector = elector.start().expect("good options");
    (0..11).for_each(|_| leads(&elector).fail("no table"));
    leads(&elector);
    assert_eq!(shop.problems("")[0]["severity"], "critical");

    (0..11).for_each(|_| leads(&elector).step_down());
    leads(&elector);
    assert_eq!(shop.problems("").first(), None);
}

#[test]
#[ignore = "slow"]
fn a_deploy_that_always_stops_the_leader_and_short_runs_raise_no_alarm() {
    let shop = Shop::new();
    let mut instances = [(); 8].map(|()| start(&shop));
    for _ in 0..instances.len() {
        let leader = instances.iter_mut().find(|it| it.is_leader()).expect("a leader");
        *leader = start(&shop);
        wait_until(|| instances.iter().any(Elector::is_leader));
        once_per(&shop.server.url(), "report", Duration::ZERO, |_| Ok(())).expect("it runs");
    }
    assert_eq!(shop.problems("").first(), None);
}

#[test]
#[ignore = "slow"]
fn a_worker_that_starts_for_each_burst_is_reported_only_if_it_leaves_tasks_undone() {
    let shop = Shop::new();
    let burst = || {
        shop.client.dispatch("mail", &1).expect("an id");
        let runner = shop.instance().task("mail", succeed).start().expect("it starts");
        wait_until(|| runner.is_leader());
        completes(&runner, 1);
        runner.stop(CAP).expect("it stops");
    };
    (0..7).for_each(|_| burst());
    assert_eq!(shop.problems("").first(), None);

    shop.client.dispatch("sync", &1).expect("an id");
    (0..2).for_each(|_| burst());
    let problems = shop.problems("");
    assert!(
        problems.iter().any(|it| it["summary"] == "Group shop keeps changing its leader"),
        "{problems:?}"
    );
}
