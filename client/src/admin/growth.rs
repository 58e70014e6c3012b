//! Reading and changing the cluster's settings and its number of shards.

use super::in_parallel;
use super::leader::{Attempt, attempt, with_retries};
use crate::limits::ADMIN_CALL_MAX;
use crate::runtime::error::Error;
use crate::runtime::net::transport::Transport;
use wire::WireError;
use wire::bytes::Put;
use wire::cluster::{Appendix, Change, Cost, State};
use wire::message::{
    ClusterConfigure, ClusterCost, ClusterPreview, ClusterRead, ClusterSplit, ClusterState,
    SplitPause,
};

/// The group number of the meta shard, which stores the cluster's settings.
const META_GROUP: u32 = 0;

/// A change whose cost [`Transport::cluster_preview`] computes.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Planned<'a> {
    /// A split to this number of shards.
    Split(u32),
    /// Giving replicas to this node, which was just added. The cost has only a refusal, once the
    /// node is found too small.
    Join(u32),
    /// The removal of these nodes.
    Remove(&'a [u32]),
    /// These changes of settings.
    Configure(&'a [Change]),
}

impl Transport {
    /// Asks what a change would cost, without making it.
    ///
    /// # Errors
    /// [`Error::Refused`] if the change is invalid, or if the cluster is too old to answer.
    pub fn cluster_preview(
        &self,
        addresses: &[String],
        change: Planned<'_>,
    ) -> Result<Cost, Error> {
        // The request has a field for each kind of change. The unused ones stay 0 or empty.
        let mut shards = 0;
        let mut joining = 0;
        let mut removed = Vec::new();
        let mut changes = Vec::new();
        match change {
            Planned::Split(count) => shards = count,
            Planned::Join(node) => joining = node,
            Planned::Remove(nodes) => nodes.iter().for_each(|node| removed.put_u32(*node)),
            Planned::Configure(all) => changes = Change::encode_all(all),
        }
        let preview = ClusterPreview { shards, joining, removed: &removed, changes: &changes };

        let subject = "preview the change";
        with_retries(addresses, subject, ADMIN_CALL_MAX, |address| {
            let request = |out: &mut Vec<u8>| preview.encode(out);
            let tried = attempt(
                self,
                address,
                subject,
                META_GROUP,
                ClusterPreview::KIND,
                ClusterCost::KIND,
                request,
            );
            decode_read(tried, |body| Cost::decode(ClusterCost::decode(body)?.cost))
        })
    }

    /// Pauses the split in progress after the current shard, or resumes it. Needs feature level 20.
    ///
    /// # Errors
    /// [`Error::Refused`] if a node cannot afford to resume.
    pub fn cluster_pause_split(&self, addresses: &[String], pauses: bool) -> Result<(), Error> {
        let subject = if pauses { "pause the split" } else { "resume the split" };
        self.call(addresses, subject, META_GROUP, SplitPause::KIND, |out| {
            SplitPause { pauses: pauses.into() }.encode(out)
        })
    }

    /// Like [`cluster_state`](super::cluster_state), through this transport.
    pub fn cluster_state(&self, addresses: &[String]) -> Result<State, Error> {
        self.cluster_state_with_appendix(addresses).map(|(state, _)| state)
    }

    /// Like [`Transport::cluster_state`], and also returns the fields that newer nodes add.
    pub fn cluster_state_with_appendix(
        &self,
        addresses: &[String],
    ) -> Result<(State, Appendix), Error> {
        let subject = "read the cluster's state";
        let read = |address: &str| {
            let request = |out: &mut Vec<u8>| ClusterRead { reserved: 0 }.encode(out);
            let tried = attempt(
                self,
                address,
                subject,
                META_GROUP,
                ClusterRead::KIND,
                ClusterState::KIND,
                request,
            );
            decode_read(tried, |body| {
                State::decode_with_appendix(ClusterState::decode(body)?.state)
            })
        };

        // Ask every node once, and take the newest state, because a node may lag behind. If none
        // returns a state, retry them in turn until one does or the error is final.
        let answers = in_parallel(addresses, |address| read(address));
        let states = answers.into_iter().filter_map(|tried| match tried {
            Attempt::Done(state) => Some(state),
            _ => None,
        });
        match states.max_by_key(|(state, _)| state.epoch) {
            Some(newest) => Ok(newest),
            None => with_retries(addresses, subject, ADMIN_CALL_MAX, read),
        }
    }

    /// Like [`cluster_configure`](super::cluster_configure), through this transport.
    pub fn cluster_configure(&self, addresses: &[String], changes: &[Change]) -> Result<(), Error> {
        let subject = changes.iter().map(Change::name).collect::<Vec<_>>().join(", ");
        let changes = &Change::encode_all(changes);
        self.call(addresses, &format!("set {subject}"), META_GROUP, ClusterConfigure::KIND, |out| {
            ClusterConfigure { changes }.encode(out)
        })
    }

    /// Keeps the leadership of `group` on `node` while that is healthy, or with `None` lets the
    /// cluster choose the leader again. Needs feature level 24.
    pub fn leader_pin(
        &self,
        addresses: &[String],
        group: u32,
        node: Option<u32>,
    ) -> Result<(), Error> {
        self.cluster_configure(addresses, &[Change::PinLeader { group, node: node.unwrap_or(0) }])
    }

    /// Like [`cluster_split`](super::cluster_split), through this transport.
    pub fn cluster_split(&self, addresses: &[String], shards: u32) -> Result<(), Error> {
        self.call(
            addresses,
            &format!("split to {shards} shards"),
            META_GROUP,
            ClusterSplit::KIND,
            |out| ClusterSplit { shards }.encode(out),
        )
    }
}

/// Decodes the reply to a read. A read changes nothing, so an unanswered one can simply be retried.
fn decode_read<C, T>(
    tried: Attempt<(C, Vec<u8>)>,
    decode: impl Fn(&[u8]) -> Result<T, WireError>,
) -> Attempt<T> {
    match tried {
        Attempt::Done((_, body)) => {
            decode(&body).map_or_else(|why| Attempt::NotApplied(why.to_string()), Attempt::Done)
        }
        Attempt::NotApplied(why) | Attempt::Unanswered(why) => Attempt::NotApplied(why),
        Attempt::Redirect(at) => Attempt::Redirect(at),
        Attempt::Denied(error) => Attempt::Denied(error),
        Attempt::Refused(error) => Attempt::Refused(error),
    }
}
