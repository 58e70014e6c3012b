//! Certificates, JWTs and node secrets for tests. These functions panic instead of returning
//! errors.

use crate::digest::{Fingerprint, hex, random};
use crate::issue::authority::{Authority, DAY_MS, parameters, unix_ms};
use crate::node::CERTIFICATE_LIFETIME_MS;
use crate::{Connector, Error, NodeSecret, Security, Session, Settings, Trust, pem};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::KeyPair;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;

/// A node secret in a temporary directory, which is removed on drop.
pub struct Cluster {
    /// The secret. After a change, call [`Cluster::save`].
    pub secret: NodeSecret,
    /// The initial admin token.
    pub token: String,
    dir: PathBuf,
}

impl Cluster {
    /// Generates a secret, and saves it.
    pub fn generate() -> Cluster {
        let (secret, token) = NodeSecret::generate();
        let dir = std::env::temp_dir().join(format!("tercet-tls-{}", hex(&random::<8>())));
        std::fs::create_dir(&dir).expect("the temporary directory is writable");
        let cluster = Cluster { secret, token, dir };
        cluster.save();
        cluster
    }

    /// Writes the secret's file.
    pub fn save(&self) {
        self.write("node-secret.pem", self.secret.to_pem());
    }

    /// Writes a file into the directory, and returns its path.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.join(name);
        std::fs::write(&path, content).expect("the directory is writable");
        path
    }

    /// Returns settings that use only the node secret: no operator certificate, client CA or JWT
    /// keys.
    pub fn settings(&self, required: bool) -> Settings {
        let node_secret = self.dir.join("node-secret.pem");
        let names = Vec::new();
        Settings { required, node_secret, names, certificate: None, client_ca: None, jwt: None }
    }

    /// Loads a node's `Security` from this cluster's secret.
    pub fn node(&self, node: u32, required: bool) -> Arc<Security> {
        Arc::new(Security::load(self.settings(required), node).expect("the secret is valid"))
    }

    /// Returns a node's `Security` with a certificate that expired a day ago. Calling `reload` on
    /// it renews the certificate.
    pub fn expired_node(&self, node: u32) -> Arc<Security> {
        let then = unix_ms() - CERTIFICATE_LIFETIME_MS - DAY_MS;
        Arc::new(Security::load_at(self.settings(true), node, then).expect("the secret is valid"))
    }

    /// Creates a TLS connector that trusts only the node secret's CAs.
    pub fn connector(&self) -> Connector {
        Connector::new(Trust::Fingerprints(self.secret.fingerprints()), None)
            .expect("a CA is pinned")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// An operator's CA, for `--client-ca` or `--tls-cert`.
pub struct Ca(pub(crate) Authority);

impl Ca {
    /// Generates a new CA.
    pub fn generate() -> Ca {
        Ca(Authority::generate())
    }

    /// The CA's certificate, in PEM.
    pub fn pem(&self) -> Vec<u8> {
        let mut text = String::new();
        pem::write(&mut text, pem::CERTIFICATE, &self.0.certificate);
        text.into_bytes()
    }

    /// The CA's fingerprint.
    pub fn fingerprint(&self) -> Fingerprint {
        self.0.fingerprint()
    }

    /// Issues a certificate that expires in `lifetime_s` seconds, and returns it with its key, in
    /// PEM. A negative lifetime gives an expired certificate.
    pub fn issue(&self, common_name: &str, hosts: &[&str], lifetime_s: i64) -> (Vec<u8>, Vec<u8>) {
        let expires_ms = unix_ms().saturating_add_signed(lifetime_s * 1000);
        let params = parameters(common_name, unix_ms().min(expires_ms), expires_ms);
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let (certificate, key) = self.0.issue(params, &hosts).expect("the names are valid");

        let mut certificate_pem = String::new();
        let mut key_pem = String::new();
        pem::write(&mut certificate_pem, pem::CERTIFICATE, &certificate);
        pem::write_key(&mut key_pem, &key);
        (certificate_pem.into_bytes(), key_pem.into_bytes())
    }
}

/// A test identity provider that signs JWTs with a single key.
pub struct JwtIssuer {
    header: Header,
    key: EncodingKey,
}

impl JwtIssuer {
    /// Creates an issuer with a new key for an algorithm such as `RS256`, `ES256` or `EdDSA`. `kid`
    /// is the key's id.
    pub fn generate(algorithm: &str, kid: &str) -> JwtIssuer {
        let generate = |algorithm| KeyPair::generate_for(algorithm).expect("it is supported");
        let algorithm: Algorithm = algorithm.parse().expect("it is a JWT algorithm");

        let key = match algorithm {
            Algorithm::ES256 => {
                EncodingKey::from_ec_der(generate(&rcgen::PKCS_ECDSA_P256_SHA256).serialized_der())
            }
            Algorithm::ES384 => {
                EncodingKey::from_ec_der(generate(&rcgen::PKCS_ECDSA_P384_SHA384).serialized_der())
            }
            Algorithm::EdDSA => {
                let pair =
                    aws_lc_rs::signature::Ed25519KeyPair::generate().expect("it is supported");
                EncodingKey::from_ed_der(pair.to_pkcs8v1().expect("it has a seed").as_ref())
            }
            _ => {
                // PKCS #8 wraps the PKCS #1 form of a 2048-bit key in a header of this length.
                const PKCS8_HEADER_BYTES: usize = 26;
                let pair = generate(&rcgen::PKCS_RSA_SHA256);
                EncodingKey::from_rsa_der(&pair.serialized_der()[PKCS8_HEADER_BYTES..])
            }
        };

        JwtIssuer { header: Header { kid: Some(kid.to_owned()), ..Header::new(algorithm) }, key }
    }

    /// The public key, as a JWK.
    pub fn jwk(&self) -> Value {
        let mut jwk = Jwk::from_encoding_key(&self.key, self.header.alg).expect("the key is valid");
        jwk.common.key_id.clone_from(&self.header.kid);
        json!(jwk)
    }

    /// The content of a file for `--jwt-keys`.
    pub fn jwks(&self) -> String {
        json!({ "keys": [self.jwk()] }).to_string()
    }

    /// Signs these claims, and returns the JWT.
    pub fn sign(&self, claims: &Value) -> String {
        jsonwebtoken::encode(&self.header, claims, &self.key).expect("the key is valid")
    }
}

/// Passes bytes back and forth between two TLS sessions until neither has more to send. Returns the
/// plaintext that each received, or its error.
pub fn converse(a: &mut Session, b: &mut Session) -> [Result<Vec<u8>, Error>; 2] {
    let mut results = [Ok(Vec::new()), Ok(Vec::new())];
    let pass = |from: &mut Session, to: &mut Session, result: &mut Result<Vec<u8>, Error>| {
        let mut ciphertext = Vec::new();
        from.take_output(&mut ciphertext);
        if let Ok(plaintext) = result
            && let Err(error) = to.receive(&ciphertext, plaintext)
        {
            *result = Err(error);
        }
    };

    while a.wants_write() || b.wants_write() {
        pass(a, b, &mut results[1]);
        pass(b, a, &mut results[0]);
    }
    results
}
