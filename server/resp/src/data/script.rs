//! The parsed form of a command that runs a script.

use crate::Key;
use bytes::Bytes;
use wire::cache::redis::KeyLayout;

/// A parsed `EVAL` command, or one of its variants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Eval {
    /// The script's source code, or the SHA-1 digest of that source.
    pub script: Bytes,
    /// True if `script` is a digest rather than source code. The digest must be replaced by the
    /// source before the script runs.
    pub is_digest: bool,
    /// True if the script is forbidden to write.
    pub is_read_only: bool,
    /// The caller's database.
    pub database: u8,
    /// The layout of the databases.
    pub layout: KeyLayout,
    /// The declared keys, as the script sees them.
    pub keys: Vec<Bytes>,
    /// The declared keys in their stored form, without duplicates.
    pub stored_keys: Vec<Key>,
    /// The arguments after the keys, which the script sees as `ARGV`.
    pub args: Vec<Bytes>,
}
