//! The shape of a cluster: its settings, the profiles of its nodes, and the placement of its
//! replicas.
//!
//! ```text
//! text     length u16 | UTF-8
//! profile  engines u32 | voting u8 | memory u64 | disk u64 | zone text
//! node     id u32 | drained u8 | announced u8 | profile | address text
//! group    leader u32 | voters u8 | voters x node id u32 | observers u8 | observers x node id u32
//! state    epoch u64 | level u32 | initial shards u32 | base u32 | split u32 | target u32 | settings
//!          | nodes u32 | nodes x node | groups u32 | groups x group
//! ```

mod cost;
mod settings;
mod totals;

pub use cost::{Cost, NodeCost};
pub use settings::{CACHE_MEMORY_PERCENT_MAX, Change, REPLICAS, Settings};
pub use totals::{Measure, TOTALS_MAX, Total};

use crate::bytes::{Put, Reader};
use crate::error::WireError;
use crate::layout::Layout;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The longest name of a zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 63;

/// The properties that a node announces to the meta shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Profile {
    /// The node's number of engines, used as the measure of its capacity for replicas and leaders.
    pub engines: u32,
    /// False for a node whose replicas never vote or lead.
    pub is_voting: bool,
    /// The memory of the host or container, in bytes; 0 = unknown.
    pub memory_bytes: u64,
    /// The size of the data directory's file system, in bytes; 0 = unknown.
    pub disk_bytes: u64,
    /// The node's zone, or an empty string if it has none.
    pub zone: String,
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The node's id.
    pub id: u32,
    /// The address at which clients reach the node, as "host:port".
    pub address: String,
    /// True if the node's replicas are moving, or have moved, to other nodes.
    pub is_drained: bool,
    /// False while a new node has not announced its profile. It gets no replica until then.
    pub is_announced: bool,
    /// The node's profile.
    pub profile: Profile,
}

/// The target placement of one Raft group. The group's actual membership converges to it over time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// The node id of the preferred leader.
    pub leader: u32,
    /// The nodes with a voting replica.
    pub voters: Vec<u32>,
    /// The nodes with a non-voting replica.
    pub observers: Vec<u32>,
}

/// The content of a [`ClusterState`](crate::message::ClusterState): the meta shard's state, as one
/// node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct State {
    /// The version of this state: the number of changes so far. A request that changes the state is
    /// answered with a `Done` whose `token` is the new epoch. This state includes that change if
    /// `epoch >= token`.
    pub epoch: u64,
    /// The cluster's feature level.
    pub level: u32,
    /// The number of shards at bootstrap or restore.
    pub birth_shards: u32,
    /// The shard layout, counting only completed splits.
    pub layout: Layout,
    /// The number of shards after all pending splits. It equals the layout's count when no split is
    /// in progress.
    pub target_shards: u32,
    /// The effective settings.
    pub settings: Settings,
    /// The nodes, by id.
    pub nodes: Vec<Member>,
    /// The desired replica placement of each Raft group: the meta shard first, then `target_shards`
    /// shards.
    pub groups: Vec<Wanted>,
}

/// The fields that follow the [`State`] in a [`ClusterState`](crate::message::ClusterState). An
/// older node sends none, and they then have their defaults.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Appendix {
    /// True if [`Settings::cache_total_bytes`] follows the nodes' memory.
    pub is_cache_automatic: bool,
}

impl Appendix {
    /// Appends the encoded fields to `out`, which ends with an encoded [`State`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.is_cache_automatic.into());
    }
}

/// Validates the name of a zone.
///
/// # Errors
/// A message that quotes the name and states the rule.
pub fn check_zone(zone: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=ZONE_BYTES_MAX).contains(&zone.len()) && zone.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("{zone:?} is not a zone: use 1 to {ZONE_BYTES_MAX} letters, digits, - _ and ."))
}

impl Profile {
    /// Creates the profile of a voting node with `engines` engines, no zone, and unknown memory and
    /// disk sizes.
    pub fn plain(engines: u32) -> Profile {
        Profile { engines, is_voting: true, memory_bytes: 0, disk_bytes: 0, zone: String::new() }
    }

    /// Appends the encoded profile to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.engines);
        out.put_u8(self.is_voting.into());
        out.put_u64(self.memory_bytes);
        out.put_u64(self.disk_bytes);
        put_text(&self.zone, out);
    }

    /// Reads the profile at the front of `from`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are truncated or invalid.
    pub fn read(from: &mut Reader<'_>) -> Result<Profile, WireError> {
        Ok(Profile {
            engines: from.u32()?,
            is_voting: from.u8()? != 0,
            memory_bytes: from.u64()?,
            disk_bytes: from.u64()?,
            zone: take_text(from)?,
        })
    }
}

impl State {
    /// Appends the encoded state to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count = |length: usize| u32::try_from(length).expect("nodes and shards are limited");

        out.put_u64(self.epoch);
        let base = self.layout.base();
        let split = self.layout.split();
        for number in [self.level, self.birth_shards, base, split, self.target_shards] {
            out.put_u32(number);
        }
        self.settings.encode(out);

        out.put_u32(count(self.nodes.len()));
        for node in &self.nodes {
            out.put_u32(node.id);
            out.put(&[node.is_drained.into(), node.is_announced.into()]);
            node.profile.encode(out);
            put_text(&node.address, out);
        }

        out.put_u32(count(self.groups.len()));
        for group in &self.groups {
            out.put_u32(group.leader);
            for ids in [&group.voters, &group.observers] {
                out.put_u8(u8::try_from(ids.len()).expect("a group has few replicas"));
                for id in ids {
                    out.put_u32(*id);
                }
            }
        }
    }

    /// Decodes the cluster state. Later versions may append fields, so trailing bytes are ignored.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are truncated or invalid.
    pub fn decode(bytes: &[u8]) -> Result<State, WireError> {
        State::decode_with_appendix(bytes).map(|(state, _)| state)
    }

    /// Like [`State::decode`], and also decodes the fields that follow the state.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the state is truncated or invalid.
    pub fn decode_with_appendix(bytes: &[u8]) -> Result<(State, Appendix), WireError> {
        let from = &mut Reader::new(bytes);
        let state = State {
            epoch: from.u64()?,
            level: from.u32()?,
            birth_shards: from.u32()?,
            layout: Layout::new(from.u32()?, from.u32()?).ok_or(WireError::Malformed)?,
            target_shards: from.u32()?,
            settings: Settings::read(from)?,
            nodes: (0..from.u32()?).map(|_| take_member(from)).collect::<Result<_, _>>()?,
            groups: (0..from.u32()?).map(|_| take_wanted(from)).collect::<Result<_, _>>()?,
        };

        let is_cache_automatic = from.u8().is_ok_and(|flag| flag != 0);
        Ok((state, Appendix { is_cache_automatic }))
    }
}

fn take_member(from: &mut Reader<'_>) -> Result<Member, WireError> {
    Ok(Member {
        id: from.u32()?,
        is_drained: from.u8()? != 0,
        is_announced: from.u8()? != 0,
        profile: Profile::read(from)?,
        address: take_text(from)?,
    })
}

fn take_wanted(from: &mut Reader<'_>) -> Result<Wanted, WireError> {
    let leader = from.u32()?;
    let mut ids = || (0..from.u8()?).map(|_| from.u32()).collect::<Result<_, _>>();
    Ok(Wanted { leader, voters: ids()?, observers: ids()? })
}

/// Appends a string with a `u16` length prefix. A longer string is truncated to `u16::MAX` bytes.
/// That cannot make it valid, because validation rejects even the truncated string as too long.
fn put_text(text: &str, out: &mut Vec<u8>) {
    let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
    out.put_u16(length);
    out.put(&text.as_bytes()[..length.into()]);
}

fn take_text(from: &mut Reader<'_>) -> Result<String, WireError> {
    let length = from.u16()?;
    let text = core::str::from_utf8(from.take(length.into())?);
    text.map(String::from).map_err(|_| WireError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_state_survives_its_encoding_and_a_cut_is_noticed() {
        let profile = Profile { zone: "eu-1".into(), memory_bytes: 9, ..Profile::plain(2) };
        let address = "a:1".into();
        let state = State {
            epoch: 7,
            level: 17,
            birth_shards: 3,
            layout: Layout::even(3).next(),
            target_shards: 6,
            settings: Settings { replicas: 5, leader_zone: "eu-1".into(), ..Settings::default() },
            nodes: vec![Member { id: 4, address, is_drained: true, is_announced: false, profile }],
            groups: vec![Wanted { leader: 4, voters: vec![4, 5], observers: vec![6] }],
        };
        let mut bytes = Vec::new();
        state.encode(&mut bytes);
        assert_eq!(State::decode(&bytes), Ok(state));
        assert!((0..bytes.len()).all(|length| State::decode(&bytes[..length]).is_err()));
    }

    #[test]
    fn changes_survive_their_encoding_and_an_unknown_setting_is_malformed() {
        use Change::*;
        let zone = LeaderZone("a".into());
        let all = [
            CacheTotal(1),
            CacheSize(2),
            LocksMax(3),
            QueuesMax(4),
            WaitersMax(5),
            Replicas(6),
            zone,
        ];
        assert_eq!(Change::decode_all(&Change::encode_all(&all)), Ok(all.to_vec()));
        assert_eq!(Change::decode_all(&[8; 9]), Err(WireError::Malformed));
    }

    #[test]
    fn a_zone_is_a_short_label() {
        assert!(check_zone("eu-west-1a").is_ok() && check_zone(&"z".repeat(63)).is_ok());
        assert!(["", "a b", "ü", &"z".repeat(64)].iter().all(|zone| check_zone(zone).is_err()));
    }
}
