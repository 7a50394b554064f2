//! `SENTINEL FAILOVER` at the default timing, with near servers and five distant Sentinels.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::convert::Infallible;

use crossbeam_channel::{Receiver, unbounded};
use harness::command_line::taskrunner;
use harness::electors::{leads, side_by_side};
use harness::sentinels::url_through;
use harness::{Proxy, Sentinels, Server, run, wait_until};
use taskrunner::runner::{Client, Context, Task, TaskRunner};

use super::planned::{switch, wait_until_demotion_is_known};
use super::*;

const SENTINELS: usize = 5;

/// A runner and a client that reach each Sentinel through a slow proxy.
struct DistantGroup {
    name: String,
    runner: TaskRunner,
    client: Client,
    ran: Receiver<usize>,
    proxies: [Proxy; SENTINELS],
}

impl DistantGroup {
    fn start(servers: &Sentinels, round_trip: Duration) -> Self {
        let proxies = std::array::from_fn(|index| Proxy::to(servers.sentinel(index)));
        proxies.iter().for_each(|proxy| proxy.delay(round_trip / 2));
        let url = url_through(&proxies);
        let name = unique_group("distant");

        let (notes, ran) = unbounded();
        let note = move |_: &Context, round: usize| Ok::<_, Infallible>(_ = notes.send(round));
        let runner =
            TaskRunner::builder(&url, &name).task(Task::new("note"), note).start().expect("good options");
        let client = Client::builder(&url, &name).task("note").connect().expect("good options");
        leads(runner.elector());
        Self { name, runner, client, ran, proxies }
    }

    /// Checks that the first dispatch succeeds, and that the runner leads on this server.
    fn works_on(&self, primary: &Server, round: usize) {
        self.client.dispatch("note", &round).expect("it is dispatched");
        while self.ran.recv_timeout(CAP).expect("the task runs") != round {}

        let elector = self.runner.elector();
        let renewals = elector.status().counters.renewals;
        wait_until(|| elector.status().counters.renewals > renewals);
        assert_eq!(primary.command(&["GET", elector.key()]).text(), elector.id());

        let status =
            run(&mut taskrunner(&["status", "--group", &self.name, "--redis", &url_through(&self.proxies)]));
        assert!(status.status.success(), "{status:?}");
    }

    fn lost_terms(&self) -> u64 {
        self.runner.elector().status().counters.demotions
    }
}

#[test]
fn groups_follow_sentinels_200_ms_away_and_keep_their_term_at_100_ms() {
    // Most of a failover is waiting for the old primary's demotion, so five sets of servers share the 30.
    side_by_side(0..rounds(5, 1), |_| {
        let servers = Sentinels::with(SENTINELS);
        let [far, nearer] = [200, 100].map(|ms| DistantGroup::start(&servers, Duration::from_millis(ms)));
        let failovers = rounds(6, 1);
        for round in 0..failovers {
            servers.wait_until_whole();
            (0..SENTINELS).for_each(|index| wait_until_demotion_is_known(servers.sentinel(index)));
            // Any moment between two renewals.
            thread::sleep(Duration::from_millis(rand::rng().random_range(0..2500)));

            let old = servers.master();
            switch(servers.sentinel(round % SENTINELS), servers.server(old), || {});
            wait_until(|| servers.master() != old);
            side_by_side([&far, &nearer], |group| group.works_on(servers.server(servers.master()), round));
            assert_eq!(nearer.lost_terms(), 0, "in round {round}");
        }
        eprintln!("{failovers} failovers ended no term at 100 ms, and {} at 200 ms", far.lost_terms());
    });
}
