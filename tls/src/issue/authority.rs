//! A certificate authority with its private key, and the parameters of the certificates that Tercet
//! issues.

use crate::digest::{Fingerprint, hex, random};
use crate::error::Error;
use crate::pem;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;

/// The time by which the start of a certificate's validity is backdated, so that hosts whose clock
/// is behind accept it.
pub const BACKDATED_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 86_400_000;
const CA_LIFETIME_MS: u64 = 3653 * DAY_MS;

/// A CA certificate and its key.
pub struct Authority {
    pub certificate: CertificateDer<'static>,
    pub key: PrivateKeyDer<'static>,
}

impl Clone for Authority {
    fn clone(&self) -> Authority {
        Authority { certificate: self.certificate.clone(), key: self.key.clone_key() }
    }
}

impl Authority {
    /// Generates a CA. Its name is unique, so that a certificate's issuer field identifies it among
    /// several trusted CAs.
    pub fn generate() -> Authority {
        let name = format!("Tercet CA {}", hex(&random::<8>()));
        let now = unix_ms();
        let mut params = parameters(&name, now, now + CA_LIFETIME_MS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let key = new_key();
        let certificate = params.self_signed(&key).expect("the parameters are valid");
        Authority { certificate: certificate.into(), key: key.into() }
    }

    /// Creates a CA from a certificate and key that were read from a file, and validates them.
    pub fn new(
        certificate: CertificateDer<'static>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Authority, Error> {
        if !parse(&certificate)?.is_ca() {
            return Err(Error::config("the certificate is not a CA's"));
        }
        pem::certified(vec![certificate.clone()], &key)?;
        Ok(Authority { certificate, key })
    }

    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.certificate)
    }

    /// Issues a certificate with a new key. It is valid for both server and client authentication.
    /// `names` are DNS names and IP addresses.
    #[cfg(feature = "node")]
    pub fn issue(
        &self,
        mut params: CertificateParams,
        names: &[String],
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), Error> {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        let failed = |error| Error::config(format!("cannot issue a certificate: {error}"));

        params.subject_alt_names = CertificateParams::new(names).map_err(failed)?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        params.use_authority_key_identifier_extension = true;

        let signer = KeyPair::try_from(&self.key).map_err(failed)?;
        let issuer = rcgen::Issuer::from_ca_cert_der(&self.certificate, signer).map_err(failed)?;
        let key = new_key();
        let certificate = params.signed_by(&key, &issuer).map_err(failed)?;
        Ok((certificate.into(), key.into()))
    }
}

/// Builds the parameters of a certificate that is issued at `issued_ms` and expires at
/// `expires_ms`.
pub fn parameters(common_name: &str, issued_ms: u64, expires_ms: u64) -> CertificateParams {
    let date = |unix_ms: u64| {
        let date = OffsetDateTime::from_unix_timestamp((unix_ms / 1000).cast_signed());
        date.expect("the clock shows a year before 10000")
    };

    let mut params = CertificateParams::default();
    params.not_before = date(issued_ms.saturating_sub(BACKDATED_MS));
    params.not_after = date(expires_ms);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// Generates an ECDSA P-256 key, a key type that browsers also accept.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("the provider supports P-256")
}

pub fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok((_, parsed)) => Ok(parsed),
        Err(error) => Err(Error::config(format!("a certificate is malformed: {error}"))),
    }
}

pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
