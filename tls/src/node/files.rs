//! Keeps the last valid contents of each file in a node's security settings.

use super::Settings;
use super::jwt::Verifier;
use crate::digest::sha256;
use crate::error::Error;
use crate::issue::NodeSecret;
use crate::issue::authority::parse;
use crate::pem;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// The maximum size of a file to read, in bytes. It is large enough for a bundle of all public CA
/// certificates.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A value that was parsed from files, and the hashes of those files.
pub struct Parsed<T> {
    pub value: T,
    hashes: Vec<[u8; 32]>,
}

impl<T> Parsed<T> {
    /// Reads and parses `files`, given as (flag name, path) pairs. Returns `None` if their contents
    /// have not changed since `old`.
    fn read<const N: usize>(
        files: [(&str, &Path); N],
        old: Option<&Parsed<T>>,
        parse: impl FnOnce(&[Vec<u8>]) -> Result<T, Error>,
    ) -> Result<Option<Parsed<T>>, Error> {
        let names = files.map(|(flag, path)| format!("{flag} {}", path.display()));
        let mut contents = Vec::new();
        for ((_, path), name) in files.iter().zip(&names) {
            contents.push(read(path).map_err(|error| error.about(name))?);
        }

        let hashes: Vec<_> = contents.iter().map(|bytes| sha256(bytes)).collect();
        if old.is_some_and(|old| old.hashes == hashes) {
            return Ok(None);
        }

        let value = parse(&contents).map_err(|error| error.about(names.join(" and ")))?;
        Ok(Some(Parsed { value, hashes }))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Ok(count) if count as u64 <= FILE_BYTES_MAX => Ok(bytes),
        Ok(_) => Err(Error::config("the file is larger than 1 MiB. Check the path")),
        Err(error) => Err(Error::config(format!(
            "cannot read the file: {error}. Check the path, and that the node's user may read it"
        ))),
    }
}

pub struct Files {
    pub secret: Parsed<NodeSecret>,
    pub certificate: Option<Parsed<Arc<CertifiedKey>>>,
    pub client_cas: Option<Parsed<Vec<CertificateDer<'static>>>>,
    pub jwt: Option<Parsed<Arc<Verifier>>>,
    /// A counter that grows whenever a changed file is loaded.
    pub version: u64,
}

impl Files {
    pub fn load(settings: &Settings, unix_ms: u64) -> Result<Files, Error> {
        let secret = read_secret(settings, None, &[])?.expect("there is nothing to equal");
        let mut files =
            Files { secret, certificate: None, client_cas: None, jwt: None, version: 0 };
        files.refresh(settings, unix_ms)?;
        Ok(files)
    }

    /// Reloads each file that has changed and is usable. Returns the error of the first unusable
    /// file.
    pub fn refresh(&mut self, settings: &Settings, unix_ms: u64) -> Result<(), Error> {
        // Try every file, even if another one has failed. The secret comes first, because the
        // client CAs are checked against it.
        let secret = self.refresh_secret(settings);
        let certificate = self.refresh_certificate(settings, unix_ms);
        let client_cas = self.refresh_client_cas(settings);
        let jwt = self.refresh_jwt_keys(settings);

        secret.and(certificate).and(client_cas).and(jwt)
    }

    /// The certificates of `--client-ca`. There are none if it is not set.
    pub fn client_ca_certificates(&self) -> &[CertificateDer<'static>] {
        self.client_cas.as_ref().map_or(&[], |cas| &cas.value)
    }

    /// Reloads `--node-secret` if it has changed.
    fn refresh_secret(&mut self, settings: &Settings) -> Result<(), Error> {
        let changed = read_secret(settings, Some(&self.secret), self.client_ca_certificates())?;
        if let Some(secret) = changed {
            self.secret = secret;
            self.version += 1;
        }
        Ok(())
    }

    /// Reloads `--tls-cert` and `--tls-key` if they are set, and either has changed.
    fn refresh_certificate(&mut self, settings: &Settings, unix_ms: u64) -> Result<(), Error> {
        let Some((chain, key)) = &settings.certificate else { return Ok(()) };

        let files = [("--tls-cert", chain.as_path()), ("--tls-key", key)];
        let changed = Parsed::read(files, self.certificate.as_ref(), |contents| {
            self.parse_certificate(&contents[0], &contents[1], unix_ms)
        })?;
        adopt(changed, &mut self.certificate, &mut self.version);
        Ok(())
    }

    /// Reloads `--client-ca` if it is set and has changed.
    fn refresh_client_cas(&mut self, settings: &Settings) -> Result<(), Error> {
        let Some(path) = &settings.client_ca else { return Ok(()) };

        let changed =
            Parsed::read([("--client-ca", path)], self.client_cas.as_ref(), |contents| {
                let cas = pem::certificates(&contents[0])?;
                // Only check that the certificates are usable as roots.
                pem::roots(&cas)?;
                require_distinct(&self.secret.value, &cas)?;
                Ok(cas)
            })?;
        adopt(changed, &mut self.client_cas, &mut self.version);
        Ok(())
    }

    /// Reloads `--jwt-keys` if it is set and has changed.
    fn refresh_jwt_keys(&mut self, settings: &Settings) -> Result<(), Error> {
        let Some(jwt) = &settings.jwt else { return Ok(()) };

        let changed = Parsed::read([("--jwt-keys", &jwt.keys)], self.jwt.as_ref(), |contents| {
            Verifier::new(&contents[0], jwt).map(Arc::new)
        })?;
        adopt(changed, &mut self.jwt, &mut self.version);
        Ok(())
    }

    /// Warnings about loaded files that will prevent some clients from connecting: an invalid
    /// certificate, or unusable JWT keys.
    pub fn warnings(&self, unix_ms: u64) -> Vec<String> {
        let invalid = self.certificate.iter().filter_map(|it| why_invalid(&it.value, unix_ms));
        let keys = self.jwt.iter().flat_map(|jwt| jwt.value.warnings.clone());
        invalid.map(|why| format!("--tls-cert: {why}")).chain(keys).collect()
    }

    /// Parses the contents of `--tls-cert` and `--tls-key`.
    fn parse_certificate(
        &self,
        chain: &[u8],
        key: &[u8],
        unix_ms: u64,
    ) -> Result<Arc<CertifiedKey>, Error> {
        let pair = pem::pair(chain, key)?;
        for certificate in &pair.cert {
            parse(certificate)?;
        }

        // Reject an expired or not yet valid `--tls-cert` only if it would replace a valid one. At
        // startup, accept it, because the node can still serve its peers and the clients that pin
        // the node CA with `ca=`. Both get the node's own certificate instead of `--tls-cert`.
        match (why_invalid(&pair, unix_ms), &self.certificate) {
            (Some(why), Some(old)) if why_invalid(&old.value, unix_ms).is_none() => {
                Err(Error::config(why))
            }
            _ => Ok(Arc::new(pair)),
        }
    }
}

/// Returns the reason why a certificate is outside its validity period at `unix_ms`, or `None` if
/// there is no such reason.
fn why_invalid(pair: &CertifiedKey, unix_ms: u64) -> Option<String> {
    let certificate = parse(pair.cert.first()?).ok()?;
    let from = certificate.validity().not_before;
    let until = certificate.validity().not_after;

    let now = (unix_ms / 1000).cast_signed();
    if until.timestamp() < now {
        return Some(format!("the certificate expired on {until}. Renew it"));
    }
    (now < from.timestamp())
        .then(|| format!("the certificate is not valid before {from}. Check this machine's clock"))
}

/// If there is a `changed` value, makes it the `current` one and increments `version`.
fn adopt<T>(changed: Option<T>, current: &mut Option<T>, version: &mut u64) {
    if changed.is_some() {
        *current = changed;
        *version += 1;
    }
}

fn read_secret(
    settings: &Settings,
    old: Option<&Parsed<NodeSecret>>,
    client_cas: &[CertificateDer<'_>],
) -> Result<Option<Parsed<NodeSecret>>, Error> {
    Parsed::read([("--node-secret", &settings.node_secret)], old, |contents| {
        let secret = NodeSecret::from_bytes(&contents[0])?;
        require_distinct(&secret, client_cas).map(|()| secret)
    })
}

/// Fails if any client CA has the same public key as a node CA.
fn require_distinct(secret: &NodeSecret, client_cas: &[CertificateDer<'_>]) -> Result<(), Error> {
    for client_ca in client_cas {
        let client_ca = parse(client_ca)?;
        for node_ca in &secret.cas {
            if parse(&node_ca.certificate)?.public_key().raw == client_ca.public_key().raw {
                return Err(Error::config(
                    "a CA is in both --node-secret and --client-ca, but a node CA never authenticates clients. Use a separate CA for them",
                ));
            }
        }
    }
    Ok(())
}
