//! Certificates and keys that the user has supplied, as text or as files that may be renewed.

use std::fs;
use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use super::advice::explain_own;
use super::pem::{self, AUTHORITY, CERTIFICATE, KEY, unusable};
use super::renewal::LastGood;
use super::verifier::provider;

/// How long a file that has lost certificates must be unchanged before it is used. Only time tells a file that is written up to
/// the end of one certificate from a file that is meant to be shorter.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Where PEM text comes from.
pub(crate) enum Pem {
    Text(Vec<u8>),
    File(PathBuf),
}

/// The trusted certificates of one text or file.
pub(super) struct Authorities {
    source: Pem,
    certificates: LastGood<Vec<CertificateDer<'static>>>,
}

/// The client certificate with its chain and its key.
pub(super) struct Identity {
    chain: Pem,
    key: Pem,
    certified: LastGood<Arc<CertifiedKey>>,
}

impl Pem {
    /// A pipe, such as a shell's `<(command)`, can be read only once, so its text is kept.
    fn open(self, what: &str) -> Result<Self, String> {
        let Self::File(path) = self else { return Ok(self) };
        let opened = match path.is_file() {
            // The program may change its directory. Links are left unresolved, because a renewal may swap them.
            true => path::absolute(&path).map(Self::File),
            false => fs::read(&path).map(Self::Text),
        };
        opened.map_err(|error| unreadable(what, &path, &error))
    }

    fn read(&self, what: &str) -> Result<Vec<u8>, String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File(path) => fs::read(path).map_err(|error| unreadable(what, path, &error)),
        }
    }

    fn path(&self) -> Option<&Path> {
        match self {
            Self::Text(_) => None,
            Self::File(path) => Some(path),
        }
    }
}

impl Authorities {
    pub(super) fn new(source: Pem) -> Result<Self, String> {
        let source = source.open(AUTHORITY)?;
        let certificates = LastGood::new(read_authorities(&source)?);
        Ok(Self { source, certificates })
    }

    pub(super) fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.certificates.get()
    }

    pub(super) fn has_file(&self) -> bool {
        self.source.path().is_some()
    }

    /// Reads the file again, if there is one.
    pub(super) fn renew(&self) {
        let Some(path) = self.source.path() else { return };
        let old = self.certificates.get();

        let renewed = read_authorities(&self.source).and_then(|new| {
            check_complete(path, old.len(), new.len())?;
            Ok((new != old).then_some(new))
        });
        self.certificates.update(&format!("the trusted certificates in {}", path.display()), renewed);
    }
}

impl Identity {
    pub(super) fn new(chain: Pem, key: Pem) -> Result<Self, String> {
        let chain = chain.open(CERTIFICATE)?;
        let key = key.open(KEY)?;
        let certified = LastGood::new(read_identity(&chain, &key)?);
        Ok(Self { chain, key, certified })
    }

    pub(super) fn certified(&self) -> Arc<CertifiedKey> {
        self.certified.get()
    }

    /// A key changes only together with its certificate.
    pub(super) fn has_file(&self) -> bool {
        self.chain.path().is_some()
    }

    /// Reads the files again, if there are any.
    pub(super) fn renew(&self) {
        let Some(path) = self.chain.path() else { return };
        let old = self.certified.get();

        let renewed = read_identity(&self.chain, &self.key).and_then(|new| {
            check_complete(path, old.cert.len(), new.cert.len())?;
            Ok((new.cert != old.cert).then_some(new))
        });
        self.certified.update(&format!("the client certificate in {}", path.display()), renewed);
    }
}

/// Refuses a file that has lost certificates and may still be being written.
pub(super) fn check_complete(path: &Path, before: usize, now: usize) -> Result<(), String> {
    if now >= before {
        return Ok(());
    }
    let Ok(modified) = fs::metadata(path).and_then(|metadata| metadata.modified()) else { return Ok(()) };

    // The clock of a file server may be ahead of ours.
    let age = modified.elapsed().unwrap_or_else(|ahead| ahead.duration());
    if age >= SETTLING_TIME {
        return Ok(());
    }
    Err(format!(
        "the file has fewer certificates than before, so it counts as half-written until it has been unchanged for {SETTLING_TIME:?}"
    ))
}

fn read_authorities(source: &Pem) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates = pem::certificates(&source.read(AUTHORITY)?, AUTHORITY)?;
    let mut roots = RootCertStore::empty();
    for certificate in &certificates {
        roots.add(certificate.clone()).map_err(|error| unusable(AUTHORITY, &explain_own(&error)))?;
    }
    Ok(certificates)
}

fn read_identity(chain: &Pem, key: &Pem) -> Result<Arc<CertifiedKey>, String> {
    let chain = pem::certificates(&chain.read(CERTIFICATE)?, CERTIFICATE)?;
    let key = pem::key(&key.read(KEY)?)?;
    let certified = CertifiedKey::from_der(chain, key, &provider());
    certified.map(Arc::new).map_err(|error| unusable(CERTIFICATE, &explain_own(&error)))
}

/// Shows the path only if it is clearly one: a key may have been passed in its place.
fn unreadable(what: &str, path: &Path, error: &io::Error) -> String {
    let is_path = ["pem", "crt", "cer", "key"].iter().any(|usual| path.extension() == Some(usual.as_ref()));
    match is_path {
        true => format!("{what} cannot be read from {}: {error}", path.display()),
        false => format!("{what} cannot be read from its file: {error}"),
    }
}
