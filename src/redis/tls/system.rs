//! The certificate authorities that the system trusts.

use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs};

use rustls::RootCertStore;

use super::files::check_complete;
use super::renewal::LastGood;
use crate::clock::Instant;
use crate::panics::locked;

/// How long one reading serves new connections. It takes hundreds of files, which is too much for each of them.
const MAX_AGE: Duration = Duration::from_secs(5);

pub(super) struct SystemAuthorities {
    reading: LastGood<Reading>,
    read_at: Mutex<Instant>,
}

#[derive(Clone)]
struct Reading {
    roots: Arc<RootCertStore>,
    /// Some systems always have a few, such as a file that only root may read.
    errors: Vec<String>,
}

impl SystemAuthorities {
    /// Reads them. That takes as long as the system's files do.
    pub(super) fn new() -> Result<Self, String> {
        Ok(Self { reading: LastGood::new(read()?), read_at: Mutex::new(Instant::now()) })
    }

    pub(super) fn roots(&self) -> Arc<RootCertStore> {
        self.reading.get().roots
    }

    pub(super) fn is_outdated(&self) -> bool {
        Instant::now() >= *locked(&self.read_at) + MAX_AGE
    }

    /// Reads them again if the last reading is outdated.
    pub(super) fn renew(&self) {
        if !self.is_outdated() {
            return;
        }
        let file = env::var_os("SSL_CERT_FILE").map(PathBuf::from);
        let is_pipe = |path| fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
        if file.as_ref().is_some_and(is_pipe) {
            // It can be read only once.
            return;
        }

        let old = self.reading.get();
        let renewed = read().and_then(|new| {
            if let Some(error) = new.errors.iter().find(|error| !old.errors.contains(error))
                && new.roots.len() < old.roots.len()
            {
                return Err(format!("some of them can no longer be read: {error}"));
            }
            if let Some(file) = &file {
                check_complete(file, old.roots.len(), new.roots.len())?;
            }
            Ok((new.roots.roots != old.roots.roots).then_some(new))
        });
        self.reading.update("the certificate authorities of this system", renewed);
        *locked(&self.read_at) = Instant::now();
    }
}

fn read() -> Result<Reading, String> {
    let found = rustls_native_certs::load_native_certs();
    let errors = Vec::from_iter(found.errors.iter().map(ToString::to_string));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);

    if roots.is_empty() {
        let errors = errors.iter().map(|error| format!(": {error}")).collect::<String>();
        return Err(format!(
            "this system has no certificate authorities (install them, or pass one to --tls-ca or Tls::with_ca){errors}"
        ));
    }
    Ok(Reading { roots: Arc::new(roots), errors })
}
