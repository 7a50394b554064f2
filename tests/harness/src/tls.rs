//! Servers with TLS, and certificates for them and for their clients.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, PublicKeyData, SigningKey,
    date_time_ymd,
};
use tempfile::TempDir;

use super::server::{Server, free_port};
use super::tools::skip;
use super::{run, unique_group};

/// Whether the test server was built with TLS. If not, the test must be skipped.
pub fn is_here() -> bool {
    static HAS_TLS: LazyLock<bool> =
        LazyLock::new(|| !Server::start().command(&["CONFIG", "GET", "tls-port"]).list().is_empty());
    *HAS_TLS || skip::<()>("a server that was built with TLS").is_some()
}

/// A certificate authority.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

/// When a certificate is valid.
#[derive(Clone, Copy)]
pub enum Validity {
    Now,
    Past,
    Future,
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, unique_group("authority"));
        let key = new_key();
        let issuer = CertifiedIssuer::self_signed(params, key).expect("a certificate");
        Self { issuer, dir: tempfile::tempdir().expect("a temporary directory can be made") }
    }

    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// The authority's certificate as a file.
    pub fn file(&self) -> PathBuf {
        self.write("ca.pem", &self.pem())
    }

    /// A certificate for these names and addresses, and its key.
    pub fn sign(&self, names: &[&str], validity: Validity) -> (String, String) {
        let params = params(names, validity);
        let key = new_key();
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }

    /// Like [`sign`](Self::sign), but as files.
    pub fn sign_files(&self, names: &[&str], validity: Validity) -> (PathBuf, PathBuf) {
        let (certificate, key) = self.sign(names, validity);
        (self.write("cert.pem", &certificate), self.write("key.pem", &key))
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, text).expect("the directory is writable");
        path
    }
}

fn params(names: &[&str], validity: Validity) -> CertificateParams {
    let names = names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let mut params = CertificateParams::new(names).expect("good names");
    match validity {
        Validity::Now => {}
        Validity::Past => params.not_after = date_time_ymd(2001, 2, 3),
        Validity::Future => params.not_before = date_time_ymd(3001, 2, 3),
    }
    params
}

/// A certificate like those of `openssl req -x509`, marked as a CA's and valid for no host name, and its key.
pub fn self_signed(validity: Validity) -> (String, String) {
    let (mut params, key) = (params(&[], validity), new_key());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.self_signed(&key).expect("a certificate").pem(), key.serialize_pem())
}

/// A self-signed X.509 version 1 certificate and its key. It is encoded here because rcgen writes only version 3.
pub fn version_1() -> (String, String) {
    let der = |tag: u8, parts: &[&[u8]]| {
        let content = parts.concat();
        let header = match u16::try_from(content.len()).expect("it is short").to_be_bytes() {
            [0, low @ ..0x80] => vec![tag, low],
            [0, low] => vec![tag, 0x81, low],
            [high, low] => vec![tag, 0x82, high, low],
        };
        [header, content].concat()
    };
    let sequence = |parts: &[&[u8]]| der(0x30, parts);
    let key = new_key();
    let ecdsa_sha256 = sequence(&[b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02"]);
    let common_name = sequence(&[b"\x06\x03\x55\x04\x03", &der(0x0c, &[b"old"])]);
    let name = sequence(&[&der(0x31, &[&common_name])]);
    let dates = sequence(&[&der(0x17, &[b"200101000000Z"]), &der(0x18, &[b"30000101000000Z"])]);
    let serial = der(0x02, &[&[1]]);
    let signed = sequence(&[&serial, &ecdsa_sha256, &name, &dates, &name, &key.subject_public_key_info()]);
    let signature = der(0x03, &[&[0], &key.sign(&signed).expect("a signature")]);
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(&sequence(&[&signed, &ecdsa_sha256, &signature])).expect("it is writable");
    let base64 = run(Command::new("base64").stdin(file.reopen().expect("it exists")));
    let base64 = String::from_utf8_lossy(&base64.stdout);
    (format!("-----BEGIN CERTIFICATE-----\n{base64}-----END CERTIFICATE-----\n"), key.serialize_pem())
}

/// The arguments of a server that listens for TLS only, and uses TLS to reach other servers.
pub const ONLY_TLS: [&str; 4] = ["--port", "0", "--tls-replication", "yes"];

/// A server that also listens on a port for TLS. By default it asks for no client certificate.
pub struct TlsServer {
    pub server: Server,
    pub tls_port: u16,
}

impl TlsServer {
    /// Starts a server with a certificate of this authority for `localhost` and `127.0.0.1`.
    pub fn start(authority: &Authority, args: &[&str]) -> Self {
        Self::named(authority, &["localhost", "127.0.0.1"], Validity::Now, args)
    }

    pub fn named(authority: &Authority, names: &[&str], validity: Validity, args: &[&str]) -> Self {
        Self::by(Server::with, authority, &authority.sign(names, validity), args)
    }

    /// Starts a server with this certificate and key.
    pub fn presenting(identity: &(String, String), args: &[&str]) -> Self {
        Self::by(Server::with, &Authority::new(), identity, args)
    }

    /// Starts a sentinel with a configuration file of these lines. It listens for TLS only, and uses TLS to reach the
    /// servers.
    pub fn sentinel(authority: &Authority, lines: &str) -> Self {
        Self::sentinel_with(authority, lines, &[])
    }

    pub fn sentinel_with(authority: &Authority, lines: &str, args: &[&str]) -> Self {
        let args = [&ONLY_TLS[..], args, &["--sentinel"]].concat();
        let start = |args: &[&str]| Server::configured(lines, args);
        Self::by(start, authority, &authority.sign(&["127.0.0.1", "sentinel.test"], Validity::Now), &args)
    }

    fn by(
        start: impl FnOnce(&[&str]) -> Server,
        authority: &Authority,
        (certificate, key): &(String, String),
        args: &[&str],
    ) -> Self {
        let shown = |path: &Path| path.to_str().expect("a path of the harness").to_owned();
        let (certificate, key) = (authority.write("cert.pem", certificate), authority.write("key.pem", key));
        let (ca, certificate, key) = (shown(&authority.file()), shown(&certificate), shown(&key));
        // The caller's arguments come last, so they override these.
        let tls_port = free_port();
        let port = tls_port.to_string();
        let tls = [
            &["--tls-port", &port, "--tls-cert-file", &certificate, "--tls-key-file", &key][..],
            &["--tls-ca-cert-file", &ca, "--tls-auth-clients", "no"],
            args,
        ];
        Self { server: start(&tls.concat()), tls_port }
    }

    pub fn url(&self) -> String {
        format!("rediss://127.0.0.1:{}/?ephemeral=true", self.tls_port)
    }
}

/// With P-384, a handshake in a debug build can exceed a short call limit.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}
