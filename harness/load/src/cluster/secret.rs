//! The node secret of a secure cluster.

use super::Credentials;
use client::ConnectionString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tls::NodeSecret;

/// The name of the file to which `tercet init` writes a node secret.
pub(super) const FILE_NAME: &str = "node-secret.pem";

/// A node secret, and the credentials of its administrator.
#[derive(Clone, Debug)]
pub struct Secret {
    /// The path of the secret's file, which the nodes read.
    pub file: PathBuf,
    /// The CA's fingerprint and the initial admin token.
    pub admin: Credentials,
}

impl Secret {
    /// Writes a new node secret into `dir`, which is created if necessary.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn create(dir: &Path) -> io::Result<Secret> {
        let ((secret, token), file) = (NodeSecret::generate(), dir.join(FILE_NAME));
        fs::create_dir_all(dir)?;
        let mut out =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&file)?;
        out.write_all(secret.to_pem().as_bytes())?;
        let fingerprints = secret.fingerprints().into_iter().map(|it| it.0);
        let admin = ConnectionString::pinned(["localhost"], fingerprints).with_token(token);
        Ok(Secret { file, admin: Credentials::of(&admin).map_err(io::Error::other)? })
    }
}
