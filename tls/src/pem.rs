//! Reads and writes PEM files. The parser tolerates a byte order mark, CRLF, indentation, and text
//! around the sections.

use crate::error::Error;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

pub const CERTIFICATE: &str = "CERTIFICATE";
pub const PRIVATE_KEY: &str = "PRIVATE KEY";
const RSA_PRIVATE_KEY: &str = "RSA PRIVATE KEY";
const EC_PRIVATE_KEY: &str = "EC PRIVATE KEY";
const ENCRYPTED: &str =
    "the private key is encrypted. Decrypt it with `openssl pkey -in FILE -out NEW_FILE`";

/// One `BEGIN`/`END` section, decoded.
pub struct Section {
    pub label: String,
    pub bytes: Vec<u8>,
}

impl Section {
    /// Returns the private key in this PEM section, or `None` if the section has something else.
    pub fn key(&self) -> Option<PrivateKeyDer<'static>> {
        match self.label.as_str() {
            PRIVATE_KEY => Some(PrivateKeyDer::Pkcs8(self.bytes.clone().into())),
            RSA_PRIVATE_KEY => Some(PrivateKeyDer::Pkcs1(self.bytes.clone().into())),
            EC_PRIVATE_KEY => Some(PrivateKeyDer::Sec1(self.bytes.clone().into())),
            _ => None,
        }
    }
}

/// Decodes a text file, and removes all byte order marks. Concatenated files have such marks in the
/// middle too.
pub fn text(bytes: &[u8]) -> Result<String, Error> {
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Err(Error::config("the text is encoded in UTF-16. Save it as UTF-8"));
    }
    let text = String::from_utf8_lossy(bytes).replace('\u{feff}', "");
    if text.trim().is_empty() {
        return Err(Error::config("the file is empty"));
    }
    Ok(text)
}

/// Parses all sections of a PEM file. Fails if there are none.
pub fn sections(bytes: &[u8]) -> Result<Vec<Section>, Error> {
    let text = text(bytes)?;
    let mut sections = Vec::new();
    let mut rest = text.as_str();
    while let Some((_, section)) = rest.split_once("-----BEGIN ") {
        let number = sections.len() + 1;
        let truncated = || {
            Error::config(format!(
                "PEM section {number} has no matching END line. The file is truncated, or still being written"
            ))
        };
        let (label, section) = section.split_once("-----").ok_or_else(truncated)?;
        let (body, after) =
            section.split_once(&format!("-----END {label}-----")).ok_or_else(truncated)?;

        if label == "ENCRYPTED PRIVATE KEY" || body.contains("Proc-Type:") {
            return Err(Error::config(ENCRYPTED));
        }

        let body: String = body.split_whitespace().collect();
        let bytes = STANDARD.decode(body).map_err(|_| {
            Error::config(format!("PEM section {number} is not valid base64. Copy the file again"))
        })?;
        sections.push(Section { label: label.to_owned(), bytes });
        rest = after;
    }

    if sections.is_empty() {
        return Err(Error::config(match bytes {
            // An ASN.1 sequence starts with its tag, and a length in the long or indefinite form.
            [0x30, 0x80..=0x83, ..] => {
                "the file is binary (DER or PKCS #12), not PEM. Convert it with openssl"
            }
            _ => "no PEM section (`-----BEGIN ...`) was found",
        }));
    }
    Ok(sections)
}

/// Parses the certificates in a PEM file, in order. Fails if there are none.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let sections = sections(bytes)?.into_iter().filter(|it| it.label == CERTIFICATE);
    let certificates: Vec<_> = sections.map(|it| CertificateDer::from(it.bytes)).collect();
    if certificates.is_empty() {
        return Err(Error::config("no CERTIFICATE section was found. Is this the key's file?"));
    }
    Ok(certificates)
}

/// Builds a trust store from CA certificates.
pub fn roots(cas: &[CertificateDer<'static>]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for (number, ca) in (1..).zip(cas) {
        let invalid = |error| Error::config(format!("certificate {number} is invalid: {error}"));
        roots.add(ca.clone()).map_err(invalid)?;
    }
    Ok(roots)
}

/// Parses a PEM certificate chain and private key, and checks that they match.
pub fn pair(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, Error> {
    let chain = certificates(chain).map_err(|error| error.about("the certificate"))?;
    let sections = sections(key).map_err(|error| error.about("the key"))?;
    let key = sections.iter().find_map(Section::key).ok_or_else(|| {
        Error::config("the key: no PRIVATE KEY section was found. Is this the certificate's file?")
    })?;
    certified(chain, &key)
}

/// Pairs a certificate chain with its private key, after checking that `key` matches the chain's
/// first certificate.
pub fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'_>,
) -> Result<CertifiedKey, Error> {
    let key = any_supported_type(key).map_err(|_| {
        Error::config(
            "the private key is damaged, or is not RSA (2048 bits or more), ECDSA or Ed25519",
        )
    })?;

    let pair = CertifiedKey::new(chain, key);
    match pair.keys_match() {
        Ok(()) => Ok(pair),
        Err(rustls::Error::InconsistentKeys(_)) => Err(Error::config(
            "the private key does not belong to the first certificate. Replace both, and put the CAs after the certificate",
        )),
        Err(error) => Err(Error::config(format!(
            "the certificate is not a valid X.509 version 3 certificate: {error}"
        ))),
    }
}

/// Appends `bytes` to `out` as a PEM section with this label.
#[cfg(feature = "issue")]
pub fn write(out: &mut String, label: &str, bytes: &[u8]) {
    out.push_str(&format!("-----BEGIN {label}-----\n"));
    for line in bytes.chunks(48) {
        STANDARD.encode_string(line, out);
        out.push('\n');
    }
    out.push_str(&format!("-----END {label}-----\n"));
}

/// Appends a private key as a PEM block, with the label that matches the key's format.
#[cfg(feature = "issue")]
pub fn write_key(out: &mut String, key: &PrivateKeyDer<'_>) {
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => RSA_PRIVATE_KEY,
        PrivateKeyDer::Sec1(_) => EC_PRIVATE_KEY,
        _ => PRIVATE_KEY,
    };
    write(out, label, key.secret_der());
}
