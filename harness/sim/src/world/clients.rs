//! Connects the simulated clients to the network: it sends their frames and delivers their replies.

use super::World;
use super::events::{Event, Incoming};
use crate::clients::driver::{Send, Sent};
use crate::clients::gateways::FIRST_GATEWAY;
use crate::clients::topics::FIRST_TOPIC_CLIENT;
use crate::layout::EngineId;
use engine::time::Duration;

impl World {
    /// The generation of a client's connection to an engine, while it stands.
    pub(super) fn connected(&self, client: u32, to: EngineId) -> Option<u32> {
        let of_gateway = || self.gateways.as_ref()?.get(client)?.lines.connected(to);
        self.clients
            .connected(client, to)
            .or_else(|| self.band.connected(client, to))
            .or_else(of_gateway)
    }

    pub(super) fn on_reply(
        &mut self,
        client: u32,
        generation: u32,
        bytes: &[u8],
    ) -> Result<(), String> {
        if client >= FIRST_GATEWAY {
            self.on_gateway_bytes(client, generation, bytes);
            return Ok(());
        }
        if client >= FIRST_TOPIC_CLIENT {
            return self.on_band_bytes(client, generation, bytes);
        }
        self.clients.on_bytes(self.now, client, generation, bytes, &mut self.watch.models)?;
        self.step_client(client);
        Ok(())
    }

    /// A node went away, or came back: clients learn that their connections are gone.
    pub(super) fn disconnect_clients(&mut self, node: u32) {
        self.clients.forget_connections(self.now, node);
        self.disconnect_band(node);
        self.disconnect_gateways(node);
        self.disconnect_tenants(node);
        let soon = self.now + Duration::from_micros(1);
        for (client, at) in (0u32..).zip(&mut self.client_at) {
            *at = soon.max(self.clients.wake_at(client)).min(*at);
        }
    }

    /// Sends what the client wants to send, and plans when it looks again.
    pub(super) fn step_client(&mut self, client: u32) {
        for (to, conn) in self.clients.take_broken(client) {
            self.deliver(to, Incoming::Closed(conn));
        }
        let unreachable = self.out_of_reach(client);
        for Send { to, conn, what } in self.clients.take_sends(client, self.now, unreachable) {
            let Sent::Frame { frame, sign, call } = what else {
                self.deliver(to, Incoming::Opened(conn));
                continue;
            };
            let life = self.nodes[to.node as usize].life;
            let delay = self.delay();
            let takes = self.clients.path(client, self.now, delay);
            self.watch.on_send(self.now, self.now + takes, sign, call);
            self.plan(takes, Event::Request { to, conn, life, frame });
        }
        let at = self.clients.wake_at(client).max(self.now + Duration::from_micros(1));
        let planned = &mut self.client_at[client as usize];
        *planned = at.min(*planned);
    }
}
