//! A group's configuration: its voters and learners.
//!
//! A configuration is a log entry ([`kind::MEMBERS`](crate::entry::kind::MEMBERS)). It takes effect
//! when it is appended, committed or not, and truncating it restores the previous one. So
//! configurations are stored only in the [`Log`](super::Log), beside their entries. The *stickiness
//! period* in the encoding below is the time for which a replica refuses to vote after hearing from
//! a leader.
//!
//! ```text
//!  at  size  field
//!   0     4  members     count; the highest bit is set if `stickiness` follows the members
//!   4    24  each member, in order of node id:
//!            0  4  node
//!            4  4  suffrage   1 = voter, 2 = learner
//!            8 16  incarnation
//!         8  stickiness  the stickiness period, in nanoseconds; from [`Level::LEADER_STICKINESS`](crate::level::Level) on
//! ```

use crate::ids::{Incarnation, Index, NodeId};
use crate::limits::{MEMBERS_MAX, VOTERS_MAX};
use crate::time::Duration;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};

const COUNT_BYTES: usize = 4;
const MEMBER_BYTES: usize = 24;
const STICKINESS_BYTES: usize = 8;
/// A flag bit in the encoded member count. If it is set, the stickiness period is encoded after the
/// members.
const STICKINESS_FOLLOWS: u32 = 1 << 31;
/// The maximum payload of a configuration entry, in bytes.
pub const MEMBERS_BYTES_MAX: usize = COUNT_BYTES + MEMBERS_MAX * MEMBER_BYTES + STICKINESS_BYTES;

/// A replica of the group.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    /// The id of the node that hosts this member.
    pub node: NodeId,
    /// The incarnation with which the replica joined. A replica that loses its disk returns with a
    /// different one.
    pub incarnation: Incarnation,
    /// Voter or learner.
    pub suffrage: Suffrage,
}

/// A member's voting status.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Suffrage {
    /// Counts towards election and commit quorums.
    Voter,
    /// Receives the log, but is not part of any quorum.
    Learner,
}

/// The members of a group, sorted by node id. An empty configuration means that they are unknown.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct Configuration {
    all: Vec<Member>,
    /// The number of voters, precomputed because every read needs it.
    voters: usize,
    /// The stickiness period: the time for which a replica refuses to vote after hearing from a
    /// leader. Zero if unset.
    stickiness: Duration,
}

impl Configuration {
    /// The empty configuration, with which a joining replica starts.
    pub const UNKNOWN: Configuration =
        Configuration { all: Vec::new(), voters: 0, stickiness: Duration::ZERO };

    /// Creates a configuration with the given members.
    ///
    /// # Panics
    /// If there is no voter, there are too many voters or members, or a node appears twice.
    pub fn new(mut all: Vec<Member>) -> Configuration {
        all.sort_by_key(|m| m.node);
        let made = Configuration::unchecked(all);
        assert!(made.is_valid(), "a group has a voter, at most {VOTERS_MAX}, and a node once");
        made
    }

    /// Creates a configuration with the given voters and no learners.
    ///
    /// # Panics
    /// As [`Configuration::new`].
    pub fn of_voters(voters: impl Iterator<Item = (NodeId, Incarnation)>) -> Configuration {
        let suffrage = Suffrage::Voter;
        Configuration::new(
            voters.map(|(node, i)| Member { node, incarnation: i, suffrage }).collect(),
        )
    }

    fn unchecked(all: Vec<Member>) -> Configuration {
        let voters = all.iter().filter(|m| m.suffrage == Suffrage::Voter).count();
        Configuration { all, voters, stickiness: Duration::ZERO }
    }

    /// Returns this configuration with the given stickiness period.
    pub fn with_stickiness(self, stickiness: Duration) -> Configuration {
        Configuration { stickiness, ..self }
    }

    /// Returns the stickiness period: the time for which a replica refuses to vote after hearing
    /// from a leader. Zero if unset.
    pub fn stickiness(&self) -> Duration {
        self.stickiness
    }

    fn is_valid(&self) -> bool {
        let once = self.all.windows(2).all(|w| w[0].node < w[1].node);
        once && (1..=VOTERS_MAX).contains(&self.voters) && self.all.len() <= MEMBERS_MAX
    }

    /// Appends the configuration to `out`, encoded as an entry's payload.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count = u32::try_from(self.all.len()).expect("a group has few members");
        let follows = if self.stickiness > Duration::ZERO { STICKINESS_FOLLOWS } else { 0 };
        out.put_u32(count | follows);

        for member in &self.all {
            out.put_u32(member.node.0);
            out.put_u32(if member.suffrage == Suffrage::Voter { 1 } else { 2 });
            out.put(&member.incarnation.0);
        }

        if follows > 0 {
            out.put_u64(u64::try_from(self.stickiness.as_nanos()).unwrap_or(u64::MAX));
        }
    }

    /// Decodes the configuration at the start of `bytes`, and returns it with the remaining bytes.
    /// The result may be [`Configuration::UNKNOWN`].
    pub fn split(bytes: &[u8]) -> Option<(Configuration, &[u8])> {
        let mut bytes = Reader::new(bytes);
        let prefix = bytes.u32().ok()?;
        let count = usize::try_from(prefix & !STICKINESS_FOLLOWS).ok()?;

        let members = bytes.take(count.checked_mul(MEMBER_BYTES)?).ok()?;
        let members = members.as_chunks().0.iter().map(read_member);
        let mut read = Configuration::unchecked(members.collect::<Option<_>>()?);

        if prefix & STICKINESS_FOLLOWS > 0 {
            read.stickiness = Duration::from_nanos(bytes.u64().ok()?);
        }
        (count == 0 || read.is_valid()).then_some((read, bytes.rest()))
    }

    /// Decodes a configuration from a log entry's payload.
    pub fn decode(payload: &[u8]) -> Option<Configuration> {
        let (read, rest) = Configuration::split(payload)?;
        (rest.is_empty() && !read.all.is_empty()).then_some(read)
    }

    /// All members, sorted by node id.
    pub fn members(&self) -> &[Member] {
        &self.all
    }

    /// The voters, sorted by node id.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.all.iter().filter(|m| m.suffrage == Suffrage::Voter)
    }

    /// The member on `node`, whatever its incarnation.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.all.iter().find(|m| m.node == node)
    }

    /// Whether this incarnation of `node` is a voter. A node whose disk was wiped has a new
    /// incarnation, and must not count as the old voter because it has lost its log and its vote.
    pub fn is_voter(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.voters().any(|m| m.node == node && m.incarnation == incarnation)
    }

    /// True if this incarnation of the node's replica is a member.
    pub fn has_replica(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.member(node).is_some_and(|m| m.incarnation == incarnation)
    }

    /// The position of `node` in the member list, if this incarnation of it is a voter.
    pub(super) fn slot_of(&self, node: NodeId, incarnation: Incarnation) -> Option<usize> {
        let at = self.all.iter().position(|m| m.node == node && m.incarnation == incarnation)?;
        assert!(at < MEMBERS_MAX, "a voter set has a bit for each member");
        (self.all[at].suffrage == Suffrage::Voter).then_some(at)
    }

    /// The quorum size.
    pub fn majority(&self) -> usize {
        self.voters / 2 + 1
    }

    /// Returns the highest value that a majority of voters has reached. `values` has one value for
    /// each voter.
    pub(super) fn majority_reaches<T: Copy + Ord>(&self, values: impl Iterator<Item = T>) -> T {
        let mut sorted: [Option<T>; MEMBERS_MAX] = [None; MEMBERS_MAX];
        let mut count = 0;
        for value in values {
            sorted[count] = Some(value);
            count += 1;
        }
        assert!(count == self.voters, "each voter counts once");

        let sorted = &mut sorted[..count];
        sorted.sort_unstable_by(|a, b| b.cmp(a));
        sorted[self.majority() - 1].expect("as many values as voters were filled in")
    }

    pub(super) fn with(&self, member: Member) -> Configuration {
        let mut all = self.without(member.node).all;
        all.push(member);
        all.sort_by_key(|m| m.node);
        Configuration::unchecked(all).with_stickiness(self.stickiness)
    }

    pub(super) fn without(&self, node: NodeId) -> Configuration {
        let others = self.all.iter().filter(|m| m.node != node).copied().collect();
        Configuration::unchecked(others).with_stickiness(self.stickiness)
    }
}

fn read_member(bytes: &[u8; MEMBER_BYTES]) -> Option<Member> {
    let mut bytes = Reader::new(bytes);
    let node = NodeId(bytes.u32().ok()?);
    let suffrage = match bytes.u32().ok()? {
        1 => Suffrage::Voter,
        2 => Suffrage::Learner,
        _ => return None,
    };
    Some(Member { node, suffrage, incarnation: Incarnation(bytes.array().ok()?) })
}

/// A configuration, and the log index from which it is in effect.
#[derive(Clone, Debug)]
pub(super) struct Indexed {
    pub index: Index,
    pub configuration: Configuration,
}

/// The membership configurations in a Raft log, each with its log index.
///
/// Invariant: the indexes ascend, and none is above the log's last index.
#[derive(Clone, Debug)]
pub(super) struct Configurations {
    /// The configuration in effect just before the first entry in memory. The index is that of the
    /// entry that set it, or of a snapshot that includes that entry.
    base: Indexed,
    /// The configurations set by log entries that are still in memory, each with its entry's index.
    later: Vec<Indexed>,
}

impl Configurations {
    /// Starts with an unknown configuration.
    pub fn new() -> Configurations {
        let base = Indexed { index: Index::ZERO, configuration: Configuration::UNKNOWN };
        Configurations { base, later: Vec::new() }
    }

    /// The configuration in effect at `index`.
    pub fn at(&self, index: Index) -> &Indexed {
        self.later.iter().rev().find(|it| it.index <= index).unwrap_or(&self.base)
    }

    pub fn newest(&self) -> &Indexed {
        self.later.last().unwrap_or(&self.base)
    }

    pub fn before_newest(&self) -> &Configuration {
        let before = self.later.len().checked_sub(2).map(|at| &self.later[at]);
        &before.unwrap_or(&self.base).configuration
    }

    pub fn push(&mut self, index: Index, configuration: Configuration) {
        assert!(index > self.newest().index, "configurations follow each other");
        self.later.push(Indexed { index, configuration });
    }

    /// Removes the configurations at or after `from`.
    pub fn truncate(&mut self, from: Index) {
        self.later.retain(|it| it.index < from);
    }

    /// Makes the last configuration at or before `upto` the new `base`, and discards earlier ones.
    /// Called when the log entries up to `upto` are dropped from memory.
    pub fn drop_to(&mut self, upto: Index) {
        let gone = self.later.partition_point(|it| it.index <= upto);
        if let Some(last) = self.later.drain(..gone).next_back() {
            self.base = last;
        }
    }

    /// Replaces all configurations with the one in effect at `index`, the log's new base.
    pub fn reset(&mut self, index: Index, configuration: Configuration) {
        self.later.clear();
        self.base = Indexed { index, configuration };
    }

    /// Sets the base configuration if it is unknown.
    pub fn init_base(&mut self, index: Index, configuration: Configuration) {
        if self.base.configuration == Configuration::UNKNOWN {
            self.base = Indexed { index, configuration };
        }
        // If the base is already known, it equals `configuration`, so there is nothing to update.
    }
}

/// A set of voters, with one bit for each position in the member list.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct VoterSet(u32);

impl VoterSet {
    pub fn insert(&mut self, slot: usize) {
        self.0 |= 1 << slot;
    }

    pub fn insert_all(&mut self, others: VoterSet) {
        self.0 |= others.0;
    }

    #[cfg(test)]
    pub fn contains_all(self, other: VoterSet) -> bool {
        self.0 & other.0 == other.0
    }

    pub fn count(self) -> usize {
        self.0.count_ones() as usize
    }
}

const _: () = assert!(MEMBERS_MAX <= 32, "a voter set has 32 bits");
