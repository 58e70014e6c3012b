//! Flow control for the bulk data on the links to peers: log entries, snapshots and pages.
//!
//! A link is an ordered stream, so a heartbeat waits for all that was written before it. Each link
//! therefore has one *window* for all shards. It admits as much bulk data as crosses the link in a
//! fraction of the election timeout, and the rest waits here. Other frames do not wait.
//!
//! # How it works
//!
//! - The sender inserts a [`LinkMark`] after each quarter of the window, and the peer acknowledges
//!   it at once. The bytes that were in flight and the round trip give the link's rate, and so the
//!   next window. A window at most doubles in a round trip, and shrinks again while it is unused.
//! - *Live* data, which a commit may wait for, goes first, and may queue for twice as long as
//!   data for *catching up*.
//! - A frame that does not fit joins its group's queue, and leaves in [`Fragment`]s. Raft produces
//!   no more for that follower until the queue is empty, so nothing is sent twice.
//! - A peer of an older version sends no [`Vitals`](wire::peer::Vitals). Its link has no window.
//!
//! Heartbeats share the connection with bulk data on purpose. A link that passes only small
//! packets then falls silent, and is found to be broken.
//!
//! # Invariants
//!
//! - A group has at most one queue on a link, so its bulk frames and fragments keep their order.
//! - No queue is empty.

mod window;

use crate::effects::PeerOutbox;
use crate::ids::{GroupId, NodeId};
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use window::Window;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::peer::{Fragment, LinkAck, LinkMark};
use wire::{Header, Kind};

/// The smallest window of all of a node's engines together, in bytes.
const NODE_WINDOW_BYTES_MIN: u64 = 32 << 10;
/// The smallest window of one engine, and the smallest fragment, in bytes.
const WINDOW_BYTES_MIN: u64 = 8 << 10;
/// Data for catching up may queue for the shortest election timeout divided by this.
const TIMEOUT_DIVISOR: u32 = 6;

/// The urgency of bulk data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// Entries that are not committed yet.
    Live,
    /// Committed entries, snapshots and pages.
    CatchUp,
}

/// The frames of one group that wait for a link.
struct Queue {
    group: GroupId,
    frames: VecDeque<Vec<u8>>,
    /// The bytes of the first frame that have left in fragments.
    sent: usize,
}

/// The bulk data to and from one peer.
struct Link {
    node: NodeId,
    window: Window,
    live: VecDeque<Queue>,
    catch_up: VecDeque<Queue>,
    queued_bytes: usize,
    /// The group in the header of a mark. It selects the connection, if the peer has another
    /// number of engines.
    mark_group: GroupId,
    /// The frames of which the peer has sent only the first fragments.
    incomplete: BTreeMap<GroupId, Vec<u8>>,
    /// The last time at which the peer reported that data for catching up waits on its side.
    backlog_heard_at: Option<Time>,
}

/// An engine's links to its peers.
#[derive(Default)]
pub struct Links {
    links: Vec<Link>,
    /// True if the end of this loop iteration may have something to send.
    has_work: bool,
}

/// The settings of an engine's links.
#[derive(Clone, Copy)]
pub struct LinkConfig {
    /// The node's number of engines, whose links share the network.
    pub engines: u32,
    /// The shortest election timeout.
    pub timeout: Duration,
    /// A group that belongs to the engine.
    pub own_group: GroupId,
}

impl Links {
    /// Starts a new link, which has no window until [`Links::pace`].
    pub fn open(&mut self, node: NodeId, config: LinkConfig) {
        self.close(node);

        let bytes_min = (NODE_WINDOW_BYTES_MIN / u64::from(config.engines)).max(WINDOW_BYTES_MIN);
        self.links.push(Link {
            node,
            window: Window::new(bytes_min, config.timeout / TIMEOUT_DIVISOR),
            live: VecDeque::new(),
            catch_up: VecDeque::new(),
            queued_bytes: 0,
            mark_group: config.own_group,
            incomplete: BTreeMap::new(),
            backlog_heard_at: None,
        });
    }

    /// Drops a link with all that waits for it.
    pub fn close(&mut self, node: NodeId) {
        self.links.retain(|link| link.node != node);
    }

    /// Gives a link its window, now that the peer is known to acknowledge marks.
    pub fn pace(&mut self, now: Time, node: NodeId, out: &mut PeerOutbox) {
        let Some(link) = self.get_mut(node) else { return };
        if !link.window.is_enforced() {
            link.window.enforce();

            // The first mark measures the round trip of the idle link.
            link.send_mark(now, out);
        }
    }

    #[inline]
    fn get(&self, node: NodeId) -> Option<&Link> {
        self.links.iter().find(|link| link.node == node)
    }

    #[inline]
    fn get_mut(&mut self, node: NodeId) -> Option<&mut Link> {
        self.links.iter_mut().find(|link| link.node == node)
    }

    /// Counts a frame of `bytes` as sent, or returns false if it must go to [`Links::enqueue`].
    #[inline]
    pub fn admit(&mut self, node: NodeId, group: GroupId, class: Class, bytes: u64) -> bool {
        let Some(link) = self.links.iter_mut().find(|link| link.node == node) else { return true };
        let has_turn = link.queued_bytes == 0 || link.may_pass_queues(group, class);
        if !has_turn || bytes > link.window.room(class) {
            return false;
        }

        link.window.on_sent(bytes);
        if link.window.is_mark_due() {
            link.mark_group = group;
            self.has_work = true;
        }
        true
    }

    /// Adds a frame that was not admitted to its group's queue.
    pub fn enqueue(&mut self, node: NodeId, group: GroupId, class: Class, frame: Vec<u8>) {
        self.has_work = true;
        let link = self.get_mut(node).expect("only a link refuses a frame");
        link.queued_bytes += frame.len();

        let mut queues = link.live.iter_mut().chain(&mut link.catch_up);
        match queues.find(|queue| queue.group == group) {
            Some(queue) => queue.frames.push_back(frame),
            None => link.queues(class).push_back(Queue { group, frames: [frame].into(), sent: 0 }),
        }
    }

    /// True if frames of `group` wait for the link.
    pub fn has_queue(&self, node: NodeId, group: GroupId) -> bool {
        self.get(node).is_some_and(|link| link.has_queue(group))
    }

    /// The bytes that wait for the link.
    pub fn queued_bytes(&self, node: NodeId) -> usize {
        self.get(node).map_or(0, |link| link.queued_bytes)
    }

    /// True if [`Links::send`] must be called.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.has_work
    }

    /// Sends what the windows admit. Calls `emptied` for each group whose queue has left.
    pub fn send(
        &mut self,
        now: Time,
        out: &mut PeerOutbox,
        mut emptied: impl FnMut(NodeId, GroupId),
    ) {
        self.has_work = false;
        for link in &mut self.links {
            for class in [Class::Live, Class::CatchUp] {
                link.send_queues(now, class, out, &mut emptied);
            }
            if link.window.is_mark_due() {
                link.send_mark(now, out);
            }
        }
    }

    /// Shrinks the unused windows, and repeats the marks that a queue waits for. Called with each
    /// pulse.
    pub fn on_pulse_due(&mut self, now: Time, out: &mut PeerOutbox) {
        for link in &mut self.links {
            link.window.shrink_if_unused();
            if link.queued_bytes > 0 {
                let mark = link.window.repeat_mark(now, !link.catch_up.is_empty());
                link.write_mark(mark, out);
            }
        }
    }

    /// Acknowledges a peer's mark.
    pub fn on_mark(
        &mut self,
        now: Time,
        node: NodeId,
        group: GroupId,
        mark: &LinkMark,
        out: &mut PeerOutbox,
    ) {
        if let Some(link) = self.get_mut(node)
            && mark.has_backlog != 0
        {
            link.backlog_heard_at = Some(now);
        }

        let LinkMark { offset, in_flight, sent_at, .. } = *mark;
        let ack = LinkAck { offset, in_flight, sent_at };
        wire::frame(out.to(node.0), &header(LinkAck::KIND, group), |b| ack.encode(b));
    }

    /// Frees the part of the window that a peer has acknowledged.
    pub fn on_ack(&mut self, now: Time, node: NodeId, ack: &LinkAck) {
        let Some(link) = self.get_mut(node) else { return };
        link.window.on_ack(now, ack);
        self.has_work |= link.queued_bytes > 0;
    }

    /// Stores a fragment, and returns its frame if that is now complete. A frame that misses a
    /// fragment counts as lost.
    pub fn on_fragment(
        &mut self,
        node: NodeId,
        group: GroupId,
        fragment: &Fragment<'_>,
    ) -> Option<Vec<u8>> {
        let incomplete = &mut self.get_mut(node)?.incomplete;
        let total = fragment.total as usize;
        if fragment.offset == 0 && total <= PEER_FRAME_BYTES_MAX {
            incomplete.insert(group, Vec::with_capacity(total));
        }

        let frame = incomplete.get_mut(&group)?;
        if frame.len() == fragment.offset as usize {
            frame.extend_from_slice(fragment.bytes);
        }
        if frame.len() < total { None } else { incomplete.remove(&group) }
    }

    /// True if the peer has reported within the last `period` that data for catching up waits for
    /// the link. Something that this engine expects from the peer may then be late, and not lost.
    pub fn has_backlog_from(&self, now: Time, node: NodeId, period: Duration) -> bool {
        let heard_at = self.get(node).and_then(|link| link.backlog_heard_at);
        heard_at.is_some_and(|at| now.since(at) < period)
    }
}

impl Link {
    fn queues(&mut self, class: Class) -> &mut VecDeque<Queue> {
        match class {
            Class::Live => &mut self.live,
            Class::CatchUp => &mut self.catch_up,
        }
    }

    fn has_queue(&self, group: GroupId) -> bool {
        self.live.iter().chain(&self.catch_up).any(|queue| queue.group == group)
    }

    /// True for live data while only other groups' data for catching up waits.
    #[cold]
    fn may_pass_queues(&self, group: GroupId, class: Class) -> bool {
        class == Class::Live && self.live.is_empty() && !self.has_queue(group)
    }

    /// Sends from the queues of a class while the window has room for it.
    fn send_queues(
        &mut self,
        now: Time,
        class: Class,
        out: &mut PeerOutbox,
        emptied: &mut impl FnMut(NodeId, GroupId),
    ) {
        while self.window.room(class) > 0
            && let Some(mut queue) = self.queues(class).pop_front()
        {
            let bytes_max = self.window.mark_every().max(WINDOW_BYTES_MIN) as usize;
            let bytes = queue.send_next(bytes_max, out.to(self.node.0));
            self.queued_bytes -= bytes;
            self.window.on_sent(bytes as u64);
            self.mark_group = queue.group;

            // Live queues take turns, so that a small write does not wait for a large one.
            if queue.frames.is_empty() {
                emptied(self.node, queue.group);
            } else if class == Class::Live {
                self.live.push_back(queue);
            } else {
                self.catch_up.push_front(queue);
            }

            if self.window.is_mark_due() {
                self.send_mark(now, out);
            }
        }
    }

    fn send_mark(&mut self, now: Time, out: &mut PeerOutbox) {
        let mark = self.window.mark(now, !self.catch_up.is_empty());
        self.write_mark(mark, out);
    }

    fn write_mark(&self, mark: LinkMark, out: &mut PeerOutbox) {
        let header = header(LinkMark::KIND, self.mark_group);
        wire::frame(out.to(self.node.0), &header, |b| mark.encode(b));
    }
}

impl Queue {
    /// Sends the first frame, or its next fragment if it exceeds `bytes_max`. Returns the number of
    /// the frame's bytes that have left.
    fn send_next(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> usize {
        let frame = self.frames.front().expect("no queue is empty");
        let rest = &frame[self.sent..];
        let bytes = &rest[..rest.len().min(bytes_max)];
        let count = bytes.len();

        if count == frame.len() {
            out.extend_from_slice(frame);
        } else {
            let number = |bytes: usize| u32::try_from(bytes).expect("a frame is limited");
            let fragment =
                Fragment { offset: number(self.sent), total: number(frame.len()), bytes };
            wire::frame(out, &header(Fragment::KIND, self.group), |b| fragment.encode(b));
        }

        self.sent += count;
        if self.sent == frame.len() {
            self.frames.pop_front();
            self.sent = 0;
        }
        count
    }
}

fn header(kind: Kind, group: GroupId) -> Header {
    Header { shard: group.0, ..Header::new(kind, 0) }
}
