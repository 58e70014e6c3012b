//! The node secret: the file, shared by all nodes of a cluster, from which each node issues its own
//! certificate.
//!
//! It is PEM: each CA's certificate followed by its key, and then the hashes of the initial admin
//! tokens. The hashes form one required section at the very end, so a truncated file never parses.

use super::authority::Authority;
use crate::digest::{Fingerprint, new_token, sha256};
use crate::error::Error;
use crate::pem;
use std::fmt;

const ADMIN_HASHES: &str = "TERCET ADMIN TOKEN HASHES";
const PREAMBLE: &str = "Tercet node secret. Anyone who reads this file can act as a node of the cluster.\n\
    Keep it out of data directories and backups. The first CA issues certificates; all are trusted.\n";

/// The cluster's CAs with their keys, and the hashes of its initial admin tokens. The first CA
/// issues the nodes' certificates. A certificate from any of the CAs is trusted.
///
/// A CA is rotated in three steps, each of which must reach every node before the next:
/// [`NodeSecret::add_ca`], [`NodeSecret::promote_ca`] and [`NodeSecret::retire_ca`].
#[derive(Clone)]
pub struct NodeSecret {
    /// The CAs, starting with the one that issues certificates. There is at least one.
    pub(crate) cas: Vec<Authority>,
    admin_hashes: Vec<[u8; 32]>,
}

impl NodeSecret {
    /// Generates the secret for a new cluster, and returns it with the initial admin token.
    pub fn generate() -> (NodeSecret, String) {
        let mut secret = NodeSecret { cas: vec![Authority::generate()], admin_hashes: Vec::new() };
        let token = secret.reset_admin();
        (secret, token)
    }

    /// Parses the text of a node secret file.
    ///
    /// # Errors
    /// When it is incomplete, damaged, or another kind of file.
    pub fn parse(text: &str) -> Result<NodeSecret, Error> {
        NodeSecret::from_bytes(text.as_bytes())
    }

    /// Parses the bytes of a node secret file. If they are not UTF-8, the error explains that.
    ///
    /// # Errors
    /// As [`NodeSecret::parse`].
    pub fn from_bytes(bytes: &[u8]) -> Result<NodeSecret, Error> {
        // The file has a certificate and a key for each CA, and then one section with the hashes of
        // the initial admin tokens.
        let sections = pem::sections(bytes)?;
        let split = sections.split_last().filter(|(last, _)| last.label == ADMIN_HASHES);
        let Some((hashes, pairs)) = split else {
            return Err(Error::config(format!(
                "the last section is not {ADMIN_HASHES}, so the file is truncated or is not a node secret. Use the node-secret.pem that `tercet init` wrote"
            )));
        };

        let (admin_hashes, partial_hash) = hashes.bytes.as_chunks::<32>();
        if !partial_hash.is_empty() {
            return Err(Error::config(format!("the section {ADMIN_HASHES} is damaged")));
        }

        let mut cas = Vec::new();
        for (number, pair) in (1..).zip(pairs.chunks(2)) {
            let ca = parse_ca(pair).map_err(|error| error.about(format_args!("CA {number}")))?;
            cas.push(ca);
        }
        if cas.is_empty() {
            return Err(Error::config("the node secret contains no CA"));
        }

        Ok(NodeSecret { cas, admin_hashes: admin_hashes.to_vec() })
    }

    /// Encodes the secret as the text of a PEM file. The text contains private keys.
    pub fn to_pem(&self) -> String {
        let mut text = PREAMBLE.to_owned();
        for ca in &self.cas {
            pem::write(&mut text, pem::CERTIFICATE, &ca.certificate);
            pem::write_key(&mut text, &ca.key);
        }
        pem::write(&mut text, ADMIN_HASHES, self.admin_hashes.as_flattened());
        text
    }

    /// The fingerprints of the CAs, starting with the CA that issues certificates.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.cas.iter().map(Authority::fingerprint).collect()
    }

    /// Returns the CAs' certificates as PEM, without their keys. The result is suitable for
    /// `curl --cacert`.
    pub fn ca_pem(&self) -> String {
        let mut text = String::new();
        for ca in &self.cas {
            pem::write(&mut text, pem::CERTIFICATE, &ca.certificate);
        }
        text
    }

    /// The SHA-256 hashes of the initial admin tokens.
    pub fn admin_hashes(&self) -> &[[u8; 32]] {
        &self.admin_hashes
    }

    /// Adds a new CA, which is trusted but does not issue certificates yet. Returns its
    /// fingerprint.
    pub fn add_ca(&mut self) -> Fingerprint {
        let ca = Authority::generate();
        let fingerprint = ca.fingerprint();
        self.cas.push(ca);
        fingerprint
    }

    /// Makes the last CA issue certificates, and returns its fingerprint. With two CAs, a second
    /// call undoes the first.
    ///
    /// # Errors
    /// When there is only one CA.
    pub fn promote_ca(&mut self) -> Result<Fingerprint, Error> {
        self.require_two("promote")?;
        self.cas.rotate_right(1);
        Ok(self.cas[0].fingerprint())
    }

    /// Removes every CA except the one that issues certificates. Returns the fingerprints of the
    /// removed CAs.
    ///
    /// # Errors
    /// When there is only one CA.
    pub fn retire_ca(&mut self) -> Result<Vec<Fingerprint>, Error> {
        self.require_two("retire")?;
        Ok(self.cas.drain(1..).map(|ca| ca.fingerprint()).collect())
    }

    fn require_two(&self, verb: &str) -> Result<(), Error> {
        if self.cas.len() > 1 {
            return Ok(());
        }
        Err(Error::config(format!(
            "the node secret has only one CA, so there is none to {verb}. Start a rotation with `tercet init --add-ca`"
        )))
    }

    /// Replaces the initial admin tokens with one new token, and returns that token.
    pub fn reset_admin(&mut self) -> String {
        let token = new_token();
        self.admin_hashes = vec![sha256(token.as_bytes())];
        token
    }
}

impl fmt::Debug for NodeSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSecret").field("cas", &self.fingerprints()).finish_non_exhaustive()
    }
}

/// Parses the two PEM sections of one CA: its certificate, and then its private key.
fn parse_ca(sections: &[pem::Section]) -> Result<Authority, Error> {
    if let [certificate, key] = sections
        && let Some(key) = key.key()
        && certificate.label == pem::CERTIFICATE
    {
        return Authority::new(certificate.bytes.clone().into(), key);
    }
    Err(Error::config("expected a certificate followed by its private key"))
}
