//! Exchanges readings of the groups' expiry clocks with the other nodes, and saves them to disk. An
//! expiry clock times TTLs and delays, and includes the time for which the group was down: see
//! [`crate::outage`].

use super::Engine;
use crate::effects::Effects;
use crate::ids::{GroupId, NodeId, Term};
use crate::outage::{BootId, put_row, read_rows};
use crate::time::Time;
use wire::peer::{ExpiryClocks, OutageAsk, OutageReply};
use wire::{Header, WireError};

impl Engine {
    /// Restores the expiry clock readings from `stamp`, which was saved before this start.
    pub(super) fn on_started(&mut self, now: Time, boot: Option<BootId>, stamp: &[u8]) {
        let unix_ms = self.shared.unix_ms(now).unwrap_or(0);
        let shards = &self.shards;
        let is_current = |group: GroupId, term: Term| {
            shards.position_of(group).is_some_and(|at| shards[at].replica.was_last_served_in(term))
        };
        self.shared.readings.resume(boot, now, unix_ms, stamp, self.config.cluster, is_current);
    }

    /// Sends every other node the expiry clock of each group that this engine leads.
    pub(super) fn send_expiry_clocks(&mut self, now: Time, effects: &mut Effects) {
        let rows = &mut self.shared.scratch;
        rows.clear();
        for shard in self.shards.iter() {
            if let Some((term, time)) = shard.expiry_report(now) {
                self.shared.readings.on_report(now, shard.group(), term, time);
                put_row(rows, shard.group(), term, time);
            }
        }
        if rows.is_empty() {
            return;
        }

        let header = Header::new(ExpiryClocks::KIND, 0);
        for peer in &self.shared.peers.linked {
            wire::frame(effects.peers.to(peer.0), &header, |b| ExpiryClocks { rows }.encode(b));
        }

        self.save_readings_if_changed(now, effects);
    }

    /// Records the expiry clocks that a peer reports for the groups that it leads.
    fn on_expiry_clocks(&mut self, now: Time, rows: &[u8], effects: &mut Effects) {
        for (group, term, time) in read_rows(rows) {
            if self.belongs_to_this_engine(group) {
                self.shared.readings.on_report(now, group, term, time);
            }
        }
        self.save_readings_if_changed(now, effects);
    }

    /// Handles a peer's [`ExpiryClocks`], [`OutageAsk`] or [`OutageReply`].
    pub(super) fn on_outage_message(
        &mut self,
        now: Time,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        match header.kind {
            ExpiryClocks::KIND => {
                self.on_expiry_clocks(now, ExpiryClocks::view(body)?.rows, effects)
            }
            OutageAsk::KIND => {
                let term = OutageAsk::view(body)?.term;
                let replica = self.position_of(group).map(|at| &self.shards[at].replica);

                // A new leader asks for this node's measurement of the group's expiry clock. A node
                // without a replica has measured nothing, which it reports as zero.
                let time =
                    replica.map_or(0, |replica| replica.measurement(&self.shared.readings, now).0);

                let header = Header { shard: group.0, ..Header::new(OutageReply::KIND, 0) };
                let reply = OutageReply { term, time };
                wire::frame(effects.peers.to(peer.0), &header, |b| reply.encode(b));
            }
            // `OutageReply` is the only other kind that is passed to this function.
            _ => {
                let reply = OutageReply::view(body)?;
                self.with_shard(now, group, effects, |it, _| it.on_outage_reply(now, peer, &reply));
            }
        }

        Ok(())
    }

    /// Asks for the expiry clock readings to be saved to disk as a stamp, unless the saved stamp is
    /// still accurate or the wall clock's time is unknown.
    fn save_readings_if_changed(&mut self, now: Time, effects: &mut Effects) {
        if let Some(unix_ms) = self.shared.unix_ms(now)
            && let Some(stamp) = self.shared.readings.take_stamp(now, unix_ms, self.config.cluster)
        {
            effects.stamp = Some(stamp);
        }
    }
}
