//! Watermarks for reads with bounded staleness, which any replica may serve.
//!
//! A replica cannot know how stale it is, because it or the leader that it follows may be
//! partitioned. So the client enforces the bound. A linearizable read returns a *watermark*, a
//! position in the shard's history. A replica that has reached it has every write that preceded the
//! read. "At most 1 s old" therefore means "at or past the watermark of a read sent within the last
//! second". Only the client's clock is used.

use crate::core::base::time::{Moment, minus_drift};
use alloc::collections::BTreeMap;
use core::time::Duration;
use wire::layout::Layout;

/// The staleness that a read tolerates.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Freshness {
    /// The result is at least as new as anything observed before the read. The leader answers.
    #[default]
    Linearizable,
    /// The result reflects the write that returned this version, whether to this key or to another
    /// with the same `{tag}`. Any replica may answer.
    AtLeast(u64),
    /// The result reflects every write that was acknowledged at least this long ago. Any replica
    /// may answer. Once per such period, a read goes to the leader instead, to learn how far a
    /// replica must have caught up.
    AtMost(Duration),
}

/// The newest watermark of each shard, with the time at which its read was sent.
#[derive(Default)]
pub struct Watermarks(BTreeMap<u32, (Moment, u64)>);

impl Watermarks {
    /// Returns the id under which the watermark of `name`'s shard is stored. Pass it as the `shard`
    /// argument of the other methods.
    ///
    /// Unlike the shard number, this id changes when the shard splits, because the watermarks of
    /// parent and child then advance independently. Record a read's watermark only if the id was
    /// the same before and after the read. Otherwise it is unknown which shard the watermark came
    /// from.
    pub fn key(layout: Layout, name: &[u8]) -> u32 {
        let range = layout.range(layout.shard(name));
        range.modulus + range.shard
    }

    /// The result of [`Watermarks::at_least`] for a read that no replica may serve.
    pub(crate) const LEADER_ONLY: u64 = 0;

    /// Returns the watermark that a replica must have reached, or 0 if the leader must answer.
    pub fn at_least(&self, now: Moment, shard: u32, freshness: Freshness) -> u64 {
        match (freshness, self.0.get(&shard)) {
            (Freshness::AtLeast(version), _) => version,
            // Use the stored watermark if the read that returned it was sent less than `age` ago,
            // allowing for clock drift.
            (Freshness::AtMost(age), Some((asked, watermark)))
                if now.since(*asked) < minus_drift(age) =>
            {
                *watermark
            }
            _ => Watermarks::LEADER_ONLY,
        }
    }

    /// Records the watermark from a linearizable read that was sent at `asked`.
    pub fn on_watermark(&mut self, asked: Moment, shard: u32, watermark: u64) {
        let newest = self.0.entry(shard).or_insert((asked, watermark));
        *newest = (asked, watermark).max(*newest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_asked_once_the_newest_watermark_is_too_old() {
        let (mut watermarks, at) = (Watermarks::default(), |ms: u64| Moment(ms * 1_000_000));
        let second = Freshness::AtMost(Duration::from_secs(1));
        assert_eq!(watermarks.at_least(at(0), 0, second), 0);
        watermarks.on_watermark(at(10), 0, 7);
        watermarks.on_watermark(at(5), 0, 6);
        assert_eq!(watermarks.at_least(at(959), 0, second), 7);
        assert_eq!(watermarks.at_least(at(960), 0, second), 0);
        assert_eq!(watermarks.at_least(at(11), 1, second), 0);
        assert_eq!(watermarks.at_least(at(960), 0, Freshness::AtMost(Duration::MAX)), 7);
    }
}
