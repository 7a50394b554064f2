//! Certificates and keys that the user has supplied, as text or as files that may be renewed.

use std::fs;
use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use super::advice::explain_own;
use super::pem::{self, AUTHORITY, CERTIFICATE, KEY, unusable};
use super::renewal::LastGood;
use super::verifier::provider;
use crate::base::{Instant, locked, read_limited};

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
    shorter: ShorterFile,
}

/// The client certificate with its chain and its key.
pub(super) struct Identity {
    chain: Pem,
    key: Pem,
    certified: LastGood<Arc<CertifiedKey>>,
    shorter: ShorterFile,
}

/// The contents of a file that has lost certificates, and when they were first read.
#[derive(Default)]
struct ShorterFile(Mutex<Option<(Vec<CertificateDer<'static>>, Instant)>>);

impl Pem {
    /// A pipe, such as a shell's `<(command)`, can be read only once, so its text is kept.
    fn open(self, what: &str) -> Result<Self, String> {
        let Self::File(path) = self else { return Ok(self) };
        let opened = match path.is_file() && can_be_read_again(&path) {
            // The program may change its directory. Links are left unresolved, because a renewal may swap them.
            true => path::absolute(&path).map(Self::File),
            false => read_limited(&path).map(Self::Text),
        };
        opened.map_err(|error| unreadable(what, &path, &error))
    }

    fn read(&self, what: &str) -> Result<Vec<u8>, String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File(path) => read_limited(path).map_err(|error| unreadable(what, path, &error)),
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
        Ok(Self { source, certificates, shorter: ShorterFile::default() })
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
            self.shorter.check_complete(path, old.len(), &new, Instant::now())?;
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
        Ok(Self { chain, key, certified, shorter: ShorterFile::default() })
    }

    pub(super) fn certified(&self) -> Arc<CertifiedKey> {
        self.certified.get()
    }

    /// Only the chain's file counts, because a key changes only together with its certificate.
    pub(super) fn has_file(&self) -> bool {
        self.chain.path().is_some()
    }

    /// Reads the files again, if there are any.
    pub(super) fn renew(&self) {
        let Some(path) = self.chain.path() else { return };
        let old = self.certified.get();

        let renewed = read_identity(&self.chain, &self.key).and_then(|new| {
            self.shorter.check_complete(path, old.cert.len(), &new.cert, Instant::now())?;
            Ok((new.cert != old.cert).then_some(new))
        });
        self.certified.update(&format!("the client certificate in {}", path.display()), renewed);
    }
}

impl ShorterFile {
    /// Refuses a file that has fewer certificates than `before`, and may still be being written.
    ///
    /// Its age is not enough to go by, since a program may copy the same contents again and again.
    fn check_complete(
        &self,
        path: &Path,
        before: usize,
        contents: &[CertificateDer<'static>],
        now: Instant,
    ) -> Result<(), String> {
        let earlier = locked(&self.0).take().filter(|(earlier, _)| earlier == contents);
        if contents.len() >= before {
            return Ok(());
        }

        let first_read = earlier.map_or(now, |(_, first_read)| first_read);
        let unchanged_for = now.saturating_duration_since(first_read).max(age_of(path).unwrap_or_default());
        if unchanged_for >= SETTLING_TIME {
            return Ok(());
        }
        *locked(&self.0) = Some((contents.to_vec(), first_read));
        Err(format!(
            "the file has fewer certificates than before, so it counts as half-written until it has been unchanged for {SETTLING_TIME:?}"
        ))
    }
}

/// False for a pipe, a terminal, and the name of a descriptor, whose number may soon be another file's.
pub(super) fn can_be_read_again(path: &Path) -> bool {
    let is_descriptor = ["/dev/stdin", "/dev/fd", "/proc/self/fd"].iter().any(|name| path.starts_with(name));
    let is_special = fs::metadata(path).is_ok_and(|metadata| !metadata.is_file());
    !is_descriptor && !is_special
}

/// How long ago a file was written, if that is known.
fn age_of(path: &Path) -> Option<Duration> {
    let modified = fs::metadata(path).and_then(|metadata| metadata.modified()).ok()?;
    // The clock of a file server may be ahead of ours.
    Some(modified.elapsed().unwrap_or_else(|ahead| ahead.duration()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_contents_restart_the_settling_time() {
        let (file, start) = (ShorterFile::default(), Instant::now());
        let is_used = |bytes: &[u8], seconds| {
            let contents = Vec::from_iter(bytes.iter().map(|byte| CertificateDer::from(vec![*byte])));
            file.check_complete(Path::new(""), 2, &contents, start + Duration::from_secs(seconds)).is_ok()
        };
        assert!(!is_used(b"a", 0));
        assert!(!is_used(b"b", 10));
        assert!(is_used(b"bc", 15));
        assert!(!is_used(b"b", 20));
        assert!(!is_used(b"b", 29));
        assert!(is_used(b"b", 30));
    }
}
