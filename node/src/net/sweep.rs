//! The periodic sweep over all connections, which enforces their timeouts and the limits on their
//! total memory.

use super::conn::Conn;
use super::{
    CLIENT_IDLE_MAX, DEADLINE_CHECK_EVERY, FRAME_BYTES_PER_SECOND, FRAME_MAX, Net,
    OUTBOXES_BYTES_MAX, PEER_SILENT_MAX, Role, UNFINISHED_BYTES_MAX,
};
use engine::ids::ConnId;
use engine::limits::{CLIENT_FULL_BYTES, CLIENT_FULL_BYTES_CROWDED};
use engine::time::{Duration, Time};
use wire::limits::FRAME_BYTES_MAX;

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

    /// Returns the limits that each of `threads` threads always has, if all have `node_bytes` for
    /// input and output together. They are high enough for the largest frame.
    pub fn part(node_bytes: usize, threads: usize) -> BufferLimits {
        let bytes = (node_bytes / 2 / threads).max(2 * FRAME_BYTES_MAX);
        BufferLimits { input: bytes.min(Self::MOST.input), output: bytes.min(Self::MOST.output) }
    }

    /// Raises a thread's [part](Self::part) to what is left of `node_bytes` while the other threads
    /// use `others`.
    #[must_use]
    pub fn with_rest_of(self, node_bytes: usize, others: BufferLimits) -> BufferLimits {
        let rest = |used| (node_bytes / 2).saturating_sub(used);
        BufferLimits {
            input: rest(others.input).clamp(self.input, Self::MOST.input),
            output: rest(others.output).clamp(self.output, Self::MOST.output),
        }
    }
}

impl Net {
    /// Sets the memory limits of the connections.
    pub fn set_buffer_limits(&mut self, limits: BufferLimits) {
        self.buffer_limits = limits;
    }

    /// The memory that counts against each of the limits.
    #[inline]
    pub fn buffered(&self) -> BufferLimits {
        BufferLimits { input: self.incomplete_frame_bytes, output: self.queued_bytes }
    }

    /// Appends the connections that must be closed to `overdue`.
    pub fn sweep(&mut self, now: Time, overdue: &mut Vec<(ConnId, Overdue)>) {
        if now >= self.deadline_check_at {
            self.check_deadlines(now, overdue);
        }
        if now >= self.timeout_check_at {
            self.check_timeouts(now, overdue);
        }
        if self.incomplete_frame_bytes > self.buffer_limits.input {
            self.evict_incomplete_frames(overdue);
        }
    }

    /// Appends to `overdue` up to `CLOSES_MAX` connections that have missed the deadline of a
    /// temporary role, and schedules the next check. If there are more, that check is due at once.
    fn check_deadlines(&mut self, now: Time, overdue: &mut Vec<(ConnId, Overdue)>) {
        let all = (0..).zip(&self.conns);
        let mut late = all.filter(|(_, conn)| conn.has_deadline() && conn.deadline <= now);
        let reported = late.by_ref().take(CLOSES_MAX);
        overdue.extend(reported.map(|(index, conn)| (conn.id(index), Overdue::Deadline)));

        let has_more_late = late.next().is_some();
        self.deadline_check_at = if has_more_late {
            now
        } else if self.conns_with_deadline > 0 {
            now + DEADLINE_CHECK_EVERY
        } else {
            Time::MAX
        };
    }

    /// Appends to `overdue` the clients and peers that are silent, stuck or no longer trusted, and
    /// schedules the next check.
    fn check_timeouts(&mut self, now: Time, overdue: &mut Vec<(ConnId, Overdue)>) {
        let was_stalled = now.since(self.timeouts_checked_at) > STALLED_AFTER;
        self.timeouts_checked_at = now;
        self.timeout_check_at = if self.count() > 0 { now + CHECK_EVERY } else { Time::MAX };
        // After a stall of this thread, connections look silent only because their input is unread.
        if was_stalled {
            return;
        }

        for (index, conn) in (0..).zip(&self.conns) {
            if let Some(why) = self.reason_to_close(now, conn) {
                overdue.push((conn.id(index), why));
            }
        }
    }

    /// Returns the reason for which a client or a peer must be disconnected, if there is one.
    fn reason_to_close(&self, now: Time, conn: &Conn) -> Option<Overdue> {
        let silent_for = now.since(conn.received_at);
        let earned_seconds = conn.splitter.incomplete_bytes() / FRAME_BYTES_PER_SECOND;
        let frame_time_max = FRAME_MAX + Duration::from_secs(earned_seconds as u64);

        match conn.role {
            Role::Peer { .. } if conn.sends_heartbeats && silent_for > PEER_SILENT_MAX => {
                Some(Overdue::Silent)
            }
            Role::Client { .. } if silent_for > CLIENT_IDLE_MAX => Some(Overdue::Idle),
            Role::Client { .. } if conn.splitter.age(now) > frame_time_max => {
                Some(Overdue::Unfinished)
            }
            Role::Client { .. } if self.is_backpressured && conn.has_stopped_reading(now) => {
                Some(Overdue::Stuck)
            }
            Role::Client { .. } | Role::Peer { .. } => self.tls.lost_trust(conn),
            _ => None,
        }
    }

    /// Brings the memory that buffers incomplete frames down to three quarters of its limit. Frees
    /// the empty buffers first. If that is not enough, appends the clients with the oldest
    /// incomplete frames to `overdue`, for the caller to close.
    fn evict_incomplete_frames(&mut self, overdue: &mut Vec<(ConnId, Overdue)>) {
        let mut oldest_first = Vec::new();
        for index in 0..u32::try_from(self.conns.len()).expect("descriptors are 31 bits") {
            self.conns[index as usize].splitter.free_if_empty();
            self.recount_incomplete_frame_bytes(index);
            let conn = &self.conns[index as usize];
            if conn.is_client() && conn.incomplete_frame_bytes > 0 {
                oldest_first.push((conn.splitter.since(), index));
            }
        }
        oldest_first.sort_unstable();

        let target_bytes = self.buffer_limits.input / 4 * 3;
        let mut remaining_bytes = self.incomplete_frame_bytes;
        for (_, index) in oldest_first {
            if remaining_bytes <= target_bytes {
                break;
            }
            let conn = &self.conns[index as usize];
            remaining_bytes -= conn.incomplete_frame_bytes;
            overdue.push((conn.id(index), Overdue::FrameMemory));
        }
    }

    /// The time of the next sweep or accept retry.
    pub fn wake_at(&self) -> Time {
        self.deadline_check_at.min(self.accept_retry_at).min(self.timeout_check_at)
    }

    /// Records a peer's heartbeat. From now on, the link times out if the peer falls silent.
    pub fn on_heartbeat(&mut self, index: u32) {
        self.conns[index as usize].sends_heartbeats = true;
    }

    /// Updates the thread's memory total for incomplete frames with this connection's current
    /// usage.
    pub(super) fn recount_incomplete_frame_bytes(&mut self, index: u32) {
        let conn = &mut self.conns[index as usize];
        let is_peer = matches!(conn.role, Role::Peer { .. });
        let incomplete_frame_bytes = if is_peer { 0 } else { conn.splitter.bytes() };
        self.incomplete_frame_bytes =
            self.incomplete_frame_bytes - conn.incomplete_frame_bytes + incomplete_frame_bytes;
        conn.incomplete_frame_bytes = incomplete_frame_bytes;
    }

    /// Returns true if a client's output buffer has just become full. After that, it returns false
    /// for this client until [`Net::has_room`] has returned true.
    pub fn became_full(&mut self, index: u32) -> bool {
        let full_bytes = self.full_bytes();
        let conn = &mut self.conns[index as usize];
        let filled = !conn.is_output_full && conn.unsent_bytes() > full_bytes;
        conn.is_output_full |= filled;
        filled
    }

    /// True if a client's full output buffer has just drained to half its limit.
    pub fn has_room(&mut self, index: u32) -> bool {
        let full_bytes = self.full_bytes();
        let conn = &mut self.conns[index as usize];
        let emptied =
            conn.is_output_full && conn.is_client() && conn.unsent_bytes() <= full_bytes / 2;
        conn.is_output_full &= !emptied;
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
