//! Configuration errors, each with its error number.

use std::path::PathBuf;

/// An error in the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file cannot be read.
    #[error("E140 the configuration file {path:?} cannot be read: {why}")]
    Unreadable {
        /// The path of the configuration file.
        path: PathBuf,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// The file is malformed, or holds a key that is not known.
    #[error("E141 the configuration file {path:?}, line {line}: {why}")]
    Malformed {
        /// The path of the configuration file.
        path: PathBuf,
        /// The line number of the error, starting at 1.
        line: usize,
        /// The cause.
        why: String,
    },
    /// A setting is out of its range or contradicts another.
    #[error("E142 {why}")]
    Setting {
        /// The setting's key.
        key: &'static str,
        /// The cause.
        why: String,
    },
    /// The settings are incompatible with the backup or the data directory.
    #[error("E142 {0}")]
    Invalid(String),
    /// A node secret, certificate or key cannot be loaded.
    #[error("E143 {0}")]
    Security(tls::Error),
    /// The audit log cannot be opened.
    #[error(
        "E144 the audit log {path:?} cannot be opened: {why}. Create its directory and make it writable, or change --audit-log"
    )]
    AuditLog {
        /// The path of the audit log.
        path: PathBuf,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// A secured data directory would be served without security.
    #[error(
        "E145 no node secret is set, but the data directory {path:?} is secured: {why}. Pass --node-secret FILE. To serve all its data without credentials, pass --security open"
    )]
    Unsecured {
        /// The data directory.
        path: PathBuf,
        /// The reason why the directory counts as secured.
        why: &'static str,
    },
}
