//! Real outages that outlast the default reclaim delay, while healthy instances run long tasks.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{CAP, Proxy, Server, wait_until};
use taskrunner::runner::{Context, Task, TaskRunner};

const OUTAGE: Duration = Duration::from_secs(35);
/// Longer than the grace and a search for idle entries.
const AFTERWARDS: Duration = Duration::from_secs(15);

#[test]
fn no_task_starts_over_after_a_restart_a_freeze_or_a_cut_that_hits_everybody() {
    let restart: fn(&mut Server, &Proxy) = |server, _| {
        server.kill();
        thread::sleep(OUTAGE);
        server.restart();
    };
    let freeze = |server: &mut Server, _: &Proxy| {
        server.freeze();
        thread::sleep(OUTAGE);
        server.thaw();
    };
    let cut = |_: &mut Server, proxy: &Proxy| {
        proxy.hold();
        thread::sleep(OUTAGE);
        proxy.reset_all();
        proxy.pass();
    };
    thread::scope(|scope| {
        for (name, outage) in [("restart", restart), ("freeze", freeze), ("cut", cut)] {
            scope.spawn(move || assert_eq!(starts_through(outage), [1; 6], "{name}"));
        }
    });
}

/// How often each of six tasks has started. One more instance starts as soon as the outage is over.
fn starts_through(outage: fn(&mut Server, &Proxy)) -> [u32; 6] {
    let mut server = Server::with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let proxy = Proxy::to(&server);
    let starts: &Mutex<[u32; 6]> = Box::leak(Box::default());
    let (running, ended) = unbounded::<()>();
    let (long, single) = (Task::<usize>::new("long"), Task::<usize>::new("single").concurrency(1));
    let start = || {
        let ended = ended.clone();
        let run = move |_: &Context, number: usize| {
            starts.lock().expect("no panic")[number] += 1;
            ended.recv().or(Ok::<_, std::convert::Infallible>(()))
        };
        let builder = TaskRunner::builder(proxy.url(), "shop").task(&long, run.clone()).task(&single, run);
        builder.start().expect("it starts")
    };

    let mut runners = Vec::from_iter((0..4).map(|_| start()));
    for number in 0..6 {
        let task = if number == 0 { &single } else { &long };
        task.dispatch(runners[0].client(), &number).expect("it is dispatched");
        wait_until(|| starts.lock().expect("no panic")[number] == 1);
    }
    outage(&mut server, &proxy);
    runners.push(start());
    thread::sleep(AFTERWARDS);

    drop(running);
    wait_until(|| server.command(&["XLEN", "shop:queue"]).int() == 0);
    runners.iter().for_each(|runner| runner.stop(CAP).expect("it stops"));
    *starts.lock().expect("no panic")
}
