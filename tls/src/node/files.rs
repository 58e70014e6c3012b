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
        // Adopt the secret first, because the client CAs are checked against it below.
        let old_client_cas = self.client_cas.as_ref().map_or(&[][..], |cas| &cas.value);
        let secret = match read_secret(settings, Some(&self.secret), old_client_cas) {
            Ok(Some(new)) => {
                self.secret = new;
                self.version += 1;
                Ok(())
            }
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };

        // Each of these is `Ok(None)` if its file is not configured, or has not changed.
        let certificate = settings.certificate.as_ref().map_or(Ok(None), |(chain, key)| {
            let files = [("--tls-cert", chain.as_path()), ("--tls-key", key)];
            Parsed::read(files, self.certificate.as_ref(), |contents| {
                self.parse_certificate(&contents[0], &contents[1], unix_ms)
            })
        });

        let client_cas = settings.client_ca.as_ref().map_or(Ok(None), |path| {
            Parsed::read([("--client-ca", path)], self.client_cas.as_ref(), |contents| {
                let cas = pem::certificates(&contents[0])?;
                // Only check that the certificates are usable as roots.
                pem::roots(&cas)?;
                require_distinct(&self.secret.value, &cas).map(|()| cas)
            })
        });

        let jwt = settings.jwt.as_ref().map_or(Ok(None), |jwt| {
            let parse = |contents: &[Vec<u8>]| Verifier::new(&contents[0], jwt).map(Arc::new);
            Parsed::read([("--jwt-keys", &jwt.keys)], self.jwt.as_ref(), parse)
        });

        // Adopt every usable file, even if another one has failed.
        let results = [
            secret,
            adopt(certificate, &mut self.certificate, &mut self.version),
            adopt(client_cas, &mut self.client_cas, &mut self.version),
            adopt(jwt, &mut self.jwt, &mut self.version),
        ];
        results.into_iter().collect()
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

fn adopt<T>(
    new: Result<Option<T>, Error>,
    old: &mut Option<T>,
    version: &mut u64,
) -> Result<(), Error> {
    if let Some(new) = new? {
        *old = Some(new);
        *version += 1;
    }
    Ok(())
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
