//! Servers that do not behave like Redis, and networks that change its replies.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::process;
use std::thread;
use std::time::{Duration, Instant};

use harness::cases::cases;
use harness::hostile::{Attack, HELD, HELLO, Hostile, Stage, Then};
use harness::procfs::memory_kb;
use harness::{CAP, Proxy, Server, eventually, in_own_process, rounds, unique_group};
use taskrunner::election::{Elector, ErrorKind, Event, RedisStore, Role};

const MS: Duration = Duration::from_millis(1);

/// The shortest possible times, so that a lot happens: a call takes 100 ms at most.
const TTL: Duration = Duration::from_millis(200);

/// How long each attack lasts.
const ATTACK_TIME: Duration = Duration::from_millis(300);

/// The longest text about a server that may be kept, in bytes.
const LONGEST_TEXT: usize = 5_000;

/// How long one round with changed replies takes.
const ROUND: Duration = Duration::from_millis(600);

/// How much the process may grow, including the threads of the hostile servers.
const GROWTH_KB: u64 = 8 << 10;

fn elector(url: &str, group: &str) -> Elector {
    let store = RedisStore::open(url).expect("a good url");
    Elector::builder(store, group).ttl(TTL).wait(TTL).jitter(MS).start().expect("good options")
}

fn attacks() -> Vec<Attack> {
    let attack = |name, head: &str, then| Attack { name, head: head.to_owned(), then };
    let slow = Duration::from_millis(50);
    let huge_holder = HELD.replace("$3\r\nyou", &format!("$60000\r\n{}", "y".repeat(60_000)));
    vec![
        attack("an endless string", "$60000\r\n", Then::Flood("x")),
        attack("a string of a huge length", "$999999999\r\n", Then::Flood("x")),
        attack("a length without end", "$", Then::Flood("9")),
        attack("a huge array", "*999999999\r\n", Then::Flood(":1\r\n")),
        attack("arrays within arrays", "", Then::Flood("*1\r\n")),
        attack("maps within maps", "", Then::Flood("%1\r\n+k\r\n")),
        attack("a map as large as is read", "%1000\r\n", Then::Flood("+k\r\n+v\r\n")),
        attack("a line without end", "+", Then::Flood("x")),
        attack("endless pushes", "", Then::Flood(">2\r\n+a\r\n+b\r\n")),
        attack("endless attributes", "", Then::Flood("|1\r\n+k\r\n+v\r\n")),
        attack("endless errors", "", Then::Flood("-ERR no\r\n")),
        attack("endless long errors", "", Then::Make(|_, _| format!("-ERR {}\r\n", "no ".repeat(20_000)))),
        attack("endless numbers", "", Then::Flood(":1\r\n")),
        attack("endless nothing", "", Then::Flood("$0\r\n\r\n*0\r\n%0\r\n>0\r\n~0\r\n+\r\n_\r\n")),
        attack("empty lines", "", Then::Flood("\r\n")),
        attack("zeros", "", Then::Flood("\0")),
        attack("a streamed string", "$?\r\n", Then::Flood(";4\r\nabcd\r\n")),
        attack("a streamed array", "*?\r\n", Then::Flood(":1\r\n")),
        attack("another protocol", "HTTP/1.1 400 Bad Request\r\n\r\n", Then::Silence),
        attack("another node", "-MOVED 7 127.0.0.1:1\r\n", Then::Silence),
        attack("a proper reply and more", &format!("{HELD}garbage"), Then::Silence),
        attack("a proper reply for ever", "", Then::Flood(HELD)),
        attack("proper replies to what was not asked yet", &[HELLO, HELD, HELD].concat(), Then::Silence),
        attack("a proper reply with a huge holder", &huge_holder, Then::Silence),
        attack("nothing", "", Then::Silence),
        attack("one byte now and then", "", Then::Trickle("+", slow)),
        attack("a push now and then", "", Then::Trickle(">1\r\n+x\r\n", slow)),
        attack("an end", "", Then::Close),
        attack("an end within a reply", "%2\r\n$4\r\nmo", Then::Close),
        attack("messages on a huge channel", "", Then::Make(|_, made| message(&"c".repeat(60_000), made))),
        attack("endless notifications", "", Then::Make(message)),
    ]
}

/// The notification that a token was released.
fn message(channel: &str, token: u64) -> String {
    let token = token.to_string();
    let head = format!(">3\r\n$7\r\nmessage\r\n${}\r\n{channel}\r\n", channel.len());
    format!("{head}${}\r\n{token}\r\n", token.len())
}

/// Runs one attack at one stage, and checks that its effect on an elector is bounded. Returns how many bytes were
/// sent.
fn check_attack(attack: &Attack, stage: Stage) -> u64 {
    let what = format!("{} at {stage:?}", attack.name);
    let server = Hostile::start(attack, stage);
    let elector = elector(&server.url(), &unique_group("hostile"));
    let unread = elector.events();
    thread::sleep(ATTACK_TIME);
    match stage {
        Stage::Renewal => {
            eventually(CAP, || match elector.status().counters {
                counters if counters.demotions > 0 => Ok(()),
                counters => Err(counters),
            });
        }
        _ => {
            assert!(!elector.is_leader(), "{what}");
            assert_eq!(elector.status().counters.promotions, 0, "{what}");
        }
    }
    let speaks = matches!(stage, Stage::Accepted | Stage::Greeting | Stage::Operation);
    if speaks && !attack.name.contains("proper") {
        eventually(CAP, || match elector.status().counters.errors {
            0 => Err(format!("{what}: no error was reported")),
            errors => Ok(errors),
        });
    }
    let asked = Instant::now();
    let answer = elector.current_leader();
    assert!(asked.elapsed() < CAP, "{what}: {:?} {answer:?}", asked.elapsed());
    if let Err(error) = answer {
        assert_ne!(error.kind(), ErrorKind::Crashed, "{what}: {error}");
    }
    let status = elector.status();
    let stopped = Instant::now();
    let outcome = elector.stop();
    let took = stopped.elapsed();
    assert!(took < CAP, "{what}: stop() took {took:?}");
    if let Err(error) = outcome {
        assert_ne!(error.kind(), ErrorKind::Crashed, "{what}: {error}");
    }
    assert_eq!(elector.status().role, Role::Stopped, "{what}");
    let (attempts, connections) = (status.counters.attempts, server.connections());
    // Each notification causes an attempt, as fast as the server answers.
    let bound = if attack.name == "endless notifications" { 1_000 } else { 100 };
    assert!(
        attempts <= bound && connections <= 100,
        "{what}: {attempts} attempts, {connections} connections"
    );
    for event in unread.try_iter() {
        let length = match event {
            Event::Error(error) => error.to_string().len(),
            Event::LeaderChanged(Some(leader)) => leader.id.len(),
            _ => 0,
        };
        assert!(length < LONGEST_TEXT, "{what}: {length} bytes are kept of one event");
    }
    server.bytes()
}

#[test]
fn no_server_holds_an_elector_up_or_makes_it_grow_or_spin() {
    in_own_process(|| {
        const STAGES: [Stage; 6] = [
            Stage::Accepted,
            Stage::Greeting,
            Stage::Operation,
            Stage::Renewal,
            Stage::Subscription,
            Stage::Listening,
        ];
        let mut before = None;
        // A short run makes only every third attack.
        for attack in attacks().iter().step_by(rounds(1, 3)) {
            let (during, sent) = thread::scope(|scope| {
                let checks = STAGES.map(|stage| scope.spawn(move || check_attack(attack, stage)));
                // In the middle of the attack, when most memory is in use.
                thread::sleep(ATTACK_TIME * 2 / 3);
                let during = memory_kb(process::id());
                (during, checks.into_iter().map(|it| it.join().expect("no panic")).sum::<u64>())
            });
            let after = memory_kb(process::id());
            let before = *before.get_or_insert(after);
            eprintln!(
                "{during} kB during {}, {after} kB after it; {} kB were sent",
                attack.name,
                sent / 1000
            );
            assert!(during.max(after) <= before + GROWTH_KB, "from {before} kB by {}", attack.name);
        }
    });
}

/// Two electors of one group, each behind a network that changes replies. The unchanged replies decide who may lead.
#[test]
fn replies_that_are_changed_on_the_way_make_no_second_leader_and_end_no_thread() {
    let server = Server::start();
    let rounds = cases(1).cases.div_ceil(32);
    let mut mangled = 0;
    for round in 0..rounds {
        let group = unique_group("mangled");
        let proxies = [Proxy::to(&server), Proxy::to(&server)];
        let electors = [0, 1].map(|side: usize| {
            proxies[side].mangle_replies(u64::from(round) * 2 + side as u64);
            elector(&proxies[side].url(), &group)
        });
        let from = Instant::now();
        while from.elapsed() < ROUND {
            for _ in 0..1_000 {
                // Both terms were valid when they were read. If `other` is still valid after the check of `one`, both
                // were valid at the time of that check.
                let leaderships = [0, 1].map(|side: usize| electors[side].leadership());
                if let [Some(one), Some(other)] = &leaderships {
                    let both = one.is_valid() && other.is_valid();
                    assert!(!both, "round {round}: {} and {} lead", one.token(), other.token());
                }
            }
            thread::sleep(MS / 4);
        }
        for (elector, proxy) in electors.iter().zip(&proxies) {
            let stopped = Instant::now();
            if let Err(error) = elector.stop() {
                assert_ne!(error.kind(), ErrorKind::Crashed, "round {round}: {error}");
            }
            let took = stopped.elapsed();
            assert!(took < CAP, "round {round}: stop() took {took:?}");
            assert_eq!(elector.status().role, Role::Stopped, "round {round}");
            mangled += proxy.traffic().to_client.chunks;
        }
    }
    eprintln!("{rounds} rounds, {mangled} replies through these networks");
    assert!(mangled > u64::from(rounds), "there were hardly any replies");
}
