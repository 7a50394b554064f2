//! TLS settings, and the handshake that applies them.

mod advice;
mod files;
mod pem;
mod renewal;
mod system;
mod verifier;

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::{Arc, OnceLock};

use advice::{explain, explain_handshake};
pub(crate) use files::Pem;
use files::{Authorities, Identity};
use renewal::Reader;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use system::SystemAuthorities;
use verifier::{Trust, Verifier, provider};

use super::stream::Socket;
use crate::base::PerProcess;
use crate::redis::deadline::Deadline;
use crate::redis::error::Misconfigured;

/// A socket whose bytes are encrypted.
pub(in crate::redis) struct TlsStream {
    stream: StreamOwned<ClientConnection, Socket>,
    /// Whether we have a client certificate. With TLS 1.3, a server refuses it only after the handshake.
    has_certificate: bool,
}

/// Whose certificates are trusted, and which one is shown. The default trusts the authorities that the system trusts.
///
/// Clones share what was read from files.
#[derive(Clone, Default)]
pub(crate) struct TlsSettings {
    /// Trusted instead of the system's, if there are any: as issuers, and as a server's own certificate.
    authorities: Vec<Arc<Authorities>>,
    client: Option<Arc<Identity>>,
    /// Read for the first connection that needs them.
    system: Arc<OnceLock<SystemAuthorities>>,
    /// Shared only by settings that have the same files.
    reader: Arc<PerProcess<Reader>>,
}

/// How one connection checks the server's certificate.
pub(in crate::redis) enum Verification<'a> {
    Off,
    /// A server that was announced by its IP address may have a certificate for one of the URL's hosts instead.
    On {
        url_hosts: Vec<&'a str>,
    },
}

impl TlsSettings {
    /// Trusts these authorities, too, and those of the system no more.
    pub(crate) fn with_ca(mut self, source: Pem) -> Result<Self, String> {
        self.authorities.push(Arc::new(Authorities::new(source)?));
        self.system = Arc::default();
        self.reader = Arc::default();
        Ok(self)
    }

    /// Shows this certificate to servers that ask for one.
    pub(crate) fn with_client_certificate(mut self, chain: Pem, key: Pem) -> Result<Self, String> {
        self.client = Some(Arc::new(Identity::new(chain, key)?));
        self.reader = Arc::default();
        Ok(self)
    }

    /// Reads the files again for a new connection. What is bad or late leaves the last good version in use.
    pub(in crate::redis) fn renew(&self, deadline: &Deadline) {
        let has_work = self.client.as_ref().is_some_and(|client| client.has_file())
            || self.authorities.iter().any(|authorities| authorities.has_file())
            || self.system.get().is_some_and(SystemAuthorities::is_outdated);
        if has_work {
            let settings = self.clone();
            self.reader.get().run(move || settings.read_again(), deadline);
        }
    }

    fn read_again(&self) {
        if let Some(client) = &self.client {
            client.renew();
        }
        for authorities in &self.authorities {
            authorities.renew();
        }
        if let Some(system) = self.system.get() {
            system.renew();
        }
    }

    /// Encrypts a connection to this host. With verification, call it once [`is_loaded`](Self::is_loaded).
    pub(in crate::redis) fn connect(
        &self,
        mut socket: Socket,
        host: &str,
        verification: &Verification<'_>,
    ) -> io::Result<TlsStream> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| Misconfigured::error(format!("{host:?} cannot be the name in a certificate")))?;
        let trust = match verification {
            Verification::Off => Trust::Any,
            Verification::On { url_hosts } => {
                let is_announced_ip = matches!(name, ServerName::IpAddress(_)) && !url_hosts.contains(&host);
                let hosts = if is_announced_ip { &url_hosts[..] } else { &[] };
                let pinned = Vec::from_iter(self.authorities.iter().flat_map(|it| it.certificates()));
                Trust::Only {
                    roots: self.roots(&pinned).map_err(Misconfigured::error)?,
                    pinned,
                    other_names: hosts.iter().filter_map(|&host| host.to_owned().try_into().ok()).collect(),
                }
            }
        };
        let mut connection = ClientConnection::new(self.config(trust), name).map_err(io::Error::other)?;
        let has_certificate = self.client.is_some();
        while connection.is_handshaking() {
            connection.complete_io(&mut socket).map_err(|error| explain_handshake(error, has_certificate))?;
        }
        Ok(TlsStream { stream: StreamOwned::new(connection, socket), has_certificate })
    }

    /// Whether the user has named the certificates to trust.
    pub(in crate::redis) fn has_authorities(&self) -> bool {
        !self.authorities.is_empty()
    }

    /// Whether the trusted authorities are known, so that connecting can do without reading files.
    pub(in crate::redis) fn is_loaded(&self) -> bool {
        self.has_authorities() || self.system.get().is_some()
    }

    /// Reads the authorities that the system trusts. That takes as long as its files do.
    pub(in crate::redis) fn load(&self) -> Result<(), String> {
        self.system().map(drop)
    }

    /// Not cached: stores with different URLs may share these settings, and must not share an opt-out.
    fn config(&self, trust: Trust) -> Arc<ClientConfig> {
        let provider = provider();
        let verifier = Verifier { trust, algorithms: provider.signature_verification_algorithms };
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has both versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.client {
            Some(client) => {
                let certified = Arc::unwrap_or_clone(client.certified());
                config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
            None => config.with_no_client_auth(),
        };
        // Connections are long-lived, so resuming would save little. It would also skip the certificates of both sides,
        // and so hide their renewal.
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }

    /// The issuers to trust: the certificates that the user has named, or else the system's.
    fn roots(&self, named: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, String> {
        if !self.has_authorities() {
            return Ok(self.system()?.roots());
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(named.iter().cloned());
        Ok(Arc::new(roots))
    }

    fn system(&self) -> Result<&SystemAuthorities, String> {
        if let Some(system) = self.system.get() {
            return Ok(system);
        }
        let system = SystemAuthorities::new()?;
        Ok(self.system.get_or_init(|| system))
    }
}

impl TlsStream {
    pub(in crate::redis) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent = self.stream.write_all(bytes).and_then(|()| self.stream.flush());
        sent.map_err(|error| explain(error, self.has_certificate))
    }

    pub(in crate::redis) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).map_err(|error| explain(error, self.has_certificate))
    }

    pub(in crate::redis) fn socket(&mut self) -> &mut Socket {
        &mut self.stream.sock
    }
}

/// Without what it holds: of a key nothing is shown.
impl fmt::Debug for TlsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("authorities", &self.authorities.iter().map(|it| it.certificates().len()).sum::<usize>())
            .field("client_certificate", &self.client.is_some())
            .finish_non_exhaustive()
    }
}
