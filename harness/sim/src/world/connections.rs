//! The connections between the workloads and the engines.
//!
//! The requests on a connection arrive in order, unless it ends first. Its replies may overtake
//! each other.

use super::World;
use super::events::{Event, Incoming};
use crate::clients::sends::{Send, Sent, encode};
use crate::layout::EngineId;
use engine::ids::{ConnId, GroupId};
use engine::time::{Duration, Time};
use wire::auth::Credential;
use wire::message::LayoutFollow;

/// The request id of a tenant's hello. No client uses it for a request.
const HELLO: u64 = u64::MAX;

/// The request id with which a client without a core follows splits.
const FOLLOW: u64 = u64::MAX - 1;

/// A connection that a workload has opened.
pub(super) struct Connection {
    conn: ConnId,
    /// The arrival time of its last request.
    last_arrival: Time,
}

impl World {
    /// Carries out what clients have sent.
    pub(super) fn transmit(&mut self, sends: Vec<Send>) {
        for Send { to, conn, what } in sends {
            match what {
                Sent::Opens => self.connect(to, conn, self.opening(conn)),
                Sent::OpensAs { request, credential } => {
                    self.connect(to, conn, Incoming::OpenedAs { conn, request, credential });
                }
                Sent::Frame { frame, renews, call } => {
                    let Some(arrives) = self.send_request(to, conn, frame) else { continue };
                    if self.sender_of(conn.index).is_some_and(|sender| sender.feature.is_modelled())
                    {
                        self.invariants.on_send(self.now, arrives, renews, call);
                    }
                }
                Sent::Closes => self.close(to, conn),
            }
        }
    }

    /// Sends a frame to a shard's leader, if it has one, for a client that has no core to find it.
    pub(super) fn send_to_leader(&mut self, index: u32, shard: u32, frame: Vec<u8>) {
        let Some(to) = self.leading_engine(GroupId::of_shard(shard)) else { return };
        if let Some(conn) = self.connected(to, index) {
            self.send_request(to, conn, frame);
            return;
        }

        self.incarnations += 1;
        let conn = ConnId { index, generation: self.incarnations };
        self.connect(to, conn, self.opening(conn));
        self.send_request(to, conn, encode(0, FOLLOW, &LayoutFollow { reserved: 0 }.into()));
        self.send_request(to, conn, frame);
    }

    /// The open connection to an engine that has this index, if any.
    pub(super) fn connected(&self, to: EngineId, index: u32) -> Option<ConnId> {
        Some(self.connections.get(&(to, index))?.conn)
    }

    /// The workloads' open connections to an engine.
    pub(super) fn connections_to(&self, to: EngineId) -> Vec<ConnId> {
        let open = self.connections.range((to, 0)..=(to, u32::MAX));
        open.map(|(_, it)| it.conn).collect()
    }

    /// The input with which a connection begins. A tenant's has the credential of its feature's
    /// principal, unless it has one of its own.
    fn opening(&self, conn: ConnId) -> Incoming {
        let Some(sender) = self.sender_of(conn.index).filter(|sender| sender.is_tenant) else {
            return Incoming::Opened(conn);
        };
        let name = super::workloads::own_principal(conn.index).unwrap_or(sender.feature.name());
        let credential = Credential::Named { name: name.into(), expires_unix_ms: u64::MAX };
        Incoming::OpenedAs { conn, request: HELLO, credential }
    }

    fn connect(&mut self, to: EngineId, conn: ConnId, opening: Incoming) {
        self.connections.insert((to, conn.index), Connection { conn, last_arrival: self.now });
        self.deliver(to, opening);
    }

    /// Sends a frame, and returns its arrival time. Returns `None` if its connection has ended.
    fn send_request(&mut self, to: EngineId, conn: ConnId, frame: Vec<u8>) -> Option<Time> {
        let earliest = self.now + self.delay();
        let open = self.connections.get_mut(&(to, conn.index)).filter(|open| open.conn == conn)?;
        open.last_arrival = earliest.max(open.last_arrival + Duration::from_nanos(1));

        let arrives = open.last_arrival;
        let incarnation = self.nodes[to.node as usize].incarnation;
        self.schedule(arrives.since(self.now), Event::Request { to, conn, incarnation, frame });
        Some(arrives)
    }

    fn close(&mut self, to: EngineId, conn: ConnId) {
        if self.connected(to, conn.index) == Some(conn) {
            self.connections.remove(&(to, conn.index));
            self.deliver(to, Incoming::Closed(conn));
        }
    }

    /// Ends a connection from the engine's side, and tells its workload.
    pub(super) fn hang_up(&mut self, at: EngineId, conn: ConnId) {
        if self.connected(at, conn.index) != Some(conn) {
            return;
        }

        self.close(at, conn);
        let position = self.workload_of(conn.index).expect("a workload opened it");
        self.with_workload(position, |workload, world| workload.on_closed(world, at, conn));
    }

    /// Drops the workloads' connections to a node that has crashed, or is about to start.
    pub(super) fn disconnect_clients(&mut self, node: u32) {
        let lost = self.connections.iter().filter(|((at, _), _)| at.node == node);
        for (at, conn) in Vec::from_iter(lost.map(|((at, _), open)| (*at, open.conn))) {
            self.hang_up(at, conn);
        }
    }
}
