//! Handles replies: checks and records successes, and retries or reroutes refused requests.

use super::core::{Core, Phase, Session};
use super::record::KEY_NOT_WRITTEN;
use super::slot::State;
use crate::checks::{Grant, Violation};
use crate::scenario::{Span, Step};
use wire::message::{Alive, Delivery, Done, Error, ShardLayout, Value};
use wire::text::Readable;
use wire::{Code, Header};

/// The time after which a refused request is no longer retried, in nanoseconds.
const GIVE_UP_NS: u64 = 15_000_000_000;
/// The retry delay after a refusal that does not suggest a delay, in nanoseconds.
const RETRY_NS: u64 = 5_000_000;
/// After this many attempts at an unavailable shard, the load generator looks up the shard's leader
/// again.
const TRIES_HERE: u32 = 20;
/// The bit that marks the request id of a heartbeat. The other bits hold the session and the send
/// time ([`heartbeat`]).
const HEARTBEAT: u64 = 1 << 63;
/// The number of low bits in a heartbeat's request id that hold the milliseconds since the load
/// began.
const HEARTBEAT_MS_BITS: u32 = 40;

/// Returns the request id for a heartbeat of `session` that is sent at `now_ns`.
pub(super) fn heartbeat(session: u32, now_ns: u64) -> u64 {
    HEARTBEAT | (u64::from(session) << HEARTBEAT_MS_BITS) | (now_ns / 1_000_000)
}

impl Core {
    /// Handles received bytes. An error means that they are not valid frames, and the caller must
    /// then close the connection.
    pub fn on_bytes(&mut self, conn: usize, bytes: &[u8]) -> Result<(), wire::WireError> {
        let mut partial = std::mem::take(&mut self.conns[conn].partial);
        if partial.is_empty() {
            let used = self.on_frames(conn, bytes)?;
            partial.extend_from_slice(&bytes[used..]);
        } else {
            partial.extend_from_slice(bytes);
            let used = self.on_frames(conn, &partial)?;
            partial.drain(..used);
        }
        self.conns[conn].partial = partial;
        Ok(())
    }

    fn on_frames(&mut self, conn: usize, bytes: &[u8]) -> Result<usize, wire::WireError> {
        let mut used = 0;
        while let Some(frame) = wire::split(&bytes[used..], wire::limits::FRAME_BYTES_MAX)? {
            used += frame.used;
            self.on_frame(conn, &frame.header, frame.body)?;
        }
        Ok(used)
    }

    fn on_frame(
        &mut self,
        conn: usize,
        header: &Header,
        body: &[u8],
    ) -> Result<(), wire::WireError> {
        if header.request & HEARTBEAT != 0 {
            return self.on_alive(conn, header, body);
        }
        if header.kind == ShardLayout::KIND {
            return self.on_layout(conn, body);
        }
        let index = header.request as u32;
        let Some(slot) = self.slots.get(index as usize) else {
            // Ignore a frame that belongs to no slot. It concerns the whole connection, which the
            // node is about to close.
            return Ok(());
        };
        let awaited = slot.conn as usize == conn
            && slot.state == State::Asked
            && slot.request(index) == header.request;
        if !awaited {
            return Ok(());
        }
        if header.kind == Error::KIND {
            let error = Error::decode(body)?;
            self.keep_refusal(&error);
            self.on_refusal(index, error.code, error.retry_ms);
            return Ok(());
        }
        if header.kind != slot.answer() {
            return Err(wire::WireError::Malformed);
        }
        self.on_answer(index, body)
    }

    /// Handles a new shard layout after a split. If the connection's names have moved to a child
    /// shard, reconnects to that shard.
    #[cold]
    fn on_layout(&mut self, conn: usize, body: &[u8]) -> Result<(), wire::WireError> {
        let layout = ShardLayout::decode(body)?.layout().ok_or(wire::WireError::Malformed)?;
        if layout.count() as usize > self.queues.len() {
            self.record.error("unplanned-split");
            return Ok(());
        }
        let it = &mut self.conns[conn];
        let shard = layout.shard_of_hash(it.lane.into());
        if std::mem::replace(&mut it.shard, shard) != shard
            && !self.to_close.contains(&(conn as u32))
        {
            self.to_close.push(conn as u32);
        }
        Ok(())
    }

    fn ttl_ns(&self) -> u64 {
        u64::from(self.session_ttl_ms) * 1_000_000
    }

    /// Handles the reply to a heartbeat. If the reply lists the session's shard, records that the
    /// session is alive for one TTL from the heartbeat's send time.
    fn on_alive(
        &mut self,
        conn: usize,
        header: &Header,
        body: &[u8],
    ) -> Result<(), wire::WireError> {
        if header.kind != Alive::KIND {
            return Ok(());
        }
        let alive = Alive::decode(body)?;
        let request = header.request & !HEARTBEAT;
        let session = (request >> HEARTBEAT_MS_BITS) as u32;
        let sent_ns = (request & ((1 << HEARTBEAT_MS_BITS) - 1)) * 1_000_000;
        let conn = &self.conns[conn];
        if conn.sessions.contains(&session) && named(alive.shards, conn.shard) {
            let session = &mut self.sessions[session as usize];
            session.alive_ns = session.alive_ns.max(sent_ns);
            session.promised_ns = session.promised_ns.max(Some(sent_ns));
        }
        Ok(())
    }

    /// Handles a successful reply.
    fn on_answer(&mut self, index: u32, body: &[u8]) -> Result<(), wire::WireError> {
        let ttl_ns = self.ttl_ns();
        let slot = &mut self.slots[index as usize];
        let verdict = match slot.step {
            Step::Acquire | Step::AcquireShared | Step::AcquirePermit => {
                let done = Done::decode(body)?;
                slot.fence = done.token;
                let until_ns = slot.sent_ns + ttl_ns;
                self.check_locks.granted(Grant {
                    name: slot.lock,
                    holder: index + 1,
                    mode: slot.mode(),
                    fence: done.token,
                    at_ns: self.now_ns,
                    until_ns,
                })
            }
            Step::Release => Ok(()),
            Step::Push => {
                self.check_queue.pushed(slot.message);
                Ok(())
            }
            Step::Pop => {
                let delivery = Delivery::decode(body)?;
                let marks = self.dataset.marks(delivery.payload);
                let marks = marks.filter(|(_, run)| *run == self.dataset.run);
                // A payload without this run's id was not pushed by this load. Use an invalid
                // number, so that the checker reports it.
                let number = marks.map_or(u64::MAX, |(number, _)| number);
                slot.popped = (number, delivery.id, delivery.delivery);
                self.check_queue.delivered(number, delivery.delivery)
            }
            Step::Ack => {
                if slot.popped.0 != u64::MAX {
                    self.check_queue.acked(slot.popped.0);
                }
                Ok(())
            }
            Step::Send | Step::Receive | Step::AckBatch => {
                self.on_rows(index, body)?;
                Ok(())
            }
            Step::Put => {
                let done = Done::decode(body)?;
                self.check_cache.put(slot.key, slot.floor, done.token, slot.stamp)
            }
            Step::Get => {
                let value = Value::decode(body)?;
                match self.dataset.marks(value.value) {
                    Some((what, stamp)) if what == u64::from(slot.key) => {
                        self.check_cache.got(slot.key, slot.floor, value.version, stamp)
                    }
                    _ => self.check_cache.torn(slot.key, value.version),
                }
            }
        };
        self.violations.take(verdict);
        self.succeed(index);
        Ok(())
    }

    /// Keeps the text of the first error reply that is no ordinary result or redirect.
    fn keep_refusal(&mut self, error: &Error<'_>) {
        let is_ordinary = matches!(
            Code::from_number(error.code),
            Some(Code::KeyUnknown | Code::QueueEmpty | Code::NotLeader | Code::Deadlock)
        );
        if !is_ordinary && self.record.refusal.is_none() {
            self.record.refusal = Some(error.text.readable());
        }
    }

    /// Handles an error reply by retrying, rerouting or giving up.
    fn on_refusal(&mut self, index: u32, code: u16, retry_ms: u32) {
        let slot = &mut self.slots[index as usize];
        let late = self.now_ns.saturating_sub(slot.started_ns) > GIVE_UP_NS;
        let known = Code::from_number(code);
        match known {
            Some(Code::KeyUnknown) if slot.step == Step::Get => {
                let verdict = match self.has_keys {
                    true => Err(Violation::key_lost(slot.key)),
                    false => self.check_cache.missing(slot.key, slot.floor),
                };
                self.violations.take_for_key(slot.key, verdict);
                self.succeed(index);
            }
            Some(Code::QueueEmpty) if slot.step == Step::Receive => self.end(index, Step::Receive),
            Some(Code::NotLeader | Code::Stopping) if !late => self.reroute(index),
            Some(Code::Deadlock) if !self.lock_sets.is_empty() => self.on_deadlock(index),
            Some(Code::Busy | Code::Unavailable | Code::NotReady | Code::LevelTooLow) if !late => {
                if slot.attempts.is_multiple_of(TRIES_HERE) && known != Some(Code::Busy) {
                    self.reroute(index);
                    return;
                }
                let wait_ns = u64::from(retry_ms) * 1_000_000;
                slot.state = State::Later(self.now_ns + wait_ns.max(RETRY_NS));
                self.waiting.push(index);
            }
            Some(Code::SessionUnknown) => {
                let session = slot.session;
                if self.is_guarded(session) {
                    self.ended_early(session);
                }
                self.session_ended(index, Code::SessionUnknown.slug());
            }
            Some(code) if late => self.session_ended(index, code.slug()),
            Some(code) => self.fail(index, code.slug()),
            None => self.fail(index, "unknown-code"),
        }
    }

    /// Closes the slot's connection, so that the router reconnects it to the current leader.
    fn reroute(&mut self, index: u32) {
        let conn = self.slots[index as usize].conn;
        if !self.to_close.contains(&conn) {
            self.to_close.push(conn);
        }
    }

    /// Fails all steps of a session that has ended or is abandoned, and starts a new session on a
    /// new connection.
    fn session_ended(&mut self, index: u32, why: &str) {
        let session = self.slots[index as usize].session;
        let (first, second) = (self.draw(), self.draw());
        self.reroute(index);
        for other in 0..self.slots.len() as u32 {
            let slot = &mut self.slots[other as usize];
            if slot.session != session {
                continue;
            }
            self.check_locks.given_up(slot.lock, other + 1);
            if slot.state != State::Idle {
                slot.state = State::Idle;
                slot.sequence = 0;
                self.record.error(why);
            }
        }
        let lane = self.conns[self.slots[index as usize].conn as usize].lane;
        self.ended.push((lane, self.sessions[session as usize].id));
        self.sessions[session as usize].renew(first, second, self.now_ns);
        for other in 0..self.slots.len() as u32 {
            if self.slots[other as usize].session == session {
                self.slots[other as usize].step = self.first();
                self.lose_lock_set(other);
            }
        }
        // Restart the session's request slots. Mark the connection as down first, so that their
        // requests are held back until the reconnect has opened the new session.
        let conn = self.slots[index as usize].conn as usize;
        self.conns[conn].up = false;
        let active = self.slots_of(conn);
        for other in active {
            if self.slots[other].session == session && self.slots[other].state == State::Idle {
                self.proceed(other as u32);
            }
        }
    }

    fn first(&mut self) -> Step {
        let random = self.draw();
        self.cycle.first(random)
    }

    fn succeed(&mut self, index: u32) {
        let slot = &self.slots[index as usize];
        self.ops += 1;
        if self.phase != Phase::Fill {
            let counts_at = self.record.counts_at(slot.begun_ns, self.now_ns);
            if self.measure_ns.contains(&counts_at) {
                self.record.success(slot.step, slot.begun_ns, self.now_ns);
                self.record.retries += u64::from(slot.attempts > 1);
                let released_ns = self.released_ns.get(slot.lock as usize).copied().unwrap_or(0);
                // If this acquire was sent before the lock's last release, it waited for that
                // release, so record the hand-over time.
                if slot.step == Step::Acquire && slot.sent_ns < released_ns {
                    self.record.span(Span::HandOver, released_ns, self.now_ns);
                }
                // In an open loop, the write waits for its turn in the schedule, which would hide
                // the time that the two requests take.
                if slot.step == Step::Put && self.scenario.writes_what_it_read() && !self.open_loop
                {
                    self.record.span(Span::ReadModifyWrite, slot.previous_begun_ns, self.now_ns);
                }
            } else if (slot.begun_ns..=counts_at).contains(&self.measure_ns.end) {
                self.record.straggler(slot.begun_ns, self.now_ns);
            }
        }
        let next = match self.lock_sets.is_empty() {
            true if !self.batches.is_empty() => self.batches[index as usize].next(),
            true => {
                let (done, random) = (slot.step, self.draw());
                self.cycle.next(done, random)
            }
            false => self.next_in_lock_set(index),
        };
        self.end(index, next);
    }

    /// Records the latency from `begun_ns` until now under `span`. Does nothing outside the
    /// measured interval.
    pub(super) fn note_span(&mut self, span: Span, begun_ns: u64) {
        if self.measure_ns.contains(&self.now_ns) {
            self.record.span(span, begun_ns, self.now_ns);
        }
    }

    /// Counts a permanent failure of the step, and restarts the slot's cycle.
    pub(super) fn fail(&mut self, index: u32, what: &str) {
        self.record.error(if self.phase == Phase::Fill { KEY_NOT_WRITTEN } else { what });
        let slot = &self.slots[index as usize];
        self.check_locks.given_up(slot.lock, index + 1);
        let next = match self.lock_sets.is_empty() {
            true => self.first(),
            false => self.after_lock_set_failure(index),
        };
        self.end(index, next);
    }

    pub(super) fn end(&mut self, index: u32, next: Step) {
        let slot = &mut self.slots[index as usize];
        slot.state = State::Idle;
        if slot.sequence != 0 {
            self.sessions[slot.session as usize].window_of(slot.sequence).free(slot.sequence);
            slot.sequence = 0;
        }
        slot.step = next;
        self.proceed(index);
    }

    /// Marks a connection as down, and returns its shard. Its requests in flight wait for the
    /// reconnect.
    pub fn on_down(&mut self, conn: usize) -> u32 {
        let it = &mut self.conns[conn];
        it.up = false;
        it.out.clear();
        it.partial.clear();
        self.reconnects += 1;
        it.shard
    }

    /// Replaces the connection's sessions whose TTL may have expired, and returns true if there
    /// were any. The caller must then reconnect, because sessions are opened on the server only
    /// while connecting.
    pub fn replace_expired_sessions(&mut self, conn: usize) -> bool {
        let ttl_ns = self.ttl_ns();
        let now_ns = self.now_ns;
        self.end_sessions(conn, "guard-ran-out", |it| now_ns >= it.alive_ns.saturating_add(ttl_ns))
    }

    /// Replaces all sessions of a connection, after one of them could not be reopened because it
    /// had ended. Returns true if any session was replaced.
    pub fn sessions_refused(&mut self, conn: usize) -> bool {
        let sessions = self.conns[conn].sessions.clone();
        if sessions.clone().all(|session| self.is_guarded(session)) {
            self.ended_early(sessions.start);
        }
        let now_ns = self.now_ns;
        // The condition on `alive_ns` keeps a session from being replaced twice. `end_sessions`
        // visits a session once for each slot that uses it, and a session that it has just replaced
        // has `alive_ns == now_ns`.
        self.end_sessions(conn, Code::SessionUnknown.slug(), |it| it.alive_ns < now_ns)
    }

    fn end_sessions(&mut self, conn: usize, why: &str, ends: impl Fn(&Session) -> bool) -> bool {
        let mut any = false;
        let each = self.slots.len() / self.conns.len();
        for index in conn * each..(conn + 1) * each {
            if ends(&self.sessions[self.slots[index].session as usize]) {
                self.session_ended(index as u32, why);
                any = true;
            }
        }
        any
    }

    /// Returns true if an answered heartbeat guarantees that the session is still alive.
    fn is_guarded(&self, session: u32) -> bool {
        let promised = self.sessions[session as usize].promised_ns;
        promised.is_some_and(|from_ns| self.now_ns < from_ns + self.ttl_ns())
    }

    fn ended_early(&mut self, session: u32) {
        let promised_ns = self.sessions[session as usize].promised_ns.unwrap_or_default();
        let since_ms = self.now_ns.saturating_sub(promised_ns) / 1_000_000;
        let ttl_ms = self.session_ttl_ms;
        let at_s = self.now_ns as f64 / 1e9;
        let what = format!(
            "session {session} ended {since_ms} ms after a heartbeat that gave it {ttl_ms} ms, \
             {at_s:.3} s into the load"
        );
        self.violations.take(Err(Violation { rule: "session-ended-early", what }));
    }

    /// Marks a connection as up, and resends its requests in flight.
    pub fn on_up(&mut self, conn: usize) {
        self.conns[conn].up = true;
        self.conns[conn].heard_ns = self.now_ns;
        let each = self.slots.len() / self.conns.len();
        for index in conn * each..(conn + 1) * each {
            let slot = &mut self.slots[index];
            if slot.state != State::Asked {
                continue;
            }
            let late = self.now_ns.saturating_sub(slot.started_ns) > GIVE_UP_NS;
            match late {
                true => {
                    self.session_ended(index as u32, "given-up");
                    return;
                }
                false => self.send(index as u32),
            }
        }
    }
}

/// Returns true if `shards`, a list of little-endian `u32` shard numbers, contains `shard`.
fn named(shards: &[u8], shard: u32) -> bool {
    shards.as_chunks().0.contains(&shard.to_le_bytes())
}
