//! The crate's error type, and the translation of rustls's errors into a cause and a remedy.

use rustls::{AlertDescription, CertificateError};
use std::{fmt, io};

/// A failure of TLS or of its configuration. Its text names the cause and the remedy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Error {
    kind: ErrorKind,
    text: String,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A local file or setting is unusable.
    Config,
    /// The other side does not speak TLS.
    PlainText,
    /// This side refused the other side's certificate.
    Untrusted,
    /// The other side refused this side's certificate.
    Rejected,
    /// The other side violated the TLS protocol, or the two sides support no common TLS parameters.
    Protocol,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, text: impl Into<String>) -> Error {
        Error { kind, text: text.into() }
    }

    pub(crate) fn config(text: impl Into<String>) -> Error {
        Error::new(ErrorKind::Config, text)
    }

    /// Prefixes the error's text with `object`, such as a file name.
    pub(crate) fn about(self, object: impl fmt::Display) -> Error {
        Error::new(self.kind, format!("{object}: {}", self.text))
    }

    /// The class of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the TLS error that an I/O error wraps, if any, such as an error from a
    /// [`Stream`](crate::Stream).
    pub fn of(error: &io::Error) -> Option<&Error> {
        error.get_ref()?.downcast_ref()
    }

    pub(crate) fn from_rustls(error: rustls::Error) -> Error {
        match error {
            rustls::Error::InvalidCertificate(error) => {
                Error::new(ErrorKind::Untrusted, explain_certificate(&error))
            }
            rustls::Error::NoCertificatesPresented => Error::new(
                ErrorKind::Untrusted,
                "the other side connected as a node but sent no certificate. Give it the cluster's --node-secret",
            ),
            rustls::Error::AlertReceived(alert) => explain_alert(alert),
            rustls::Error::PeerIncompatible(why) => Error::new(
                ErrorKind::Protocol,
                format!(
                    "the other side's TLS is incompatible ({why:?}). Tercet needs TLS 1.3; upgrade its TLS library"
                ),
            ),
            error => Error::new(ErrorKind::Protocol, format!("TLS failed: {error}")),
        }
    }
}

fn explain_certificate(error: &CertificateError) -> String {
    let cause = match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA. Check that both sides belong to the same cluster, and that the CA or its fingerprint is current".to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => {
            let ago = time.as_secs().saturating_sub(not_after.as_secs());
            format!("expired {ago} s ago. Renew it, or correct this machine's clock")
        }
        CertificateError::Expired => "expired. Renew it, or correct this machine's clock".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet. Check the clocks of both machines".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "is not valid for the host name {}, only for {}. Connect by one of those names, or add the name to the node's --tls-names",
            expected.to_str(),
            presented.join(", ")
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage. A server's needs serverAuth, and a client's needs clientAuth".to_owned()
        }
        // rustls has no variants for these causes, so match on their `Debug` output.
        CertificateError::Other(other) => match format!("{:?}", other.0).as_str() {
            "CaUsedAsEndEntity" => "is marked as a CA's, which `openssl req -x509` does by default. Create it again with `-addext basicConstraints=CA:FALSE`".to_owned(),
            "UnsupportedCertVersion" => "is not of X.509 version 3. Issue it again with an extension, such as basicConstraints=CA:FALSE".to_owned(),
            name => format!("failed the check {name}. Issue it again"),
        },
        error => format!("is invalid: {error}"),
    };
    format!("the other side's certificate {cause}")
}

fn explain_alert(alert: AlertDescription) -> Error {
    let cause = match alert {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it does not trust the CA. Check that both sides belong to the same cluster, and that it has the current CA"
        }
        AlertDescription::CertificateExpired => {
            "it is expired or not valid yet. Renew it, and check the clocks of both machines"
        }
        AlertDescription::CertificateRequired => "none was sent, and one is required",
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown => {
            "it is not valid for this host name or purpose. The other side's error has the details"
        }
        alert => {
            let text = format!("the other side ended TLS with the alert {alert:?}");
            return Error::new(ErrorKind::Protocol, text);
        }
    };
    Error::new(ErrorKind::Rejected, format!("the other side refused our certificate: {cause}"))
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Error {}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}
