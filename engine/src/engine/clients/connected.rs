//! Lists an engine's client connections, with what their sessions hold in the shards that it leads.

use crate::effects::Effects;
use crate::engine::Engine;
use crate::shard::Caller;
use crate::shard::clients::connections::Listed;
use alloc::vec::Vec;
use wire::auth::Rights;
use wire::auth::rules::{LOCK_LISTED, QUEUE_VISIBLE};
use wire::message::{ClientList, QueueRows};
use wire::queues::{Connection, Holding, Row};

/// The most connections in one page.
const CONNECTIONS_MAX: usize = 64;
/// The most locks and queues that are listed for one connection.
const HOLDINGS_MAX: usize = 16;
/// The cursor in the reply that ends a listing.
const CURSOR_FINISHED: u64 = 0;

impl Engine {
    /// Replies with one page of this engine's client connections.
    pub(super) fn on_client_list(
        &mut self,
        caller: Caller,
        list: ClientList,
        effects: &mut Effects,
    ) {
        // The client asks the leader of every shard. To list each connection once, an engine gives
        // an empty page for all but the first shard that it leads.
        let led = self.shards.iter().filter(|shard| shard.raft().is_leader());
        let first_led = led.filter_map(|shard| shard.group().shard()).min();

        let mut rows = Vec::new();
        let mut cursor = CURSOR_FINISHED;
        if first_led == Some(list.shard) {
            let rights = &self.shared.conns.tenant_of(caller.conn).rights;
            let mut listed = self.shared.conns.listed_from(list.cursor);
            for connection in listed.by_ref().take(CONNECTIONS_MAX) {
                self.write_connection(&connection, rights, &mut rows);
            }
            cursor = listed.next().map_or(CURSOR_FINISHED, |it| it.index);
        }

        let has_room = self.admit_reply_or_refuse(caller, rows.len(), effects);
        if has_room {
            // Despite its name, `QueueRows` is only a cursor and encoded rows, so it serves here.
            let reply = QueueRows { cursor, rows: &rows };
            self.shared.responder(effects).reply(caller, QueueRows::KIND, |b| reply.encode(b));
        }
    }

    /// Appends a connection's row. It names the locks and queues that the connection's session
    /// holds in the shards that this engine leads, as far as `rights` allow the caller to see them.
    fn write_connection(&self, connection: &Listed<'_>, rights: &Rights, rows: &mut Vec<u8>) {
        let led = self
            .shards
            .iter()
            .filter(|shard| shard.raft().is_leader() && shard.group().shard().is_some());
        let is_visible = |holding: &Holding<'_>| {
            let rule = if holding.is_lock { LOCK_LISTED } else { QUEUE_VISIBLE };
            rights.allows(rule, holding.name)
        };

        let mut encoded = Vec::new();
        if let Some(session) = connection.session {
            let holdings =
                led.flat_map(|shard| shard.state().machine().holdings_of(session, HOLDINGS_MAX));
            for holding in holdings.filter(is_visible).take(HOLDINGS_MAX) {
                holding.write(&mut encoded);
            }
        }

        let row = Connection {
            owner: connection.session.map_or(0, |it| wire::detail::owner(it.0)),
            name: connection.label.name.as_bytes(),
            address: connection.label.address.as_bytes(),
            principal: connection.tenant.name.as_bytes(),
            holdings: &encoded,
        };
        row.write(rows);
    }
}
