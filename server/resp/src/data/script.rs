//! A call of a script.

use bytes::Bytes;

/// `EVAL` or one of its variants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Eval {
    /// The source, or its SHA-1 digest.
    pub script: Bytes,
    /// Whether `script` is a digest. It must be replaced by the source before the script runs.
    pub is_digest: bool,
    /// Whether the script must not write.
    pub is_read_only: bool,
    /// The caller's database.
    pub database: u8,
    /// The declared keys, as the script sees them.
    pub keys: Vec<Bytes>,
    /// The same keys with their database's prefix, each once.
    pub stored_keys: Vec<Bytes>,
    /// The other arguments.
    pub args: Vec<Bytes>,
}
