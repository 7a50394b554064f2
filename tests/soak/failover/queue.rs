//! `SENTINEL FAILOVER` under a mix of the queue's features, with one instance that hears of each failover late.

#![allow(clippy::print_stderr, reason = "the test prints its measurements")]

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use harness::sentinels::MASTER;
use harness::{Proxy, Reply, Sentinels};
use taskrunner::runner::{Client, Completion, Context, Error, Task, TaskRunner, TaskWithResult};

use super::planned::{switch, wait_until_demotion_is_known};
use super::*;

const KEYS: u64 = 8;
const MEMBERS: u64 = 40;
/// How long an ordered key may stand still.
const BOUND: Duration = Duration::from_secs(3);

/// What has run.
#[derive(Default)]
struct Runs {
    plain: HashSet<u64>,
    /// When each key's tasks began, in µs.
    ordered: HashMap<u64, Vec<u64>>,
    /// By batch, the members whose follow-ups have run.
    members: HashMap<u64, HashSet<u64>>,
    /// The batches whose final task has run, and for how many members it has not waited.
    finals: Vec<(u64, u64)>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Runs>>);

impl Shared {
    fn runs(&self) -> MutexGuard<'_, Runs> {
        self.0.lock().expect("no panic")
    }

    fn handler<P>(&self, run: fn(&mut Runs, P)) -> impl Fn(&Context, P) -> Result<(), Error> + use<P> {
        let shared = self.clone();
        move |_, payload| {
            thread::sleep(Duration::from_millis(10));
            run(&mut shared.runs(), payload);
            Ok(())
        }
    }

    fn start(&self, url: &str) -> TaskRunner {
        let last = |runs: &mut Runs, batch| {
            let done = runs.members.get(&batch).map_or(0, HashSet::len) as u64;
            runs.finals.push((batch, MEMBERS - done));
        };
        TaskRunner::builder(url, "shop")
            .workers(20)
            .add_queue("b")
            .add_queue("c")
            .task("plain", self.handler(|runs, number| _ = runs.plain.insert(number)))
            .task_with_result(echo(), |_: &Context, number| Ok::<_, Error>(number))
            .task(ordered(), self.handler(|runs, key| runs.ordered.entry(key).or_default().push(now_us())))
            .task("member", |context: &Context, it: (u64, u64)| {
                context.then(Task::<(u64, u64)>::new("next").queue("c"), &it)
            })
            .task(
                "next",
                self.handler(|runs, (batch, member)| {
                    _ = runs.members.entry(batch).or_default().insert(member);
                }),
            )
            .task("last", self.handler(last))
            .start()
            .expect("good options")
    }
}

fn echo() -> TaskWithResult<u64, u64> {
    Task::new("echo").returning(Duration::from_secs(60))
}

fn ordered() -> Task<u64> {
    Task::new("ordered").concurrency_by(1, u64::to_string)
}

fn add_batch(client: &Client, number: u64) -> Result<(), Error> {
    let mut batch = client.batch(Task::<u64>::new("last"), &number)?;
    batch.add_many(
        Task::<(u64, u64)>::new("member").queue("b"),
        (0..MEMBERS).map(|member| (number, member)),
    )?;
    batch.seal()
}

#[test]
fn planned_sentinel_failovers_mix_up_no_task_and_hold_up_no_key() {
    let (servers, shared, stalls) = (Sentinels::start(), Shared::default(), Stalls::watch());
    let slow = [0, 1, 2].map(|index| Proxy::to(servers.sentinel(index)));
    slow.iter().for_each(|proxy| proxy.delay_replies(Duration::from_millis(250)));
    let slow_url = format!(
        "redis-sentinel://{}/{MASTER}?ephemeral=true",
        slow.each_ref().map(|it| it.address().to_string()).join(",")
    );
    let runners = [shared.start(&servers.url()), shared.start(&slow_url)];
    let connect = |replicas| {
        Client::builder(servers.url(), "shop").wait_for_replicas(replicas).connect().expect("good options")
    };
    let (is_done, last_server) = (AtomicBool::new(false), Mutex::new(servers.master()));
    // Numbers are times, so none repeats.
    let repeat = |pause, step: &mut dyn FnMut(u64)| {
        while !is_done.load(Ordering::Relaxed) {
            step(now_us());
            thread::sleep(Duration::from_millis(pause));
        }
    };
    let (mut stored, mut sealed, answers) = (Vec::new(), Vec::new(), Mutex::new(Vec::new()));
    let failovers = rounds(30, 1);
    thread::scope(|scope| {
        // As in Go, with `XADD *`. While there are two primaries, both get tasks, often with the same ids.
        scope.spawn(|| {
            let mut admins = [0, 1, 2].map(|index| servers.server(index).admin());
            repeat(2, &mut |now| {
                let old = *last_server.lock().expect("no panic");
                for (index, admin) in admins.iter_mut().enumerate() {
                    let number = now * 3 + index as u64;
                    let message = format!(r#"{{"unique":false,"task_name":"plain","payload":{number}}}"#);
                    match admin.try_command(&["XADD", "shop:queue", "*", "payload", &message]) {
                        Ok(Reply::Text(_)) if index != old => stored.push(number),
                        Ok(_) => {}
                        Err(_) => *admin = servers.server(index).admin(),
                    }
                }
            });
        });
        for caller in 0..6 {
            let (client, repeat, answers) = (connect(0), &repeat, &answers);
            scope.spawn(move || {
                repeat(5, &mut |now| {
                    let number = now * 6 + caller;
                    let answer = echo()
                        .dispatch(&client, &number)
                        .and_then(|id| echo().wait(&client, &id, Duration::from_secs(1)));
                    answers.lock().expect("no panic").push((number, answer.ok().flatten()));
                });
            });
        }
        scope.spawn(|| {
            let client = connect(0);
            repeat(25, &mut |_| _ = ordered().dispatch_many(&client, 0..KEYS));
        });
        scope.spawn(|| {
            let client = connect(2);
            repeat(100, &mut |now| sealed.extend(add_batch(&client, now).map(|()| now)));
        });
        let _ends = EndsProducers(&is_done);
        for round in 0..failovers {
            thread::sleep(Duration::from_secs(1));
            let old = servers.server(servers.master());
            switch(servers.sentinel(round % 3), old, || {});
            eventually(CAP, || {
                (servers.server(servers.master()).port() != old.port()).then_some(()).ok_or(())
            });
            servers.wait_until_whole();
            (0..3).for_each(|index| wait_until_demotion_is_known(servers.sentinel(index)));
            *last_server.lock().expect("no panic") = servers.master();
        }
    });

    let has_finished = |batch: &&u64| shared.runs().finals.iter().any(|(it, _)| it == *batch);
    eventually(CAP, || {
        sealed.iter().find(|batch| !has_finished(batch)).map_or(Ok(()), |batch| Err(("unfinished", batch)))
    });
    eventually(CAP, || match stored.iter().filter(|number| !shared.runs().plain.contains(number)).count() {
        0 => Ok(()),
        lost => Err(("lost", lost)),
    });
    drop(runners);
    let (runs, answers) = (shared.runs(), answers.into_inner().expect("no panic"));
    let answered =
        Vec::from_iter(answers.iter().filter_map(|(number, answer)| Some((number, answer.as_ref()?))));
    assert_eq!(answered.iter().find(|(number, answer)| **answer != Completion::Succeeded(**number)), None);
    assert_eq!(runs.finals.iter().find(|(_, missing)| *missing > 0), None, "a final task was early");
    let gaps =
        runs.ordered.values().flat_map(|starts| starts.windows(2)).filter(|pair| pair[1] - pair[0] > 100_000);
    let longest = gaps.map(|pair| stalls.time_without(pair[0], pair[1])).max().unwrap_or_default();
    eprintln!(
        "{failovers} failovers: {} of {} callers got their result and none another's; all {} tasks of new primaries ran; \
         {} batches finished, none early; a key stood still for {longest:?} at most",
        answered.len(),
        answers.len(),
        stored.len(),
        sealed.len(),
    );
    assert!(
        !answered.is_empty()
            && !stored.is_empty()
            && !sealed.is_empty()
            && runs.ordered.len() == KEYS as usize
    );
    assert!(longest <= BOUND);
}

/// Also when the test fails.
struct EndsProducers<'a>(&'a AtomicBool);

impl Drop for EndsProducers<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
