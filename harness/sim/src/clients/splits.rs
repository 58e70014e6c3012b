//! The clients' part in splits.
//!
//! Most follow the layout, as the client core does. One has a *fixed* layout, like a released client: its `LayoutFollow` never reaches a
//! node, it takes another shard count for another cluster, and it is restarted some time after a doubling.
//!
//! A client is told until when its session lasts. Until then, the session must be alive in every shard that has one of its locks.

use super::Clients;
use super::driver::{Client, SESSION, moment};
use crate::checkers::history::History;
use crate::model::{Model, owner};
use crate::workload::calls::{Action, Record, Seen, lock_name};
use client::core::{ConnectionError, Moment};
use engine::time::Time;
use wire::layout::Layout;
use wire::message::TopologyReply;
use wire::topology::{read_placement, write_placement};

/// A client's view of the splits.
pub(crate) struct Following {
    /// The layout that the client's near cache and watch use.
    known: Option<Layout>,
    /// The time at which `known` last changed.
    pub(super) since: Time,
    /// The parent and the child of a split, and the time until which the client keeps its locks and cannot reach the
    /// child.
    cut_off: ([u32; 2], Time),
    /// The time at which the client restarts, once its fixed layout is outdated.
    restart_at: Option<Time>,
}

impl Following {
    pub(super) const NOTHING: Following =
        Following { known: None, since: Time(0), cut_off: ([0; 2], Time(0)), restart_at: None };

    pub(super) fn keeps_locks(&self, now: Time) -> bool {
        now < self.cut_off.1
    }
}

impl Clients {
    /// The split that leads to `layout` was cut. Each client that holds a moved lock keeps it, and cannot reach the child, for a while.
    pub fn cut_off_from_child(&mut self, layout: Layout, until: Time) {
        let child = layout.range(layout.count() - 1);
        let shards = [child.shard - child.modulus / 2, child.shard];
        for client in &mut self.clients {
            if client.holding.iter().any(|held| child.contains(&lock_name(held.lock))) {
                client.following.cut_off = (shards, until);
                // A client that makes no call depends only on its heartbeats.
                if client.rng.bool() {
                    client.next_at = until;
                }
                let who = if client.conns.is_fixed { "fixed client" } else { "following client" };
                self.history.cells.add(who, "keeps a moved lock, cut off from the child");
            }
        }
    }

    /// Makes clients list the locks or keys of a shard that has just resumed, while it still has rows of the other
    /// half.
    pub fn list_at_once(&mut self, now: Time, shard: u32) {
        for client in &mut self.clients {
            if client.ready && shard < client.core.layout().count() && client.reading.is_none() {
                let of_keys = client.rng.bool();
                client.submit(now, client.request(Action::List { shard, cursor: 0, of_keys }));
            }
        }
    }

    /// The parent, and the child that a client cannot reach now.
    pub fn cut_off(&self, client: u32, now: Time) -> Option<[u32; 2]> {
        let following = &self.clients[client as usize].following;
        following.keeps_locks(now).then_some(following.cut_off.0)
    }

    /// Checks the clients' sessions against the models, and restarts a client whose fixed layout is outdated.
    pub fn on_layout(&mut self, now: Time, layout: Layout, models: &[Model]) -> Result<(), String> {
        for client in &mut self.clients {
            client
                .check_session(now, models)
                .map_err(|why| format!("client {}: {why}", client.id))?;
            if client.conns.is_fixed && client.ready && client.core.layout().base() < layout.base()
            {
                let lasts = client.up_to(4_000);
                if now >= *client.following.restart_at.get_or_insert(now + lasts) {
                    client.restart(now, &mut self.history);
                }
            }
        }
        Ok(())
    }
}

impl Client {
    /// Tells its near cache and its watch of a split that its core has learned of.
    pub(super) fn follow_layout(&mut self, now: Time, history: &mut History) {
        let Some(layout) = self.core.map().map(|_| self.core.layout()) else { return };
        if let Some(cache) = &mut self.near_cache
            && !cache.entries.on_layout(layout).is_empty()
        {
            history.cells.add("near cache", "follows a split");
        }
        let Some(mut known) = self.following.known.replace(layout) else { return };
        while known < layout {
            self.following.since = now;
            self.conns.inherit(known.split(), known.count());
            if let Some(watching) = self.watching.as_mut().filter(|it| it.is_in(known.split()))
                && self.rng.bool()
            {
                watching.move_to(known.count());
                history.cells.add("watch", "continues in the child");
            }
            known = known.next();
        }
    }

    fn check_session(&self, now: Time, models: &[Model]) -> Result<(), String> {
        let session = self.core.session_id(SESSION);
        for held in self.holding.iter().filter(|held| self.guard_of(held) > Some(now)) {
            let (lock, shard) = (held.lock, owner(models, &lock_name(held.lock)));
            hold!(
                models[shard].lives(session),
                "it relies on lock {lock}, and shard {shard} has ended its session"
            );
        }
        for held in &self.holding {
            let until = self.core.until(SESSION, self.core.layout().shard(&lock_name(held.lock)));
            let outlasts =
                self.guard_of(held).zip(until).is_some_and(|(guard, it)| moment(guard) > it);
            hold!(
                !outlasts,
                "it relies on lock {} for longer than its shard has confirmed",
                held.lock
            );
        }
        // A fixed client may open a session in a parent after the split.
        for model in models.iter().filter(|_| self.ready && !self.conns.is_fixed) {
            let shard = model.range.shard;
            let until = self.core.until(SESSION, self.core.layout().shard_of_hash(shard.into()));
            let is_believed = until.is_some_and(|it| it != Moment::MAX && moment(now) < it);
            hold!(
                !is_believed || !model.ended.contains_key(&session),
                "shard {shard} has ended its session early"
            );
        }
        Ok(())
    }

    /// Gives a fixed client's core a topology as a released core reads it. Returns `None` after closing the connection.
    pub(super) fn read_fixed(
        &mut self,
        now: Time,
        generation: u32,
        body: &[u8],
    ) -> Option<Vec<u8>> {
        let reply = TopologyReply::decode(body).expect("a node wrote it");
        if self.core.map().is_some_and(|map| map.shards != reply.shards) {
            let link = self.conns.link(generation)?;
            self.conns.close_link(link);
            self.core.on_closed(moment(now), link, ConnectionError::OtherCluster);
            return None;
        }
        let (mut placement, mut body) = (Vec::new(), Vec::new());
        let rows = read_placement(reply.placement).expect("a node wrote it");
        let known = rows.iter().filter(|row| row.shard < reply.shards);
        known.for_each(|row| write_placement(row, &mut placement));
        TopologyReply { placement: &placement, ..reply }.encode(&mut body);
        Some(body)
    }

    /// Kills the client's process, and starts another.
    fn restart(&mut self, now: Time, history: &mut History) {
        self.end_holds(now, history);
        for open in std::mem::take(&mut self.open) {
            let (client, action, invoked) = (self.id, open.action, open.invoked);
            history.records.push(Record {
                client,
                action,
                invoked,
                replied: now,
                seen: Seen::Unknown,
            });
        }
        self.disconnect(now);
        let mut next = self.successor();
        std::mem::swap(&mut next.conns, &mut self.conns);
        *self = next;
        history.cells.add("fixed client", "restarted");
    }
}
