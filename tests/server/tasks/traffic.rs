//! No frequent operation sends the text of its script again and again. `--show-output` prints the bytes of each.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::collections::HashMap;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use harness::scripts::lua_files;
use harness::{Admin, BULK_CAP};
use taskrunner::runner::{Dispatch, Retry, Task, TaskWithResult};

use super::*;
use crate::ASSEMBLED;

const HOUR: Duration = Duration::from_secs(3600);
const SOON: Duration = Duration::from_millis(30);

/// How many tasks are sent one by one, and how many together.
const SINGLE: u32 = 20;
const BULK: u32 = 300;

/// A connection sends a script in full at first, until its probe is answered, and after a call that has failed.
const FIRST_USES: u32 = 4;
/// A bulk dispatch has one script for this many tasks. They go in full, to keep their order.
const TASKS_PER_SCRIPT: u32 = 50;
/// This short script goes in full once with each acknowledgement of unique tasks, which must not overtake it.
const RELEASE_LOCKS: &str = "locks/release_all.lua";

/// This queue has frequent heartbeats.
const WATCHED: &str = "watched";

/// Counts the scripts that reach a server in full.
struct Meter<'a> {
    server: &'a Server,
    admin: Admin,
    /// The path of each script, by its text as `MONITOR` quotes it.
    paths: HashMap<String, String>,
    repeated: Vec<String>,
}

impl<'a> Meter<'a> {
    fn new(server: &'a Server) -> Self {
        let mut paths = HashMap::new();
        for path in lua_files(Path::new(ASSEMBLED)) {
            let text = fs::read_to_string(&path).expect("it is readable");
            let quoted = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            paths.insert(quoted, path.display().to_string().replace(ASSEMBLED, ""));
        }
        Self { server, admin: server.admin(), paths, repeated: Vec::new() }
    }

    /// Runs `operation` twice with new numbers: to warm up the connections, and then to measure.
    fn measure(&mut self, name: &str, count: u32, operation: impl Fn(Range<u32>)) {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let first = NEXT.fetch_add(2 * count, Ordering::Relaxed);
        operation(first..first + count.min(SINGLE));

        let commands = self.server.monitor(BULK_CAP);
        let before = self.admin.bytes_received();
        operation(first + count..first + 2 * count);
        let bytes = self.admin.bytes_received() - before;
        self.admin.command(&["ECHO", "measured"]);

        let mut sent = HashMap::<(String, &str), u32>::new();
        for line in commands.take_while(|line| !line.ends_with(r#""ECHO" "measured""#)) {
            let Some((source, arguments)) = line.split_once(r#"] "EVAL" ""#) else { continue };
            let (_, connection) = source.rsplit_once(' ').expect("an address");
            let (text, _) = arguments.split_once(r#"" ""#).expect("the number of keys");
            *sent.entry((connection.to_owned(), &self.paths[text])).or_default() += 1;
        }
        let in_full: u32 = sent.values().sum();
        eprintln!(
            "{name:<34}{:>7} bytes each, {in_full:>4} scripts in full for {count}",
            bytes / u64::from(count)
        );

        for ((_, path), times) in sent {
            let is_queues = path.starts_with("/runner/") && !path.ends_with(RELEASE_LOCKS);
            if is_queues && times > FIRST_USES + count / TASKS_PER_SCRIPT {
                self.repeated.push(format!("{name}: {path} went in full {times} times"));
            }
        }
    }
}

fn plain() -> Task<u32> {
    Task::new("plain")
}

fn unique() -> Task<u32> {
    Task::new("unique").unique_by(HOUR, u32::to_string)
}

fn limited() -> Task<u32> {
    Task::new("limited").concurrency(5)
}

fn rated() -> Task<u32> {
    Task::new("rated").rate_limit(100_000, Duration::from_secs(1))
}

fn coalescing() -> Task<u32> {
    Task::new("coalescing").coalesce_by(u32::to_string)
}

fn returning() -> TaskWithResult<u32, u32> {
    Task::new("returning").returning(HOUR)
}

#[test]
#[ignore = "slow"]
fn dispatches_do_not_repeat_their_scripts() {
    type Options = for<'a> fn(Dispatch<'a, Task<u32>>, u32) -> Dispatch<'a, Task<u32>>;
    let kinds: [(&str, Task<u32>, Options); 7] = [
        ("plain", plain(), |send, _| send),
        ("unique", unique(), |send, _| send),
        ("idempotent", plain(), |send, first| send.idempotency_key(first.to_string(), HOUR)),
        ("delayed", plain(), |send, _| send.delay(HOUR)),
        ("delayed idempotent", plain(), |send, first| {
            send.delay(HOUR).idempotency_key(first.to_string(), HOUR)
        }),
        ("limited", limited(), |send, _| send),
        ("coalescing", coalescing(), |send, _| send),
    ];
    on_server_and_cluster(|server, url| {
        eprintln!("{url}");
        let client = client_at(url);
        let mut meter = Meter::new(server);
        for (name, task, options) in &kinds {
            let prepare = |first| options(task.prepare(&client), first);
            meter.measure(name, SINGLE, |numbers| {
                for number in numbers {
                    prepare(number).send(&number).expect("it is dispatched");
                }
            });
            meter.measure(&format!("{name} in bulk"), BULK, |numbers| {
                assert!(prepare(numbers.start).send_many(numbers).iter().all(Result::is_ok));
            });
        }
        meter.measure("stats", SINGLE, |numbers| {
            for _ in numbers {
                client.stats().expect("an answer");
            }
        });

        server.command(&["CONFIG", "SET", "maxmemory", "1"]);
        for (name, task, options) in &kinds {
            // A new client has yet to learn that the server accepts digests.
            let client = client_at(url);
            meter.measure(&format!("{name} to a full server"), SINGLE, |numbers| {
                for number in numbers {
                    options(task.prepare(&client), number).send(&number).expect_err("there is no room");
                }
            });
        }
        assert_eq!(meter.repeated, [""; 0]);
        Ok(())
    });
}

/// A runner whose handlers each report their last run.
fn start_runner(url: &str) -> Result<(TaskRunner, Receiver<(u32, u32)>), Error> {
    let (note, runs) = noting::<u32>();
    let note: Arc<Work<u32>> = Arc::new(note);
    let noting = |work: fn(&Context, u32) -> TaskResult| {
        let note = Arc::clone(&note);
        move |context: &Context, number: u32| work(context, number).inspect(|()| _ = note(context, number))
    };
    let fail_once = |context: &Context, _| if context.attempt() == 1 { Err("down".into()) } else { Ok(()) };
    let returns = noting(|_, _| Ok(()));
    let dies = noting(|_, _| Ok(()));
    let runner = runner_at(url)
        .queue(Queue::default().reclaim_delay(NO_RECLAIM))
        .task(plain(), noting(|_, _| Ok(())))
        .task(unique(), noting(|_, _| Ok(())))
        .task(limited(), noting(|_, _| Ok(())))
        .task(rated(), noting(|_, _| Ok(())))
        .task(coalescing(), noting(|_, _| Ok(())))
        .task(Task::new("retried").backoff(|_| SOON), noting(fail_once))
        .task("checkpoint", noting(|context, number| Ok(context.save_checkpoint(&number)?)))
        .task("follow-up", |context: &Context, number: u32| context.then(plain(), &number))
        .task("delayed follow-up", |context: &Context, number: u32| {
            context.then_after(plain(), &number, SOON)
        })
        .task("dead letter", move |context: &Context, number: u32| -> TaskResult {
            dies(context, number)?;
            Err(Retry::never("down").into())
        })
        .task_with_result(returning(), move |context: &Context, number| {
            returns(context, number).map(|()| number)
        })
        .start()?;
    Ok((runner, runs))
}

#[test]
#[ignore = "slow"]
fn runs_and_chores_do_not_repeat_their_scripts() {
    on_server_and_cluster(|server, url| {
        eprintln!("{url}");
        let (runner, runs) = start_runner(url)?;
        let client = runner.client();
        let mut meter = Meter::new(server);
        let finish = |count: usize| {
            for _ in 0..count {
                runs.recv_timeout(BULK_CAP).expect("a task runs");
            }
            wait_until(|| server.command(&["XLEN", "g:queue"]).int() == 0);
        };

        let names = ["plain", "unique", "limited", "rated", "coalescing", "retried", "dead letter"];
        for name in names.into_iter().chain(["checkpoint", "returning", "follow-up", "delayed follow-up"]) {
            meter.measure(name, SINGLE, |numbers| {
                for number in numbers {
                    client.dispatch(name, &number).expect("it is dispatched");
                    finish(1);
                }
            });
            meter.measure(&format!("{name} in bulk"), BULK, |numbers| {
                let sent = client.dispatch_many(name, numbers);
                finish(sent.len());
            });
        }
        meter.measure("delayed", SINGLE, |numbers| {
            for number in numbers {
                client.dispatch_after("plain", &number, SOON).expect("it is dispatched");
                finish(1);
            }
        });
        meter.measure("delayed in bulk", BULK, |numbers| {
            finish(plain().prepare(client).delay(SOON).send_many(numbers).len());
        });
        meter.measure("awaited result", SINGLE, |numbers| {
            for number in numbers {
                let id = client.dispatch("returning", &number).expect("it is dispatched");
                returning().wait(client, &id, CAP).expect("an answer").expect("a result");
                finish(1);
            }
        });
        meter.measure("batch of one", SINGLE, |numbers| {
            for number in numbers {
                let mut batch = client.batch(plain(), &number).expect("it is opened");
                batch.add(plain(), &number).expect("it is added");
                batch.seal().expect("it is sealed");
                finish(2);
            }
        });

        // This runner starts last, since it polls all the time.
        let watcher = runner_at(url)
            .add_queue(Queue::named(WATCHED).reclaim_delay(Duration::from_millis(150)))
            .task("long", |context: &Context, _: u32| context.sleep(HOUR))
            .start()?;
        watcher.client().prepare("long").queue(WATCHED).send(&0)?;
        meter.measure("heartbeat", SINGLE, |numbers| server.executes("xclaim", numbers.len() as u64));
        assert_eq!(meter.repeated, [""; 0]);
        Ok(())
    });
}
