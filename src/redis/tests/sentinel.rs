//! Sentinels that name the right server, a wrong one, or none.

use super::fake::{Fake, SILENCE, hello, nobody};
use super::*;

const NO_RIGHT: &[u8] = b"-NOPERM this user has no permissions to run the 'sentinel|master' command\r\n";

/// What each sentinel is asked at each dial.
const QUESTIONS: [&str; 2] = ["SENTINEL MASTER mymaster", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"];

/// A sentinel that names this server, and whose user may not know more.
fn sentinel(server: SocketAddr) -> Fake {
    sentinel_that_says(NO_RIGHT, server)
}

/// One that names it by the configuration of this number.
fn sentinel_of(epoch: u64, server: SocketAddr) -> Fake {
    sentinel_that_says(&of_epoch(&epoch.to_string()), server)
}

/// One that answers the question for the master's state with this.
fn sentinel_that_says(state: &[u8], server: SocketAddr) -> Fake {
    let (state, named) = (state.to_vec(), address(&server.ip().to_string(), &server.port().to_string()));
    Fake::new(move |words| if words[1] == "MASTER" { state.clone() } else { named.clone() })
}

/// The state of a master, in short.
fn of_epoch(epoch: &str) -> Vec<u8> {
    let length = epoch.len();
    format!("*4\r\n$4\r\nname\r\n$8\r\nmymaster\r\n$12\r\nconfig-epoch\r\n${length}\r\n{epoch}\r\n")
        .into_bytes()
}

fn address(host: &str, port: &str) -> Vec<u8> {
    format!("*2\r\n${}\r\n{host}\r\n${}\r\n{port}\r\n", host.len(), port.len()).into_bytes()
}

fn server(role: &'static str) -> Fake {
    Fake::new(move |words| match &*words[0] {
        "HELLO" => hello("standalone", role),
        _ => VACANT.to_vec(),
    })
}

fn store(sentinels: &[SocketAddr]) -> Endpoint {
    Endpoint::sentinel(sentinels.iter().map(|address| format!("redis://{address}")), "mymaster")
        .expect("good URLs")
}

/// A connection that asks the Sentinels only when it connects, so that tests can count the questions.
fn connection_to(endpoint: &Endpoint) -> Connection {
    let mut endpoint = endpoint.clone();
    endpoint.poll_interval = Duration::MAX;
    super::connection_to(&endpoint)
}

fn connection_by(sentinels: &[SocketAddr]) -> Connection {
    connection_to(&store(sentinels))
}

#[track_caller]
fn finds_it_vacant(connection: &mut Connection, time: Duration) {
    look(connection, time).expect("it is vacant");
}

/// Replicas, and the numbers of those that are dialled.
fn replicas<const N: usize>() -> ([Fake; N], Receiver<usize>) {
    let (tell, told) = unbounded();
    let replicas = std::array::from_fn(|number| {
        let tell = tell.clone();
        Fake::new(move |_| {
            tell.send(number).expect("the test");
            hello("standalone", "replica")
        })
    });
    (replicas, told)
}

#[test]
fn all_sentinels_are_asked_before_each_dial_and_a_server_that_they_name_is_used() {
    let master = server("master");
    let ignorant = Fake::new(|_| b"*-1\r\n".to_vec());
    let (tell, told) = unbounded();
    let asked = [0, 1].map(|number| {
        let (tell, named) = (tell.clone(), address("127.0.0.1", &master.address.port().to_string()));
        Fake::new(move |words| {
            tell.send((number, words.join(" "))).expect("the test");
            if words[1] == "MASTER" { of_epoch("7") } else { named.clone() }
        })
    });
    let mut connection = connection_by(&[ignorant.address, asked[0].address, asked[1].address]);
    for _ in 0..2 {
        finds_it_vacant(&mut connection, LONG);
        assert_eq!(ignorant.asked(), ["SENTINEL"; 2]);
        let (first, second): (Vec<_>, Vec<_>) = told.try_iter().partition(|(number, _)| *number == 0);
        for told in [first, second] {
            assert_eq!(Vec::from_iter(told.iter().map(|(_, question)| question.as_str())), QUESTIONS);
        }
        assert_eq!(master.asked(), ["HELLO", "EVAL"]);
        connection.disconnect();
    }
}

#[test]
fn the_server_of_the_newest_configuration_is_dialled_first_each_once_and_an_outvoted_one_never() {
    let numbered = |epoch: u64| of_epoch(&epoch.to_string());
    let resp3 = b"%1\r\n$12\r\nconfig-epoch\r\n$1\r\n9\r\n".to_vec();
    // Each sentinel: the server that it names, and how it answers the question for the epoch.
    for (what, named, order) in [
        ("the old one by most", vec![(0, numbered(4)), (0, numbered(4)), (1, numbered(5))], vec![1, 0]),
        ("the new one first", vec![(1, numbered(5)), (0, numbered(4)), (0, numbered(4))], vec![1, 0]),
        ("numbers, not texts", vec![(0, numbered(9)), (1, numbered(10))], vec![1, 0]),
        ("the highest of one server", vec![(0, numbered(6)), (1, numbered(5)), (1, numbered(7))], vec![1]),
        ("three servers", vec![(2, numbered(1)), (0, numbered(2)), (1, numbered(3))], vec![1, 0]),
        ("one epoch, most", vec![(0, numbered(4)), (1, numbered(4)), (1, numbered(4))], vec![1]),
        ("one epoch, equally many", vec![(0, numbered(4)), (1, numbered(4))], vec![0, 1]),
        ("no right", vec![(0, NO_RIGHT.to_vec()), (1, numbered(1)), (0, NO_RIGHT.to_vec())], vec![1, 0]),
        (
            "no right anywhere, most",
            vec![0, 1, 1].into_iter().map(|it| (it, NO_RIGHT.to_vec())).collect(),
            vec![1],
        ),
        ("a word", vec![(0, of_epoch("high")), (1, numbered(1))], vec![1, 0]),
        ("less than zero", vec![(0, of_epoch("-1")), (1, numbered(1))], vec![1, 0]),
        ("too large", vec![(0, of_epoch("18446744073709551616")), (1, numbered(1))], vec![1, 0]),
        ("an odd reply", vec![(0, b"*1\r\n$12\r\nconfig-epoch\r\n".to_vec()), (1, numbered(1))], vec![1, 0]),
        ("no list", vec![(0, b"+OK\r\n".to_vec()), (1, numbered(1))], vec![1, 0]),
        ("a map", vec![(0, numbered(8)), (1, resp3)], vec![1, 0]),
    ] {
        let (servers, dialled) = replicas::<3>();
        let sentinels: Vec<_> =
            named.iter().map(|(server, state)| sentinel_that_says(state, servers[*server].address)).collect();
        let addresses: Vec<_> = sentinels.iter().map(|it| it.address).collect();
        let error = look(&mut connection_by(&addresses), LONG).expect_err("no primary");
        assert_says(&error, Outcome::NotSent, ErrorClass::WrongNode, &["is a replica"]);
        assert_eq!(dialled.try_iter().collect::<Vec<_>>(), order, "{what}");
    }
}

#[test]
fn an_old_primary_that_lives_again_is_not_used_while_most_sentinels_still_name_it() {
    let (old, new) = (server("master"), server("master"));
    let sentinels = [sentinel_of(3, old.address), sentinel_of(3, old.address), sentinel_of(4, new.address)];
    finds_it_vacant(&mut connection_by(&sentinels.each_ref().map(|it| it.address)), LONG);
    assert_eq!((old.asked().len(), new.asked()), (0, vec!["HELLO".into(), "EVAL".into()]));
}

/// A Sentinel and these many primaries. While one is dialled, the Sentinel announces the next, and a poll sees that.
fn superseded_primaries(count: usize) -> (Connection, Vec<Fake>) {
    let promoted = Arc::new(AtomicUsize::new(0));
    let (tell, named) = unbounded();
    let mut servers = Vec::from_iter((1..count).map(|next| {
        let (promoted, named) = (Arc::clone(&promoted), named.clone());
        Fake::new(move |_| {
            promoted.store(next, Ordering::SeqCst);
            // A poll has two questions, so the third shows that an answer has been recorded.
            for _ in 0..3 {
                while named.recv_timeout(LONG) == Ok(next - 1) {}
            }
            hello("standalone", "master")
        })
    }));
    servers.push(server("master"));

    let ports = Vec::from_iter(servers.iter().map(|it| it.address.port().to_string()));
    let sentinel = Fake::new(move |_| {
        let number = promoted.load(Ordering::SeqCst);
        tell.send(number).ok();
        address("127.0.0.1", &ports[number])
    });
    (super::connection_to(&store(&[sentinel.address])), servers)
}

#[test]
fn a_primary_that_is_superseded_while_it_is_dialled_is_left_for_the_new_one() {
    let (mut connection, servers) = superseded_primaries(2);
    finds_it_vacant(&mut connection, LONG);
    assert_eq!(servers[0].asked(), ["HELLO"]);
    assert_eq!(servers[1].asked(), ["HELLO", "EVAL"]);
}

#[test]
fn sentinels_that_name_another_server_each_time_do_not_hold_up_anybody_for_ever() {
    let (mut connection, _servers) = superseded_primaries(20);
    let error = look(&mut connection, LONG).expect_err("never the same");
    assert_says(
        &error,
        Outcome::NotSent,
        ErrorClass::Transient,
        &["name another server as the primary each time"],
    );
}

#[test]
fn a_silent_sentinel_costs_its_share_once_where_more_than_half_answer() {
    let master = server("master");
    let good = [(); 2].map(|()| sentinel(master.address));
    let [one, two] = good.each_ref().map(|it| it.address);
    for (others, waits) in [([one, two], [true, false]), ([one, nobody()], [true, true])] {
        with_enough_time(|time| {
            let silent = Fake::new(|_| SILENCE.to_vec());
            let store = store(&[silent.address, others[0], others[1]]);
            let found = waits.map(|_| {
                // What one connection has found out, all know. The share is nearly a quarter.
                let (mut connection, began) = (connection_to(&store), Instant::now());
                (look(&mut connection, time).is_ok(), began.elapsed() > time / 5)
            });
            if found == waits.map(|it| (true, it)) { Ok(()) } else { Err(found) }
        });
    }
}

#[test]
fn the_newest_configuration_wins_even_if_its_sentinel_answers_last() {
    let (old, new) = (server("master"), server("master"));
    let named = address("127.0.0.1", &new.address.port().to_string());
    let distant = Fake::new(move |words| {
        thread::sleep(SHORT / 2);
        if words[1] == "MASTER" { of_epoch("4") } else { named.clone() }
    });
    let near = sentinel_of(3, old.address);
    finds_it_vacant(&mut connection_by(&[near.address, near.address, distant.address]), LONG);
    assert_eq!((old.asked().len(), new.asked().len()), (0, 2));
}

#[test]
fn the_next_poll_closes_a_connection_whose_server_was_replaced_during_the_dial() {
    let new = server("master");
    let promoted = Arc::new(AtomicUsize::new(0));
    let old = Fake::new({
        let promoted = Arc::clone(&promoted);
        move |words| {
            promoted.store(1, Ordering::SeqCst);
            if words[0] == "HELLO" { HELLO.to_vec() } else { VACANT.to_vec() }
        }
    });
    let ports = [old.address, new.address].map(|it| it.port().to_string());
    let sentinel = Fake::new(move |_| address("127.0.0.1", &ports[promoted.load(Ordering::SeqCst)]));
    let mut connection = super::connection_to(&store(&[sentinel.address]));
    servers::eventually(CAP, || {
        let result = look(&mut connection, LONG);
        if new.asked().contains(&"EVAL".to_owned()) { Ok(()) } else { Err(result) }
    });
}

#[test]
#[ignore = "slow"]
fn a_long_time_limit_allows_for_a_sentinel_that_is_too_slow_for_routine_polls() {
    let named = address("127.0.0.1", &server("master").address.port().to_string());
    let slow = Fake::new(move |words| {
        if words[1] == "MASTER" {
            thread::sleep(Duration::from_millis(2200));
        }
        named.clone()
    });
    let mut connection = connection_by(&[slow.address]);
    for _ in 0..2 {
        finds_it_vacant(&mut connection, LONG);
        connection.disconnect();
    }
}

/// A Sentinel whose name this resolver looks up.
fn named_sentinel(resolver: &TestResolver) -> Endpoint {
    resolver.endpoint("redis-sentinel://leases.test:6379/mymaster")
}

#[test]
fn a_hanging_look_up_of_a_sentinel_runs_once_and_counts_for_each_connection_that_waited() {
    let resolver = TestResolver::scripted();
    let endpoint = named_sentinel(&resolver);
    let mut connections = [(); 2].map(|()| connection_to(&endpoint));
    late(&mut connections[0]);
    resolver.called();
    for number in [1, 0, 1] {
        late(&mut connections[number]);
        assert_eq!(connections[number].lookups().running(), 1);
    }

    resolver.answer(&[sentinel(server("master").address).address]);
    for connection in &mut connections {
        finds_it_vacant(connection, LONG);
        assert_eq!(connection.lookups().wait(Instant::now() + CAP), 0);
    }
}

#[test]
fn a_sentinel_that_refused_earlier_and_is_silent_now_gives_a_transient_error() {
    let mut refusals = vec![b"*-1\r\n".to_vec(); QUESTIONS.len()];
    let sentinel = Fake::new(move |_| refusals.pop().unwrap_or(SILENCE.to_vec()));
    let mut connection = connection_by(&[sentinel.address]);
    assert_eq!(look(&mut connection, LONG).expect_err("an unknown name").class(), ErrorClass::Permanent);
    assert_says(
        &late(&mut connection),
        Outcome::NotSent,
        ErrorClass::Transient,
        &["no Sentinel can be reached"],
    );
}

#[test]
fn a_replica_or_a_dead_server_that_one_sentinel_names_is_passed_over_for_what_the_next_names() {
    let (master, replica) = (server("master"), server("slave"));
    let sentinels = [replica.address, nobody(), master.address].map(sentinel);
    finds_it_vacant(&mut connection_by(&sentinels.each_ref().map(|sentinel| sentinel.address)), LONG);
    assert_eq!(
        (replica.asked(), master.asked()),
        (vec!["HELLO".to_owned()], vec!["HELLO".into(), "EVAL".into()])
    );
}

#[test]
fn a_server_that_all_sentinels_name_is_tried_once() {
    let replica = server("replica");
    let sentinels = [(); 5].map(|()| sentinel(replica.address));
    let addresses = sentinels.each_ref().map(|sentinel| sentinel.address);
    let error = look(&mut connection_by(&addresses), LONG).expect_err("no primary");
    assert_says(&error, Outcome::NotSent, ErrorClass::WrongNode, &["is a replica"]);
    assert_eq!(replica.asked(), ["HELLO"]);
    assert!(sentinels.iter().all(|sentinel| sentinel.asked() == ["SENTINEL"; 4]));
}

#[test]
fn a_master_that_hangs_has_half_of_the_time_and_then_the_sentinels_are_asked_again() {
    let error = with_enough_time(|time| {
        let frozen = Fake::new(|_| SILENCE.to_vec());
        let sentinels = [(); 3].map(|()| sentinel(frozen.address));
        let addresses = sentinels.each_ref().map(|sentinel| sentinel.address);
        let error = look(&mut connection_by(&addresses), time).expect_err("it hangs");
        let (asked, tried) = (sentinels.map(|sentinel| sentinel.asked().len()), frozen.asked());
        assert!(tried.len() <= 1, "it is tried again: {tried:?}");
        match (asked, tried.len()) == ([4; 3], 1) {
            true => Ok(error),
            false => Err(format!("{asked:?} {tried:?} {error}")),
        }
    });
    assert_says(&error, Outcome::NotSent, ErrorClass::Transient, &["handshake", "took longer"]);
}

#[test]
fn a_server_that_hangs_costs_its_share_and_then_the_next_is_dialled() {
    let master = server("master");
    with_enough_time(|time| {
        let frozen = Fake::new(|_| SILENCE.to_vec());
        let sentinels = [sentinel_of(2, frozen.address), sentinel_of(1, master.address)];
        let answer = look(&mut connection_by(&sentinels.each_ref().map(|it| it.address)), time);
        assert!(frozen.asked().len() <= 1, "it is tried again");
        answer
    });
    assert!(master.asked().contains(&"EVAL".to_owned()));
}

#[test]
fn a_sentinel_that_says_nothing_or_trickles_costs_its_share() {
    let (_silent, silent) = listen();
    let (trickling, _trickle) = serve(|listener| {
        let peers = listener.incoming().map_while(std::result::Result::ok);
        peers.for_each(|stream| Peer { stream, parser: Parser::new() }.trickle(b"*"));
    });
    let address = |url: &str| url["redis://".len()..].parse().expect("an address");
    let master = server("master");
    let good = sentinel(master.address);
    let sentinels = [address(&silent), address(&trickling), good.address];
    with_enough_time(|time| look(&mut connection_by(&sentinels), time));
    assert!(master.asked().contains(&"EVAL".to_owned()));
    // And where there is no other, it ends in time.
    late(&mut connection_by(&[address(&silent)]));
}

#[test]
fn a_sentinel_that_is_none_or_does_not_know_the_name_says_what_to_put_right() {
    let odd = |reply: &'static [u8]| Fake::new(move |_| reply.to_vec());
    for (reply, class, what) in [
        (
            &b"-ERR unknown command 'SENTINEL', with args beginning with: 'hunter2'\r\n"[..],
            ErrorClass::Permanent,
            "is not a Sentinel",
        ),
        (b"*-1\r\n", ErrorClass::Permanent, "no primary named \"mymaster\""),
        (b"_\r\n", ErrorClass::Permanent, "no primary named \"mymaster\""),
        (b"-NOAUTH Authentication required.\r\n", ErrorClass::Permanent, "NOAUTH"),
        (b"-IDONTKNOW Sentinel is not that sure\r\n", ErrorClass::Transient, "IDONTKNOW"),
        (b"*1\r\n$1\r\nh\r\n", ErrorClass::Transient, "an invalid address"),
        (b"*2\r\n$1\r\nh\r\n$1\r\n0\r\n", ErrorClass::Transient, "an invalid address"),
        (b"*2\r\n$1\r\nh\r\n$5\r\n65536\r\n", ErrorClass::Transient, "an invalid address"),
        (b"*2\r\n$0\r\n\r\n$4\r\n6379\r\n", ErrorClass::Transient, "an invalid address"),
        (b"*2\r\n$3\r\na b\r\n$4\r\n6379\r\n", ErrorClass::Transient, "an invalid address"),
        (b"+OK\r\n", ErrorClass::Transient, "an invalid address"),
        (b"HTTP/1.1 400 Bad Request\r\n", ErrorClass::Transient, "no known type"),
    ] {
        let sentinel = odd(reply);
        let error = look(&mut connection_by(&[sentinel.address]), LONG).expect_err(what);
        assert_says(&error, Outcome::NotSent, class, &[what, &sentinel.address.to_string()]);
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
    // What passes by itself does not hide it, in whatever order it comes; nor what a server says.
    let ignorant = odd(b"*-1\r\n");
    let (to_nobody, to_locked) =
        (sentinel(nobody()), sentinel(odd(b"-WRONGPASS invalid password\r\n").address));
    for (sentinels, what) in [
        ([nobody(), ignorant.address], "mymaster"),
        ([ignorant.address, nobody()], "mymaster"),
        ([to_nobody.address, to_locked.address], "WRONGPASS"),
        ([to_locked.address, to_nobody.address], "WRONGPASS"),
    ] {
        let error = look(&mut connection_by(&sentinels), LONG).expect_err("no server");
        assert_says(&error, Outcome::NotSent, ErrorClass::Permanent, &[what]);
    }
}

#[test]
fn sentinels_and_servers_have_their_own_logins() {
    let (tell, told) = unbounded();
    let tells = move |words: &[String]| tell.send(words.join(" ")).expect("the test");
    let of_server = tells.clone();
    let master = Fake::new(move |words| {
        of_server(words);
        match &*words[0] {
            "HELLO" => hello("standalone", "master"),
            "SELECT" => b"+OK\r\n".to_vec(),
            _ => VACANT.to_vec(),
        }
    });
    let named = address("127.0.0.1", &master.address.port().to_string());
    let sentinel = Fake::new(move |words| {
        tells(words);
        match &*words[1] {
            "watch" => b"+OK\r\n".to_vec(),
            "MASTER" => NO_RIGHT.to_vec(),
            _ => named.clone(),
        }
    });
    let [state, asked] = QUESTIONS;
    let url = format!("redis://{}", sentinel.address);
    for (store, expected) in [
        (
            Endpoint::sentinel([url.replace("//", "//watch:hunter2@") + "/3"], "mymaster"),
            ["AUTH watch hunter2", state, asked, "HELLO 3 SETNAME taskrunner", "SELECT 3"].as_slice(),
        ),
        (
            Endpoint::parse(&(url.replace("redis://", "redis-sentinel://u:hunter2@") + "/mymaster")),
            [state, asked, "HELLO 3 AUTH u hunter2 SETNAME taskrunner"].as_slice(),
        ),
    ] {
        let store = store.expect("a good URL");
        let mut connection = connection_to(&store);
        finds_it_vacant(&mut connection, LONG);
        let told: Vec<_> = told.try_iter().filter(|told| !told.starts_with("EVAL")).collect();
        assert_eq!(told, expected);
        assert!(!format!("{store:?} {connection:?}").contains("hunter2"));
    }
}

#[test]
fn a_subscription_finds_its_server_in_the_same_way() {
    let primary = Fake::new(|words| match &*words[0] {
        "HELLO" => hello("standalone", "master"),
        _ => b">3\r\n$9\r\nsubscribe\r\n$7\r\nchannel\r\n:1\r\n".to_vec(),
    });
    let endpoint = store(&[nobody(), sentinel(primary.address).address]);
    let (_, mut subscription) = endpoint.connection_and_subscription(&USAGE).expect("descriptors");
    let deadline = Deadline::new(Instant::now() + LONG, &subscription.waker());
    let event = subscription.next(&["channel".to_owned()], &deadline).expect("it listens");
    assert_eq!(event, PubSubEvent::Subscribed);
}

#[test]
fn what_names_no_sentinels_is_refused() {
    for (urls, master, what) in [
        (&[][..], "m", "no URL"),
        (&["redis://h"], "", "is empty"),
        (&["redis://h/1", "redis://i/2"], "m", "different databases"),
        #[cfg(feature = "tls")]
        (&["redis://h", "rediss://i"], "m", "ask for TLS and some do not"),
        (&["redis://u:hunter2@h", "hunter2"], "m", "no scheme"),
    ] {
        let error = Endpoint::sentinel(urls, master).expect_err(what);
        assert!(error.to_string().contains(what), "{urls:?}: {error}");
        assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
    }
    let store = Endpoint::sentinel(["redis://h", "redis://[::1]:7"], "m").expect("good URLs");
    assert!(format!("{store:?}").contains("26379"), "{store:?}");
}
