//! The health of nodes: one verdict that readiness, leader balancing and replication all use.
//!
//! Each engine measures what it achieves, and sends its peers those [`Vitals`]. It is *sick* if it
//! has done badly for a while in a respect in which a majority of the voting nodes does well. So
//! load or fullness that the majority shares makes nobody sick, and neither does another node's
//! fault. Each engine judges only itself, and its peers believe it.
//!
//! | module | contents |
//! |---|---|
//! | `monitor` | an engine's measurements, and its verdict on itself |
//! | `fitness` | the verdicts of all nodes, as a leader uses them |
//! | `clock` | the wall clock of the majority |
//!
//! Safety never rests on a verdict. A wrong one only moves a leader, or delays a follower.

mod clock;
mod fitness;
mod monitor;
#[cfg(test)]
mod tests;

pub use clock::{SKEW_MS_MAX, WallClock, majority_clock};
pub use fitness::{Fitness, Handicaps, Reason};
pub use monitor::{ASSESS_EVERY, Monitor, Observation};

use crate::time::Duration;
use wire::peer;

/// The reason why a node is sick. If several apply, the first counts. The numbers are sent to
/// peers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Ailment {
    /// It hears no majority of the voting nodes.
    Isolated = 1,
    /// Its WAL writes take seconds, or do not complete.
    StalledDisk = 2,
    /// It is short of memory or disk space.
    Full = 3,
    /// Its event loop runs late.
    Starved = 4,
    /// A voting replica lacks entries that were committed seconds ago.
    Behind = 5,
    /// A replica has had no leader for longer than an election takes.
    NoLeader = 6,
}

impl Ailment {
    /// All ailments, in order.
    pub const ALL: [Ailment; 6] = [
        Ailment::Isolated,
        Ailment::StalledDisk,
        Ailment::Full,
        Ailment::Starved,
        Ailment::Behind,
        Ailment::NoLeader,
    ];

    /// The name in status reports and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Ailment::Isolated => "isolated",
            Ailment::StalledDisk => "stalled-disk",
            Ailment::Full => "full",
            Ailment::Starved => "starved",
            Ailment::Behind => "behind",
            Ailment::NoLeader => "no-leader",
        }
    }

    /// The cause and the remedy, for operators.
    pub fn explain(self) -> &'static str {
        match self {
            Ailment::Isolated => {
                "the node cannot reach a majority of the cluster. Start the other nodes, or check its network"
            }
            Ailment::StalledDisk => {
                "the node's disk is stalled: its writes take over 1 s, or do not complete. Check its volume"
            }
            Ailment::Full => {
                "the node is out of memory or disk space, so it falls behind the others. Free space on its volume, raise its --memory, or delete data"
            }
            Ailment::Starved => {
                "the node's threads run much later than those of the other nodes. Check its CPU quota, swapping, and the load of its host"
            }
            Ailment::Behind => {
                "the node's replicas are seconds behind their leaders. If they do not catch up, check the bandwidth of its network and its disk"
            }
            Ailment::NoLeader => {
                "some of the node's shards have no known leader. Start their other nodes, or check its links to them"
            }
        }
    }
}

/// An engine's measurements.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Vitals {
    /// The duration of the longest recent WAL write.
    pub write_time: Duration,
    /// The mean time by which the event loop misses a timer.
    pub loop_delay: Duration,
    /// The round trip within which the engine reaches a majority of the voting nodes.
    pub distance: Duration,
    /// The number of voting nodes that it hears, including itself.
    pub reach: u32,
    /// True if the node is short of memory or disk space, or nearly so.
    pub has_little_room: bool,
    /// True if a voting replica lacks entries that were committed seconds ago.
    pub is_behind: bool,
}

/// An engine's judgement of itself.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Verdict {
    /// The reason why it is sick, if it is.
    pub ailment: Option<Ailment>,
    /// True if it is much further from a majority than the others, by distance or by a thin link.
    pub is_far: bool,
    /// True if it hears fewer voting nodes than a peer does.
    pub has_broken_link: bool,
}

/// An engine's report to its peers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Report {
    /// The measurements.
    pub vitals: Vitals,
    /// The judgement.
    pub verdict: Verdict,
}

const HAS_LITTLE_ROOM: u8 = 1;
const IS_BEHIND: u8 = 2;
const IS_FAR: u8 = 4;
const HAS_BROKEN_LINK: u8 = 8;

impl Report {
    /// Builds the peer message. `unix_ms` is the sender's wall clock, if it is known.
    pub fn message(&self, unix_ms: Option<u64>) -> peer::Vitals {
        let Report { vitals, verdict } = self;
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        let flag = |bit: u8, is_set: bool| if is_set { bit } else { 0 };

        peer::Vitals {
            unix_ms: unix_ms.unwrap_or(0),
            write_us: micros(vitals.write_time),
            loop_us: micros(vitals.loop_delay),
            distance_us: micros(vitals.distance),
            reach: vitals.reach,
            flags: flag(HAS_LITTLE_ROOM, vitals.has_little_room)
                | flag(IS_BEHIND, vitals.is_behind)
                | flag(IS_FAR, verdict.is_far)
                | flag(HAS_BROKEN_LINK, verdict.has_broken_link),
            ailment: verdict.ailment.map_or(0, |ailment| ailment as u8),
        }
    }

    /// Reads a peer's message. An ailment that this version does not know counts as none.
    pub fn of(message: &peer::Vitals) -> Report {
        let time = |micros: u32| Duration::from_micros(micros.into());
        let has = |bit: u8| message.flags & bit != 0;

        let vitals = Vitals {
            write_time: time(message.write_us),
            loop_delay: time(message.loop_us),
            distance: time(message.distance_us),
            reach: message.reach,
            has_little_room: has(HAS_LITTLE_ROOM),
            is_behind: has(IS_BEHIND),
        };
        let verdict = Verdict {
            ailment: Ailment::ALL.into_iter().find(|it| *it as u8 == message.ailment),
            is_far: has(IS_FAR),
            has_broken_link: has(HAS_BROKEN_LINK),
        };
        Report { vitals, verdict }
    }
}
