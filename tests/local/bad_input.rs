//! Bad options and bad files are refused at once, with a message that says why.

use std::convert::Infallible;
use std::time::Duration;

use harness::electors::{MS, leads};
use harness::tls::{Authority, Validity};
use taskrunner::election::{Elector, ErrorKind, MemoryStore, RedisStore, Tls};
use taskrunner::runner;
use taskrunner::runner::{Client, Context, Queue, Task, TaskRunner};

/// Seen in other libraries: with an empty id, every instance considered itself the holder of a free lease.
#[test]
fn an_instance_without_a_name_of_its_own_is_refused_only_if_it_was_to_have_one() {
    let store = MemoryStore::new();
    let builder = || Elector::builder(store.clone(), "named");
    for name in ["", "\n", &"n".repeat(257)] {
        let error = builder().name(name).start().expect_err("no name");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
        assert!(error.to_string().contains(&format!("{} bytes", name.len())), "{error}");
    }
    // The other instances would take its lease for a parked one, which has no leader.
    for name in ["hold", "hold/x"] {
        let error = builder().name(name).start().expect_err("not its own");
        assert!(error.to_string().contains("hold"), "{error}");
    }
    for name in ["holder", "x/hold"] {
        drop(builder().name(name).start().expect("a good name"));
    }
    // Without a name, the id is random. Several instances may have the same name.
    let nameless = [builder(), builder()].map(|builder| builder.start().expect("good options"));
    let namesakes = [builder(), builder()].map(|builder| builder.name("web").start().expect("good options"));
    let mut ids: Vec<_> = nameless.iter().chain(&namesakes).map(Elector::id).collect();
    assert!(ids.iter().all(|id| id.len() >= 32), "{ids:?}");
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 4, "{ids:?}");
    assert!(namesakes.iter().all(|elector| elector.id().starts_with("web/")));
    // An instance that steps down or stops does not end another one's term.
    let leader =
        nameless.iter().chain(&namesakes).find(|elector| elector.wait_for_leadership(MS * 100).is_ok());
    let leadership = leads(leader.expect("one of the four leads"));
    for other in nameless.iter().chain(&namesakes).filter(|other| Some(other.id()) != leader.map(Elector::id))
    {
        other.step_down(MS).expect("it has nothing to give up");
        other.stop().expect("it has nothing to release");
    }
    assert!(leadership.is_valid());
}

#[test]
fn what_is_no_certificate_or_no_key_is_refused_at_once_and_a_key_is_never_shown() {
    let authority = Authority::new();
    let (certificate, key) = authority.sign(&["client"], Validity::Now);
    let (_, other) = authority.sign(&["client"], Validity::Now);
    let mangled = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let secret = key.lines().nth(1).expect("a line of the key").to_owned();
    let with_ca = |pem: &str| Tls::default().with_ca(pem);
    let with_client = |cert: &str, key: &str| Tls::default().with_client_certificate(cert, key);
    for (refused, part) in [
        (with_ca(""), "certificate authority has no certificate"),
        (with_ca(&key), "certificate authority has no certificate"),
        (with_ca(mangled), "certificate authority cannot be used"),
        (with_ca("certs/ca.pem"), "contents, not its name"),
        (with_ca("LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t"), "base64 -d"),
        (with_ca(&certificate.replace("CERTIFICATE", "CERTIFICATE REQUEST")), "signing request"),
        (Tls::default().with_ca(b"\x30\x82\x01\x0a"), "convert DER"),
        (with_client(&key, &certificate), "it holds a private key"),
        (with_client(&certificate, &key.replace("PRIVATE", "ENCRYPTED PRIVATE")), "protected by a password"),
        (with_client("", &key), "client certificate has no certificate"),
        (with_client(&certificate, &certificate), "no private key"),
        (with_client(&certificate, &other), "key does not belong"),
        (with_client(mangled, &key), "client certificate cannot be used"),
    ] {
        let error = refused.expect_err(part);
        assert_eq!(error.kind(), ErrorKind::Permanent);
        let shown = format!("{error:?} {}", error);
        assert!(shown.contains(part) && !shown.contains(&secret), "{shown:?} lacks {part:?}");
    }
    let tls = with_client(&certificate, &key).expect("they belong together");
    let store = RedisStore::open("rediss://leases.internal").expect("a good url").with_tls(tls.clone());
    assert!(!format!("{tls:?} {store:?}").contains(&secret));
}

#[test]
fn a_key_whose_lines_were_joined_is_refused_and_not_shown() {
    let (certificate, key) = Authority::new().sign(&["client"], Validity::Now);
    let secret = key.lines().nth(1).expect("a line of the key");
    let in_numbers = format!("{:?}", secret.as_bytes());
    let in_numbers = in_numbers.trim_matches(['[', ']']);
    for (what, joined) in
        [("as an escaped text", key.replace('\n', "\\n")), ("by spaces", key.replace('\n', " "))]
    {
        let as_key = Tls::default().with_client_certificate(&certificate, &joined).expect_err(what);
        let as_certificate = Tls::default().with_client_certificate(&joined, &key).expect_err(what);
        let as_authority = Tls::default().with_ca(&joined).expect_err(what);
        for error in [as_key, as_certificate, as_authority] {
            let shown = format!("{error:?} {}", error);
            assert!(!shown.contains(secret) && !shown.contains(in_numbers), "{what}: the key is shown");
            assert!(shown.contains("if the lines were joined, keep the line ends"), "{what}: {shown}");
        }
    }
}

#[test]
fn what_does_not_fit_is_refused_at_the_start() {
    let work = |_: &Context, (): ()| Ok::<(), Infallible>(());
    let builder = || TaskRunner::builder("redis://127.0.0.1:1/", "group");
    let cases = [
        (TaskRunner::builder("http://user:secret@host/", "group"), "URL"),
        (TaskRunner::builder("redis://127.0.0.1:1/", ""), "name is empty"),
        (builder().queue(Queue::new("", "queue")), "prefix is empty"),
        (TaskRunner::builder("redis://127.0.0.1:1/", "a\tgroup"), "control character"),
        (builder().queue(Queue::new("prefix", "a\nqueue")), "control character"),
        (builder().task("a\u{1b}[2J", work), "control character"),
        (builder().declare("a\0"), "control character"),
        (builder().workers(0), "workers (0)"),
        (builder().batch(0), "batch (0)"),
        (builder().task("a", work).task("a", work), "declared twice"),
        (builder().task("a", work).declare("a"), "declared twice"),
        (builder().task(Task::new("a").unique(Duration::ZERO), work), "unique for"),
        (builder().election(|elector| elector.ttl(Duration::ZERO)), "election"),
        (builder().election(|elector| elector.lead(|_| Ok(()))), "leader work"),
    ];
    for (builder, expected) in cases {
        let error = builder.start().expect_err("it does not fit");
        assert_eq!(error.kind(), runner::ErrorKind::Permanent, "{error}");
        let chain = error.to_string();
        assert!(chain.contains(expected) && !chain.contains("secret"), "{chain}");
        assert!(!chain.contains(char::is_control), "{chain:?}");
    }
    // On a cluster, no other key could be stored in the slot of these keys.
    let (server, cluster) = ("redis://127.0.0.1:1/", "redis-cluster://127.0.0.1:1/");
    for (group, prefix, queue) in [("a}b", "p", "q"), ("g", "a}b", "q"), ("g", "p", "a{}b")] {
        let named = |url| (TaskRunner::builder(url, group), Client::builder(url, group));
        let queue = || Queue::new(prefix, queue);
        let (builder, client) = named(cluster);
        for error in [builder.queue(queue()).start().err(), client.queue(queue()).connect().err()] {
            let error = error.expect("a key without a slot of its own");
            assert_eq!(error.kind(), runner::ErrorKind::Permanent, "{error}");
            assert!(error.to_string().contains("'}'"), "{error}");
        }
        let (builder, client) = named(server);
        builder.queue(queue()).start().expect("one server has all").stop(Duration::ZERO).ok();
        client.queue(queue()).connect().expect("one server has all");
    }
    let tagged = TaskRunner::builder(cluster, "{a}b}").queue(Queue::new("{a", "b}"));
    tagged.start().expect("all in the slot of a tag").stop(Duration::ZERO).ok();
    let client = Client::builder("redis://127.0.0.1:1/", "group").call_limit(Duration::ZERO);
    assert!(client.connect().expect_err("no time").to_string().contains("call_limit (0ns)"));
}
