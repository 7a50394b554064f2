//! An elector and a task runner have the same group name. The later one is refused until the other has gone.

use std::thread;

use crossbeam_channel::unbounded;
use harness::electors::{LONG, MS, follows, leads};
use harness::{CAP, wait_until};
use taskrunner::election::{self, Builder, Elector, once_per};
use taskrunner::runner::{self, TaskRunner};

use super::{HOUR, Shop};
use crate::connections::logins::set_user;

fn eager(builder: Builder) -> Builder {
    builder.ttl(LONG).wait(50 * MS)
}

fn runner(shop: &Shop) -> TaskRunner {
    shop.instance().election(eager).start().expect("it starts")
}

fn elector(shop: &Shop, group: &str) -> Elector {
    eager(Elector::builder(shop.server.url(), group)).name("reports").start().expect("it starts")
}

#[test]
fn an_elector_is_refused_for_as_long_as_a_runner_lives() {
    let shop = Shop::new();
    let first = runner(&shop);
    leads(first.elector());
    // This one takes its time, so that the elector finds the lease free.
    let second = shop.instance().election(|it| it.ttl(LONG).jitter(500 * MS)).start().expect("it starts");
    follows(second.elector());
    let _beside = leads(&elector(&shop, "reports"));

    let misplaced = elector(&shop, "shop");
    let error = misplaced.wait_for_leadership(None).expect_err("it is refused");
    assert_eq!(error.kind(), election::ErrorKind::Permanent);
    assert!(error.to_string().contains("a task runner uses this group name"), "{error}");
    shop.reports("no_leader", &["critical", "An elector or a command on reports cannot lead group shop"]);

    first.stop(CAP).expect("a clean stop");
    leads(second.elector());
    assert_eq!(misplaced.status().counters.promotions, 0);

    second.stop(CAP).expect("a clean stop");
    leads(&misplaced);
    shop.looks(|problems| problems.iter().all(|it| it["group"] != "shop").then_some(()));
}

#[test]
fn a_runner_is_refused_for_as_long_as_an_elector_lives() {
    let shop = Shop::new();
    let misplaced = elector(&shop, "shop");
    leads(&misplaced);

    let (failed, errors) = unbounded();
    let builder = shop.instance().election(eager).on_error(move |error| _ = failed.send(error.clone()));
    let runner = builder.start().expect("it starts");
    let error = errors.recv_timeout(CAP).expect("it is reported");
    assert_eq!(error.kind(), runner::ErrorKind::Permanent);
    assert!(error.to_string().contains("delayed and periodic tasks do not run"), "{error}");
    shop.reports("no_leader", &["critical", "A task runner on", "cannot lead group shop"]);

    misplaced.stop().expect("a clean stop");
    leads(runner.elector());
    shop.has_no_problem();
}

#[test]
fn a_command_and_once_per_fail_in_a_runners_group_but_an_observer_follows() {
    let shop = Shop::new();
    let runner = runner(&shop);
    leads(runner.elector());
    let observer = Elector::builder(shop.server.url(), "shop").observe().expect("it starts");
    wait_until(|| observer.status().leader.is_some());
    assert_eq!(shop.problems("").first(), None);

    let error = once_per(&shop.server.url(), "shop", HOUR, |_| Ok(())).expect_err("it is refused");
    assert_eq!(error.kind(), election::ErrorKind::Permanent);
    let (status, out, err) = shop.shell("taskrunner run --group shop -- echo ran");
    assert!(status != 0 && out.is_empty() && err.contains("a task runner uses this group name"), "{err}");
}

#[test]
#[ignore = "slow"]
fn once_per_waits_out_a_missing_permission() {
    let shop = Shop::new();
    set_user(&shop.server, "app", &["+@all", "-set", "~*", "&*"]);
    let url = shop.server.url().replace("//", "//app:app@");
    thread::scope(|scope| {
        let call = scope.spawn(|| once_per(&url, "backup", HOUR, |_| Ok(())));
        wait_until(|| !shop.server.command(&["ACL", "LOG"]).list().is_empty());
        shop.server.command(&["ACL", "SETUSER", "app", "+set"]);
        assert!(call.join().expect("no panic").expect("it runs").is_none());
    });
}
