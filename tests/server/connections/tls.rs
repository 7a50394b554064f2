//! Elections over TLS.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::time::Instant;
use std::{process, thread};

use harness::electors::{LONG, MS, expect_listeners, leads, next, patient, renews_now};
use harness::procfs::{expect_no_threads_of_ours, fd_count, thread_names};
use harness::tls::{Authority, TlsServer, Validity, is_here};
use harness::{CAP, Campaign, Server, eventually, in_own_process, rounds, run, unique_group};
use taskrunner::election::{Builder, Elector, ErrorKind, Event, Operation, RedisStore, Tls, inspect};

fn trusting(authority: &Authority) -> Tls {
    Tls::default().with_ca(authority.pem()).expect("a good certificate")
}

fn tls_builder(url: &str, tls: Tls, group: &str) -> Builder {
    Elector::builder(RedisStore::open(url).expect("a good url").with_tls(tls), group)
}

#[test]
fn a_server_that_proves_its_name_or_its_address_is_led_by_with_tls_1_2_and_1_3() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = TlsServer::start(&authority, &["--tls-protocols", version]);
        for url in [server.url(), format!("valkeys://localhost:{}/3?ephemeral=true", server.tls_port)] {
            let elector = tls_builder(&url, trusting(&authority), &unique_group("name")).start();
            let elector = elector.expect("good options");
            elector.wait_for_leadership(CAP).unwrap_or_else(|error| panic!("{url}: {}", error));
            elector.stop().expect("released");
        }
    }
}

/// Checks that the reason is reported repeatedly, but no more often than every wait, and that nobody leads.
#[track_caller]
fn expect_refused(what: &str, url: &str, tls: Tls, parts: &[&str]) {
    let (wait, from) = (100 * MS, Instant::now());
    let elector = tls_builder(url, tls, &unique_group("refused")).wait(wait).start().expect("good options");
    let errors = elector.on_error();
    for _ in 0..3 {
        let error = errors.recv_timeout(CAP).expect("an error is reported each time");
        let chain = error.to_string();
        assert_eq!(error.kind(), ErrorKind::Permanent, "{what}: {chain}");
        assert_eq!(error.operation(), Some(Operation::Connect), "{what}: {chain}");
        for part in parts {
            assert!(chain.contains(part), "{what}: {chain:?} lacks {part:?}");
        }
    }
    // Two of the three errors may come from the two connections of the same round.
    assert!(from.elapsed() >= wait, "{what}: a hot loop");
    assert!(!elector.is_leader());
    elector.stop().expect("there is nothing to release");
}

#[test]
fn a_certificate_that_proves_nothing_is_refused_with_what_is_wrong_and_what_to_do() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let good = TlsServer::start(&authority, &[]);
    let bad = |names: &[&str], validity| TlsServer::named(&authority, names, validity, &[]);
    let local = ["127.0.0.1"];
    let (elsewhere, past, future) =
        (bad(&["elsewhere.test"], Validity::Now), bad(&local, Validity::Past), bad(&local, Validity::Future));
    let trusted = || trusting(&authority);
    for (what, server, tls, parts) in [
        ("another authority", &good, trusting(&Authority::new()), &["UnknownIssuer", "with_ca"][..]),
        ("the system's authorities", &good, Tls::default(), &["with_ca"]),
        ("another name", &elsewhere, trusted(), &["elsewhere.test", "as its certificate does"]),
        ("expired", &past, trusted(), &["expired", "clock"]),
        ("not valid yet", &future, trusted(), &["not valid yet", "clock"]),
    ] {
        expect_refused(what, &server.url(), tls, parts);
    }
    // Without any TLS option, the URL alone turns TLS on.
    let plain = RedisStore::open(&good.url()).expect("a good url");
    let elector = Elector::builder(plain, unique_group("url")).start().expect("good options");
    let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
    assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
    drop(elector);
}

#[test]
fn a_client_certificate_is_shown_and_one_that_is_missing_or_not_trusted_is_told() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let shows = |signer: &Authority| {
        let (certificate, key) = signer.sign(&["client"], Validity::Now);
        trusting(&authority).with_client_certificate(certificate, key).expect("a good certificate")
    };
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = TlsServer::start(&authority, &["--tls-auth-clients", "yes", "--tls-protocols", version]);
        let elector = tls_builder(&server.url(), shows(&authority), &unique_group("client")).start();
        elector.expect("good options").wait_for_leadership(CAP).expect("leads");
        let advice = &["client certificate"][..];
        expect_refused("none", &server.url(), trusting(&authority), advice);
        expect_refused("of another authority", &server.url(), shows(&Authority::new()), advice);
    }
}

#[test]
fn the_error_for_a_refused_client_certificate_does_not_ask_for_one() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = TlsServer::start(&authority, &["--tls-auth-clients", "yes", "--tls-protocols", version]);
        for (signer, validity, cause) in [
            (&authority, Validity::Past, "has expired: renew it"),
            (&authority, Validity::Future, "refused the client certificate"),
            (&Authority::new(), Validity::Now, "refused the client certificate"),
        ] {
            let (certificate, key) = signer.sign(&["client"], validity);
            let tls = trusting(&authority).with_client_certificate(certificate, key).expect("they match");
            let store = RedisStore::open(&server.url()).expect("a good url").with_tls(tls);
            let error = eventually(CAP, || match inspect(&store, "g") {
                Err(error) if error.kind() == ErrorKind::Permanent => Ok(error.to_string()),
                other => Err(other),
            });
            assert!(error.contains(cause) && !error.contains("--tls-cert"), "{version}: {error}");
        }
    }
}

#[test]
fn a_connection_that_is_closed_during_the_handshake_may_be_a_proxys() {
    // Like a proxy without a server, it accepts connections and closes them.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The client may have disconnected.
            _ = stream.read(&mut [0; 16 << 10]);
        }
    });
    for (url, fact) in [
        (format!("redis://{address}?ephemeral=true"), "closed the connection during the handshake"),
        (
            format!("rediss://{address}?ephemeral=true#insecure"),
            "closed the connection during the TLS handshake",
        ),
    ] {
        let error = eventually(CAP, || match inspect(&url, "g") {
            Err(error) if error.to_string().contains(fact) => Ok(error),
            other => Err(other),
        });
        assert_eq!(error.kind(), ErrorKind::Transient);
        assert!(error.to_string().contains("a proxy"), "{error}");
    }
}

#[test]
fn a_port_that_speaks_otherwise_than_the_url_says_is_told() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let server = TlsServer::start(&authority, &[]);
    let plain_to_tls = format!("redis://127.0.0.1:{}/?ephemeral=true", server.tls_port);
    let elector =
        Elector::builder(RedisStore::open(&plain_to_tls).expect("a good url"), unique_group("plain"));
    let elector = elector.wait(100 * MS).start().expect("good options");
    for _ in 0..3 {
        let error = elector.on_error().recv_timeout(CAP).expect("an error is reported");
        let chain = error.to_string();
        // The kind is not checked: if the server only closes the connection, it may just be down for a moment.
        assert!(chain.contains("TLS") && chain.contains("rediss://"), "{chain}");
    }
    // A server without TLS reads lines, and answers only once it has received a whole one.
    let tls_to_plain = format!("rediss://127.0.0.1:{}/?ephemeral=true", server.server.port());
    let elector = tls_builder(&tls_to_plain, trusting(&authority), &unique_group("tls"));
    let elector = elector.ttl(600 * MS).wait(100 * MS).start().expect("good options");
    // After a stall, connecting may time out before the handshake does.
    next(&elector.events(), "that names the cause", |event| {
        let Event::Error(error) = event else { return None };
        let chain = error.to_string();
        ["does not speak TLS", "is this port plaintext?"].into_iter().find(|part| chain.contains(part))
    });
    // A server that answers at once, but not with TLS.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let other = listener.local_addr().expect("it is bound");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The client may have disconnected.
            stream.read(&mut [0; 1024]).and_then(|_| stream.write_all(b"-ERR what?\r\n")).ok();
        }
    });
    expect_refused(
        "no TLS",
        &format!("rediss://{other}/?ephemeral=true"),
        trusting(&authority),
        &["does not speak TLS"],
    );
}

#[test]
fn an_election_over_tls_has_takeovers_wakes_and_a_clean_stop() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let (certificate, key) = authority.sign_files(&["client"], Validity::Now);
    let shown = authority.sign(&["client"], Validity::Now);
    // The server's own certificate and key are read when it starts.
    let server = TlsServer::start(&authority, &["--tls-auth-clients", "yes"]);
    let group = unique_group("election");
    // This one will crash. The files now have the server's certificate, which the same authority has signed.
    let file = |path: &std::path::Path| path.to_str().expect("a path of the harness").to_owned();
    let (ca, certificate, key) = (file(&authority.file()), file(&certificate), file(&key));
    let args = ["--ttl", "1s", "--tls-ca", &ca, "--tls-cert", &certificate, "--tls-key", &key];
    let mut dying = Campaign::start(&group, &server.url(), &args);
    dying.wait_for(|line| line.is("promoted"), CAP);
    let tls = trusting(&authority).with_client_certificate(shown.0, shown.1).expect("good");
    // Only a release notification, and no attempt of its own, makes the second one lead in time.
    let start = |ttl| tls_builder(&server.url(), tls.clone(), &group).ttl(ttl).wait(2 * CAP).start();
    let first = start(2 * CAP).expect("good options");
    eventually(CAP, || first.status().leader.map(|_| ()).ok_or("it does not follow"));
    dying.kill9();
    let term = first.wait_for_leadership(CAP).expect("takes over at the lease's end");
    let second = start(2 * CAP).expect("good options");
    eventually(CAP, || second.status().leader.map(|_| ()).ok_or("it does not follow"));
    // It must be subscribed, too.
    let mut admin = server.server.admin();
    let channel = format!("{}:wake", first.key());
    eventually(CAP, || match admin.command(&["PUBSUB", "NUMSUB", &channel]).list()[1].int() {
        2 => Ok(()),
        listeners => Err(listeners),
    });
    first.stop().expect("released");
    assert!(second.wait_for_leadership(CAP).expect("notified").token() > term.token());
    second.stop().expect("released");
}

#[test]
fn a_lease_is_renewed_over_tls_on_one_connection_that_rests_in_between() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = TlsServer::start(&authority, &["--tls-protocols", version]);
        let elector = tls_builder(&server.url(), trusting(&authority), &unique_group("rests"));
        let elector = elector.ttl(LONG).start().expect("good options");
        let (term, mut admin) = (leads(&elector), server.server.admin());
        // The ids of the elector's connections, except for its subscription.
        let connections = || {
            let list = server.server.command(&["CLIENT", "LIST", "TYPE", "normal"]);
            let ours = list.text().lines().filter(|line| line.contains(" name=taskrunner "));
            Vec::from_iter(ours.filter_map(|line| line.split(' ').next().map(str::to_owned)))
        };
        expect_listeners(&mut admin, elector.key(), 1);
        let before = connections();
        assert_eq!(before.len(), 1, "{version}: it keeps a connection");
        renews_now(&mut admin, &elector);
        expect_listeners(&mut admin, elector.key(), 1);
        assert_eq!(connections(), before, "{version}: the renewal made a connection");
        assert!(term.is_valid());
    }
}

#[test]
#[cfg(target_os = "linux")]
fn electors_over_tls_that_come_and_go_leave_no_thread_and_no_descriptor() {
    if !is_here() {
        return;
    }
    in_own_process(|| {
        let authority = Authority::new();
        let server = TlsServer::start(&authority, &[]);
        let plain = Server::start();
        let group = unique_group("come-and-go");
        let counts = || (thread_names(process::id()).len(), fd_count(process::id()));
        let cycle = |tls: &Tls| {
            let elector = tls_builder(&server.url(), tls.clone(), &group).start().expect("good options");
            elector.wait_for_leadership(CAP).expect("leads");
            elector.stop().expect("released");
            // Also an elector whose handshake fails, and one whose handshake is interrupted.
            let refused = tls_builder(&server.url(), Tls::default(), &group).start().expect("good options");
            refused.on_error().recv_timeout(CAP).expect("it is not trusted");
            drop(refused);
            let url = plain.url().replace("redis://", "rediss://");
            drop(
                patient(tls_builder(&url, tls.clone(), &group)).ttl(200 * MS).start().expect("good options"),
            );
        };
        let tls = trusting(&authority);
        (0..rounds(10, 1)).for_each(|_| cycle(&tls));
        expect_no_threads_of_ours();
        let before = counts();
        (0..rounds(50, 2)).for_each(|_| cycle(&tls));
        eventually(CAP, || if counts() == before { Ok(()) } else { Err((counts(), before)) });
    });
}

#[test]
fn what_the_system_trusts_is_read_within_the_time_of_a_dial_and_used_once_it_is_read() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let server = TlsServer::start(&authority, &[]);
    // Reading it blocks until somebody writes.
    let directory = tempfile::tempdir().expect("a directory");
    let pipe = directory.path().join("authorities.pem");
    assert!(run(process::Command::new("mkfifo").arg(&pipe)).status.success());
    let mut command = process::Command::new(env!("CARGO_BIN_EXE_taskrunner"));
    command.args(["campaign", "--format", "json", "--ttl", "2s", "--group", &unique_group("authorities")]);
    command.args(["--redis", &server.url()]).env("SSL_CERT_FILE", &pipe).env_remove("SSL_CERT_DIR");
    let mut campaign = Campaign::spawn(command);
    for _ in 0..2 {
        let is_late = |message: &str| {
            message.contains("reading the certificate authorities") && message.contains("took longer")
        };
        campaign.wait_for_after(
            campaign.mark(),
            |line| line.is("error") && is_late(line.text("message")),
            CAP,
        );
    }
    std::fs::write(&pipe, authority.pem()).expect("it is read");
    campaign.wait_event(0, "promoted", CAP);
    campaign.terminate();
    assert!(campaign.wait_exit(CAP).success());
}
