//! The periodic sweep over all connections, which enforces their timeouts and the limits on their
//! total memory.

use super::{
    CLIENT_IDLE_MAX, FRAME_MAX, Net, OUTBOXES_BYTES_MAX, PEER_SILENT_MAX, Role, STUCK_MAX, SWEEP,
    UNFINISHED_BYTES_MAX,
};
use engine::ids::ConnId;
use engine::limits::{CLIENT_FULL_BYTES, CLIENT_FULL_BYTES_CROWDED};
use engine::time::{Duration, Time};

/// The interval between checks of all connections.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(500);
/// If two runs of `check_timeouts` are further apart than this, the thread itself was stalled.
/// Healthy connections would then look silent, only because their input has not been read yet, so
/// the late run closes nothing.
const STALLED_AFTER: Duration = Duration::from_millis(1500);

/// The maximum number of connections that one iteration closes for missing their deadline. Each
/// close takes system calls, and thousands of deadlines can expire together.
const CLOSES_MAX: usize = 32;

/// The reason why a sweep closes a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overdue {
    /// The deadline for the hello, the connect or the graceful close has passed.
    Deadline,
    /// A peer has stopped sending heartbeats.
    Silent,
    /// A client was silent for too long.
    Idle,
    /// A client has not completed a frame in time.
    Unfinished,
    /// The thread's incomplete frames use too much memory, and this connection's frame is among the
    /// oldest.
    FrameMemory,
    /// A client is not reading its replies, and the thread's queued output is over its limit.
    Stuck,
    /// The other side is a node whose CA has been retired since the handshake.
    CaRetired,
    /// The initial admin token, JWT key or CA that authenticated a client has been removed from the
    /// node's files.
    TrustWithdrawn,
}

/// The memory limits of one thread's connections, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BufferLimits {
    /// The limit for all incomplete frames. Above it, the connections with the oldest frames are
    /// closed.
    pub input: usize,
    /// The limit on the output queued for all clients. Above it, large replies are deferred until
    /// the output falls to half the limit. While it exceeds half the limit, each client's own limit
    /// is lowered.
    pub output: usize,
}

impl BufferLimits {
    /// The highest limits that a thread can have.
    pub const MOST: BufferLimits =
        BufferLimits { input: UNFINISHED_BYTES_MAX, output: OUTBOXES_BYTES_MAX };

    /// Divides `bytes` between input and output. Each gets room for several of the largest frames.
    pub fn within(bytes: usize) -> BufferLimits {
        let half = (bytes / 2).max(2 * CLIENT_FULL_BYTES);
        BufferLimits { input: half.min(Self::MOST.input), output: half.min(Self::MOST.output) }
    }
}

impl Net {
    /// Sets the memory limits of the connections.
    pub fn set_buffer_limits(&mut self, limits: BufferLimits) {
        self.buffer_limits = limits;
    }

    /// Appends the connections that must be closed to `overdue`. One call reports at most
    /// `CLOSES_MAX` missed deadlines. If there are more, the next sweep is due at once.
    pub fn sweep(&mut self, now: Time, overdue: &mut Vec<(ConnId, Overdue)>) {
        if now >= self.sweep_at {
            let all = (0..).zip(&self.conns);
            let mut late = all.filter(|(_, conn)| conn.has_deadline() && conn.deadline <= now);
            let reported = late.by_ref().take(CLOSES_MAX);
            overdue.extend(reported.map(|(index, conn)| (conn.id(index), Overdue::Deadline)));

            let has_more_late = late.next().is_some();
            self.sweep_at = if has_more_late {
                now
            } else if self.with_deadline > 0 {
                now + SWEEP
            } else {
                Time::MAX
            };
        }

        if now >= self.check_at {
            self.check_timeouts(now, overdue);
        }
        if self.carry_bytes > self.buffer_limits.input {
            self.evict_incomplete_frames(overdue);
        }
    }

    /// Appends to `overdue` the clients and peers that are silent, stuck or no longer trusted, and
    /// schedules the next check.
    fn check_timeouts(&mut self, now: Time, overdue: &mut Vec<(ConnId, Overdue)>) {
        let was_stalled = now.since(self.checked_at) > STALLED_AFTER;
        self.checked_at = now;
        self.check_at = if self.count() > 0 { now + CHECK_EVERY } else { Time::MAX };
        // After a stall of this thread, connections look silent only because their input is unread.
        if was_stalled {
            return;
        }

        for (index, conn) in (0..).zip(&self.conns) {
            let silent_for = now.since(conn.received_at);
            let why = match conn.role {
                Role::Peer { .. } if conn.sends_heartbeats && silent_for > PEER_SILENT_MAX => {
                    Overdue::Silent
                }
                Role::Client { .. } if silent_for > CLIENT_IDLE_MAX => Overdue::Idle,
                Role::Client { .. } if conn.splitter.age(now) > FRAME_MAX => Overdue::Unfinished,
                Role::Client { .. }
                    if self.is_backpressured
                        && conn.unsent_bytes() > 0
                        && now.since(conn.progressed_at) > STUCK_MAX =>
                {
                    Overdue::Stuck
                }
                Role::Client { .. } | Role::Peer { .. } => match self.tls.distrusts(conn) {
                    Some(why) => why,
                    None => continue,
                },
                _ => continue,
            };
            overdue.push((conn.id(index), why));
        }
    }

    /// Brings the memory that buffers incomplete frames down to three quarters of its limit. Frees
    /// the empty buffers first. If that is not enough, appends the clients with the oldest
    /// incomplete frames to `overdue`, for the caller to close.
    fn evict_incomplete_frames(&mut self, overdue: &mut Vec<(ConnId, Overdue)>) {
        let mut unfinished = Vec::new();
        for index in 0..u32::try_from(self.conns.len()).expect("descriptors are 31 bits") {
            self.conns[index as usize].splitter.give_back();
            self.count_carry_bytes(index);
            let conn = &self.conns[index as usize];
            if conn.is_client() && conn.carry_bytes > 0 {
                unfinished.push((conn.splitter.since(), index));
            }
        }
        unfinished.sort_unstable();

        let mut left = self.carry_bytes;
        for (_, index) in unfinished {
            if left <= self.buffer_limits.input / 4 * 3 {
                break;
            }
            let conn = &self.conns[index as usize];
            left -= conn.carry_bytes;
            overdue.push((conn.id(index), Overdue::FrameMemory));
        }
    }

    /// The time of the next sweep or accept retry.
    pub fn wake_at(&self) -> Time {
        self.sweep_at.min(self.accept_at).min(self.check_at)
    }

    /// Records a peer's heartbeat. From now on, the link times out if the peer falls silent.
    pub fn on_pulse(&mut self, index: u32) {
        self.conns[index as usize].sends_heartbeats = true;
    }

    /// Updates the thread's memory total for incomplete frames with this connection's current
    /// usage.
    pub(super) fn count_carry_bytes(&mut self, index: u32) {
        let conn = &mut self.conns[index as usize];
        let is_peer = matches!(conn.role, Role::Peer { .. });
        let carry_bytes = if is_peer { 0 } else { conn.splitter.bytes() };
        self.carry_bytes = self.carry_bytes - conn.carry_bytes + carry_bytes;
        conn.carry_bytes = carry_bytes;
    }

    /// Returns true if a client's output buffer has just become full. After that, it returns false
    /// for this client until [`Net::has_room`] has returned true.
    pub fn became_full(&mut self, index: u32) -> bool {
        let full_bytes = self.full_bytes();
        let conn = &mut self.conns[index as usize];
        let filled = !conn.full && conn.unsent_bytes() > full_bytes;
        conn.full |= filled;
        filled
    }

    /// True if a client's full output buffer has just drained to half its limit.
    pub fn has_room(&mut self, index: u32) -> bool {
        let full_bytes = self.full_bytes();
        let conn = &mut self.conns[index as usize];
        let emptied = conn.full && conn.is_client() && conn.unsent_bytes() <= full_bytes / 2;
        conn.full &= !emptied;
        emptied
    }

    /// The limit on one client's queued output. It shrinks once all clients together use half of
    /// the thread's limit.
    fn full_bytes(&self) -> usize {
        let is_backpressured = self.queued_bytes > self.buffer_limits.output / 2;
        if is_backpressured { CLIENT_FULL_BYTES_CROWDED } else { CLIENT_FULL_BYTES }
    }

    /// Returns `Begins` when the clients' total queued output exceeds its limit, and `Ends` when it
    /// falls back to half the limit. Each transition is returned only once.
    pub fn backpressure_change(&mut self) -> Option<Backpressure> {
        if !self.is_backpressured && self.queued_bytes > self.buffer_limits.output {
            self.is_backpressured = true;
            return Some(Backpressure::Begins);
        }
        if self.is_backpressured && self.queued_bytes <= self.buffer_limits.output / 2 {
            self.is_backpressured = false;
            return Some(Backpressure::Ends);
        }
        None
    }
}

/// The start or end of backpressure, which depends on the total output queued for a thread's
/// clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backpressure {
    /// The clients' total queued output has exceeded its limit.
    Begins,
    /// The clients' total queued output has fallen to half its limit.
    Ends,
}
