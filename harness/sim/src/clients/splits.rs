//! The behaviour of clients during shard splits.
//!
//! Most clients follow each new shard layout, as the client core does. One client has a *fixed*
//! layout, to imitate a release that does not follow splits:
//!
//! - Its `LayoutFollow` request never reaches a node.
//! - If a node reports a different shard count, the client concludes that the node belongs to
//!   another cluster.
//! - It is restarted some time after the shard count has doubled.
//!
//! This module also checks sessions. Until the time that a client was promised, its session must be
//! alive in every shard that has one of its locks.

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

/// The state with which a simulated client follows shard splits.
pub(crate) struct Following {
    /// The layout that the client's near cache and watch use.
    known: Option<Layout>,
    /// The time at which `known` last changed.
    pub(super) since: Time,
    /// The parent and child shards of a split, and the time until which the client is cut off from
    /// the child. The client keeps its locks until then.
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
    /// Cuts clients off from the new child shard if they hold a lock that has moved there. They
    /// keep their locks and stay cut off until the time `until`. Called when a split commits;
    /// `layout` is the layout after that split.
    pub fn cut_off_from_child(&mut self, layout: Layout, until: Time) {
        let child = layout.range(layout.count() - 1);
        let shards = [child.shard - child.modulus / 2, child.shard];
        for client in &mut self.clients {
            if client.holding.iter().any(|held| child.contains(&lock_name(held.lock))) {
                client.following.cut_off = (shards, until);
                // Half of the time, suspend the client's calls too, so that only heartbeats keep
                // its session alive.
                if client.rng.bool() {
                    client.next_at = until;
                }
                let who = if client.conns.is_fixed { "fixed client" } else { "following client" };
                self.history.cells.add(who, "keeps a moved lock, cut off from the child");
            }
        }
    }

    /// Makes clients list the locks or keys of a shard that has just resumed after a split. The
    /// shard still stores the names that now belong to the split's other shard, and must not list
    /// them.
    pub fn list_at_once(&mut self, now: Time, shard: u32) {
        for client in &mut self.clients {
            if client.ready && shard < client.core.layout().count() && client.reading.is_none() {
                let of_keys = client.rng.bool();
                client.submit(now, client.request(Action::List { shard, cursor: 0, of_keys }));
            }
        }
    }

    /// If `client` is currently cut off from the child shard of a split, returns the parent and
    /// child shards.
    pub fn cut_off(&self, client: u32, now: Time) -> Option<[u32; 2]> {
        let following = &self.clients[client as usize].following;
        following.keeps_locks(now).then_some(following.cut_off.0)
    }

    /// Checks the clients' sessions against the models, and restarts a client whose fixed layout is
    /// outdated.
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
    /// Updates the client's near cache and watch after its core has learned of a split.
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
        // Check that no shard has ended a session that the client still relies on. Skip the client
        // that is unaware of splits (`is_fixed`). If it opens a session after a split, it does so
        // only in the parent shard, yet believes that the session also covers the names that moved
        // to the child.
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

    /// Makes the client that is unaware of splits (`is_fixed`) read a `TopologyReply` as an old
    /// release would. Returns the body without the placement rows of shards numbered `reply.shards`
    /// or higher. If `reply.shards` differs from the client's shard count, closes the connection
    /// and returns `None`.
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
