//! Connects the simulated clients to the network: it sends their frames and delivers their replies.

use super::World;
use super::events::{Event, Incoming};
use crate::clients::driver::{Send, Sent};
use crate::clients::gateways::FIRST_GATEWAY;
use crate::clients::topics::FIRST_TOPIC_CLIENT;
use crate::layout::EngineId;
use engine::time::Duration;

impl World {
    /// The generation of a client's connection to an engine, if one is open.
    pub(super) fn connected(&self, client: u32, to: EngineId) -> Option<u32> {
        let of_gateway = || self.gateways.as_ref()?.get(client)?.conns.connected(to);
        self.clients
            .connected(client, to)
            .or_else(|| self.topic_clients.connected(client, to))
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
            return self.on_topic_clients_bytes(client, generation, bytes);
        }
        self.clients.on_bytes(self.now, client, generation, bytes, &mut self.invariants.models)?;
        self.step_client(client);
        Ok(())
    }

    /// Drops all clients' connections to a node that has crashed or restarted.
    pub(super) fn disconnect_clients(&mut self, node: u32) {
        self.clients.forget_connections(self.now, node);
        self.disconnect_topic_clients(node);
        self.disconnect_gateways(node);
        self.disconnect_tenants(node);
        let soon = self.now + Duration::from_micros(1);
        for (client, at) in (0u32..).zip(&mut self.client_at) {
            *at = soon.max(self.clients.wake_at(client)).min(*at);
        }
    }

    /// Sends a client's pending frames, and schedules its next step.
    pub(super) fn step_client(&mut self, client: u32) {
        for (to, conn) in self.clients.take_broken(client) {
            self.deliver(to, Incoming::Closed(conn));
        }
        let unreachable = self.out_of_reach(client);
        for Send { to, conn, what } in self.clients.take_sends(client, self.now, unreachable) {
            let Sent::Frame { frame, renews, call } = what else {
                self.deliver(to, Incoming::Opened(conn));
                continue;
            };
            let incarnation = self.nodes[to.node as usize].incarnation;
            let delay = self.delay();
            let takes = self.clients.ordered_delay(client, self.now, delay);
            self.invariants.on_send(self.now, self.now + takes, renews, call);
            self.schedule(takes, Event::Request { to, conn, incarnation, frame });
        }
        let at = self.clients.wake_at(client).max(self.now + Duration::from_micros(1));
        let planned = &mut self.client_at[client as usize];
        *planned = at.min(*planned);
    }
}
