//! Watermarks for reads with bounded staleness, which any replica may serve.
//!
//! A replica cannot know how stale it is, because it or the leader that it follows may be
//! partitioned. The client can. A linearizable read returns a *watermark*, and a replica that has
//! reached it has every write that preceded the read. "At most 1 s old" therefore means "at or past
//! the watermark of a read sent within the last second". Only the client's clock is used.

use crate::core::base::time::{Moment, surely};
use alloc::collections::BTreeMap;
use core::time::Duration;
use wire::layout::Layout;
use wire::mutant::{self, Mutant};

/// How old what is read may be.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Freshness {
    /// Nobody can have seen something newer before. The leader answers.
    #[default]
    Linearizable,
    /// Not from before the write that gave this version, to the line or to another one of its `{tag}`. Any replica answers.
    AtLeast(u64),
    /// It misses no write that was acknowledged so long ago. Any replica answers, and the leader once in that time.
    AtMost(Duration),
}

/// The newest mark of each shard, and when it was asked for.
#[derive(Default)]
pub struct Watermarks(BTreeMap<u32, (Moment, u64)>);

impl Watermarks {
    /// The number to pass as `shard` for a name. It changes when the name's shard splits, because the halves then count apart. A mark
    /// may be recorded only if this number was the same before the read and after it.
    pub fn key(layout: Layout, name: &[u8]) -> u32 {
        let range = layout.range(layout.shard(name));
        range.modulus + range.shard
    }

    /// How far a replica must have come to answer; 0 = the leader has to.
    pub fn at_least(&self, now: Moment, shard: u32, freshness: Freshness) -> u64 {
        match (freshness, self.0.get(&shard)) {
            (Freshness::AtLeast(version), _) => version,
            (Freshness::AtMost(age), Some((asked, mark))) if is_young(now.since(*asked), age) => {
                *mark
            }
            _ => 0,
        }
    }

    /// A linearizable read that was asked for at that moment gave a mark.
    pub fn on_watermark(&mut self, asked: Moment, shard: u32, mark: u64) {
        let newest = self.0.entry(shard).or_insert((asked, mark));
        *newest = (asked, mark).max(*newest);
    }
}

/// A mark is as old as its question.
fn is_young(age: Duration, age_max: Duration) -> bool {
    age < surely(age_max) || mutant::on(Mutant::MarkNeverAges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_asked_once_the_newest_mark_is_too_old() {
        let (mut marks, at) = (Watermarks::default(), |ms: u64| Moment(ms * 1_000_000));
        let second = Freshness::AtMost(Duration::from_secs(1));
        assert_eq!(marks.at_least(at(0), 0, second), 0);
        marks.on_watermark(at(10), 0, 7);
        marks.on_watermark(at(5), 0, 6);
        assert_eq!(marks.at_least(at(959), 0, second), 7);
        assert_eq!(marks.at_least(at(960), 0, second), 0);
        assert_eq!(marks.at_least(at(11), 1, second), 0);
        assert_eq!(marks.at_least(at(960), 0, Freshness::AtMost(Duration::MAX)), 7);
    }
}
