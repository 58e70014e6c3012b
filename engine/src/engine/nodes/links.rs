//! The engine's part in the flow control of its [`links`](crate::peers::links).

use crate::effects::Effects;
use crate::engine::Engine;
use crate::ids::{GroupId, NodeId};
use crate::peers::links::LinkConfig;
use crate::time::Time;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::peer::{Fragment, LinkAck, LinkMark};
use wire::{Header, WireError};

impl Engine {
    pub(in crate::engine) fn open_link(&mut self, peer: NodeId) {
        let config = LinkConfig {
            engines: self.config.engines,
            timeout: self.config.election_timeout_min,
            own_group: GroupId::of_shard(self.config.engine),
        };
        self.shared.links.open(peer, config);
    }

    /// Handles a peer's mark, acknowledgement or fragment.
    pub(in crate::engine) fn on_link_message(
        &mut self,
        now: Time,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        let links = &mut self.shared.links;
        match header.kind {
            LinkMark::KIND => {
                links.on_mark(now, peer, group, &LinkMark::view(body)?, &mut effects.peers);
            }
            LinkAck::KIND => links.on_ack(now, peer, &LinkAck::view(body)?),
            _ => {
                if let Some(bytes) = links.on_fragment(peer, group, &Fragment::view(body)?) {
                    let frame = wire::split(&bytes, PEER_FRAME_BYTES_MAX)?;
                    let frame = frame.filter(|it| it.header.kind != Fragment::KIND);
                    let frame = frame.ok_or(WireError::Malformed)?;
                    self.on_peer(now, peer, &frame.header, frame.body, effects);
                }
            }
        }
        Ok(())
    }

    /// Sends what waits for the links, as far as their windows allow. A shard whose queue has left
    /// is due at once, to produce its next frames.
    #[cold]
    pub(in crate::engine) fn send_queued_frames(&mut self, now: Time, effects: &mut Effects) {
        let shards = &mut self.shards;
        self.shared.links.send(now, &mut effects.peers, |node, group| {
            if let Some(at) = shards.position_of(group) {
                shards.touch(at).replica.on_queue_sent(node);
            }
        });
    }
}
