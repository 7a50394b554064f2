//! Reads certificates and keys from PEM text. Errors quote none of it.

use std::fmt;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// What errors call the three kinds of text.
pub(super) const AUTHORITY: &str = "the certificate authority";
pub(super) const CERTIFICATE: &str = "the client certificate";
pub(super) const KEY: &str = "the client certificate's key";

/// All certificates in the text, at least one. `what` names the text in errors.
pub(super) fn certificates(bytes: &[u8], what: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = normalized(bytes);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if found.is_empty() => {
            Err(format!("{what} has no certificate in PEM; {}", describe(&text)))
        }
        Ok(found) => Ok(found),
        Err(error) => Err(unusable(what, &explain_pem(&error))),
    }
}

/// The first private key in the text.
pub(super) fn key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = normalized(bytes);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("ENCRYPTED") => {
            format!("{KEY} is protected by a password; decrypt it with `openssl pkey -in FILE -out NEW`")
        }
        pem::Error::NoItemsFound => format!("{KEY} has no private key in PEM; {}", describe(&text)),
        error => unusable(KEY, &explain_pem(&error)),
    })
}

/// Undoes what editors, shells and `cat` do to PEM files. The parser silently skips a section unless its marker begins
/// a line.
fn normalized(bytes: &[u8]) -> String {
    let text = match bytes {
        [0xff, 0xfe, ..] => String::from_utf16le_lossy(bytes),
        [0xfe, 0xff, ..] => String::from_utf16be_lossy(bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    let text = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '"' | '\'');
    text.split(['\r', '\n']).flat_map(|line| [line.trim_matches(is_padding), "\n"]).collect()
}

/// What a text holds instead of the expected section.
fn describe(text: &str) -> &'static str {
    match text.trim() {
        "" => "it is empty",
        text if text.contains("CERTIFICATE REQUEST-----") => "it holds a signing request",
        text if text.contains("OPENSSH PRIVATE KEY-----") => "it holds an SSH key",
        text if text.contains("PRIVATE KEY-----") => "it holds a private key",
        text if text.contains("PUBLIC KEY-----") => "it holds a public key",
        text if text.starts_with("-----BEGIN CERTIFICATE-----") => "it holds a certificate",
        text if text.starts_with("LS0tLS1CRUdJTi") => {
            "it is PEM wrapped in Base64: decode it with `base64 -d`"
        }
        text if text.contains(char::REPLACEMENT_CHARACTER) => {
            "it is binary: convert DER or PKCS #12 to PEM with `openssl x509`, `openssl pkey` or `openssl pkcs12`"
        }
        text if !text.contains('\n') => "it is a single line: pass the file's contents, not its name",
        _ => "expected a line such as -----BEGIN CERTIFICATE----- or -----BEGIN PRIVATE KEY-----",
    }
}

/// What is wrong with a PEM text, in our words: the error itself holds lines of the text, which may be a key's.
fn explain_pem(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::IllegalSectionStart { .. } => {
            "a section begins with a malformed line; if the lines were joined, keep the line ends"
        }
        pem::Error::MissingSectionEnd { .. } => {
            "a section has no end, so the text may be cut off; if the lines were joined, keep the line ends"
        }
        pem::Error::Base64Decode(_) => "a section is not in Base64",
        pem::Error::SectionTooLarge => "a section is too large",
        _ => "it is not PEM",
    }
}

pub(super) fn unusable(what: &str, error: &dyn fmt::Display) -> String {
    format!("{what} cannot be used: {error}")
}
