//! What others see of an election: proxies, Prometheus, and programs that ask over HTTP. And leader work that hangs.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{bounded, unbounded};
use harness::candidates::{ms, next_leader, now_us, promotions, us, wait_until_following, worst};
use harness::command_line::taskrunner;
use harness::electors::{MS, builder, next};
use harness::http::get;
use harness::server::free_port;
use harness::{CAP, Campaign, Process, Server, Stalls, eventually, median, rounds, run, unique_group};
use serde_json::Value;
use taskrunner::election::{Event, Reason};
use tempfile::TempDir;

/// Candidates of one group, each with an HTTP port.
struct Scene {
    server: Server,
    group: String,
    ports: Vec<u16>,
    candidates: Vec<Campaign>,
    /// The present leader: its index, and its token.
    leader: usize,
    token: u64,
}

impl Scene {
    fn new(candidates: usize) -> Self {
        let (server, group) = (Server::start(), unique_group("monitoring"));
        let ports: Vec<u16> = (0..candidates).map(|_| free_port()).collect();
        let mut scene = Self { server, group, ports, candidates: Vec::new(), leader: 0, token: 0 };
        scene.candidates = (0..candidates).map(|index| scene.start(index)).collect();
        scene.wait_for_next_leader();
        scene
    }

    fn start(&self, index: usize) -> Campaign {
        let address = format!("127.0.0.1:{}", self.ports[index]);
        let args = ["--ttl", "500ms", "--wait", "500ms", "--http", &address];
        Campaign::start(&self.group, &self.server.url(), &args)
    }

    #[track_caller]
    fn wait_for_next_leader(&mut self) {
        let next = next_leader(&self.candidates, self.token);
        (self.leader, self.token) = (next.index, next.token);
    }

    /// Whoever leads steps down on request.
    fn resign(&self) {
        let mut command = taskrunner(&["resign", "--group", &self.group, "--redis", &self.server.url()]);
        let output = run(&mut command);
        assert!(output.status.success(), "{output:?}");
    }

    fn restart(&mut self, index: usize) {
        self.candidates[index] = self.start(index);
        wait_until_following(&self.candidates[index]);
    }
}

/// An answer with status 200 from `/leader`.
#[derive(Clone, Copy, Debug)]
struct Yes {
    sent: Instant,
    arrived: Instant,
    token: u64,
}

#[test]
fn after_an_answer_of_a_new_leader_no_request_gets_one_of_an_old_leader() {
    /// For each candidate, so that some requests are under way when it is stopped.
    const CLIENTS: usize = 3;

    let rounds = rounds(50, 8);
    let mut scene = Scene::new(3);
    let (is_over, answers) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    let ask = |port| {
        while !is_over.load(Ordering::Relaxed) {
            let sent = Instant::now();
            match get(port, "/leader") {
                Ok((200, token)) => {
                    let token = token.trim().parse().expect("a token");
                    answers.lock().expect("no panic").push(Yes { sent, arrived: Instant::now(), token });
                }
                Ok((status, body)) => assert_eq!(status, 503, "{body}"),
                // Its process has ended.
                Err(_) => thread::sleep(MS),
            }
        }
    };
    let ports: Vec<_> = scene.ports.iter().flat_map(|port| [*port; CLIENTS]).collect();
    thread::scope(|scope| {
        ports.iter().for_each(|port| _ = scope.spawn(|| ask(*port)));
        // Also ends the clients if something here panics.
        let _over = OnDrop(|| is_over.store(true, Ordering::Relaxed));
        for round in 0..rounds {
            // Somebody must have asked the latest leader. A stall of the machine can have replaced the planned one.
            (scene.leader, scene.token) = eventually(CAP, || {
                let latest = promotions(&scene.candidates).pop().expect("somebody has led");
                match answers.lock().expect("no panic").last() {
                    Some(answer) if answer.token == latest.token => Ok((latest.index, latest.token)),
                    other => Err(format!("{other:?}, not {}", latest.token)),
                }
            });
            let index = scene.leader;
            match round % 4 {
                0 | 2 => scene.candidates[index].freeze(),
                1 => scene.candidates[index].kill9(),
                _ => scene.resign(),
            }
            scene.wait_for_next_leader();
            match round % 4 {
                0 | 2 => {
                    // Requests that were sent meanwhile are answered now.
                    thread::sleep(20 * MS);
                    scene.candidates[index].thaw();
                    wait_until_following(&scene.candidates[index]);
                }
                1 => scene.restart(index),
                _ => {}
            }
        }
    });
    let mut answers = answers.into_inner().expect("no panic");
    answers.sort_by_key(|answer| answer.sent);
    let mut arrived = answers.clone();
    arrived.sort_by_key(|answer| answer.arrived);
    let mut arrived = arrived.into_iter().peekable();
    let mut newest = 0;
    for answer in &answers {
        while let Some(earlier) = arrived.next_if(|earlier| earlier.arrived < answer.sent) {
            newest = newest.max(earlier.token);
        }
        assert!(answer.token >= newest, "{answer:?} came after an answer with token {newest}");
    }
    eprintln!("{} answers of leaders through {rounds} takeovers, none of an old one", answers.len());
}

struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

#[test]
fn work_that_hangs_loses_its_lease_within_its_longest_silence_and_one_renewal() {
    const SILENCE: Duration = Duration::from_millis(100);
    const TTL: Duration = Duration::from_millis(400);
    /// What threads need to wake up, as a median.
    const PROMISED: Duration = Duration::from_millis(10);

    let rounds = rounds(100, 10);
    let (server, group, stalls) = (Server::start(), unique_group("heartbeat"), Stalls::watch());
    // The leader work hangs on request, and says whose it is and when it gave its last sign of life.
    let (hang, hangs) = bounded::<()>(0);
    let (silent, last_sign) = unbounded();
    let (wake, woken) = bounded::<()>(0);
    let start = |index: usize| {
        let (hangs, silent, woken) = (hangs.clone(), silent.clone(), woken.clone());
        let work = move |leadership: taskrunner::election::Leadership| {
            while leadership.is_valid() {
                leadership.alive();
                let alive_us = now_us();
                if hangs.recv_timeout(5 * MS).is_ok() {
                    silent.send((index, leadership.token(), alive_us)).ok();
                    woken.recv().ok();
                }
            }
            Ok(())
        };
        let builder = builder(&server.url(), &group).ttl(TTL).wait(50 * MS).heartbeat(SILENCE);
        builder.lead(work).start().expect("good options")
    };
    let electors = [0, 1].map(start);
    let events = electors.each_ref().map(|elector| elector.events());
    let (mut ends_us, mut takeovers_us) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        hang.send_timeout((), CAP).expect("the work runs");
        let (leader, token, alive_us) = last_sign.recv().expect("the work runs");
        // A stall of the machine can end a term whose work does not hang, or outlast the lease.
        let (reason, at) = next(&events[leader], "of the demotion", |event| match event {
            Event::Demoted(demotion) if demotion.token == token => Some((demotion.reason, demotion.at)),
            _ => None,
        });
        assert!(reason == Reason::Silent || stalls.since(alive_us) >= SILENCE, "{reason:?}");
        let end_us =
            at.to_system_time().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_micros() as u64;
        // The work still hangs, so the lease expires before the other one leads.
        next(&events[1 - leader], "of the takeover", |event| match event {
            Event::Promoted(leadership) if leadership.token() > token => Some(()),
            _ => None,
        });
        let led_us = now_us();
        ends_us.push(us(stalls.time_without(alive_us, end_us)));
        takeovers_us.push(us(stalls.time_without(alive_us, led_us)));
        wake.send(()).expect("the work hangs");
    }
    eprintln!(
        "after the last sign of life, with a longest silence of {SILENCE:?} and a ttl of {TTL:?}: the term ends after {:.1} ms \
         (worst {:.1}), and the other instance leads after {:.1} ms (worst {:.1}), {rounds} rounds",
        ms(median(&ends_us)),
        ms(worst(&ends_us)),
        ms(median(&takeovers_us)),
        ms(worst(&takeovers_us)),
    );
    assert!(median(&ends_us) <= us(SILENCE + PROMISED), "{ends_us:?}");
    assert!(median(&takeovers_us) <= us(SILENCE + TTL + PROMISED), "{takeovers_us:?}");
    assert!(worst(&takeovers_us) <= us(SILENCE + TTL + 10 * PROMISED), "{takeovers_us:?}");
}

/// The part of the guide's page on monitoring that begins with this comment.
fn of_the_guide(first_line: &str) -> String {
    let page = include_str!("../../src/guide/monitoring.md");
    let from = page.find(first_line).unwrap_or_else(|| panic!("{first_line:?} is not in the guide"));
    page[from..].split("```").next().expect("a block").to_owned()
}

fn spawn(program: &str, args: &[&str], dir: &Path) -> Process {
    let log = fs::File::create(dir.join(program).with_extension("log")).expect("a file can be made");
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).stdin(Stdio::null()).stderr(log.try_clone().expect("a file"));
    Process::spawn(command.stdout(log))
}

#[test]
fn haproxy_follows_the_leader() {
    let rounds = rounds(20, 5);
    let mut scene = Scene::new(3);
    let (dir, port) = (TempDir::new().expect("a directory"), free_port());
    // The guide's configuration, with the ports of this test.
    let mut config = of_the_guide("# haproxy.cfg").replace("bind :8080", &format!("bind 127.0.0.1:{port}"));
    for (number, own) in (1..).zip(&scene.ports) {
        let guides = format!("server web-{number} 10.0.0.{number}:80 port 9300");
        assert!(config.contains(&guides), "{guides:?} is not in the guide");
        // In place of the program, its HTTP port answers.
        config = config.replace(&guides, &format!("server web-{number} 127.0.0.1:{own} port {own}"));
    }
    fs::write(dir.path().join("haproxy.cfg"), config).expect("a file can be written");
    let _proxy = spawn("haproxy", &["-db", "-f", "haproxy.cfg"], dir.path());
    let mut took_us = Vec::new();
    for round in 0..=rounds {
        let from_us = now_us();
        eventually(CAP, || match get(port, "/leader") {
            Ok((200, token)) if token.trim() == scene.token.to_string() => Ok(()),
            other => Err(format!("{other:?}, not {}", scene.token)),
        });
        took_us.push(now_us() - from_us);
        if round < rounds {
            let index = scene.leader;
            if round % 2 == 0 {
                scene.candidates[index].kill9();
            } else {
                scene.resign();
            }
            scene.wait_for_next_leader();
            if round % 2 == 0 {
                scene.restart(index);
            }
        }
    }
    took_us.remove(0);
    eprintln!(
        "HAProxy sends requests to the new leader {:.0} ms after its promotion (median of {rounds}, worst {:.0})",
        ms(median(&took_us)),
        ms(worst(&took_us)),
    );
}

#[test]
fn prometheus_reads_the_metrics_and_its_alert_fires_in_an_outage_but_not_in_a_takeover() {
    let mut scene = Scene::new(3);
    let dir = TempDir::new().expect("a directory");
    let (_, metrics) = get(scene.ports[0], "/metrics").expect("it answers");
    fs::write(dir.path().join("metrics"), metrics).expect("a file can be written");
    let checked = run(Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(fs::File::open(dir.path().join("metrics")).expect("a file")));
    assert!(checked.status.success() && checked.stderr.is_empty(), "{checked:?}");

    // The guide's alerts, but faster.
    let rules = of_the_guide("# alerts.yml").replace("worker", &scene.group).replace("for: 1m", "for: 3s");
    fs::write(dir.path().join("alerts.yml"), rules).expect("a file can be written");
    let targets: Vec<_> = scene.ports.iter().map(|port| format!("'127.0.0.1:{port}'")).collect();
    let config = format!(
        "global: {{scrape_interval: 250ms, scrape_timeout: 250ms, evaluation_interval: 250ms}}\n\
         rule_files: [alerts.yml]\n\
         scrape_configs: [{{job_name: worker, static_configs: [{{targets: [{}]}}]}}]\n",
        targets.join(", "),
    );
    fs::write(dir.path().join("prometheus.yml"), config).expect("a file can be written");
    let port = free_port();
    let address = format!("--web.listen-address=127.0.0.1:{port}");
    let args = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", &address];
    let _prometheus = spawn("prometheus", &args, dir.path());
    let query = |path: &str| -> Result<Value, String> {
        let (_, body) = get(port, path).map_err(|error| error.to_string())?;
        serde_json::from_str(&body).map_err(|error| format!("{error}: {body}"))
    };
    let alert = || -> Result<String, String> {
        let answer = query("/api/v1/alerts")?;
        let alerts = answer["data"]["alerts"].as_array().ok_or("no alerts")?;
        let alert = alerts.iter().find(|alert| alert["labels"]["alertname"] == "NotOneLeader");
        Ok(alert.and_then(|alert| alert["state"].as_str()).unwrap_or("inactive").to_owned())
    };
    let becomes = |state| {
        eventually(CAP, || match alert()? {
            now if now == state => Ok(()),
            now => Err(now),
        });
    };
    // All three are read, and one of them leads.
    let leaders =
        "/api/v1/query?query=count(leader_election_master_status)*10%2Bsum(leader_election_master_status)";
    eventually(CAP, || match query(leaders)? {
        answer if answer["data"]["result"][0]["value"][1] == "31" => Ok(()),
        answer => Err(answer.to_string()),
    });
    // It begins to read some seconds after its start, and until then the alert is on its way.
    becomes("inactive");
    for _ in 0..rounds(5, 2) {
        let index = scene.leader;
        scene.candidates[index].kill9();
        scene.wait_for_next_leader();
        scene.restart(index);
        thread::sleep(Duration::from_secs(1));
        assert_ne!(alert().expect("it answers"), "firing", "after a takeover");
    }
    let from = Instant::now();
    scene.server.freeze();
    becomes("firing");
    eprintln!(
        "the alert fires {:.1} s after the beginning of the outage, with `for: 3s`",
        from.elapsed().as_secs_f64()
    );
    scene.server.thaw();
    becomes("inactive");
    // Without any process there is no metric that could be 0.
    scene.candidates.clear();
    becomes("firing");
}

#[test]
fn prometheus_fires_the_guides_alert_if_a_job_is_late_or_all_its_instances_are_down() {
    let dir = TempDir::new().expect("a directory");
    fs::write(dir.path().join("jobs.yml"), of_the_guide("# jobs.yml")).expect("a file can be written");
    let series = "taskrunner_job_last_success_timestamp_seconds{name=\"backup\"}";
    // The last success is at hour 10. The samples end at hour 40, or at hour 30.
    let tests = [(2400, "34h", "36h"), (1800, "29h", "31h")].map(|(minutes, quiet, firing)| {
        serde_json::json!({
            "interval": "1m",
            "input_series": [{"series": series, "values": format!("36000+0x{minutes}")}],
            "alert_rule_test": [
                {"alertname": "BackupMissed", "eval_time": quiet, "exp_alerts": []},
                {"alertname": "BackupMissed", "eval_time": firing, "exp_alerts": [{}]},
            ],
        })
    });
    let file = serde_json::json!({"rule_files": ["jobs.yml"], "tests": tests});
    fs::write(dir.path().join("test.yml"), file.to_string()).expect("a file can be written");
    let status = spawn("promtool", &["test", "rules", "test.yml"], dir.path()).wait();
    assert!(status.success(), "{:?}", fs::read_to_string(dir.path().join("promtool.log")));
}
