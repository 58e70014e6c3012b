//! The client side's configuration: the CAs that it trusts, and the certificate that it presents.

use crate::digest::{Fingerprint, hex};
use crate::error::Error;
use crate::pem;
use crate::session::{Identify, Session};
use crate::verifier::{ByCa, provider};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

/// The placeholder server name for a host that is not a valid TLS name. It is used only if host
/// names are not checked.
const ANY_NAME: &str = "tercet.internal";

/// The CAs that a client trusts.
#[derive(Clone, PartialEq, Eq)]
pub enum Trust {
    /// The CAs with these fingerprints. The node sends its CA in the chain, and the host name is
    /// not checked.
    Fingerprints(Vec<Fingerprint>),
    /// The CAs of a PEM file. The host name is checked.
    CaPem(Vec<u8>),
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trust::Fingerprints(pinned) => f.debug_tuple("Fingerprints").field(pinned).finish(),
            // Do not print the PEM file, because it may also contain private keys.
            Trust::CaPem(_) => f.write_str("CaPem(..)"),
        }
    }
}

/// A factory of client-side [`Session`]s. It is cheap to clone.
#[derive(Clone)]
pub struct Connector {
    /// Returns the current configuration. On a node, it changes when the security files are
    /// reloaded.
    pub(crate) config: Arc<dyn Fn() -> Arc<ClientConfig> + Send + Sync>,
    pub(crate) checks_host: bool,
    pub(crate) identify: Option<Identify>,
}

// `UnwindSafe` and `RefUnwindSafe` are not implemented automatically, because `config` contains a
// `dyn Fn`. Implementing them is correct: the function returns an immutable TLS configuration,
// which a panic cannot leave half changed.
impl UnwindSafe for Connector {}
impl RefUnwindSafe for Connector {}

impl Connector {
    /// Makes a connector. `identity` is a client certificate chain and its key, both in PEM.
    ///
    /// # Errors
    /// When the CAs, the certificate or the key are unusable.
    pub fn new(trust: Trust, identity: Option<(Vec<u8>, Vec<u8>)>) -> Result<Connector, Error> {
        let parse_identity = |(chain, key): (Vec<u8>, Vec<u8>)| {
            pem::pair(&chain, &key)
                .map_err(|error| error.about("the client certificate is unusable"))
        };
        let identity = identity.map(parse_identity).transpose()?;

        let checks_host = matches!(trust, Trust::CaPem(_));
        let config = match trust {
            Trust::Fingerprints(pinned) => config_for_fingerprints(pinned, identity)?,
            Trust::CaPem(file) => config_for_ca_file(&file, identity)?,
        };
        Ok(Connector { config: Arc::new(move || Arc::clone(&config)), checks_host, identify: None })
    }

    /// Starts a session with `host`: a name or an IP address, without a port. The ClientHello is
    /// available from `Session::take_output` at once.
    ///
    /// # Errors
    /// When the host name is checked and is not valid, or the process is exiting.
    pub fn connect(&self, host: &str) -> Result<Session, Error> {
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let name = match ServerName::try_from(bare.to_owned()) {
            Ok(name) => name,
            Err(_) if self.checks_host => {
                return Err(Error::config(format!(
                    "`{host}` is neither a DNS name nor an IP address, so no certificate can match it"
                )));
            }
            Err(_) => ServerName::try_from(ANY_NAME).expect("the constant is a DNS name"),
        };

        crate::exit::prepare_thread()?;
        let connection =
            ClientConnection::new((self.config)(), name).map_err(Error::from_rustls)?;
        Ok(Session::client(connection, self.identify))
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("checks_host", &self.checks_host).finish_non_exhaustive()
    }
}

/// Builds a configuration that trusts the CAs with the `pinned` fingerprints, for any host name.
fn config_for_fingerprints(
    pinned: Vec<Fingerprint>,
    identity: Option<CertifiedKey>,
) -> Result<Arc<ClientConfig>, Error> {
    if pinned.is_empty() {
        return Err(Error::config("no CA is trusted. Give a CA's fingerprint or file"));
    }

    // Announce the pinned CAs, so that a node presents the certificate that one of them issued.
    let alpn_protocols = pinned.iter().map(pinned_protocol).collect();
    // No CA certificate is known in advance. The node sends its CA's certificate in its chain.
    let verifier = ByCa { known: RootCertStore::empty(), pinned };
    Ok(client_config(Arc::new(verifier), identity, alpn_protocols))
}

/// Builds a configuration that trusts the CAs of a PEM file, and checks the host name.
fn config_for_ca_file(
    file: &[u8],
    identity: Option<CertifiedKey>,
) -> Result<Arc<ClientConfig>, Error> {
    let roots = pem::certificates(file).and_then(|cas| pem::roots(&cas));
    let roots = roots.map_err(|error| error.about("the CA file is unusable"))?;

    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
    let verifier = verifier.build().expect("there is at least one CA");
    let no_alpn_protocols = Vec::new();
    Ok(client_config(verifier, identity, no_alpn_protocols))
}

/// The ALPN protocol name with which a client announces that it pins the CA `ca`. If that CA issued
/// the node's own certificate, the node presents that certificate instead of the operator's
/// `--tls-cert`.
pub(crate) fn pinned_protocol(ca: &Fingerprint) -> Vec<u8> {
    format!("tercet-ca-{}", hex(&ca.0[..8])).into_bytes()
}

pub(crate) fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<CertifiedKey>,
    protocols: Vec<Vec<u8>>,
) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
        None => builder.with_no_client_auth(),
    };

    config.resumption = Resumption::disabled();
    config.alpn_protocols = protocols;
    Arc::new(config)
}
