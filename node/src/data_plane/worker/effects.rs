//! Performs the effects that a thread's engines request.

use super::hosted::Hosted;
use super::peers::MembersSource;
use super::{EngineFailure, Worker};
use crate::data_plane::common::thread_of;
use crate::data_plane::counters::{Counters, spans_of};
use crate::fatal::Fatal;
use crate::host::clock;
use crate::io::token::{Op, token};
use crate::mailbox::{TIMINGS_MAX, ToCore};
use crate::net::links::Link;
use crate::net::{Backpressure, Net, Role};
use crate::storage::stamps::Job;
use engine::Pairing;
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
fn slice_for_iteration(iteration: std::time::Duration) -> Slice {
    let times = (iteration.as_micros() / 300).clamp(1, 16) as usize;
    Slice { rows: times * Slice::SHORT.rows, bytes: times * Slice::SHORT.bytes }
}

/// Queues `frames` on a link's connection. Counts them as dropped if the link is down, or its
/// output buffer is full.
#[inline]
fn queue_or_drop(net: &mut Net, counters: &Counters, now: Time, link: &Link, frames: &mut Vec<u8>) {
    let is_queued = match link.conn() {
        Some(conn) if net.is_open(conn) => {
            net.queue(now, conn.index, frames, PEER_OUTBOX_BYTES_MAX).is_ok()
        }
        _ => false,
    };
    if !is_queued {
        counters.peer_bytes_dropped.add(frames.len() as u64);
    }
}

/// Appends each of `frames` to the buffer of every peer engine that must receive it. `buffers` is
/// indexed by the peer engine's number, and grows as needed.
#[inline]
fn sort_by_peer_engine(pairing: Pairing, frames: &[u8], buffers: &mut Vec<Vec<u8>>) {
    let peer_engines = pairing.peer_engines() as usize;
    if buffers.len() < peer_engines {
        buffers.resize_with(peer_engines, Vec::new);
    }
    pairing.route(frames, |engine, frame| buffers[engine as usize].extend_from_slice(frame));
}

/// Logs that the full mailbox of `thread` did not take a leader hint.
fn warn_of_dropped_hint(thread: usize, update: &EngineUpdate) {
    let shard = match update {
        EngineUpdate::Leader { group, .. } => Some(tracing::field::display(group.label())),
        EngineUpdate::Nodes(_) => None,
    };
    tracing::warn!(
        thread,
        shard,
        news = ?update,
        "dropped a leader hint: the receiving thread's mailbox is full"
    );
}

impl Worker {
    /// Ends each engine's batch of inputs, and performs its effects in the order that `Effects`
    /// requires.
    pub(super) fn end_turn(&mut self, now: Time) -> Result<(), EngineFailure> {
        for engine_index in 0..self.engines.len() {
            let hosted = &mut self.engines[engine_index];
            hosted.engine.end_turn(now, &mut hosted.effects);

            // Stop if the cluster has moved to a feature level that this node does not know.
            if let Some(outdated) = hosted.effects.outdated {
                return Err(hosted.failure(Fatal::Outdated(outdated)));
            }

            let write_token = token(Op::Write, engine_index as u64);
            let started = hosted.start_wal_write(now, &mut self.ring, write_token, &self.counters);
            started.map_err(|fatal| hosted.failure(fatal))?;

            self.queue_peer_frames(now, engine_index);
            self.queue_client_replies(now, engine_index)
                .map_err(|error| self.ring_failed(error))?;
            if !self.engines[engine_index].effects.closes.is_empty() {
                self.close_clients(now, engine_index);
            }

            if !self.engines[engine_index].effects.timings.is_empty() {
                self.forward_timings(engine_index);
            }

            // An engine whose state may have grown much asks for the node's footprint, which is the
            // sum of what all of its engines use.
            let wants_footprint =
                std::mem::take(&mut self.engines[engine_index].effects.wants_footprint);
            if wants_footprint {
                let node_footprint = self.share_footprints();
                self.engines[engine_index].on(now, Input::Footprint { used: &node_footprint });
            }

            self.forward_effects(now, engine_index).map_err(|error| self.ring_failed(error))?;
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
    pub(super) fn run_background_work(&mut self, now: Time) {
        let counters = &self.counters;
        let unwritten_bytes =
            counters.snapshot_bytes_sent.get() - counters.snapshot_bytes_written.get();
        let is_disk_behind = unwritten_bytes > SNAPSHOT_UNWRITTEN_BYTES_MAX;
        if is_disk_behind {
            // Paused work shortens the thread's sleep, so that it soon checks the disk again.
            self.is_work_paused = self.engines.iter().any(|hosted| hosted.engine.has_work());
            return;
        }
        self.is_work_paused = false;

        // A slice is the number of rows and bytes that one step may process. It grows with the time
        // that this iteration has taken since `now`: a saturated thread runs few iterations, so
        // with a fixed slice it would take minutes for a snapshot. The slice is computed for the
        // first engine that has work, and reused for the rest.
        let mut shared_slice = None;
        for hosted in &mut self.engines {
            if !hosted.engine.has_work() {
                continue;
            }

            let cpu_before = clock::thread_cpu();
            let slice =
                *shared_slice.get_or_insert_with(|| slice_for_iteration(clock::now().since(now)));
            hosted.engine.work(now, slice, &mut hosted.effects);

            let cpu_spent = clock::thread_cpu().saturating_sub(cpu_before);
            counters.snapshot_us.record_us(cpu_spent);
            let cpu_spent_us = u64::try_from(cpu_spent.as_micros()).unwrap_or(u64::MAX);
            counters.snapshot_us_max.set(counters.snapshot_us_max.get().max(cpu_spent_us));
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
        self.skip_next_sleep = true;
    }

    /// Queues the frames of `self.engines[engine_index]` on its links. Frames are dropped if their
    /// link is missing or down, or its output buffer is full.
    fn queue_peer_frames(&mut self, now: Time, engine_index: usize) {
        let Worker { net, links, counters, frames_by_peer_engine, .. } = self;
        self.engines[engine_index].effects.peers.drain(|node, bytes| {
            let peer = NodeId(node);
            let Some(first_link) = links.to(engine_index, peer).next() else {
                counters.peer_bytes_dropped.add(bytes.len() as u64);
                return;
            };

            // The pairing says which of the peer's engines this engine has links to.
            let pairing = first_link.pairing;
            if pairing.is_single() {
                queue_or_drop(net, counters, now, first_link, bytes);
                return;
            }

            // With several links, each gets the frames for its own peer engine.
            sort_by_peer_engine(pairing, bytes, frames_by_peer_engine);
            for link in links.to(engine_index, peer) {
                let frames = &mut frames_by_peer_engine[link.peer_engine as usize];
                queue_or_drop(net, counters, now, link, frames);
                frames.clear();
            }
        });
    }

    /// Queues the replies of `self.engines[engine_index]` on their connections, or passes them to
    /// the front. Closes each connection whose output buffer has no room for its replies.
    fn queue_client_replies(&mut self, now: Time, engine_index: usize) -> std::io::Result<()> {
        // `self.slots_to_close` is a reused buffer, which avoids an allocation.
        let mut too_slow = std::mem::take(&mut self.slots_to_close);
        let Worker { net, front, .. } = self;
        let Hosted { engine, effects, .. } = &mut self.engines[engine_index];

        // Take the replies out of `effects`, which `engine.on` borrows below.
        let mut clients = std::mem::take(&mut effects.clients);
        clients.drain(|index, bytes| {
            match (net.role(index), &mut *front) {
                // A client with a socket gets its replies through its output buffer.
                (Role::Client { engine_index: owner }, _) if owner == engine_index => {
                    let queued = net.queue(now, index, bytes, CLIENT_OUTBOX_BYTES_MAX);
                    if queued.is_err() {
                        too_slow.push(index);
                        return;
                    }

                    // Tell the engine, which then defers large replies to this client.
                    let became_full = net.became_full(index);
                    if became_full {
                        engine.on(now, Input::Filled { conn: net.id(index) }, effects);
                    }
                }
                // The front (the server of another protocol on this thread) connects without a
                // socket, so it gets its replies directly.
                (Role::Local { engine_index: owner }, Some(front)) if owner == engine_index => {
                    front.on_input(now, net.id(index), bytes);
                }
                // The connection is no longer this engine's client, so drop its replies.
                _ => {}
            }
        });
        assert!(effects.clients.is_empty(), "`Input::Filled` produces no replies");
        effects.clients = clients;

        for index in too_slow.drain(..) {
            self.counters.connections_slow.add(1);
            tracing::info!("closing a connection that reads too slowly");
            self.close_now(now, index)?;
            self.skip_next_sleep = true;
        }
        self.slots_to_close = too_slow;
        Ok(())
    }

    /// Passes the timing records of slow and traced requests to the control plane. Their replies
    /// have just been queued. The end time is read from the clock here, so that it includes the
    /// work of this loop iteration.
    fn forward_timings(&mut self, engine_index: usize) {
        let hosted = &mut self.engines[engine_index];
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

            let is_queued = waiting.push((hosted.number, timing)).is_ok();
            if !is_queued {
                self.counters.spans_dropped.add(spans);
            }
        }
    }

    /// Forwards those effects of `self.engines[engine_index]` that another part of this node
    /// handles:
    /// - file jobs, log events (`Note`) and audit events go to the control plane;
    /// - clock readings go to the thread that writes the `stamp` files;
    /// - leader updates, member lists and cross-engine frames go to the other engines.
    fn forward_effects(&mut self, now: Time, engine_index: usize) -> std::io::Result<()> {
        // The leader hints are collected in a reused buffer, and broadcast below.
        let mut leader_hints = std::mem::take(&mut self.leader_hints);
        let hosted = &mut self.engines[engine_index];
        hosted
            .forward_effects(&mut self.control, &self.counters, |update| leader_hints.push(update));

        // A stamp that does not fit the queue is put back, and tried again in the next iteration.
        if let Some(stamp) = hosted.effects.stamp.take() {
            let sent = self.common.stamps.try_send(Job::Save { engine: hosted.number, stamp });
            if let Err(error) = sent
                && let Job::Save { stamp, .. } = error.into_inner()
            {
                hosted.effects.stamp = Some(stamp);
            }
        }

        for update in leader_hints.drain(..) {
            self.broadcast_leader_hint(now, engine_index, &update);
        }
        self.leader_hints = leader_hints;

        for (engine, frame) in std::mem::take(&mut self.engines[engine_index].effects.across) {
            self.send_to_engine(now, engine, frame);
        }

        match self.engines[engine_index].effects.nodes.take() {
            Some(nodes) => {
                self.on_members(now, MembersSource::ThisThread { engine_index }, &nodes.into())
            }
            None => Ok(()),
        }
    }

    /// Sends one engine's hint about a shard's leader to every other engine of this node. Member
    /// lists (`EngineUpdate::Nodes`) do not come this way: `broadcast_members` sends and retries
    /// those.
    fn broadcast_leader_hint(&mut self, now: Time, reporter_index: usize, update: &EngineUpdate) {
        for (engine_index, hosted) in self.engines.iter_mut().enumerate() {
            if engine_index != reporter_index {
                hosted.on(now, Input::of(update));
                self.skip_next_sleep = true;
            }
        }

        for (thread, mailbox) in self.common.mailboxes.iter().enumerate() {
            if thread == self.thread {
                continue;
            }

            // If the mailbox is full, drop the update. It is only a hint about a shard's leader, so
            // losing it costs a client one more redirect.
            let is_sent = mailbox.send(ToCore::Update(update.clone())).is_ok();
            if !is_sent {
                warn_of_dropped_hint(thread, update);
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
            let allowance = &self.common.cross_engine_budgets[thread];
            let bytes = frame.len();
            let fits = allowance.take(bytes);
            if !fits {
                return;
            }

            let is_sent =
                self.common.mailboxes[thread].send(ToCore::Across { engine, frame }).is_ok();
            if !is_sent {
                allowance.release(bytes);
            }
            return;
        }

        // The engine runs on this thread.
        let split = wire::split(&frame, PEER_FRAME_BYTES_MAX);
        let split = split.expect("an engine sends frames").expect("the frame is complete");
        self.hosted(engine).on(now, Input::Across { header: split.header, body: split.body });
        self.skip_next_sleep = true;
    }
}
