//! The handling of received frames. A reply completes its call, or causes a redirect or a retry.

use super::calls::{Call, FreedEarly, WindowSlot};
use super::denials::is_denial;
use super::links::{Purpose, SentHeartbeat};
use super::session::Opening;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{
    ConnectionError, Failure, Finished, NodeError, Obstacle, Outcome, SessionEnd, SessionLease,
    SessionLoss, UnknownReason,
};
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Caller, Core, LinkId, Phase, SessionKey, Submission};
use crate::limits::{LEVEL_RISES_WITHIN, REDIRECTS_AT_ONCE};
use alloc::sync::Arc;
use core::time::Duration;
use wire::message::{
    Alive, DetailedError as Refusal, Done, Error, ShardLayout, TopologyReply, Watching,
};
use wire::{Code, Header, WireError};

/// Decodes an error reply, in either of its two formats. Returns `None` for any other frame.
#[inline]
fn decode_refusal<'f>(header: &Header, body: &'f [u8]) -> Result<Option<Refusal<'f>>, WireError> {
    match header.kind {
        Error::KIND => Ok(Some(Refusal::from(Error::decode(body)?))),
        Refusal::KIND => Ok(Some(Refusal::decode(body)?)),
        _ => Ok(None),
    }
}

/// Converts a node's error reply into the error of the connection on which it arrived.
fn connection_error(refusal: &Refusal<'_>) -> ConnectionError {
    ConnectionError::Said(NodeError::of(refusal).into_owned())
}

impl<A: ShardRequest> Core<A> {
    /// Handles a received frame. If the frame completes a call that a caller is waiting for,
    /// returns that call.
    #[inline]
    pub fn on_frame<'f>(
        &mut self,
        now: Moment,
        link_id: LinkId,
        header: &Header,
        body: &'f [u8],
    ) -> Option<Finished<'f, A>> {
        let link = self.links.get_mut(link_id.0)?;
        link.heard_at = now;

        let refusal = match decode_refusal(header, body) {
            Ok(refusal) => refusal,
            Err(error) => {
                self.disconnect(now, link_id, ConnectionError::Malformed(error));
                return None;
            }
        };

        // Most frames answer the latest attempt of an open call.
        let has_queued = link.has_queued();
        let answered = link.take_answered_call(link_id, &mut self.calls, header.request);
        let finished = match answered {
            Some(id) => match refusal {
                None => self.on_answer(now, link_id, id, header, body),
                Some(refusal) => self.on_refusal(now, link_id, id, refusal),
            },
            None => {
                self.on_other_frame(now, link_id, header, refusal, body);
                None
            }
        };

        // The frame may have freed credit for the queued calls.
        if has_queued {
            self.send_queued(now, link_id);
        }
        finished
    }

    /// Handles any frame other than the reply to a pending call's latest attempt.
    fn on_other_frame(
        &mut self,
        now: Moment,
        link_id: LinkId,
        header: &Header,
        refusal: Option<Refusal<'_>>,
        body: &[u8],
    ) {
        let link = self.links.get_mut(link_id.0).expect("the caller found it");
        let answered = link.take_other_request(header.request);

        match (answered, refusal) {
            (Some((purpose, sent_at)), refusal) => {
                link.record_round_trip(now.since(sent_at));

                let handled = self.on_other_answer(now, link_id, purpose, sent_at, refusal, body);
                if let Err(error) = handled {
                    self.disconnect(now, link_id, ConnectionError::Malformed(error));
                }
            }
            (None, Some(refusal)) if header.request == 0 => {
                // An error with request id 0 concerns the connection itself.
                self.disconnect(now, link_id, connection_error(&refusal));
            }
            // The node announces a shard split.
            (None, None) if header.kind == ShardLayout::KIND => {
                let handled = self.on_layout(now, link_id, body);
                if let Err(error) = handled {
                    self.disconnect(now, link_id, ConnectionError::Malformed(error));
                }
            }
            (None, refusal) => self.on_unsolicited(now, link_id, header, refusal, body),
        }
    }

    /// Handles the reply to one of the core's own requests, or to a superseded attempt.
    fn on_other_answer(
        &mut self,
        now: Moment,
        link_id: LinkId,
        purpose: Purpose,
        sent_at: Moment,
        refusal: Option<Refusal<'_>>,
        body: &[u8],
    ) -> Result<(), WireError> {
        match (purpose, refusal) {
            // Ignore the reply: the call has finished, or was resent since.
            (Purpose::Attempt(_), _) => {}
            (Purpose::SessionOpen { session, incarnation, shard }, Some(refusal)) => {
                self.on_open_refused(now, link_id, session, incarnation, shard, &refusal);
            }
            (Purpose::SessionOpen { session, incarnation, shard }, None) => {
                Done::decode(body)?;
                self.on_opened(now, link_id, session, incarnation, shard);
            }
            // The caller has already measured the round trip, and an ack has no result.
            (Purpose::RoundTrip | Purpose::NotificationAck, _) => {}
            (Purpose::Subscription(id), Some(refusal)) => {
                self.on_subscription_refused(now, link_id, id, &refusal)
            }
            (Purpose::Subscription(id), None) => {
                Watching::decode(body)?;
                self.on_subscribed(link_id, id);
            }
            // Ignore the refusal, because the next heartbeat is already scheduled.
            (Purpose::Heartbeat(_), Some(_)) => {}
            (Purpose::Heartbeat(heartbeat), None) => {
                let SentHeartbeat { session, incarnation, shards } = *heartbeat;
                let (alive, _) = Alive::decode(body)?.shards.as_chunks::<4>();
                self.on_alive(now, sent_at, session, incarnation, &shards, alive);
            }
            (Purpose::Zone, Some(_)) => {}
            (Purpose::Zone, None) => self.on_zone(body)?,
            (Purpose::Layout, None) => self.on_layout(now, link_id, body)?,
            // Ignore the refusal. The node is too old to know `LayoutFollow`, and no shard can
            // split while the cluster has such a node.
            (Purpose::Layout, Some(refusal)) if refusal.code == Code::UnknownKind.number() => {}
            (Purpose::Layout, Some(refusal)) => {
                self.disconnect(now, link_id, connection_error(&refusal));
            }
            (Purpose::Topology, Some(refusal)) => {
                self.on_fetch_refused(now, link_id, connection_error(&refusal));
            }
            (Purpose::Topology, None) => {
                let reply = TopologyReply::decode(body)?;
                self.on_map(now, link_id, &reply);
            }
        }
        Ok(())
    }

    /// Handles a successful reply to a call.
    #[inline]
    fn on_answer<'f>(
        &mut self,
        now: Moment,
        link: LinkId,
        id: CallId,
        header: &Header,
        body: &'f [u8],
    ) -> Option<Finished<'f, A>> {
        let call = &self.calls[id.0];
        let Some(reply) = call.request.answer(header.kind, body) else {
            // The reply is not valid for this request, so close the connection. The call may still
            // have been applied, so retry it as after any broken connection.
            let why = ConnectionError::NoSuchAnswer(header.kind);
            let address = Arc::clone(&self.links[link.0].key.address);
            self.disconnect(now, link, why.clone());
            self.on_call_lost(now, link, id, &Obstacle::Lost(Arc::new((address, why))));
            return None;
        };

        let Call { session, shard, caller, slot, freed_early, .. } = *call;

        // The reply does not say when a grant was made, so assume the earliest possible time: the
        // call's first send. Using `now` would overestimate the grant's remaining time if the reply
        // was delayed or the client stalled.
        let granted_at = call.first_sent.unwrap_or(call.begun);
        let request = self.calls.remove_with(id.0, |call| call.request).expect("it was just found");
        self.on_call_removed(request.bytes());

        // Only a call with a sequence number has a window slot, and reports its session's lease.
        let session_lease = match slot {
            Some(slot) => self.free_slot_and_read_lease(now, session, shard, slot, freed_early),
            None => None,
        };

        match caller {
            Caller::Waits => {
                let outcome = Outcome::Done { reply, standing: session_lease, granted_at };
                Some(Finished { call: id, ask: request, outcome })
            }
            // No caller receives the reply, so release any lock or messages that it grants.
            Caller::Nobody => {
                if let Some(release) = request.undo(&reply)
                    && let Some(session_lease) = session_lease
                {
                    self.give_back(now, session, release, session_lease);
                }
                None
            }
        }
    }

    /// Frees the window slot of an answered call, unless the call gave it up while it waited.
    /// Returns the session's lease in `shard`, which limits how long any lock or message that the
    /// reply grants is valid. Returns `None` if the slot's session has ended.
    #[inline]
    fn free_slot_and_read_lease(
        &mut self,
        now: Moment,
        key: SessionKey,
        shard: u32,
        slot: WindowSlot,
        freed_early: FreedEarly,
    ) -> Option<SessionLease> {
        let lease_duration = self.lease;
        let session = &mut self.sessions[key.0 as usize];
        if slot.incarnation != session.incarnation {
            return None;
        }

        let in_shard = session.in_shard(shard).expect("a numbered call has a window");
        let until_in_shard = in_shard.grant_valid_until(lease_duration);

        // A split may have moved the grant to a child shard, whose lease may end earlier.
        let until = session.capped_by_children(in_shard, until_in_shard, lease_duration);
        let session_lease = SessionLease { session: session.id, shard, until };

        if freed_early == FreedEarly::No {
            let in_shard = session.in_shard_mut(shard).expect("it was just found");
            let is_slot_awaited = in_shard.free(slot.sequence);
            if is_slot_awaited {
                self.fill_window(now, key, shard);
            }
        }
        Some(session_lease)
    }

    /// Submits `ask` to release a lock or a message that no caller received, unless the session
    /// that held it has ended.
    pub fn give_back(&mut self, now: Moment, session: SessionKey, ask: A, standing: SessionLease) {
        if self.phase != Phase::Running {
            return;
        }

        let release = Submission {
            ask,
            session,
            shard: Some(standing.shard),
            limit: Duration::MAX,
            bound: Some(standing.session),
            caller: Caller::Nobody,
        };

        let is_gateway = self.waits.are_used();
        if is_gateway {
            // A gateway's grants belong to its callers and outlive its own sessions. So it always
            // sends the release, in its first session, and binds it to no session id.
            self.submit(now, Submission { session: SessionKey(0), bound: None, ..release });
        } else if standing.session == self.session_id(session) {
            self.submit(now, release);
        }
    }

    /// Handles an error reply to a call, by either retrying or finishing the call.
    fn on_refusal<'f>(
        &mut self,
        now: Moment,
        link: LinkId,
        id: CallId,
        refusal: Refusal<'f>,
    ) -> Option<Finished<'f, A>> {
        let address = Arc::clone(&self.links[link.0].key.address);
        let Some(code) = Code::from_number(refusal.code) else {
            // An unknown error code comes from a newer server, so the call is not retried
            // automatically.
            let node_error = NodeError::of(&refusal);
            return self.on_final_refusal(now, id, Code::UnknownKind, address, node_error);
        };

        let why = || Obstacle::refused(&address, &refusal);
        let requested_pause = Duration::from_millis(u64::from(refusal.retry_ms));
        let call = &self.calls[id.0];
        let Call { shard, attempts, .. } = *call;
        let waited = now.since(call.begun);

        match code {
            // Follow the first few redirects without a pause.
            Code::NotLeader => {
                self.set_leader(now, shard, refusal.node);
                let names_leader = refusal.node != 0;
                let at_once = names_leader && attempts <= REDIRECTS_AT_ONCE;
                let pause = if at_once { Duration::ZERO } else { self.next_backoff(id) };
                self.retry(now, id, pause, why());
            }
            Code::WrongShard | Code::Unavailable | Code::NotReady | Code::Stopping => {
                // The call may still be applied: a deposed leader returns `Unavailable` for calls
                // that it had begun.
                let call = self.calls.get_mut(id.0).expect("the caller found it");
                call.ambiguous |= code == Code::Unavailable;
                self.back_off(now, id, requested_pause, why());
                self.request_topology(now);
            }
            Code::Busy => return self.on_busy(now, id, address, &refusal),
            // Retry for a while: the feature level rises shortly after bootstrap, or after the last
            // node's upgrade.
            Code::LevelTooLow if call.request.awaits_level() && waited < LEVEL_RISES_WITHIN => {
                self.back_off(now, id, Duration::ZERO, why());
            }
            Code::SessionUnknown if call.is_in_session() => match self.denied_opening(id) {
                // The shard has denied the preceding `SessionOpen`, which is the real cause.
                Some(node_error) => return self.on_call_denied(now, id, address, node_error),
                None => self.on_session_unknown(now, id, why()),
            },
            _ if is_denial(code) => {
                return self.on_call_denied(now, id, address, NodeError::of(&refusal));
            }
            // Retry a release, an ack or a cancellation, whether or not this attempt was applied.
            Code::DeadlineExceeded | Code::OutcomeUnknown if call.request.is_owed() => {
                self.back_off(now, id, Duration::ZERO, why());
            }
            // An earlier attempt may have been applied, so retry to learn its outcome. If the call
            // has a deadline, its timer ends the retries and reports an unknown outcome.
            Code::DeadlineExceeded if call.ambiguous => {
                self.back_off(now, id, Duration::ZERO, why());
            }
            // No attempt was applied, as `Failure::Deadline` promises.
            Code::DeadlineExceeded => {
                let last = call.last_obstacle.clone().filter(Obstacle::is_busy).unwrap_or_else(why);
                self.fail(now, id, Failure::Deadline { waited, last });
            }
            // The pop took a message, which became visible again before this client received it.
            Code::MessageUnknown if call.is_pop() => self.repeat_pop(now, id, why()),
            // This attempt covered only a part of the caller's wait, so request the rest.
            Code::LockTimeout | Code::QueueEmpty if call.has_wait_left() => {
                self.continue_wait(now, id, why())
            }
            // The call itself made its number stale. `retry` starts it over with a new number, or
            // ends it if it was cancelled or abandoned.
            Code::SequenceStale if call.has_given_up_sequence() => {
                self.retry(now, id, Duration::ZERO, why());
            }
            // Another gateway has used later sequence numbers in the shared session.
            Code::SequenceStale if self.was_superseded(now, id) => self.renumber(now, id, why()),
            // The call may have been applied, and the shard cannot report its result.
            Code::OutcomeUnknown | Code::SequenceStale => {
                self.fail(now, id, Failure::Unknown(UnknownReason::Told(why())));
            }
            _ => return self.on_final_refusal(now, id, code, address, NodeError::of(&refusal)),
        }
        None
    }

    /// Retries a call after its backoff, but no sooner than `at_least`.
    fn back_off(&mut self, now: Moment, id: CallId, at_least: Duration, why: Obstacle) {
        let pause = self.next_backoff(id).max(at_least);
        self.retry(now, id, pause, why);
    }

    /// Like `back_off`, but the pause counts towards the call's wait. An acquire that has spent its
    /// wait at a quota ends.
    fn on_busy<'f>(
        &mut self,
        now: Moment,
        id: CallId,
        by: Arc<str>,
        refusal: &Refusal<'f>,
    ) -> Option<Finished<'f, A>> {
        let call = &self.calls[id.0];
        if call.gives_up_at_quota(refusal, now.since(call.begun)) {
            let code = if call.request.wait_ms() > 0 { Code::LockTimeout } else { Code::Busy };
            return self.on_final_refusal(now, id, code, by, NodeError::of(refusal));
        }

        let pause = self.next_backoff(id).max(Duration::from_millis(refusal.retry_ms.into()));
        self.calls.get_mut(id.0).expect("the caller found it").shorten_wait(pause);
        self.retry(now, id, pause, Obstacle::refused(&by, refusal));
        None
    }

    /// Ends a call whose last attempt was denied access. If an earlier attempt may have been
    /// applied, the outcome is reported as unknown. The denial says nothing about that attempt,
    /// because a shard checks permissions before it looks up earlier results.
    fn on_call_denied<'f>(
        &mut self,
        now: Moment,
        id: CallId,
        by: Arc<str>,
        said: NodeError<'f>,
    ) -> Option<Finished<'f, A>> {
        let call = &self.calls[id.0];
        if call.slot.is_some() && call.ambiguous {
            let why = Obstacle::Refused(Arc::new((by, said.into_owned())));
            self.fail(now, id, Failure::Unknown(UnknownReason::Told(why)));
            return None;
        }

        let code = said.denial().expect("the caller checked the code");
        self.on_final_refusal(now, id, code, by, said)
    }

    /// Finishes a call with an error that is not retried.
    pub(in crate::core) fn on_final_refusal<'f>(
        &mut self,
        now: Moment,
        id: CallId,
        code: Code,
        by: Arc<str>,
        said: NodeError<'f>,
    ) -> Option<Finished<'f, A>> {
        let call = self.remove(id).expect("the caller found it");
        if let Some(slot) = call.slot.filter(|_| call.freed_early == FreedEarly::No) {
            self.free_slot(now, call.session, call.shard, slot);
        }

        let outcome = Outcome::Refused { code, by, said };
        let waits = call.caller == Caller::Waits;
        waits.then_some(Finished { call: id, ask: call.request, outcome })
    }

    /// Repeats a pop as a new call after a `MessageUnknown` reply. The pop had taken a message, but
    /// the message became visible to other consumers again before this client received it.
    fn repeat_pop(&mut self, now: Moment, id: CallId, why: Obstacle) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        if call.freed_early == FreedEarly::Cancelled {
            return self.fail(now, id, Failure::Unknown(UnknownReason::Told(why)));
        }

        let Call { session, shard, .. } = *call;
        let slot = call.slot.filter(|_| call.freed_early == FreedEarly::No);
        call.restart_as_new_call(now);

        let pause = self.next_backoff(id);
        self.retry(now, id, pause, why);
        if let Some(slot) = slot {
            self.free_slot(now, session, shard, slot);
        }
    }

    /// Resends a call whose wait time `cap_wait` shortened, with the remaining wait time and a new
    /// sequence number.
    fn continue_wait(&mut self, now: Moment, id: CallId, why: Obstacle) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        let Call { session, shard, .. } = *call;
        let slot = call.slot.take();
        call.request.set_wait_ms(core::mem::take(&mut call.wait_left_ms));
        call.ambiguous = false;

        self.retry(now, id, Duration::ZERO, why);
        self.free_slot(now, session, shard, slot.expect("it waited under a number"));
    }

    /// Handles a reply saying that the shard does not know the call's session. If the session has
    /// not been opened there yet, the call is retried. Otherwise the session has ended.
    fn on_session_unknown(&mut self, now: Moment, id: CallId, why: Obstacle) {
        let call = &self.calls[id.0];
        let in_shard = self.sessions[call.session.0 as usize].in_shard_mut(call.shard);
        let in_shard = in_shard.expect("a numbered call has a window");
        if in_shard.opening.is_known_to_shard() {
            return self.on_session_ended_in_shard(now, id, why);
        }

        // The preceding `SessionOpen` did not succeed. It is resent with the next attempt.
        if let Opening::Sent { since, .. } = in_shard.opening {
            in_shard.opening = Opening::Due { since: Some(since) };
        }

        // If the shard has refused the opening, that explains the retry better than `why`.
        let why = in_shard.last_error.clone().map_or(why, Obstacle::Unopened);
        let pause = self.next_backoff(id);
        self.retry(now, id, pause, why);
    }

    /// Handles a call that a shard has refused because the call's session has ended there.
    fn on_session_ended_in_shard(&mut self, now: Moment, id: CallId, why: Obstacle) {
        let call = &self.calls[id.0];
        let session = call.session;

        // A gateway's waiting call does not fail: `end_session` resends it in the new session.
        let is_gateway_wait = self.waits.is_resent_after_session_loss(call);
        if is_gateway_wait {
            return self.end_session(now, session, SessionEnd::Told(why));
        }

        // If an earlier attempt may have been applied, the outcome is unknown. The
        // exception is a proxied session whose calls affect only its own locks and messages,
        // because these ended with the session.
        let may_have_lasting_effect =
            call.ambiguous && !self.proxied.effects_end_with_session(session);
        let failure = match may_have_lasting_effect {
            true => Failure::Unknown(UnknownReason::Told(why.clone())),
            false => Failure::SessionLost(SessionLoss::Told(why.clone())),
        };
        self.fail(now, id, failure);

        // A proxied session belongs to a gateway's caller, so this core does not replace it.
        if !self.proxied.has(session) {
            self.end_session(now, session, SessionEnd::Told(why));
        }
    }

    /// Handles an error reply to `SessionOpen`.
    fn on_open_refused(
        &mut self,
        now: Moment,
        link: LinkId,
        session: SessionKey,
        incarnation: u32,
        shard: u32,
        refusal: &Refusal<'_>,
    ) {
        self.on_session_open_failed(link, session, incarnation, shard);

        // Keep the error for the calls that fail because the session is not open. The reply may be
        // for a session that has since been replaced.
        let state = &mut self.sessions[session.0 as usize];
        let is_current = state.incarnation == incarnation;
        if is_current && let Some(in_shard) = state.in_shard_mut(shard) {
            in_shard.last_error = Some(Arc::new(NodeError::of(refusal).into_owned()));
        }

        match Code::from_number(refusal.code) {
            Some(Code::NotLeader) => self.set_leader(now, shard, refusal.node),
            Some(Code::SessionUnknown) if is_current => {
                let address = &self.links[link.0].key.address;
                let why = Obstacle::refused(address, refusal);
                self.end_session(now, session, SessionEnd::Told(why));
            }
            _ => {}
        }
    }
}
