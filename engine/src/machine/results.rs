//! The outcome of a call with steps.

use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::bytes::{Put, u64_at};

/// The size of the fields that precede the rows, in bytes.
const HEAD_BYTES: usize = 16;
/// The mark of a call that stopped before its last group had taken effect.
const STOPPED: u64 = u64::MAX;

/// The results of a call's groups of steps, as a snapshot stores them:
/// `round u64 | mark u64 | rows`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Results(Arc<[u8]>);

impl Results {
    pub(in crate::machine) fn new(round: u64, mark: Option<u64>, rows: &[u8]) -> Results {
        let mut encoded = Vec::with_capacity(HEAD_BYTES + rows.len());
        encoded.put_u64(round);
        encoded.put_u64(mark.unwrap_or(STOPPED));
        encoded.put(rows);
        Results(encoded.into())
    }

    pub(in crate::machine) fn decode(encoded: &[u8]) -> Option<Results> {
        (encoded.len() >= HEAD_BYTES).then(|| Results(encoded.into()))
    }

    pub(in crate::machine) fn encoded(&self) -> &[u8] {
        &self.0
    }

    /// The round of scripts whose effects the call had; 0 = none.
    pub(in crate::machine) fn round(&self) -> u64 {
        u64_at(&self.0, 0)
    }

    /// The last version that was issued when the call ended, unless it stopped early.
    pub fn mark(&self) -> Option<u64> {
        Some(u64_at(&self.0, 8)).filter(|it| *it != STOPPED)
    }

    /// The [rows](wire::cache::steps::results) of the groups that ran.
    pub fn rows(&self) -> &[u8] {
        &self.0[HEAD_BYTES..]
    }
}
