//! Follow-ups that are still in an outbox when the last instance stops.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{CAP, Proxy};
use taskrunner::runner::{Client, Context, Task, TaskResult, TaskRunner, TaskState};

use super::{EXPIRIES, HOUR, RECORDS, Shop, expect_report};

#[test]
fn they_are_reported_counted_and_purged() -> TaskResult {
    let (shop, (report, reports)) = (Shop::new(), unbounded());
    // Nobody forwards while another has the lease.
    shop.server.command(&["HSET", RECORDS, "forwarder", "1"]);
    shop.server.command(&["ZADD", EXPIRIES, "9999999999999", "forwarder"]);
    let unique = Task::<u32>::new("next").unique_by(HOUR, u32::to_string);
    let fan_out = move |context: &Context, ()| {
        (0..600)
            .try_for_each(|number| context.then(&unique, &number))
            .and(context.then(unique.clone().queue("b"), &0))
    };
    let runner = shop
        .instance()
        .task("first", fan_out)
        .on_error(move |error| _ = report.send(error.to_string()))
        .start()?;
    Task::<()>::new("first").dispatch(&shop.client, &())?;
    shop.wait_for_count("ZCARD", "shop:queue:outbox:shop", 601);
    runner.stop(CAP)?;
    expect_report(&reports, "follow-ups or batch counts are in the outbox");
    assert_eq!(shop.client.stats()?.outbox, 601);
    shop.server.command(&["HDEL", RECORDS, "forwarder"]);
    for (queue, count) in [("b", 1), ("queue", 600)] {
        assert_eq!(shop.client.inspector().purge(queue, TaskState::QUEUED, drop)?, count);
    }
    assert_eq!(shop.client.stats()?.outbox, 0);
    assert!(shop.server.command(&["KEYS", "taskrunner:unique:*"]).list().is_empty());
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_stop_gives_up_the_lease_and_a_purge_goes_on_for_longer_than_it_has_waited() -> TaskResult {
    // On a cluster, each unique follow-up takes round trips of its own.
    let (shop, unique) =
        (Shop::on_cluster(), Task::<u32>::new("next").unique_by(HOUR, u32::to_string).queue("b"));
    let fan_out = move |context: &Context, ()| (0..600).try_for_each(|number| context.then(&unique, &number));
    let (proxy, limit) = (Proxy::to(&shop.server), Duration::from_secs(2));
    // So that forwarding takes longer than a call limit, and with the wait longer than the 4 s for which a purge waits.
    proxy.delay(Duration::from_millis(3));
    let runner =
        TaskRunner::builder(shop.url_by(&proxy), "shop").call_limit(limit).task("first", fan_out).start()?;
    Task::<()>::new("first").dispatch(&shop.client, &())?;
    shop.wait_for_count("EXISTS", "shop:b", 1);
    runner.stop(CAP)?;
    let records = "{shop:queue}:records:shop";
    assert_eq!(shop.count("EXISTS", "{shop:queue}:outbox:shop"), 1);
    assert_eq!(shop.server.command(&["HEXISTS", records, "forwarder"]).int(), 0);

    // As if its holder had died.
    let now: u64 = shop.server.command(&["TIME"]).list()[0].text().parse()?;
    shop.server.command(&["HSET", records, "forwarder", "1"]);
    shop.server.command(&[
        "ZADD",
        "{shop:queue}:expiries:shop",
        &((now + 2) * 1000).to_string(),
        "forwarder",
    ]);
    let client = Client::builder(shop.url_by(&proxy), "shop").call_limit(limit).connect()?;
    assert_eq!(client.inspector().purge("b", TaskState::QUEUED, drop)?, 600);
    Ok(())
}
