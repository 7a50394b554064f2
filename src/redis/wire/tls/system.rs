//! The certificate authorities that the system trusts.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, io, mem};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::files::can_be_read_again;
use super::renewal::LastGood;
use crate::base::{Instant, locked, read_limited};

/// How long one reading serves new connections. It takes hundreds of files, which is too much for each of them.
const MAX_AGE: Duration = Duration::from_secs(5);

pub(super) struct SystemAuthorities {
    /// Those of the last two readings. One reading may have met a half-written file, so it removes nothing by itself.
    trusted: LastGood<Arc<RootCertStore>>,
    last_reading: Mutex<RootCertStore>,
    read_at: Mutex<Instant>,
    location: Location,
}

/// The variables that say where the authorities are.
#[derive(PartialEq)]
struct Location {
    file: Option<OsString>,
    directories: Option<OsString>,
}

impl SystemAuthorities {
    /// Reads them. That takes as long as the system's files do.
    pub(super) fn new() -> Result<Self, String> {
        let location = Location::current();
        let roots = read()?;
        Ok(Self {
            trusted: LastGood::new(Arc::new(roots.clone())),
            last_reading: Mutex::new(roots),
            read_at: Mutex::new(Instant::now()),
            location,
        })
    }

    pub(super) fn roots(&self) -> Arc<RootCertStore> {
        self.trusted.get()
    }

    pub(super) fn is_outdated(&self) -> bool {
        Instant::now() >= *locked(&self.read_at) + MAX_AGE
    }

    /// Reads them again if the last reading is outdated.
    pub(super) fn renew(&self) {
        if !self.is_outdated() {
            return;
        }
        if self.location.can_be_read_again() {
            let renewed = read().map(|reading| self.add_reading(reading));
            self.trusted.update("the certificate authorities of this system", renewed);
        }
        *locked(&self.read_at) = Instant::now();
    }

    /// Returns what to trust from now on, if that has changed.
    fn add_reading(&self, reading: RootCertStore) -> Option<Arc<RootCertStore>> {
        let mut trusted = reading.clone();
        let previous = mem::replace(&mut *locked(&self.last_reading), reading);
        for root in previous.roots {
            if !trusted.roots.contains(&root) {
                trusted.roots.push(root);
            }
        }
        (trusted.roots != self.trusted.get().roots).then(|| Arc::new(trusted))
    }
}

impl Location {
    fn current() -> Self {
        Self { file: env::var_os("SSL_CERT_FILE"), directories: env::var_os("SSL_CERT_DIR") }
    }

    /// False for a pipe, and once the program has changed the variables: we would then trust others than it has named.
    fn can_be_read_again(&self) -> bool {
        *self == Self::current() && self.file.as_ref().is_none_or(|file| can_be_read_again(Path::new(file)))
    }
}

fn read() -> Result<RootCertStore, String> {
    let Location { file, directories } = Location::current();
    let mut roots = RootCertStore::empty();
    let mut errors = String::new();

    let sources = match file.as_ref().map(Path::new) {
        None => vec![rustls_native_certs::load_native_certs()],
        // That crate would read the file without a limit.
        Some(file) => {
            if let Err(error) = add_file(file, &mut roots) {
                errors += &format!(": cannot read {} (SSL_CERT_FILE): {error}", file.display());
            }
            let load =
                |directory: PathBuf| rustls_native_certs::load_certs_from_paths(None, Some(&directory));
            directories.iter().flat_map(env::split_paths).map(load).collect()
        }
    };
    for found in sources {
        roots.add_parsable_certificates(found.certs);
        errors.extend(found.errors.iter().map(|error| format!(": {error}")));
    }

    if roots.is_empty() {
        return Err(format!(
            "this system has no certificate authorities (install them, or pass one to --tls-ca or Tls::with_ca){errors}"
        ));
    }
    Ok(roots)
}

/// Adds the valid certificates, even if it fails because of another.
fn add_file(file: &Path, roots: &mut RootCertStore) -> io::Result<()> {
    let text = read_limited(file)?;
    let (valid, invalid): (Vec<_>, Vec<_>) =
        CertificateDer::pem_reader_iter(&text[..]).partition(Result::is_ok);
    roots.add_parsable_certificates(valid.into_iter().flatten());
    if invalid.is_empty() { Ok(()) } else { Err(io::Error::other("it is not valid PEM")) }
}
