//! An immutable set of rustls configurations, built from a node's security files and a newly issued
//! node certificate.

use super::anchor::Anchor;
use super::files::Files;
use super::jwt::Verifier;
use super::{Expiry, Settings, identity, login};
use crate::connector::{client_config, pinned_protocol};
use crate::digest::Fingerprint;
use crate::error::Error;
use crate::issue::authority::{Authority, BACKDATED_MS, DAY_MS, parameters, parse};
use crate::pem;
use crate::session::{Choose, Identify, PEER_PROTOCOL};
use crate::verifier::{ByCa, provider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The validity period of a node's certificate.
pub const CERTIFICATE_LIFETIME_MS: u64 = 90 * DAY_MS;

pub struct State {
    /// The configuration for incoming connections from other nodes.
    peers: Arc<ServerConfig>,
    /// The configuration for clients that pin a node CA. It presents the node's certificate.
    pinning_clients: Arc<ServerConfig>,
    /// The configuration for clients that do not pin a node CA. It presents the operator's
    /// certificate, if there is one.
    clients: Arc<ServerConfig>,
    /// The configuration for outgoing connections to other nodes.
    pub dialing: Arc<ClientConfig>,
    pub jwt: Option<Arc<Verifier>>,
    pub admin_hashes: Vec<[u8; 32]>,
    /// The initial admin tokens, JWT keys and client CAs that are trusted.
    pub anchors: BTreeSet<Anchor>,
    client_cas: Vec<ClientCa>,
    /// The HMAC keys for console logins, one per node CA. The first signs new logins.
    pub login_keys: Vec<aws_lc_rs::hmac::Key>,
    pub fingerprints: Vec<Fingerprint>,
    /// The subjects of the node CAs, in DER.
    pub ca_names: Vec<Vec<u8>>,
    pub expiries: Vec<Expiry>,
    /// The ALPN name that a client sends if it pins the CA that issued this node's certificate.
    /// That client gets the `pinning_clients` configuration.
    pinned_protocol: Vec<u8>,
    files_version: u64,
    issued_ms: u64,
}

impl State {
    /// Issues this node's certificate from the first node CA, and builds the TLS configurations and
    /// the trusted credentials from `files`.
    pub fn new(
        settings: &Settings,
        node: u32,
        files: &Files,
        unix_ms: u64,
    ) -> Result<State, Error> {
        let secret = &files.secret.value;
        let node_cas: Vec<_> = secret.cas.iter().map(|ca| ca.certificate.clone()).collect();
        let node_roots = pem::roots(&node_cas)?;

        let issuer = &secret.cas[0];
        let node_pair = issue(issuer, node, &settings.names, unix_ms)?;

        // A client that pins the CA's fingerprint always gets the node's certificate. The others
        // get the one from `--tls-cert`, if it is set.
        let verifier = client_verifier(files.client_ca_certificates())?;
        let pinning_clients = pinning_client_config(&node_pair, issuer, verifier.clone());
        let clients = match &files.certificate {
            Some(pair) => server_config(Arc::clone(&pair.value), verifier, None),
            None => Arc::clone(&pinning_clients),
        };

        let expiries = list_expiries(node, &node_pair, &node_cas, files)?;
        let client_cas = files.client_ca_certificates().iter().map(ClientCa::new);
        let client_cas = client_cas.collect::<Result<Vec<_>, _>>()?;

        Ok(State {
            peers: incoming_peer_config(node_pair.clone(), node_roots.clone()),
            pinning_clients,
            clients,
            dialing: outgoing_peer_config(node_pair, node_roots),
            jwt: files.jwt.as_ref().map(|jwt| Arc::clone(&jwt.value)),
            admin_hashes: secret.admin_hashes().to_vec(),
            anchors: trusted_anchors(&client_cas, files),
            client_cas,
            login_keys: secret.cas.iter().map(login::key).collect(),
            fingerprints: secret.fingerprints(),
            ca_names: subjects(&node_cas)?,
            expiries,
            pinned_protocol: pinned_protocol(&issuer.fingerprint()),
            files_version: files.version,
            issued_ms: unix_ms,
        })
    }

    /// True if this state must be rebuilt: the files have changed, the node's certificate has
    /// reached half its lifetime, or the clock was set back.
    pub fn is_outdated(&self, files: &Files, unix_ms: u64) -> bool {
        let from = self.issued_ms.saturating_sub(BACKDATED_MS / 2);
        let until = self.issued_ms + CERTIFICATE_LIFETIME_MS / 2;
        files.version != self.files_version || !(from..until).contains(&unix_ms)
    }

    /// Returns the anchor of the client CA that signed `chain`, or `Anchor::WITHDRAWN` if no
    /// current client CA verifies it.
    ///
    /// The chain is verified again, against each CA in turn. rustls does not report which CA it
    /// used in the handshake, and the issuer names in a chain do not prove who signed it.
    pub fn anchor_of(&self, chain: &[CertificateDer<'_>]) -> Anchor {
        let Some((leaf, rest)) = chain.split_first() else { return Anchor::WITHDRAWN };
        let now = UnixTime::now();
        let signed = |ca: &&ClientCa| ca.verifier.verify_client_cert(leaf, rest, now).is_ok();
        self.client_cas.iter().find(signed).map_or(Anchor::WITHDRAWN, |ca| ca.anchor)
    }

    fn for_client(&self, hello: &ClientHello<'_>) -> (Arc<ServerConfig>, Identify) {
        let pins = offers(hello, &self.pinned_protocol);
        (Arc::clone(if pins { &self.pinning_clients } else { &self.clients }), identity::client)
    }
}

/// One client CA, and a verifier that trusts only it.
struct ClientCa {
    anchor: Anchor,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl ClientCa {
    fn new(ca: &CertificateDer<'static>) -> Result<ClientCa, Error> {
        let parsed = parse(ca)?;
        let roots = pem::roots(std::slice::from_ref(ca))?;

        // Hash only the CA's name and public key, so that renewing its certificate does not change
        // the anchor.
        let anchor = Anchor::of(&[parsed.subject().as_raw(), parsed.public_key().raw]);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
        Ok(ClientCa { anchor, verifier: verifier.build().expect("there is one CA") })
    }
}

impl Choose for State {
    fn choose(&self, hello: &ClientHello<'_>) -> (Arc<ServerConfig>, Identify) {
        if offers(hello, PEER_PROTOCOL) {
            return (Arc::clone(&self.peers), identity::node);
        }
        self.for_client(hello)
    }
}

/// Chooses the TLS configuration for the HTTP port. That port does not accept connections from peer
/// nodes.
pub struct Http(pub Arc<State>);

impl Choose for Http {
    fn choose(&self, hello: &ClientHello<'_>) -> (Arc<ServerConfig>, Identify) {
        self.0.for_client(hello)
    }
}

fn offers(hello: &ClientHello<'_>, protocol: &[u8]) -> bool {
    hello.alpn().is_some_and(|mut offered| offered.any(|it| it == protocol))
}

/// Issues a node's certificate. The DNS name that encodes the node id comes first, because peers
/// take the id from the first name of that form.
fn issue(ca: &Authority, node: u32, more: &[String], unix_ms: u64) -> Result<CertifiedKey, Error> {
    let mut names = vec![identity::node_name(node)];
    for name in more.iter().map(String::as_str).chain(["localhost", "127.0.0.1", "::1"]) {
        let name = name.trim().trim_start_matches('[').trim_end_matches([']', '.']);
        if ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_err() {
            return Err(Error::config(format!(
                "`{name}` cannot be a name of the node's certificate. Give --tls-names DNS names or IP addresses, without a port"
            )));
        }
        if !names.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            names.push(name.to_owned());
        }
    }

    let params = parameters(&names[0], unix_ms, unix_ms + CERTIFICATE_LIFETIME_MS);
    let (certificate, key) = ca.issue(params, &names)?;
    pem::certified(vec![certificate], &key)
}

/// Returns the anchors of the client CAs, the initial admin tokens and the JWT keys.
fn trusted_anchors(client_cas: &[ClientCa], files: &Files) -> BTreeSet<Anchor> {
    let mut anchors: BTreeSet<_> = client_cas.iter().map(|ca| ca.anchor).collect();
    anchors.extend(files.secret.value.admin_hashes().iter().copied().map(Anchor));
    anchors.extend(files.jwt.iter().flat_map(|jwt| jwt.value.anchors()));
    anchors
}

/// Returns the subject of each certificate, in DER.
fn subjects(certificates: &[CertificateDer<'_>]) -> Result<Vec<Vec<u8>>, Error> {
    certificates.iter().map(|it| Ok(parse(it)?.subject().as_raw().to_vec())).collect()
}

/// Lists the expiry of each certificate in use: the node's, the node CAs', those of `--tls-cert`
/// and the client CAs'.
fn list_expiries(
    node: u32,
    node_pair: &CertifiedKey,
    node_cas: &[CertificateDer<'_>],
    files: &Files,
) -> Result<Vec<Expiry>, Error> {
    let name = identity::node_name(node);
    let unix_ms = identity::expires_unix_ms(&parse(&node_pair.cert[0])?);
    let mut expiries = vec![Expiry { kind: "node", name, unix_ms }];

    add_expiries(&mut expiries, "node-ca", node_cas)?;
    if let Some(pair) = &files.certificate {
        add_expiries(&mut expiries, "server", &pair.value.cert)?;
    }
    add_expiries(&mut expiries, "client-ca", files.client_ca_certificates())?;
    Ok(expiries)
}

fn add_expiries(
    expiries: &mut Vec<Expiry>,
    kind: &'static str,
    certificates: &[CertificateDer<'_>],
) -> Result<(), Error> {
    for certificate in certificates {
        let name = Fingerprint::of(certificate).to_string();
        let expiry =
            Expiry { kind, name, unix_ms: identity::expires_unix_ms(&parse(certificate)?) };
        if !expiries.contains(&expiry) {
            expiries.push(expiry);
        }
    }
    Ok(())
}

/// Builds the verifier of clients' certificates. A certificate is optional for a client, and is not
/// requested if there is no client CA.
fn client_verifier(
    client_cas: &[CertificateDer<'static>],
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    if client_cas.is_empty() {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }

    let roots = pem::roots(client_cas)?.into();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
    Ok(verifier.allow_unauthenticated().build().expect("there is at least one CA"))
}

/// Builds the configuration for clients that pin `issuer`. Such a client knows only the CA's
/// fingerprint, so the CA's certificate follows the node's in the chain.
fn pinning_client_config(
    node_pair: &CertifiedKey,
    issuer: &Authority,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Arc<ServerConfig> {
    let chain = vec![node_pair.cert[0].clone(), issuer.certificate.clone()];
    let pair = CertifiedKey::new(chain, node_pair.key.clone());
    server_config(pair.into(), verifier, None)
}

/// Builds the configuration for connections from peers, which must present a certificate from a
/// node CA. Peers have the CA certificates, so they get the node's certificate alone.
fn incoming_peer_config(node_pair: CertifiedKey, node_roots: RootCertStore) -> Arc<ServerConfig> {
    let verifier = WebPkiClientVerifier::builder_with_provider(node_roots.into(), provider());
    let verifier = verifier.build().expect("a node secret has at least one CA");
    server_config(node_pair.into(), verifier, Some(PEER_PROTOCOL))
}

/// Builds the configuration for connections to peers. It trusts only the node CAs.
fn outgoing_peer_config(node_pair: CertifiedKey, node_roots: RootCertStore) -> Arc<ClientConfig> {
    let verifier = Arc::new(ByCa { known: node_roots, pinned: Vec::new() });
    client_config(verifier, Some(node_pair), vec![PEER_PROTOCOL.to_vec()])
}

/// Builds a TLS 1.3 server configuration without session resumption. `protocol` is the ALPN name to
/// negotiate. With `None`, ALPN is ignored, so an HTTP client falls back to HTTP/1.1.
fn server_config(
    pair: Arc<CertifiedKey>,
    verifier: Arc<dyn ClientCertVerifier>,
    protocol: Option<&[u8]>,
) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));

    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols.extend(protocol.map(<[u8]>::to_vec));
    Arc::new(config)
}
