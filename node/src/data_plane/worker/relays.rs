//! The admission of relayed connections. The control plane answers them, and copies their bytes.
//!
//! # Invariants
//!
//! - A connection is relayed only for a caller that could connect to this node, and only to a
//!   member's advertised address.
//! - Only a node can name the address of a caller.
//! - A relayed connection can only be a client's. So it is relayed once, and carries no peer frame.

use super::Worker;
use super::sockets::{Greeting, GreetingError};
use crate::mailbox::{RelayRequest, RelayWay, ToControl};
use crate::net::gate;
use engine::ids::ClusterId;
use engine::time::Time;
use wire::Code;
use wire::frames::Frame;
use wire::peer::{Relay, Relayed};

impl Worker {
    /// Reads a client's request to be relayed.
    pub(super) fn read_relay(
        &self,
        index: u32,
        frame: &Frame<'_>,
    ) -> Result<Greeting, GreetingError> {
        let relay = Relay::view(frame.body)?;
        let principal = self.authenticate(index, relay.credentials)?;
        let caller = self.net.address(index);

        let mut members = self.identity.nodes.nodes();
        let member = members.find(|it| it.address.as_bytes() == relay.address);
        let Some((member, caller)) = member.zip(caller) else {
            let text = "no member of this cluster advertises that address";
            return Ok(Greeting::NotRelayed(Code::NodeUnknown, text));
        };

        let way = if member.node == self.identity.node {
            self.way_back()
        } else if self.links.is_linked(member.node) {
            RelayWay::Onward { address: member.address.clone(), principal }
        } else {
            let text = "this node does not reach that member either";
            return Ok(Greeting::NotRelayed(Code::Unavailable, text));
        };
        let request = frame.header.request;
        Ok(Greeting::Relay(RelayRequest { request, node: member.node, caller, way }))
    }

    /// Reads a peer's announcement that it relays this connection.
    pub(super) fn read_relayed(
        &self,
        index: u32,
        frame: &Frame<'_>,
    ) -> Result<Greeting, GreetingError> {
        gate::admit_peer(self.security(), self.net.remote(index))?;
        let relayed = Relayed::view(frame.body)?;

        let node = self.identity.node;
        if ClusterId(relayed.cluster) != self.identity.cluster || relayed.to != node.0 {
            return Ok(Greeting::NotRelayed(Code::NodeUnknown, "another node has that address"));
        }

        let caller = str::from_utf8(relayed.caller).ok().and_then(|text| text.parse().ok());
        let caller = caller.ok_or(wire::WireError::Malformed)?;
        let request = frame.header.request;
        Ok(Greeting::Relay(RelayRequest { request, node, caller, way: self.way_back() }))
    }

    fn way_back(&self) -> RelayWay {
        RelayWay::Here(self.common.mailboxes[self.thread].clone())
    }

    /// Passes a connection to the control plane, unless that has too many queued.
    pub(super) fn start_relay(&mut self, now: Time, index: u32, request: RelayRequest) {
        let Some(permit) = self.control.relay_permit() else {
            self.net.refuse(now, index, Code::Busy, Code::Busy.advice());
            return;
        };
        let (socket, _) = self.net.detach(now, index);
        self.control.send(ToControl::Relay { socket, request, permit });
    }
}
