//! The position of a watch, and its text form for storage.

use crate::runtime::error::Error;
use std::fmt;
use std::str::FromStr;
use wire::layout::{Layout, Range};

/// The position of a [`Watch`](super::Watch), from which any process can resume with
/// [`Cache::watch_from`](crate::Cache::watch_from). Store it with `to_string`, and restore it with
/// `parse`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Position {
    /// The first 64 bits of the cluster's id. Change numbers are meaningless in another cluster.
    pub(crate) cluster: u64,
    /// The number of the first watched shard.
    pub(crate) first: u32,
    /// For each watched shard, the lowest change number not yet returned. Never 0, which would mean
    /// "from now on".
    pub(crate) cursors: Vec<u64>,
}

impl Position {
    /// Returns the hash range of the shard that each cursor belongs to. `initial_shards` is the
    /// cluster's shard count at bootstrap. `hash` is the hash of the watched prefix if that has a
    /// `{tag}`, in which case only one shard is watched. Returns `None` if the position is
    /// inconsistent with these arguments.
    pub(crate) fn ranges(&self, initial_shards: u32, hash: Option<u64>) -> Option<Vec<Range>> {
        let count = u32::try_from(self.cursors.len()).ok()?;
        let Some(hash) = hash else {
            let layout = Layout::with_count(initial_shards, count).filter(|_| self.first == 0)?;
            return Some((0..count).map(|shard| layout.range(shard)).collect());
        };

        // Use the range that the shard had when it was created. The watch catches up with any later
        // splits from there.
        let shards_at_creation = initial_shards.max(self.first.checked_add(1)?);
        let range = Layout::with_count(initial_shards, shards_at_creation)?.range(self.first);
        (count == 1 && range.contains_hash(hash)).then(|| vec![range])
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}:{}:", self.cluster, self.first)?;
        // End every cursor with `_`, so that truncation is detected. Truncated text lacks either
        // the final `_` or a shard's whole cursor.
        self.cursors.iter().try_for_each(|cursor| write!(f, "{cursor}_"))
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Position, Error> {
        let read = || {
            let (cluster, rest) = text.split_once(':')?;
            let (first, cursors) = rest.strip_suffix('_')?.split_once(':')?;
            let cursors = cursors.split('_').map(|it| it.parse().ok().filter(|cursor| *cursor > 0));
            Some(Position {
                cluster: u64::from_str_radix(cluster, 16).ok()?,
                first: first.parse().ok()?,
                cursors: cursors.collect::<Option<_>>()?,
            })
        };

        read().ok_or_else(|| Error::Invalid {
            subject: String::from("read the position of a watch"),
            what: format!("{text:?} is not a position. Pass the whole text of a watch's position"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_as_it_is_written_and_a_damaged_one_is_refused() {
        let position = Position { cluster: 0xabc, first: 2, cursors: vec![17, u64::MAX] };
        assert_eq!(position.to_string().parse(), Ok(position));
        for wrong in ["", "abc", "abc:2:", "abc:2:17", "abc:2:17_0_", "abc:2:17__", "g:2:17_"] {
            assert!(wrong.parse::<Position>().is_err(), "{wrong}");
        }
    }
}
