//! The limits on a namespace that hold for all shards together.
//!
//! ```text
//! total  measure u8 | limit u64 | length u16 | namespace
//! ```

use crate::bytes::{Put, Reader};
use crate::error::WireError;
use alloc::vec::Vec;

/// The highest number of totals in a cluster.
pub const TOTALS_MAX: usize = 64;

/// The quantity that a [`Total`] limits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Measure {
    /// The memory of the namespace's keys. This total is also reserved for the namespace.
    CacheBytes,
    /// The size of the namespace's messages.
    QueueBytes,
    /// The number of the namespace's messages.
    QueueMessages,
}

/// A limit on what one namespace holds in all shards together. Needs feature level 24.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Total {
    /// The namespace.
    pub namespace: Vec<u8>,
    /// The quantity that is limited.
    pub measure: Measure,
    /// The limit; 0 = none.
    pub limit: u64,
}

impl Measure {
    /// All measures. The position of each is its number in the encoding.
    pub const ALL: &[Measure] = &[Measure::CacheBytes, Measure::QueueBytes, Measure::QueueMessages];

    /// The measure's name, as the command line spells it.
    pub const fn name(self) -> &'static str {
        match self {
            Measure::CacheBytes => "cache",
            Measure::QueueBytes => "queue-bytes",
            Measure::QueueMessages => "queue-messages",
        }
    }
}

impl Total {
    /// Appends the encoded total to `out`. An overlong namespace is cut, and remains too long to be
    /// valid.
    pub fn write(&self, out: &mut Vec<u8>) {
        let length = u16::try_from(self.namespace.len()).unwrap_or(u16::MAX);
        out.put_u8(self.measure as u8);
        out.put_u64(self.limit);
        out.put_u16(length);
        out.put(&self.namespace[..length.into()]);
    }

    /// Decodes a total from the front of `from`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are truncated, or name an unknown measure.
    pub fn read(from: &mut Reader<'_>) -> Result<Total, WireError> {
        let measure = *Measure::ALL.get(usize::from(from.u8()?)).ok_or(WireError::Malformed)?;
        let limit = from.u64()?;
        let length = from.u16()?;
        Ok(Total { namespace: from.take(length.into())?.into(), measure, limit })
    }
}
