//! Decides whether a server's certificate is accepted.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Verifies one connection. Whatever it trusts, the server must prove that it has its certificate's private key.
#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Trust,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
pub(super) enum Trust {
    /// The user opted out of verification.
    Any,
    Only {
        roots: Arc<RootCertStore>,
        /// Accepted under any name, from a server that presents exactly one of these.
        pinned: Vec<CertificateDer<'static>>,
        /// Accepted in place of the name that was dialed.
        other_names: Vec<ServerName<'static>>,
    },
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Trust::Only { roots, pinned, other_names } = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(certificate)?;
        if pinned.contains(certificate) {
            check_dates(&parsed, now)?;
        } else {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            if !other_names.iter().any(|name| verify_server_name(&parsed, name).is_ok()) {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match verify_tls12_signature(message, certificate, signature, &self.algorithms) {
            Err(error) if is_version_1(&error) => self.verify_by_key(message, certificate, signature),
            result => result,
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match verify_tls13_signature(message, certificate, signature, &self.algorithms) {
            Err(error) if is_version_1(&error) => self.verify_by_key(message, certificate, signature),
            result => result,
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Verifier {
    /// Checks a signature against an X.509 version 1 certificate, which only [`Trust::Any`] lets through.
    ///
    /// rustls reads these only as trust anchors.
    fn verify_by_key(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let mut store = RootCertStore::empty();
        store.add(certificate.clone())?;
        let key = &store.roots.first().ok_or(CertificateError::BadEncoding)?.subject_public_key_info;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let is_valid = schemes.flat_map(|(_, algorithms)| *algorithms).any(|algorithm| {
            key_bits(key, &algorithm.public_key_alg_id())
                .is_some_and(|key| algorithm.verify_signature(key, message, signature.signature()).is_ok())
        });
        is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
    }
}

/// Named at each use: the process may have no default, or another library's.
#[allow(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but another provider would change what users need to build"
)]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The key in a trust anchor's DER, if it is for this algorithm: a SEQUENCE with the algorithm, then a BIT STRING.
fn key_bits<'a>(der: &'a [u8], algorithm: &[u8]) -> Option<&'a [u8]> {
    match der.strip_prefix(&[0x30, u8::try_from(algorithm.len()).ok()?])?.strip_prefix(algorithm)? {
        // The tag, a length of one to three bytes, and the count of unused bits.
        [0x03, 0..=0x7f, 0, key @ ..] | [0x03, 0x81, _, 0, key @ ..] | [0x03, 0x82, _, _, 0, key @ ..] => {
            Some(key)
        }
        _ => None,
    }
}

/// rustls checks dates only as the first step of building a chain, so a failure of a later step means that they are valid.
fn check_dates(certificate: &ParsedCertificate<'_>, now: UnixTime) -> Result<(), Error> {
    match verify_server_cert_signed_by_trust_anchor(certificate, &RootCertStore::empty(), &[], now, &[]) {
        Err(error) if error == CertificateError::UnknownIssuer.into() || is_authority(&error) => Ok(()),
        result => result,
    }
}

/// Whether the certificate is marked as a CA's, as `openssl req -x509` marks all.
pub(super) fn is_authority(error: &Error) -> bool {
    is_named(error, "CaUsedAsEndEntity")
}

/// Whether the certificate is older than X.509 version 3.
pub(super) fn is_version_1(error: &Error) -> bool {
    is_named(error, "UnsupportedCertVersion")
}

/// rustls does not export the type of these errors. If a name changes, the certificate is refused.
fn is_named(error: &Error, name: &str) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other)) if format!("{:?}", other.0) == name)
}
