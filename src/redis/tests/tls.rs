//! A stream over TLS, with a server that does what a test tells it to.

use rcgen::{CertificateParams, KeyPair};
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::*;
use crate::redis::Pem;
use crate::redis::error::Misconfigured;
use crate::redis::wire::stream::{Socket, Stream};

const PONG: &[u8] = b"+PONG\r\n";

type Served = StreamOwned<ServerConnection, TcpStream>;

/// A connection over TLS, and the thread of its server, which has done its handshake.
fn connect<T: Send + 'static>(serve: impl FnOnce(Served) -> T + Send + 'static) -> (Stream, JoinHandle<T>) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a good name");
    let certificate = params.self_signed(&key).expect("a certificate");
    #[allow(deprecated, reason = "the library uses this provider")]
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has them")
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).expect("a key"),
        )
        .expect("they belong together");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let server = thread::spawn(move || {
        let mut stream = listener.accept().expect("a client").0;
        stream.set_read_timeout(Some(CAP)).expect("a timeout");
        stream.set_nodelay(true).expect("an option");
        let mut connection = ServerConnection::new(Arc::new(config)).expect("a good configuration");
        while connection.is_handshaking() {
            connection.complete_io(&mut stream).expect("a handshake");
        }
        serve(StreamOwned::new(connection, stream))
    });
    let tls =
        TlsSettings::default().with_ca(Pem::Text(certificate.pem().into())).expect("a good certificate");
    let socket = Socket::connect_tcp(address, &deadline(LONG)).expect("it listens");
    let verification = wire::tls::Verification::On { url_hosts: Vec::new() };
    (
        Stream::with_tls(tls.connect(socket, "127.0.0.1", &verification).expect("a handshake"), 64 << 10),
        server,
    )
}

fn deadline(time: Duration) -> Deadline {
    Deadline::new(Instant::now() + time, &Waker::default())
}

fn receive(stream: &mut Stream) -> io::Result<Value> {
    stream.receive_any(&deadline(LONG))
}

fn is_idle(stream: &mut Stream) -> bool {
    stream.is_idle(&deadline(LONG))
}

/// Waits until the server's bytes have come, whatever they are.
fn wait_for_bytes(stream: &mut Stream, from: &Receiver<()>) -> bool {
    from.recv_timeout(CAP).expect("the server has sent them");
    // What was sent over the loopback is there, but another thread may have to carry it.
    let until = Instant::now() + Duration::from_millis(200);
    while Instant::now() < until && is_idle(stream) {
        thread::yield_now();
    }
    is_idle(stream)
}

#[test]
fn a_connection_is_quiet_among_tickets_and_not_after_a_reply_that_nobody_asked_for_or_a_close() {
    for says_farewell in [None, Some(false), Some(true)] {
        let (told, sent) = unbounded();
        let (go, may_go) = unbounded::<()>();
        let (mut client, server) = connect(move |mut stream: Served| {
            // The tickets of TLS 1.3 went out with the handshake.
            stream.flush().expect("the client reads");
            told.send(()).expect("the test waits");
            may_go.recv_timeout(CAP).expect("the test goes on");
            match says_farewell {
                None => stream.write_all(PONG).expect("the client is there"),
                Some(says) => {
                    if says {
                        stream.conn.send_close_notify();
                        stream.flush().expect("the client is there");
                    }
                    stream.sock.shutdown(std::net::Shutdown::Write).expect("a connection");
                }
            }
            told.send(()).expect("the test waits");
            stream
        });
        assert!(wait_for_bytes(&mut client, &sent), "tickets are no reply");
        go.send(()).expect("the server waits");
        sent.recv_timeout(CAP).expect("it is sent");
        let from = Instant::now();
        while is_idle(&mut client) {
            assert!(from + CAP > Instant::now(), "{says_farewell:?} is not noticed");
        }
        drop(server.join().expect("no panic"));
    }
}

#[test]
fn a_reply_that_comes_byte_by_byte_or_together_with_the_farewell_is_read() {
    let (mut client, server) = connect(|mut stream: Served| {
        let mut sealed = Vec::new();
        stream.conn.writer().write_all(PONG).expect("there is room");
        stream.conn.writer().write_all(PONG).expect("there is room");
        stream.conn.write_tls(&mut sealed).expect("a vector takes all");
        for byte in sealed {
            stream.sock.write_all(&[byte]).expect("the client reads");
        }
        stream.conn.writer().write_all(PONG).expect("there is room");
        stream.conn.send_close_notify();
        stream.conn.write_tls(&mut stream.sock).expect("the client reads");
        stream
    });
    for _ in 0..3 {
        assert!(matches!(receive(&mut client), Ok(Value::SimpleString(text)) if text == "PONG"));
    }
    let end = receive(&mut client).expect_err("the server has said goodbye");
    assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof, "the socket is still open");
    drop(server.join().expect("no panic"));
}

/// What is reported as not sent must not have arrived, however the connection ended.
#[test]
fn what_may_have_been_sent_is_never_told_as_less_than_what_the_server_could_read() {
    let (give_up, given_up) = unbounded::<()>();
    let (mut client, server) = connect(move |mut stream: Served| {
        // Nothing is read until the client has given up.
        given_up.recv().expect_err("nothing is sent");
        let mut read = 0;
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(count @ 1..) = stream.read(&mut buffer) {
            read += count;
        }
        read
    });
    let batch = vec![b'x'; 64 << 20];
    let (sent, error) = client.send(&batch, &deadline(SHORT)).expect_err("it is too much");
    assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{error}");
    drop((client, give_up));
    let arrived = server.join().expect("no panic");
    assert!(0 < arrived && arrived <= sent, "{arrived} arrived, {sent} were told");
}

#[test]
fn a_connection_that_is_cut_before_anything_was_sent_says_so() {
    let (mut client, server) = connect(|stream: Served| drop(stream));
    server.join().expect("no panic");
    // The first write may be taken by a kernel that has not heard of the end yet, and the second is not.
    let sent = loop {
        if let Err((sent, error)) = client.send(b"x", &deadline(LONG)) {
            assert_ne!(error.kind(), io::ErrorKind::TimedOut);
            break sent;
        }
    };
    assert_eq!(sent, 0);
}

/// Bytes that are no record of TLS any more.
#[test]
fn what_is_no_record_ends_a_connection() {
    let (mut client, server) = connect(|mut stream: Served| {
        stream.sock.write_all(b"+PONG\r\n").expect("the client is there");
        stream
    });
    let error = receive(&mut client).expect_err("no record");
    assert!(error.kind() == io::ErrorKind::InvalidData && !Misconfigured::is(&error), "{error}");
    drop(server.join().expect("no panic"));
}
