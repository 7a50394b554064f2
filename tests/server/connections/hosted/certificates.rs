//! What pinning, opting out and redirects accept, and what they still refuse.

use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use harness::electors::side_by_side;
use harness::tls::{Authority, ONLY_TLS, TlsServer, Validity, is_here, self_signed, version_1};
use harness::warnings::warnings;
use harness::{CAP, eventually, in_own_process};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection};
use taskrunner::election::{Tls, inspect};

use super::{cluster, elects, open, refuses, trusting};
use crate::connections::topologies::group_at;

#[test]
fn a_pin_accepts_exactly_that_certificate_and_only_while_it_is_valid() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let issued = |validity| authority.sign(&["elsewhere.test"], validity);
    for make in [&self_signed as &dyn Fn(Validity) -> (String, String), &issued] {
        let identity = make(Validity::Now);
        let server = TlsServer::presenting(&identity, &[]);
        _ = elects(open(&server.url()).with_tls(trusting(&identity.0)));
        // Anybody can append the pinned certificate to a chain.
        let (other, key) = make(Validity::Now);
        let server = TlsServer::presenting(&(other + &identity.0, key), &[]);
        refuses(open(&server.url()).with_tls(trusting(&identity.0)), "g", &["--tls-ca", "Tls::with_ca"]);
        for (validity, part) in [(Validity::Past, "expired"), (Validity::Future, "not valid yet")] {
            let identity = make(validity);
            let server = TlsServer::presenting(&identity, &[]);
            refuses(open(&server.url()).with_tls(trusting(&identity.0)), "g", &[part]);
        }
    }
}

#[test]
fn an_opt_out_warns_once_affects_no_other_store_and_yields_to_trusted_certificates() {
    if !is_here() {
        return;
    }
    in_own_process(|| {
        let log = warnings();
        let count = |part: &str| log.lock().expect("no panic").iter().filter(|it| it.contains(part)).count();
        let authority = Authority::new();
        let server = TlsServer::start(&authority, &["--tls-auth-clients", "yes"]);
        let (certificate, key) = authority.sign(&["client"], Validity::Now);
        let shared = Tls::default().with_client_certificate(certificate, key).expect("they match");
        let insecure = open(&format!("{}&ssl_cert_reqs=none", server.url())).with_tls(shared.clone());
        _ = elects(insecure.clone());
        _ = elects(insecure.clone());
        refuses(open(&server.url()).with_tls(shared), "g", &["Tls::with_ca"]);
        refuses(insecure.with_tls(trusting(Authority::new().pem())), "g", &["UnknownIssuer"]);
        assert_eq!((count("verification is off for 127.0.0.1"), count("although the URL opts out")), (1, 1));
    });
}

#[test]
fn a_server_without_its_certificates_key_is_refused_even_if_pinned_or_unverified() {
    #[allow(deprecated, reason = "the library uses this provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = PrivateKeyDer::from_pem_slice(self_signed(Validity::Now).1.as_bytes()).expect("a key");
    let wrong_key = provider.key_provider.load_private_key(key).expect("a supported key");
    let (current, old) = (self_signed(Validity::Now).0, version_1().0);
    for version in rustls::ALL_VERSIONS {
        for (pem, fragment, tls) in [
            (&current, "", trusting(&current)),
            (&current, "#insecure", Tls::default()),
            (&old, "#insecure", Tls::default()),
        ] {
            let chain = vec![CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate")];
            let identity = SingleCertAndKey::from(CertifiedKey::new(chain, Arc::clone(&wrong_key)));
            let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(&[version])
                .expect("a supported version")
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(identity));
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let url = format!("rediss://{}{fragment}", listener.local_addr().expect("it is bound"));
            let server = thread::spawn(move || {
                let mut socket = listener.accept()?.0;
                socket.set_read_timeout(Some(CAP))?;
                ServerConnection::new(Arc::new(config))
                    .expect("a good configuration")
                    .complete_io(&mut socket)
            });
            let error = inspect(&open(&url).with_tls(tls), "g").expect_err("the key is wrong");
            assert!(error.to_string().contains("BadSignature"), "{version:?} {fragment}: {error}");
            server.join().expect("no panic").expect_err("the handshake is not completed");
        }
    }
}

#[test]
fn a_version_1_certificate_needs_the_opt_out_and_the_error_says_how_to_replace_it() {
    if !is_here() {
        return;
    }
    let identity = version_1();
    for version in ["TLSv1.2", "TLSv1.3"] {
        let server = TlsServer::presenting(&identity, &["--tls-protocols", version]);
        refuses(open(&server.url()).with_tls(trusting(&identity.0)), "g", &["version 3", "-extfile"]);
        _ = elects(format!("{}#insecure", server.url()));
    }
    let error = Tls::default().with_client_certificate(identity.0, identity.1).expect_err("too old");
    assert!(error.to_string().contains("must be version 3"), "{error}");
}

#[test]
fn a_redirect_to_an_ip_address_needs_a_certificate_for_that_address_or_the_urls_host() {
    if !is_here() {
        return;
    }
    side_by_side([("seed.test", true), ("127.0.0.1", true), ("other.test", false)], |(name, is_accepted)| {
        let authority = Authority::new();
        let [seed, _node] = cluster(&authority, ["seed.test", name]);
        let store = open(&format!("rediss-cluster://seed.test:{}?ephemeral=true", seed.tls_port))
            .with_tls(trusting(authority.pem()));
        let group = group_at(&seed.server, 1).0;
        match is_accepted {
            true => assert!(eventually(CAP, || inspect(&store, &group)).leader.is_none()),
            false => refuses(store, &group, &["other.test", "as its certificate does"]),
        }
    });
}

#[test]
fn a_primary_may_use_its_sentinels_name_only_if_it_is_announced_by_ip_address() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let primary = TlsServer::named(&authority, &["sentinel.test"], Validity::Now, &ONLY_TLS);
    let lines = format!(
        "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\n\
         sentinel monitor by-ip 127.0.0.1 {0} 2\nsentinel monitor by-name localhost {0} 2\n",
        primary.tls_port
    );
    let sentinel = TlsServer::sentinel(&authority, &lines);
    let store = |name: &str| {
        let url = format!("rediss-sentinel://sentinel.test:{}/{name}?ephemeral=true", sentinel.tls_port);
        open(&url).with_tls(trusting(authority.pem()))
    };
    _ = elects(store("by-ip"));
    refuses(store("by-name"), "g", &["localhost", "as its certificate does"]);
}

#[test]
fn pem_files_lose_nothing_to_editors_and_shells() {
    if !is_here() {
        return;
    }
    let (authority, other) = (Authority::new(), Authority::new().pem());
    let server = TlsServer::start(&authority, &["--tls-auth-clients", "yes"]);
    let (certificate, key) = authority.sign(&["client"], Validity::Now);
    let variants: [fn(&str) -> Vec<u8>; 8] = [
        |pem| format!("\u{feff}{pem}").into(),
        |pem| pem.replace('\n', " \r\n").into(),
        |pem| pem.replace('\n', "\r").into(),
        |pem| format!("  {}", pem.replace('\n', "\n  ")).into(),
        |pem| pem.trim_end().into(),
        |pem| format!("\"{}\"\n", pem.trim_end()).into(),
        |pem| format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |pem| format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for saved in variants {
        for bundle in [[&authority.pem(), &other], [&other, &authority.pem()]] {
            let tls = trusting(bundle.map(|pem| saved(pem)).concat());
            let tls = tls.with_client_certificate(saved(&certificate), saved(&key)).expect("they match");
            _ = elects(open(&server.url()).with_tls(tls));
        }
    }
}
