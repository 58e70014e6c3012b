//! Extracts a node's or client's identity from a certificate that rustls has already verified.

use crate::error::{Error, ErrorKind};
use crate::issue::authority::parse;
use crate::session::Remote;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

/// Returns the DNS name that identifies this node id in a certificate.
pub fn node_name(node: u32) -> String {
    format!("node-{node}.tercet.internal")
}

fn node_id(certificate: &X509Certificate<'_>) -> Option<u32> {
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| {
        let GeneralName::DNSName(name) = name else { return None };
        name.strip_circumfix("node-", ".tercet.internal")?.parse().ok()
    })
}

pub fn expires_unix_ms(certificate: &X509Certificate<'_>) -> u64 {
    u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0).saturating_mul(1000)
}

/// Returns the node id in a peer's certificate, and the name of the certificate's issuer. When a CA
/// is retired, the node closes the connections whose issuer has that CA's name.
///
/// A chain with intermediate certificates is refused, because it could fake the issuer's name.
/// During a CA rotation, an attacker with the old CA's key could sign an intermediate that has the
/// new CA's name, and stay connected after the old CA is retired.
pub fn node(chain: &[CertificateDer<'_>]) -> Result<(Remote, Vec<u8>), Error> {
    let refused = || untrusted("is not a node's. Let each node issue its own from --node-secret");
    let [certificate] = chain else { return Err(refused()) };
    let certificate = parse(certificate).map_err(|_| refused())?;
    let id = node_id(&certificate).ok_or_else(refused)?;
    Ok((Remote::Node(id), certificate.issuer().as_raw().to_vec()))
}

/// Identifies a client by the common name of its certificate. The second value is the name of the
/// issuer, which is empty for a client.
pub fn client(chain: &[CertificateDer<'_>]) -> Result<(Remote, Vec<u8>), Error> {
    let Some(certificate) = chain.first() else { return Ok((Remote::Unknown, Vec::new())) };
    let certificate = parse(certificate).map_err(|_| untrusted("is malformed"))?;

    // Reject a node's certificate that is presented as a client's. Chain verification does not rule
    // this out: if a client CA has signed the node CA, node certificates chain up to that client CA
    // too.
    if node_id(&certificate).is_some() {
        return Err(untrusted("is a node's, which never identifies a client"));
    }

    let mut names = certificate.subject().iter_common_name().map(|name| name.as_str());
    let first_name = names.next();
    let has_second_name = names.next().is_some();
    let only_name = if has_second_name { None } else { first_name };
    let Some(Ok(name)) = only_name else {
        return Err(untrusted("needs exactly one common name (CN): the name of its principal"));
    };

    let expires_unix_ms = expires_unix_ms(&certificate);
    Ok((Remote::Client { name: name.to_owned(), expires_unix_ms }, Vec::new()))
}

fn untrusted(cause: &str) -> Error {
    Error::new(ErrorKind::Untrusted, format!("the other side's certificate {cause}"))
}
