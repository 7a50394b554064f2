//! The nodes of a cluster that send an operation here and there.

use std::sync::atomic::AtomicBool;

use servers::wait_until;

use super::fake::{Fake, hello, nobody};
use super::*;
use crate::redis::call::resend::MAX_REDIRECTS;
use crate::redis::connect::lookup::Names;

/// A node that gives these replies to operations, and then that the group is vacant.
fn node(replies: impl IntoIterator<Item = String, IntoIter: Send + 'static>) -> Fake {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    node_on(listener, replies)
}

fn node_on(
    listener: TcpListener,
    replies: impl IntoIterator<Item = String, IntoIter: Send + 'static>,
) -> Fake {
    let mut replies = replies.into_iter();
    Fake::on(listener, move |words| match &*words[0] {
        "HELLO" => hello("cluster", "master"),
        "ASKING" => b"+OK\r\n".to_vec(),
        _ => replies.next().map_or_else(|| VACANT.to_vec(), String::into_bytes),
    })
}

fn cluster(seeds: &[SocketAddr]) -> Endpoint {
    Endpoint::cluster(seeds.iter().map(|seed| format!("redis://{seed}"))).expect("good URLs")
}

/// Looks over a new connection, with what its endpoint has learned.
fn look_within(endpoint: &Endpoint, time: Duration) -> Result {
    look(&mut connection_to(endpoint), time)
}

#[track_caller]
fn finds_it_vacant(endpoint: &Endpoint) {
    look_within(endpoint, LONG).expect("it is vacant");
}

#[test]
fn a_chain_of_redirects_is_followed_and_what_it_ends_at_is_remembered() {
    let last = node([]);
    let second = node([moved(last.address)]);
    let first = node([moved(second.address)]);
    let store = cluster(&[first.address]);
    finds_it_vacant(&store);
    assert_eq!(first.asked(), ["HELLO", "EVAL"]);
    assert_eq!(second.asked(), ["HELLO", "EVAL"]);
    // A clone knows it, too.
    finds_it_vacant(&store.clone());
    assert!(first.asked().is_empty() && second.asked().is_empty());
    assert_eq!(last.asked(), ["HELLO", "EVAL", "HELLO", "EVAL"]);
}

#[test]
fn nodes_that_send_an_operation_in_circles_are_given_up_on() {
    let listeners = [(); 2].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port"));
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().expect("an address"));
    let [one, two] = listeners;
    let one = node_on(one, vec![moved(addresses[1]); 100]);
    let two = node_on(two, vec![moved(addresses[0]); 100]);
    let error = look_within(&cluster(&addresses), LONG).expect_err("nobody has it");
    assert_says(&error, Outcome::Refused, ErrorClass::WrongNode, &["5 redirects", "do not agree"]);
    let evals = [one, two].map(|node| node.asked().iter().filter(|name| *name == "EVAL").count());
    assert_eq!(evals.iter().sum::<usize>(), 1 + MAX_REDIRECTS as usize);
}

#[test]
fn an_ask_is_followed_once_with_asking_before_it_and_not_remembered() {
    let target = node([]);
    let source = node(vec![format!("-ASK {SLOT} {}\r\n", target.address); 2]);
    let store = cluster(&[source.address]);
    for _ in 0..2 {
        finds_it_vacant(&store);
        assert_eq!(source.asked(), ["HELLO", "EVAL"]);
        assert_eq!(target.asked(), ["HELLO", "ASKING", "EVAL"]);
    }
}

#[test]
fn a_node_that_refuses_asking_says_why_it_sends_an_operation_back_and_one_that_serves_it_is_believed() {
    let refusal = "NOPERM this user has no permissions to run the 'asking' command";
    let sent_back = moved(nobody());
    for (reply, serves) in [(sent_back.as_bytes(), false), (VACANT, true)] {
        let reply = reply.to_vec();
        let target = Fake::new(move |words| match &*words[0] {
            "HELLO" => hello("cluster", "master"),
            "ASKING" => format!("-{refusal}\r\n").into_bytes(),
            _ => reply.clone(),
        });
        let source = node([format!("-ASK {SLOT} {}\r\n", target.address)]);
        match look_within(&cluster(&[source.address]), LONG) {
            Ok(()) => assert!(serves),
            Err(error) if !serves => {
                assert_says(&error, Outcome::Refused, ErrorClass::Permanent, &["'asking'", "NOPERM"]);
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_slot_that_moves_is_asked_again_as_long_as_there_is_time() {
    let again = || "-TRYAGAIN Multiple keys request during rehashing of slot\r\n".to_owned();
    let moving = node(vec![again(); 10]);
    finds_it_vacant(&cluster(&[moving.address]));
    let moving = node(std::iter::repeat_with(again));
    // Where it has not even heard so once, there was too little time.
    let error = with_enough_time(|time| match look_within(&cluster(&[moving.address]), time) {
        Err(error) if error.outcome() == Outcome::Refused => Ok(error),
        other => Err(other),
    });
    assert_says(
        &error,
        Outcome::Refused,
        ErrorClass::Transient,
        &["is moving the slot", "CLUSTER SETSLOT ... NODE"],
    );
    assert!(error.to_string().contains("TRYAGAIN"), "{error}");
}

#[test]
fn a_redirect_without_a_host_is_to_another_port_of_the_same_one() {
    let other = node([]);
    let first = node([format!("-MOVED {SLOT} :{}\r\n", other.address.port())]);
    finds_it_vacant(&cluster(&[first.address]));
    assert_eq!(other.asked(), ["HELLO", "EVAL"]);
}

#[test]
fn a_redirect_to_a_node_that_is_not_there_is_asked_about_once_more() {
    let port = nobody().port();
    // Of either version of IP.
    for host in ["127.0.0.1", "::1"] {
        let seed = node(vec![format!("-MOVED {SLOT} {host}:{port}\r\n"); 2]);
        let error = look_within(&cluster(&[seed.address]), LONG).expect_err("nobody there");
        let shown = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["connecting to", &shown]);
        assert_eq!(seed.asked().iter().filter(|name| *name == "EVAL").count(), 2, "{host}");
    }
    // It has failed over meanwhile.
    let promoted = node([]);
    let seed = node([moved(nobody()), moved(promoted.address)]);
    finds_it_vacant(&cluster(&[seed.address]));
}

#[test]
fn a_redirect_that_makes_no_sense_is_an_error_that_shows_it() {
    let other = node([]);
    for text in [
        format!("MOVED 1 {}", other.address),
        format!("ASK 1 {}", other.address),
        format!("MOVED 99999 {}", other.address),
        format!("MOVED {SLOT} 127.0.0.1:0"),
        format!("MOVED {SLOT} ?:{}", other.address.port()),
        "MOVED".to_owned(),
    ] {
        let seed = node([format!("-{text}\r\n")]);
        let error = look_within(&cluster(&[seed.address]), LONG).expect_err("nowhere to go");
        assert_says(&error, Outcome::Refused, ErrorClass::WrongNode, &[&text]);
    }
    assert!(other.asked().is_empty());
}

#[test]
fn a_node_that_does_not_serve_the_slot_sends_it_elsewhere_once() {
    for text in ["CLUSTERDOWN The cluster is down", "LOADING Redis is loading the dataset in memory"] {
        let down = node(vec![format!("-{text}\r\n"); 10]);
        let up = node([]);
        finds_it_vacant(&cluster(&[down.address, up.address]));
        let error = look_within(&cluster(&[down.address]), LONG).expect_err("nobody serves it");
        assert_says(&error, Outcome::Refused, ErrorClass::Transient, &[text]);
        assert_eq!(down.asked().iter().filter(|name| *name == "EVAL").count(), 3);
    }
}

#[test]
fn a_slot_that_nobody_serves_is_asked_for_at_each_node() {
    let nodes = [(); 3].map(|()| node(vec!["-CLUSTERDOWN Hash slot not served\r\n".to_owned(); 10]));
    let endpoint = cluster(&nodes.each_ref().map(|node| node.address));
    let error = look_within(&endpoint, LONG).expect_err("nobody serves it");
    assert_says(&error, Outcome::Refused, ErrorClass::Transient, &["not served"]);
    assert_eq!(nodes.map(|node| node.asked().iter().filter(|name| *name == "EVAL").count()), [2, 1, 1]);
}

#[test]
fn a_search_for_an_unserved_slot_goes_round_once_and_is_not_repeated() {
    let unserving = || node(vec!["-CLUSTERDOWN Hash slot not served\r\n".to_owned(); 10]);
    let scripts = |asked: Vec<String>| asked.iter().filter(|name| *name == "EVAL").count();
    let down = || ([127, 0, 0, 1], servers::free_port()).into();
    let only = unserving();
    look_within(&cluster(&[only.address, down(), down()]), LONG).expect_err("nobody serves it");
    assert_eq!(scripts(only.asked()), 2);

    let nodes = [(); 3].map(|()| unserving());
    let mut connection = connection_to(&cluster(&nodes.each_ref().map(|node| node.address)));
    for _ in 0..2 {
        look(&mut connection, LONG).expect_err("nobody serves it");
    }
    // The first call is resent to each node, and the second only once.
    assert_eq!(nodes.iter().map(|node| scripts(node.asked())).sum::<usize>(), 4 + 2);
}

#[test]
fn a_script_that_raises_a_refusal_is_sent_again_only_after_readonly() {
    for code in ["TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY"] {
        let seed = node([format!("-{code} no script: on @user_script:1.\r\n")]);
        assert_eq!(look_within(&cluster(&[seed.address]), LONG).is_ok(), code == "READONLY", "{code}");
    }
}

#[test]
fn what_may_have_been_done_is_not_sent_again_and_its_node_is_asked_for_no_more() {
    let (url, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.expect("HELLO");
        peer.send(&hello("cluster", "master"));
        peer.expect("EVAL");
    });
    let broken: SocketAddr = url["redis://".len()..].parse().expect("an address");
    let seed = node([moved(broken)]);
    let store = cluster(&[seed.address]);
    let error = look_within(&store, LONG).expect_err("it closes");
    assert_says(&error, Outcome::Unknown, ErrorClass::Transient, &["waiting for the reply of"]);
    assert_eq!(seed.asked(), ["HELLO", "EVAL"]);
    server.join().expect("the server");
    finds_it_vacant(&store);
    assert_eq!(seed.asked(), ["HELLO", "EVAL"]);
}

#[test]
fn one_node_is_asked_for_unknown_slots_until_it_fails() {
    let get = |connection: &mut Connection, key: &str| {
        let deadline = Deadline::new(Instant::now() + LONG, &connection.waker());
        connection.call(&Request::one(key, cmd("GET").arg(key)), &deadline).remove(0)
    };
    let first = node(["+a\r\n", "+b\r\n", "no reply\r\n"].map(str::to_owned));
    let second = node([]);
    let mut connection = connection_to(&cluster(&[first.address, second.address]));
    // Each of these keys has its own slot.
    get(&mut connection, "a").expect("the first node answers");
    get(&mut connection, "b").expect("the first node answers");
    get(&mut connection, "c").expect_err("the first node fails");
    assert_eq!(first.asked(), ["HELLO", "GET", "GET", "GET"]);

    // It returns to the first node only for a slot that is known to be there.
    get(&mut connection, "a").expect("the first node has recovered");
    assert!(second.asked().is_empty());
    get(&mut connection, "d").expect("the second node answers");
    assert_eq!(second.asked(), ["HELLO", "GET"]);
}

#[test]
fn seeds_that_are_dead_or_silent_cost_their_share() {
    let (_silent, silent_url) = listen();
    let silent: SocketAddr = silent_url["redis://".len()..].parse().expect("an address");
    let good = node([]);
    let store = cluster(&[nobody(), silent, good.address]);
    with_enough_time(|time| look_within(&store, time));
}

#[test]
fn a_seed_that_is_no_node_ends_no_dial_but_one_that_refuses_the_login_does() {
    for (reply, is_login, what) in [
        (hello("standalone", "master"), false, "is not a Redis Cluster node"),
        (hello("sentinel", "sentinel"), false, "is a Sentinel"),
        (b"-WRONGPASS invalid username-password pair\r\n".to_vec(), true, "WRONGPASS"),
        (b"-NOAUTH HELLO must be called with AUTH\r\n".to_vec(), true, "NOAUTH"),
        (b"-NOPERM this user has no permissions to run the 'hello' command\r\n".to_vec(), true, "NOPERM"),
    ] {
        let bad = Fake::new(move |_| reply.clone());
        let good = node([]);
        let one_dial = cluster(&[bad.address, good.address]);
        match look(&mut connection_to(&one_dial), LONG) {
            Ok(()) => assert!(!is_login, "{what}"),
            Err(error) => {
                assert!(is_login, "{error}");
                assert_says(&error, Outcome::NotSent, ErrorClass::Permanent, &[what]);
                assert!(good.asked().is_empty(), "{what}");
            }
        }
        // If no other server works, either, this is the error that is reported.
        for seeds in [[bad.address, nobody()], [nobody(), bad.address]] {
            let error = look_within(&cluster(&seeds), LONG).expect_err("no node");
            assert_says(&error, Outcome::NotSent, ErrorClass::Permanent, &[what]);
        }
    }
}

#[test]
fn a_remembered_node_whose_address_is_something_elses_now_is_asked_once() {
    let refusal = b"-WRONGPASS invalid username-password pair\r\n".to_vec();
    for (reply, is_login) in [(hello("standalone", "master"), false), (refusal, true)] {
        for knows_slot in [true, false] {
            let (is_reused, reply) = (Arc::new(AtomicBool::new(false)), reply.clone());
            let reused = Arc::clone(&is_reused);
            let remembered = Fake::new(move |words| match &*words[0] {
                _ if reused.load(Ordering::SeqCst) => reply.clone(),
                "HELLO" => hello("cluster", "master"),
                _ => VACANT.to_vec(),
            });
            let seed = node([moved(remembered.address)]);
            let store = cluster(&[seed.address]);
            finds_it_vacant(&store);
            assert_eq!(remembered.asked(), ["HELLO", "EVAL"]);
            is_reused.store(true, Ordering::SeqCst);
            let mut any = connection_to(&store);
            let mut asked = 0;
            for round in 0..4 {
                any.disconnect();
                let by_slot = knows_slot && round == 0;
                let looked = if by_slot { look_within(&store, LONG) } else { look(&mut any, LONG) };
                let asked_now = remembered.asked().len();
                assert_eq!(looked.is_err(), is_login && asked_now > 0, "{looked:?}");
                asked += asked_now;
            }
            assert_eq!(asked, 1, "knows the slot: {knows_slot}");
        }
    }
}

#[test]
fn a_subscription_uses_the_next_node_after_each_failure_and_disconnect() {
    let node = || {
        Fake::new(|words| match &*words[0] {
            "HELLO" => hello("cluster", "slave"),
            _ => b">3\r\n$9\r\nsubscribe\r\n$7\r\nchannel\r\n:1\r\n".to_vec(),
        })
    };
    let (one, two) = (node(), node());
    let endpoint = cluster(&[one.address, nobody(), two.address]);
    let (_, mut subscription) = endpoint.connection_and_subscription(&USAGE).expect("descriptors");
    let deadline = Deadline::new(Instant::now() + LONG, &subscription.waker());
    for round in 0..2 {
        for node in [&one, &two] {
            let event = subscription.next(&["channel".to_owned()], &deadline).expect("it listens");
            assert_eq!(event, PubSubEvent::Subscribed);
            assert_eq!(node.asked(), ["HELLO", "SUBSCRIBE"], "round {round}");
            subscription.disconnect();
        }
    }
}

#[test]
fn a_server_is_used_as_what_it_is() {
    for (mode, role, is_cluster, what) in [
        ("cluster", "master", true, None),
        // It says itself which node has the slot.
        ("cluster", "slave", true, None),
        // As the only seed, it may be a sharded proxy.
        ("standalone", "master", true, None),
        ("sentinel", "sentinel", true, Some("use RedisStore::sentinel")),
        ("standalone", "master", false, None),
        ("cluster", "master", false, Some("use RedisStore::cluster")),
        ("sentinel", "sentinel", false, Some("use RedisStore::sentinel")),
    ] {
        let server = Fake::new(move |words| match &*words[0] {
            "HELLO" => hello(mode, role),
            _ => VACANT.to_vec(),
        });
        let store = match is_cluster {
            true => cluster(&[server.address]),
            false => Endpoint::parse(&server.url()).expect("a good URL"),
        };
        match (look_within(&store, LONG), what) {
            (Ok(()), None) => {}
            (Err(error), Some(what)) => assert_says(&error, Outcome::NotSent, ErrorClass::Permanent, &[what]),
            other => panic!("{mode} {role} {is_cluster}: {other:?}"),
        }
    }
}

#[test]
fn every_node_gets_the_login_of_the_urls() {
    let (tell, told) = unbounded();
    let node = |reply: Option<String>| {
        let tell = tell.clone();
        Fake::new(move |words| match &*words[0] {
            "HELLO" => {
                tell.send(words[2..5].join(" ")).expect("the test");
                hello("cluster", "master")
            }
            _ => reply.clone().map_or_else(|| VACANT.to_vec(), String::into_bytes),
        })
    };
    let last = node(None);
    let first = node(Some(moved(last.address)));
    let store =
        Endpoint::parse(&format!("redis-cluster://user:hunter2@{}", first.address)).expect("a good URL");
    finds_it_vacant(&store);
    assert_eq!(told.try_iter().collect::<Vec<_>>(), ["AUTH user hunter2"; 2]);
    assert!(!format!("{store:?}").contains("hunter2"));
}

#[test]
fn names_without_end_that_hang_start_no_threads_without_end() {
    let (hang, hung) = unbounded::<()>();
    let resolver = Resolver::new(move |host, port| match host {
        "good" => Ok(vec![(Ipv4Addr::LOCALHOST, port).into()]),
        _ => hung.recv().map(|()| Vec::new()).map_err(io::Error::other),
    });
    let running = Lookups::default();
    let names = Names::new(resolver, &running);
    let look_up =
        |host: &str, time| names.addresses(host, 7, &Deadline::new(Instant::now() + time, &Waker::default()));
    look_up("good", LONG).expect("an address");
    let hangs = |number| look_up(&format!("h{number}"), Duration::from_millis(1)).expect_err("it hangs");
    (0..200).for_each(|number| drop(hangs(number)));
    let last = hangs(200);
    assert!(running.running() <= 64, "{}", running.running());
    assert_eq!((last.outcome(), last.class()), (Outcome::NotSent, ErrorClass::Transient));
    assert!(last.to_string().contains("too many"), "{last}");
    // Once they have ended, others have their turn.
    drop(hang);
    wait_until(|| running.running() == 0);
    look_up("h0", LONG).expect_err("it was not found");
    look_up("good", LONG).expect("an address");
}

#[test]
fn what_names_no_cluster_is_refused() {
    for (urls, what) in [
        (&[][..], "no URL"),
        (&["redis://h/1"], "names a database"),
        (&["redis-cluster://h,i/3"], "names a database"),
        (&["unix:///run/s"], "names a Unix socket"),
        (&["redis://u:hunter2@h", "redis://u:hunter3@h"], "different users or passwords"),
        #[cfg(feature = "tls")]
        (&["redis://h", "rediss://i"], "ask for TLS and some do not"),
        (&["redis://h", "redis-sentinel://u:hunter2@h/m"], "names Sentinels"),
        (&["redis://h", "hunter2"], "no scheme"),
    ] {
        let error = Endpoint::cluster(urls).expect_err(what);
        assert!(error.to_string().contains(what), "{urls:?}: {error}");
        assert!(!format!("{error:?}").contains("hunter"), "{error:?}");
    }
}
