//! A script's source, its digest and its shebang line.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use resp::{Reply, Shortcut};

use crate::simple::Program;

/// Shebang flags that are accepted and ignored, because they concern Redis server states that
/// Tercet does not have.
const IGNORED_FLAGS: [&str; 4] =
    ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The source of a script, with its SHA-1 digest.
#[derive(Clone, Debug)]
pub struct Script(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    source: Bytes,
    sha: String,
    shebang: Result<Shebang, String>,
    shortcut: OnceLock<Option<Arc<Shortcut>>>,
}

#[derive(Clone, Copy, Default, Debug)]
struct Shebang {
    /// The length in bytes of the script's `#!` line, without its line break. The line break is
    /// compiled with the rest of the script, so that Lua reports the original line numbers.
    length: usize,
    no_writes: bool,
}

impl Script {
    /// Wraps source text. An invalid script is reported when it is compiled or run.
    pub fn new(source: Bytes) -> Script {
        let sha = sha1_smol::Sha1::from(&source).digest().to_string();
        Script(Arc::new(Shared {
            shebang: Shebang::parse(&source),
            source,
            sha,
            shortcut: OnceLock::new(),
        }))
    }

    /// The SHA-1 digest of the source, as 40 lowercase hexadecimal digits.
    pub fn sha(&self) -> &str {
        &self.0.sha
    }

    /// The same digest, as a step names the script.
    pub fn digest(&self) -> &[u8; 40] {
        self.0.sha.as_bytes().as_array().expect("a SHA-1 digest has 20 bytes")
    }

    /// The source, including any shebang line.
    pub fn source(&self) -> &Bytes {
        &self.0.source
    }

    /// True if the shebang line has the flag `no-writes`. The `Host` that runs the script's
    /// commands enforces the flag.
    pub fn is_read_only(&self) -> bool {
        self.0.shebang.as_ref().is_ok_and(|shebang| shebang.no_writes)
    }

    /// The script as steps for a shard, if it has that form and may write.
    pub fn shortcut(&self) -> Option<&Arc<Shortcut>> {
        let derive = || {
            let body = self.body().ok().filter(|_| !self.is_read_only())?;
            Program::parse(body)?.shortcut(self.sha()).map(Arc::new)
        };
        self.0.shortcut.get_or_init(derive).as_ref()
    }

    /// The Lua code after the shebang line.
    pub(crate) fn body(&self) -> Result<&[u8], Reply> {
        match &self.0.shebang {
            Ok(shebang) => Ok(&self.0.source[shebang.length..]),
            Err(message) => Err(Reply::error(format!("ERR {message}"))),
        }
    }
}

impl Shebang {
    fn parse(source: &[u8]) -> Result<Shebang, String> {
        if !source.starts_with(b"#!") {
            return Ok(Shebang::default());
        }
        let length = memchr::memchr(b'\n', source).ok_or("Invalid script shebang")?;
        let line = String::from_utf8_lossy(&source[..length]);
        let mut words = line.split_ascii_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(format!("Unexpected engine in script shebang: {engine:.128}"));
        }
        let mut no_writes = false;
        for word in words {
            let Some(flags) = word.strip_prefix("flags=") else {
                return Err(format!("Unknown lua shebang option: {word:.128}"));
            };
            for flag in flags.split_terminator(',') {
                if flag == "no-writes" {
                    no_writes = true;
                } else if !IGNORED_FLAGS.contains(&flag) {
                    return Err(format!("Unexpected flag in script shebang: {flag:.128}"));
                }
            }
        }
        Ok(Shebang { length, no_writes })
    }
}
