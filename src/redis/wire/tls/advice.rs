//! Explains TLS errors in the user's terms.

use std::io;

use rustls::{AlertDescription, CertificateError};

use super::verifier::{is_authority, is_version_1};
use crate::base::os;
use crate::redis::error::Misconfigured;

const NEEDS_VERSION_3: &str = "it is X.509 version 1 and must be version 3; sign it again with an extension, as in \
    `openssl x509 -req ... -extfile <(echo subjectAltName=DNS:HOST)`";

const UNTRUSTED: &str = "no trusted certificate authority has signed the server's certificate: pass the authority's \
    certificate, or the server's own, to --tls-ca or Tls::with_ca";

const ROOT_NOT_INSTALLED: &str = "no trusted certificate authority has signed the server's certificate, and Windows may \
    not have installed even a public one yet: pass the authority's certificate, or the server's own, to Tls::with_ca, or \
    install the authority's with `certutil -addstore Root FILE`";

const CERTIFICATE_MISSING: &str = "the server wants a client certificate that it trusts: pass one to --tls-cert and \
    --tls-key, or Tls::with_client_certificate_files";

const CERTIFICATE_REFUSED: &str = "the server refused the client certificate: it must be valid now, meant for clients, \
    and signed by an authority that the server trusts, with any intermediate certificates after it";

/// What is wrong with a certificate or key that the user supplied.
pub(super) fn explain_own(error: &rustls::Error) -> String {
    match error {
        error if is_version_1(error) => NEEDS_VERSION_3.to_owned(),
        rustls::Error::InconsistentKeys(_) => {
            "the key does not belong to the first certificate in the file".to_owned()
        }
        rustls::Error::InvalidCertificate(CertificateError::BadEncoding) => {
            "it is damaged or incomplete".to_owned()
        }
        error => error.to_string(),
    }
}

/// Says what to do if somebody who does not speak TLS answered the handshake, else the same as [`explain`].
pub(super) fn explain_handshake(error: io::Error, has_certificate: bool) -> io::Error {
    match cause(&error) {
        Some(cause @ rustls::Error::InvalidMessage(_)) => Misconfigured::error(format!(
            "{cause}; the server does not speak TLS on this port: name its port for TLS, or begin the URL with redis://"
        )),
        _ => explain(error, has_certificate),
    }
}

/// Adds what to do to an error that does not pass by itself. `has_certificate` says whether we have a client certificate.
pub(super) fn explain(error: io::Error, has_certificate: bool) -> io::Error {
    let Some(cause) = cause(&error) else { return error };
    let advice = match cause {
        cause if is_version_1(cause) => {
            return Misconfigured::error(format!(
                "the server's certificate cannot be verified: {NEEDS_VERSION_3}"
            ));
        }
        cause if is_authority(cause) => {
            return Misconfigured::error(
                "the server's certificate is self-signed or a CA's own: pin it by passing it to --tls-ca or Tls::with_ca",
            );
        }
        rustls::Error::InvalidCertificate(bad) => explain_certificate(bad),
        rustls::Error::AlertReceived(alert) => match explain_alert(*alert, has_certificate) {
            Some(advice) => advice,
            None => return error,
        },
        rustls::Error::PeerIncompatible(_) => "the server must speak TLS 1.2 or 1.3",
        _ => return error,
    };
    Misconfigured::error(format!("{cause}; {advice}"))
}

fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn explain_certificate(bad: &CertificateError) -> &'static str {
    match bad {
        CertificateError::UnknownIssuer if os::INSTALLS_ROOTS_ON_DEMAND => ROOT_NOT_INSTALLED,
        CertificateError::UnknownIssuer => UNTRUSTED,
        CertificateError::BadSignature => {
            "the server's keys do not match the certificates; if one was reissued, pass the new one to --tls-ca or Tls::with_ca"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the URL must name the server as its certificate does in subjectAltName (the common name does not count); \
             or pin the server's own certificate with --tls-ca or Tls::with_ca"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "renew the server's certificate, or set this machine's clock right"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "wait until the server's certificate is valid, or set this machine's clock right"
        }
        _ => "the server needs another certificate",
    }
}

/// What to do about an alert of the server; `None` if it may pass by itself.
fn explain_alert(alert: AlertDescription, has_certificate: bool) -> Option<&'static str> {
    use AlertDescription as Alert;
    match alert {
        Alert::CertificateExpired if has_certificate => Some(
            "the client certificate or one of its issuers has expired: renew it, or check the server's clock",
        ),
        Alert::CertificateRequired
        | Alert::NoCertificate
        | Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateRevoked
        | Alert::CertificateExpired
        | Alert::CertificateUnknown
        | Alert::UnknownCA
        | Alert::AccessDenied
        | Alert::DecryptError => {
            Some(if has_certificate { CERTIFICATE_REFUSED } else { CERTIFICATE_MISSING })
        }
        // A server of TLS 1.2 says no more than this, also where it misses a certificate.
        Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::InsufficientSecurity if has_certificate => {
            Some(
                "the server has no version or cipher in common with TLS 1.2 and 1.3 as spoken here, or refused the client certificate",
            )
        }
        Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::InsufficientSecurity => Some(
            "the server has no version or cipher in common with TLS 1.2 and 1.3 as spoken here, or wants a client certificate",
        ),
        Alert::UnrecognisedName => Some("the URL must name the server as its certificate does"),
        _ => None,
    }
}
