//! The diagnosis of the live groups on a distant server that has very many finished ones.

use std::time::Duration;

use harness::bench::proxy;
use harness::bench::report::{self, Goal, STAGE_LIMIT, number};
use harness::{Server, http};
use taskrunner::election::{RedisStore, group_status, once_per};
use taskrunner::runner::{Context, Monitor, TaskResult, TaskRunner};

use crate::{Dashboard, print_times};

const LIVE: usize = 20;
const RUNS: usize = 50;
const ROUND_TRIP: Duration = Duration::from_millis(5);
/// Prometheus's default timeout.
const SCRAPE_MS: Goal = Goal::AtMost(10_000.0);
const MEMORY_MB: Goal = Goal::AtMost(80.0);

pub(crate) fn measure() {
    let finished = if report::is_quick() { 1000 } else { 10_000 };
    let server = Server::with(&["--appendonly", "yes"]);
    add_finished_jobs(&server, finished);
    // Their names come last.
    let runners = Vec::from_iter((0..LIVE).map(|number| paused_queue(&server, &format!("shop-{number}"))));

    let delay = proxy::calibrate(&server, ROUND_TRIP).expect("the proxy works");
    let proxy = proxy::start(&server, delay);
    let dashboard = Dashboard::start(&format!("redis://127.0.0.1:{}?ephemeral=true", proxy.address.port()));
    let title = format!("{} finished groups, {ROUND_TRIP:?} away (ms)", number(finished.into()));
    report::header(&[&title, "median of 5", "first", "slowest"]);
    for (label, path) in [("overview", "/"), ("metrics", "/metrics")] {
        print_times(label, &[(); 5].map(|()| dashboard.load(path)), SCRAPE_MS);
    }

    let (_, page) = http::get(dashboard.port, "/metrics").expect("a response");
    let problems =
        page.lines().filter(|line| line.starts_with("taskrunner_problems{") && !line.contains(r#"kind="""#));
    let (paused, others): (Vec<_>, Vec<_>) = problems.partition(|line| line.contains(r#"kind="paused""#));
    assert_eq!((paused.len(), others), (LIVE, Vec::new()), "the diagnosis is wrong");
    println!(
        "\nAll {LIVE} live groups were diagnosed, at a peak of {} MB.",
        MEMORY_MB.cell(dashboard.peak_memory_mb())
    );
    runners.into_iter().for_each(|runner| runner.stop(STAGE_LIMIT).expect("it stops"));
}

/// Runs one job, and copies its record.
fn add_finished_jobs(server: &Server, count: u32) {
    // A monitor's store keeps its connections.
    let store = Monitor::new(RedisStore::open(&server.url()).expect("a valid URL")).store().clone();
    let record = |name: &str| format!("{{{}}}:term", group_status(&store, name).expect("a status").lease.key);
    for _ in 0..RUNS {
        once_per(&store, "job-0", Duration::ZERO, |_| Ok(())).expect("it runs");
    }
    let original = record("job-0");
    let mut admin = server.admin();
    for name in (1..count).map(|number| format!("job-{number}")) {
        let copy = record(&name);
        admin.command(&["COPY", &original, &copy]);
        admin.command(&["HSET", &copy, "name", &name]);
    }
}

fn paused_queue(server: &Server, group: &str) -> TaskRunner {
    let builder = TaskRunner::builder(server.url(), group).workers(1);
    let runner = builder.task("job", |_: &Context, _: u32| TaskResult::Ok(())).start().expect("it starts");
    runner.client().inspector().pause("queue").expect("it pauses");
    runner
}
