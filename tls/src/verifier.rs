//! The cryptography provider, and a verifier that checks a server certificate's CA but not its host
//! name.
//!
//! A cluster's own CA signs only that cluster's nodes, so its signature already proves that the
//! server is one of them. Without the host name check, clients can reach a node by any address and
//! through any proxy.

use crate::digest::Fingerprint;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, PeerIncompatible, RootCertStore, SignatureScheme};
use std::sync::{Arc, LazyLock};

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    // List AES-128 first: it is the fastest with hardware support, and the client's order selects
    // the cipher suite.
    let is_fastest = |suite| suite == rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|suite| !is_fastest(suite.suite()));
    Arc::new(provider)
});

/// The cryptography provider for all of this crate's configurations. It is not installed as the
/// process-wide default, which is the application's choice.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::clone(&PROVIDER)
}

/// A verifier that accepts any certificate signed by one of the given CAs, without checking the
/// certificate's names.
#[derive(Debug)]
pub struct ByCa {
    /// The trusted CAs whose certificates are available locally.
    pub known: RootCertStore,
    /// The fingerprints of CAs that are trusted without a local copy of their certificate. A server
    /// signed by such a CA must include the CA's certificate in its chain.
    pub pinned: Vec<Fingerprint>,
}

impl ServerCertVerifier for ByCa {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut roots = self.known.clone();
        for ca in chain.iter().filter(|ca| self.pinned.contains(&Fingerprint::of(ca))) {
            roots.add(ca.clone())?;
        }
        if roots.is_empty() {
            return Err(rustls::CertificateError::UnknownIssuer.into());
        }

        let certificate = ParsedCertificate::try_from(certificate)?;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, chain, now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
