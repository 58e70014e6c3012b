//! Reads a stored snapshot in one go, when an engine opens.

use crate::machine::{self, Checksum, Slice};
use crate::raft::Configuration;
use crate::shard::replica::state::{Restoring, State, Unreadable};

/// Passes a snapshot's bytes to a callback, piece by piece. Returns false if there is no snapshot.
pub(crate) type Source<'a> = dyn FnMut(&mut dyn FnMut(&[u8])) -> bool + 'a;

/// Reads a snapshot from `source`, and returns its Raft configuration and its state, which is of
/// the same kind as `state`. Returns `None` if the source has no snapshot. The bytes are streamed,
/// so the whole snapshot is never in memory together with the restored state.
///
/// # Errors
/// [`Unreadable`] if the snapshot cannot be decoded.
pub(crate) fn read(
    state: &State,
    config: &machine::MachineConfig,
    source: &mut Source<'_>,
) -> Result<Option<(Configuration, State)>, Unreadable> {
    let restoring = state.restore_begin(config);
    let mut reader = Reader { restoring, sum: Checksum::default(), members: None };

    // The callback cannot stop the source, so it skips the pieces that follow an error.
    let mut outcome = Ok(());
    let found = source(&mut |piece| {
        if outcome.is_ok() {
            outcome = reader.decode(piece);
        }
    });
    if !found {
        return Ok(None);
    }

    outcome?;
    reader.finish().map(Some)
}

/// A snapshot that [`read`] is decoding piece by piece.
struct Reader {
    restoring: Restoring,
    /// The checksum of the state's bytes so far. It does not cover the Raft configuration.
    sum: Checksum,
    /// The Raft configuration, once the first piece is decoded.
    members: Option<Configuration>,
}

impl Reader {
    /// Decodes the next piece.
    fn decode(&mut self, piece: &[u8]) -> Result<(), Unreadable> {
        let state_bytes = if self.members.is_some() {
            piece
        } else {
            // The Raft configuration is small, so it lies entirely within the first piece.
            let (configuration, rest) = Configuration::split(piece).ok_or(Unreadable)?;
            self.members = Some(configuration);
            rest
        };

        self.sum.add(state_bytes);
        self.restoring.feed(state_bytes);
        self.restoring.slice(Slice::WHOLE)?;
        Ok(())
    }

    /// Checks the snapshot after its last piece, and returns its Raft configuration and its state.
    fn finish(self) -> Result<(Configuration, State), Unreadable> {
        let members = self.members.ok_or(Unreadable)?;
        if members == Configuration::UNKNOWN || !self.sum.is_valid() {
            return Err(Unreadable);
        }
        Ok((members, self.restoring.finish()?))
    }
}
