//! Performs the effects that a thread's engines request.

use super::hosted::Hosted;
use super::{Broken, Worker};
use crate::data_plane::common::thread_of;
use crate::data_plane::counters::{Counters, spans_of};
use crate::fatal::Fatal;
use crate::host::clock;
use crate::io::token::{Op, token};
use crate::mailbox::{TIMINGS_MAX, ToCore};
use crate::net::links::Link;
use crate::net::{Backpressure, Net, Role};
use engine::effects::EngineUpdate;
use engine::engine::Input;
use engine::ids::NodeId;
use engine::limits::{
    CLIENT_OUTBOX_BYTES_MAX, PEER_OUTBOX_BYTES_MAX, SNAPSHOT_UNWRITTEN_BYTES_MAX,
};
use engine::machine::Slice;
use engine::time::Time;
use wire::limits::PEER_FRAME_BYTES_MAX;

/// The background work that follows an iteration of this length: about a third of it, and a few
/// milliseconds at most. With a fixed slice, a saturated thread would take minutes for a snapshot,
/// and keep every row that changes meanwhile.
fn slice_after(iteration: std::time::Duration) -> Slice {
    let times = (iteration.as_micros() / 300).clamp(1, 16) as usize;
    Slice { rows: times * Slice::SHORT.rows, bytes: times * Slice::SHORT.bytes }
}

/// Queues `frames` on a link's connection. Counts them as dropped if there is no link, the link is
/// down, or its output buffer is full.
#[inline]
fn queue_or_drop(
    net: &mut Net,
    counters: &Counters,
    now: Time,
    link: Option<&Link>,
    frames: &mut Vec<u8>,
) {
    let is_queued = match link.and_then(Link::conn) {
        Some(conn) if net.is_open(conn) => {
            net.queue(now, conn.index, frames, PEER_OUTBOX_BYTES_MAX).is_ok()
        }
        _ => false,
    };
    if !is_queued {
        counters.peer_bytes_dropped.add(frames.len() as u64);
    }
}

impl Worker {
    /// Ends each engine's batch of inputs, and performs its effects in the order that `Effects`
    /// requires.
    pub(super) fn end_turn(&mut self, now: Time) -> Result<(), Broken> {
        for at in 0..self.engines.len() {
            let hosted = &mut self.engines[at];
            hosted.engine.end_turn(now, &mut hosted.effects);
            if let Some(outdated) = hosted.effects.outdated {
                return Err((hosted.index, Fatal::Outdated(outdated)));
            }

            let token = token(Op::Write, at as u64);
            let started = hosted.start_write(now, &mut self.ring, token, &self.counters);
            started.map_err(|fatal| (hosted.index, fatal))?;

            self.queue_peers(now, at);
            self.queue_clients(now, at).map_err(|error| self.ring_failed(error))?;
            if !self.engines[at].effects.closes.is_empty() {
                self.close_clients(now, at);
            }

            if !self.engines[at].effects.timings.is_empty() {
                self.forward_timings(at);
            }

            // An engine whose state may have grown much asks for the node's footprint, which is the
            // sum of what all of its engines use.
            let wants_footprint = std::mem::take(&mut self.engines[at].effects.wants_footprint);
            if wants_footprint {
                let node_footprint = self.share_footprints();
                self.engines[at].on(now, Input::Footprint { used: &node_footprint });
            }

            self.forward_effects(now, at).map_err(|error| self.ring_failed(error))?;
        }

        self.report_backpressure(now);
        Ok(())
    }

    /// Lets each engine do one bounded step of background work, such as creating a snapshot. This
    /// runs after the iteration's replies are queued. The resulting effects are performed by the
    /// next iteration, which starts at once.
    ///
    /// No work is done while more than `SNAPSHOT_UNWRITTEN_BYTES_MAX` snapshot bytes wait to be
    /// written to disk.
    pub(super) fn work(&mut self, now: Time) {
        let counters = &self.counters;
        let unwritten = counters.snapshot_bytes_sent.get() - counters.snapshot_bytes_written.get();
        let is_disk_behind = unwritten > SNAPSHOT_UNWRITTEN_BYTES_MAX;
        if is_disk_behind {
            self.is_work_paused = self.engines.iter().any(|hosted| hosted.engine.has_work());
            return;
        }
        self.is_work_paused = false;

        // All engines get the same slice, which grows with the time that this iteration has taken
        // since its start at `now`. The clock is read for it only once an engine has work.
        let mut shared_slice = None;
        for hosted in &mut self.engines {
            if !hosted.engine.has_work() {
                continue;
            }

            let began = clock::thread_cpu();
            let slice = *shared_slice.get_or_insert_with(|| slice_after(clock::now().since(now)));
            hosted.engine.work(now, slice, &mut hosted.effects);

            let spent = clock::thread_cpu().saturating_sub(began);
            counters.snapshot_us.record_us(spent);
            let us = u64::try_from(spent.as_micros()).unwrap_or(u64::MAX);
            counters.snapshot_us_max.set(counters.snapshot_us_max.get().max(us));
        }
    }

    /// Tells the engines when the total output queued for clients exceeds its limit, and when it
    /// has drained.
    fn report_backpressure(&mut self, now: Time) {
        let Some(change) = self.net.backpressure_change() else { return };
        for hosted in &mut self.engines {
            match change {
                Backpressure::Begins => hosted.on(now, Input::Crowded),
                Backpressure::Ends => hosted.on(now, Input::Eased),
            }
        }
        self.again = true;
    }

    /// Queues the frames of `self.engines[at]` on its links. Frames are dropped if their link is
    /// down or its output buffer is full.
    fn queue_peers(&mut self, now: Time, at: usize) {
        let Worker { net, links, counters, routed, .. } = self;
        self.engines[at].effects.peers.drain(|node, bytes| {
            let peer = NodeId(node);
            match links.to(at, peer).next() {
                // This engine is linked to several of the peer's engines. Sort the frames into one
                // buffer per peer engine, and queue each buffer on the link to that engine.
                Some(&Link { pairing, .. }) if !pairing.is_single() => {
                    routed.resize_with(routed.len().max(pairing.peer_engines() as usize), Vec::new);
                    pairing.route(bytes, |engine, frame| {
                        routed[engine as usize].extend_from_slice(frame)
                    });
                    for link in links.to(at, peer) {
                        let frames = &mut routed[link.peer_engine as usize];
                        queue_or_drop(net, counters, now, Some(link), frames);
                        frames.clear();
                    }
                }
                only_link => queue_or_drop(net, counters, now, only_link, bytes),
            }
        });
    }

    /// Queues the replies of `self.engines[at]` on their connections, or passes them to the front.
    /// Closes each connection whose output buffer has no room for its replies.
    fn queue_clients(&mut self, now: Time, at: usize) -> std::io::Result<()> {
        // `self.slots_to_close` is a reused buffer, which avoids an allocation.
        let mut too_slow = std::mem::take(&mut self.slots_to_close);
        let Worker { net, front, .. } = self;
        let Hosted { engine, effects, .. } = &mut self.engines[at];

        // Take the replies out of `effects`, which `engine.on` borrows below.
        let mut clients = std::mem::take(&mut effects.clients);
        clients.drain(|index, bytes| {
            match (net.role(index), &mut *front) {
                // A client with a socket gets its replies through the output buffer, below.
                (Role::Client { local: engine_at }, _) if engine_at == at => {}
                // The front's connection has no socket, so the front gets its replies directly.
                (Role::Local { local: engine_at }, Some(front)) if engine_at == at => {
                    front.on_input(now, net.id(index), bytes);
                    return;
                }
                // The connection is no longer this engine's client, so drop its replies.
                _ => return,
            }

            let queued = net.queue(now, index, bytes, CLIENT_OUTBOX_BYTES_MAX);
            if queued.is_err() {
                too_slow.push(index);
                return;
            }

            let became_full = net.became_full(index);
            if became_full {
                engine.on(now, Input::Filled { conn: net.id(index) }, effects);
            }
        });
        assert!(effects.clients.is_empty(), "`Input::Filled` produces no replies");
        effects.clients = clients;

        for index in too_slow.drain(..) {
            self.counters.connections_slow.add(1);
            tracing::info!("closing a connection that reads too slowly");
            self.close_now(now, index)?;
            self.again = true;
        }
        self.slots_to_close = too_slow;
        Ok(())
    }

    /// Passes the timing records of slow and traced requests to the control plane. Their replies
    /// have just been queued. The end time is read from the clock here, so that it includes the
    /// work of this loop iteration.
    fn forward_timings(&mut self, at: usize) {
        let hosted = &mut self.engines[at];
        let waiting = &self.common.timings;
        let now = clock::now();

        for mut timing in hosted.effects.timings.drain(..) {
            timing.ended = now;
            self.counters.requests_slow.add(timing.is_slow.into());
            let spans = spans_of(&timing);

            // After a stall, every request counts as slow and produces a timing. Queue the timing
            // of an untraced request (`spans` is 0) only while `waiting` is less than half full, to
            // keep room for traced requests.
            let has_room = spans > 0 || waiting.len() < TIMINGS_MAX / 2;
            if !has_room {
                continue;
            }

            let is_queued = waiting.push((hosted.index, timing)).is_ok();
            if !is_queued {
                self.counters.spans_dropped.add(spans);
            }
        }
    }

    /// Forwards those effects of `self.engines[at]` that another part of this node handles:
    /// - file jobs, log events (`Note`) and audit events go to the control plane;
    /// - clock readings go to the thread that writes the `stamp` files;
    /// - leader updates, member lists and cross-engine frames go to the other engines.
    fn forward_effects(&mut self, now: Time, at: usize) -> std::io::Result<()> {
        let mut learned = std::mem::take(&mut self.learned);
        let hosted = &mut self.engines[at];
        hosted.forward_effects(&mut self.control, &self.counters, |update| learned.push(update));

        // A stamp that does not fit the queue is put back, and tried again in the next iteration.
        if let Some(stamp) = hosted.effects.stamp.take() {
            let sent = self.common.stamps.try_send(Some((hosted.index, stamp)));
            if let Err(full) = sent {
                hosted.effects.stamp = full.into_inner().map(|(_, stamp)| stamp);
            }
        }

        for update in learned.drain(..) {
            self.broadcast_update(now, at, &update);
        }
        self.learned = learned;

        for (engine, frame) in std::mem::take(&mut self.engines[at].effects.across) {
            self.send_to_engine(now, engine, frame);
        }

        match self.engines[at].effects.nodes.take() {
            Some(nodes) => self.on_members(now, Some(at), &nodes.into()),
            None => Ok(()),
        }
    }

    /// Sends one engine's hint about a shard's leader to every other engine of this node. Member
    /// lists (`EngineUpdate::Nodes`) do not come this way: `broadcast_members` sends and retries
    /// those.
    fn broadcast_update(&mut self, now: Time, from: usize, update: &EngineUpdate) {
        for (at, hosted) in self.engines.iter_mut().enumerate() {
            if at != from {
                hosted.on(now, Input::of(update));
                self.again = true;
            }
        }

        for (thread, post) in self.common.posts.iter().enumerate() {
            if thread == self.thread {
                continue;
            }

            // If the mailbox is full, drop the update. It is only a hint about a shard's leader, so
            // losing it costs a client one more redirect.
            let is_sent = post.send(ToCore::Update(update.clone())).is_ok();
            if !is_sent {
                let shard = match update {
                    EngineUpdate::Leader { group, .. } => {
                        Some(tracing::field::display(group.label()))
                    }
                    EngineUpdate::Nodes(_) => None,
                };
                tracing::warn!(
                    thread,
                    shard,
                    news = ?update,
                    "dropped a leader hint: the receiving thread's mailbox is full"
                );
            }
        }
    }

    /// Delivers a frame to another engine of this node. If the mailbox is full the frame is
    /// dropped, as on a network.
    pub(super) fn send_to_engine(&mut self, now: Time, engine: u32, frame: Vec<u8>) {
        let thread = thread_of(engine, self.common.plan.threads);
        if thread != self.thread {
            // `allowance` limits the bytes of cross-engine frames in the target thread's mailbox.
            // Drop the frame if it would exceed that limit, or if the mailbox is full. The sending
            // engine retransmits any frame that must arrive.
            let allowance = &self.common.across[thread];
            let bytes = frame.len();
            let fits = allowance.take(bytes);
            if !fits {
                return;
            }

            let is_sent = self.common.posts[thread].send(ToCore::Across { engine, frame }).is_ok();
            if !is_sent {
                allowance.release(bytes);
            }
            return;
        }

        // The engine runs on this thread.
        let split = wire::split(&frame, PEER_FRAME_BYTES_MAX);
        let split = split.expect("an engine sends frames").expect("the frame is complete");
        self.hosted(engine).on(now, Input::Across { header: split.header, body: split.body });
        self.again = true;
    }
}
