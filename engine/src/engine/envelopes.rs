//! Routes envelopes: frames from the leader of one Raft group to the leader of another, across
//! engines and nodes. They carry cross-shard messages, deadlock probes and the coordination of
//! splits.
//!
//! 1. A leader queues a frame that names the destination group
//!    ([`Envelopes`](crate::shard::envelopes::Envelopes)).
//! 2. If that group belongs to another engine, the frame goes to that engine on this node
//!    ([`Input::Across`](super::Input)).
//! 3. The group's engine delivers the frame to its replica if that is the leader, and otherwise
//!    forwards it to the known leader's node.
//! 4. An envelope from another node is never forwarded, so it cannot loop.
//!
//! Delivery is best effort: an undeliverable envelope is dropped.
//!
//! The frames that copy a splitting shard's data to its child shard (`is_feed`) also take steps 1
//! and 2. They are then delivered to this node's replica, whether or not it is the leader.

use super::Engine;
use super::splits::is_feed;
use crate::effects::Effects;
use crate::ids::GroupId;
use crate::limits::PROBE_BYTES_MAX;
use crate::shard::Step;
use crate::time::Time;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::peer::{Mail, MailTaken, Probe, SplitAsk, SplitDone, SplitLive};
use wire::topology::engine_of_group;
use wire::{Header, WireError};

impl Engine {
    /// Routes the cross-shard messages that the Raft groups have queued in this loop iteration.
    #[inline]
    pub(super) fn send_envelopes(&mut self, now: Time, effects: &mut Effects) {
        if !self.shared.envelopes.is_empty() {
            self.route_envelopes(now, effects);
        }
    }

    /// Passes each queued frame to the engine on this node that hosts its destination group.
    #[cold]
    fn route_envelopes(&mut self, now: Time, effects: &mut Effects) {
        // The frames for the leaders of groups are queued back to back in one buffer.
        let frames = self.shared.envelopes.take();
        let mut left = &frames[..];
        while let Ok(Some(frame)) = wire::split(left, PEER_FRAME_BYTES_MAX) {
            let engine = engine_of_group(frame.header.shard, self.config.engines);
            if engine == self.config.engine {
                self.on_across(now, &frame.header, frame.body, effects);
            } else {
                effects.across.push((engine, left[..frame.used].to_vec()));
            }
            left = &left[frame.used..];
        }
        assert!(left.is_empty(), "shards send whole frames");

        // The frames for replicas on this node have a buffer each.
        for (group, bytes) in self.shared.envelopes.take_local() {
            let engine = engine_of_group(group.0, self.config.engines);
            if engine != self.config.engine {
                effects.across.push((engine, bytes));
            } else if let Ok(Some(frame)) = wire::split(&bytes, PEER_FRAME_BYTES_MAX) {
                self.on_across(now, &frame.header, frame.body, effects);
            }
        }
    }

    /// Handles a cross-shard message that originated on this node, and whose destination group
    /// belongs to this engine. Delivers it to the local replica, or forwards it to the node that
    /// leads the group.
    #[cold]
    pub(super) fn on_across(
        &mut self,
        now: Time,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) {
        let group = GroupId(header.shard);
        if !self.belongs_to_this_engine(group) {
            return;
        }

        // A split's feed goes to the local replica in any role, and an envelope only to a leader.
        // A malformed message is treated as lost.
        if is_feed(header.kind) {
            let _ = self.on_feed(now, header, body, effects);
            return;
        }
        if self.leads_group(group) {
            let _ = self.on_envelope(now, header, body, effects);
            return;
        }

        // Forward the envelope only from `Level::OUTBOX` on. The cluster reaches that level only
        // once all nodes support it, so an older build never gets an envelope.
        if self.meta.level().rules().outbox
            && let Some(leader) = self.known_groups[group.0 as usize].route()
            && leader != self.config.node
        {
            let out = effects.peers.to(leader.0);
            wire::frame(out, header, |b| b.extend_from_slice(body));
        }
    }

    /// Delivers an envelope to its group if this engine leads the group, and drops it otherwise.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the body cannot be decoded. The message then counts as lost.
    pub(super) fn on_envelope(
        &mut self,
        now: Time,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        let Some(at) = self.led_position_of(group) else { return Ok(()) };

        if Engine::is_settings_message(header.kind) {
            // A peer's settings messages do not pass through here, so this one is from this node.
            let sender = self.config.node;
            return self.on_settings_message(now, sender, header, body, effects);
        }

        let shard = self.shards.touch(at);
        let step = &mut Step { now, shared: &mut self.shared, effects };
        match header.kind {
            Mail::KIND => {
                let mail = Mail::view(body)?;
                // Ignore cross-shard messages from an unknown shard. The receiving state machine
                // keeps a row for each sender, so accepting any sender id would let its table grow
                // without limit.
                let group_count = self.known_groups.len();
                let is_from_known_shard =
                    GroupId(mail.from) != GroupId::META && (mail.from as usize) < group_count;
                if is_from_known_shard {
                    shard.on_outbox_batch(step, &mail);
                }
            }
            MailTaken::KIND => shard.on_outbox_ack(step, &MailTaken::view(body)?),
            SplitAsk::KIND => shard.on_split_ask(step, SplitAsk::view(body)?),
            SplitLive::KIND => shard.on_split_live(SplitLive::view(body)?),
            SplitDone::KIND => self.on_split_report(now, SplitDone::view(body)?, effects),
            Probe::KIND => {
                let probe = Probe::view(body)?;
                if probe.bytes.len() <= PROBE_BYTES_MAX {
                    shard.on_probe(step, &probe);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
