//! The network between the nodes.
//!
//! It is harsher than TCP: each frame is lost, duplicated or delayed independently. Only the
//! fragments of a frame keep their order. A thin link also makes its frames queue.

use super::World;
use super::events::Event;
use super::nodes::parse_frame;
use crate::layout::EngineId;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::peer::{BudgetGrant, BudgetReport, BudgetStatement, Fragment, Probe};

/// During the fault phase, one in this many probes and budget messages is delayed, so that later
/// frames overtake it.
const UNLOGGED_LATE_ONE_IN: u32 = 3;
/// The longest extra delay of a duplicate frame or a late unlogged message, in milliseconds.
const LATER_MILLIS_MAX: u64 = 800;

/// The state of the links, by sending node and receiving engine.
pub(super) type Links = BTreeMap<(u32, EngineId), Link>;

#[derive(Default)]
pub(super) struct Link {
    /// The time at which the last queued frame has left a thin link.
    free_at: Time,
    /// The arrival time of the last fragment.
    fragment_at: Time,
}

impl World {
    /// Sends frames to a peer's engines.
    pub(super) fn send_frames(
        &mut self,
        from: EngineId,
        node: u32,
        bytes: &[u8],
    ) -> Result<(), String> {
        let mut sent = Ok(());
        self.layout.pairing(from, node).route(bytes, |engine, frame| {
            if sent.is_ok() {
                sent = self.send_frame(from.node, EngineId { node, engine }, frame);
            }
        });
        sent
    }

    fn send_frame(&mut self, from: u32, to: EngineId, bytes: &[u8]) -> Result<(), String> {
        let frame = parse_frame(bytes, PEER_FRAME_BYTES_MAX);
        self.invariants.on_frame(from, to.node, &frame)?;

        let kind = frame.header.kind;
        let may_be_late =
            [Probe::KIND, BudgetReport::KIND, BudgetGrant::KIND, BudgetStatement::KIND]
                .contains(&kind)
                && self.is_faulty();
        let copies = match self.network.u32(..100) {
            0 if self.is_faulty() => 0,
            x if x <= self.conditions.double_percent && self.is_faulty() => 2,
            _ => 1,
        };

        let queued_for = self.queue_on_thin_link(from, to, bytes.len());
        let incarnation = self.nodes[to.node as usize].incarnation;
        for copy in 0..copies {
            // Add an extra delay to each duplicate, and to some of the unlogged messages between
            // shard leaders. Those are sent again, so even a long delay does not stall the cluster.
            let is_late = may_be_late && self.network.u32(..UNLOGGED_LATE_ONE_IN) == 0;
            let later = copy > 0 || is_late;
            let later = if later { self.network.u64(..LATER_MILLIS_MAX) } else { 0 };
            let mut arrives = self.now + queued_for + self.delay() + Duration::from_millis(later);

            if kind == Fragment::KIND && copy == 0 {
                let link = self.links.entry((from, to)).or_default();
                arrives = arrives.max(link.fragment_at);
                link.fragment_at = arrives;
            }

            let mut frame = self.spare.pop().unwrap_or_default();
            frame.clear();
            frame.extend_from_slice(bytes);
            self.schedule(arrives.since(self.now), Event::Peer { from, to, incarnation, frame });
        }
        Ok(())
    }

    /// Returns the time after which a frame has left its link, which is zero unless that is thin.
    fn queue_on_thin_link(&mut self, from: u32, to: EngineId, bytes: usize) -> Duration {
        let thin = |node: u32| self.nodes[node as usize].sickness.thin_link(self.now);
        let Some((bytes_per_second, until)) = thin(from).or(thin(to.node)) else {
            return Duration::ZERO;
        };

        // The queue drains at once when the link recovers.
        let link = self.links.entry((from, to)).or_default();
        let takes = Duration::from_secs(bytes as u64) / bytes_per_second;
        link.free_at = (link.free_at.max(self.now) + takes).min(until);
        link.free_at.since(self.now)
    }

    pub(super) fn delay(&mut self) -> Duration {
        let late = self.network.u32(..self.conditions.late_one_in) == 0;
        let tail = if late { self.conditions.late_micros_max } else { 200 };
        Duration::from_micros(self.network.u64(30..30 + tail))
    }
}
