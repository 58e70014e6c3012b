//! The choice of a replica for reads that any replica may serve.
//!
//! If the shard has replicas in the client's zone, the client picks one of them at random.
//! Otherwise it picks from all replicas. In that case it falls back to the leader if the chosen
//! replica's round trip is much longer than the leader's, as for a non-voting replica in another
//! region.

use super::links::Purpose;
use crate::core::base::time::Moment;
use crate::core::types::request::ShardRequest;
use crate::core::{Core, LinkId};
use crate::limits::REPLICA_FARTHER_MAX;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::message::{Heartbeat, ZoneMembers, ZoneNodes};
use wire::{Header, WireError};

/// The interval at which a replica that seems distant is measured again, while there are reads for
/// it.
const MEASURE_EVERY: core::time::Duration = core::time::Duration::from_secs(1);

/// The name of the client's zone, and the ids of the nodes in that zone.
pub(in crate::core) struct Zone {
    name: Box<str>,
    nodes: Vec<u32>,
}

impl<A: ShardRequest> Core<A> {
    /// Makes reads prefer the replicas in the zone `name`. The zone's nodes are fetched with each
    /// topology, so call this before the first topology arrives.
    pub fn set_zone(&mut self, name: &str) {
        self.zone = Some(Zone { name: name.into(), nodes: Vec::new() });
    }

    /// If the client has a zone configured, requests the list of nodes in that zone.
    pub(in crate::core) fn fetch_zone(&mut self, now: Moment, link: LinkId) {
        let Some(name) = self.zone.as_ref().map(|zone| zone.name.clone()) else { return };
        let header = Header::new(ZoneNodes::KIND, 0);
        let request = ZoneNodes { zone: name.as_bytes() };
        self.send_own_request(now, link, header, Purpose::Zone, |out| request.encode(out));
    }

    pub(in crate::core) fn on_zone(&mut self, body: &[u8]) -> Result<(), WireError> {
        let (ids, _) = ZoneMembers::decode(body)?.nodes.as_chunks::<4>();
        if let Some(zone) = &mut self.zone {
            zone.nodes = ids.iter().copied().map(u32::from_le_bytes).collect();
        }
        Ok(())
    }

    /// Picks a random replica of a shard, preferably in the client's zone, and returns the
    /// connection to it. Returns `None` if the read should go to the leader instead: the replica is
    /// unknown, too distant or not connected.
    ///
    /// A missing connection is opened for later reads. This read does not wait for it, because the
    /// node may be down.
    pub(in crate::core) fn replica_link(&mut self, now: Moment, shard: u32) -> Option<LinkId> {
        let replicas = &self.map.as_ref()?.placement.get(&shard)?.replicas;
        let is_local = |node: &u32| self.zone.as_ref().is_some_and(|it| it.nodes.contains(node));
        let has_local = replicas.iter().any(is_local);
        let mut eligible = replicas.iter().filter(|node| !has_local || is_local(node));

        let drawn = self.rng.number().checked_rem(eligible.clone().count() as u64)?;
        let node = *eligible.nth(usize::try_from(drawn).ok()?)?;
        let key = self.route_at(node, shard)?;
        let link = self.link_to(now, &key).ok()?;
        if !self.links[link.0].is_up {
            return None;
        }

        if has_local || !self.is_distant(link, shard) {
            return Some(link);
        }
        self.measure_again(now, link);
        None
    }

    /// Measures the round trip of an idle connection. Otherwise one slow reply would exclude its
    /// replica for ever.
    fn measure_again(&mut self, now: Moment, id: LinkId) {
        let link = &self.links[id.0];
        if link.other_requests.is_empty() && now.since(link.heard_at) >= MEASURE_EVERY {
            let header = Header::new(Heartbeat::KIND, 0);
            let probe = Heartbeat { session: [0; 16] };
            self.send_own_request(now, id, header, Purpose::RoundTrip, |out| probe.encode(out));
        }
    }

    /// True if a connection's round-trip time is known to be much longer than the round-trip time
    /// to the shard's leader.
    fn is_distant(&self, link: LinkId, shard: u32) -> bool {
        let round_trip = |link: LinkId| self.links.get(link.0)?.round_trip;
        let leader = self.routes[shard as usize].and_then(round_trip);
        let both = round_trip(link).zip(leader);
        both.is_some_and(|(replica, leader)| replica > leader + REPLICA_FARTHER_MAX)
    }
}
