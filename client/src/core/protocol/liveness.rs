//! The detection of silent connections.
//!
//! Every connection with an open request is watched. One that only carries waits is probed with a
//! heartbeat after half of the allowed silence. Once a reply is due, the silence has three steps:
//!
//! - After a quarter, the connection is *suspect*. The core asks other nodes for the topology, and
//!   moves the calls whose shards have a new leader.
//! - After half, it is probed.
//! - After all of it, it is closed, unless a slow upload explains the silence.
//!
//! # Slow transfers
//! A large frame delays all that follows it. So the core opens a *companion*, a second connection
//! to the same engine that carries only heartbeats. Its replies renew the leases, and show that the
//! node is alive while the upload lasts. A slow download shows through [`Core::on_bytes`].
//!
//! The upload may leave no room for the companion's handshake. The upload then starts again, and
//! this time both connections are opened together.

use super::calls::{Call, Stage};
use super::links::{Link, LinkKey, Purpose};
use super::session::Opening;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{ConnectionError, Obstacle};
use crate::core::types::request::ShardRequest;
use crate::core::{Core, LinkId, SessionKey};
use crate::limits::{COMPANION_IDLE_MAX, UPLOAD_BYTES_MIN, UPLOAD_BYTES_PER_SECOND_MIN};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

/// The [`LinkKey::lane`] of a companion. An engine has one, whatever its number of lanes.
const COMPANION_LANE: u32 = u32::MAX;

/// The time for which the silence of an address is remembered.
const SILENCE_REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// The last connection to an address that was closed for its silence.
#[derive(Clone, Copy)]
pub(in crate::core) struct Silence {
    at: Moment,
    was_uploading: bool,
}

impl Link {
    /// True if a reply is overdue, and nothing has arrived since that was noticed.
    pub(in crate::core) fn is_suspect(&self) -> bool {
        self.suspected_at > self.heard_at
    }

    fn is_companion(&self) -> bool {
        self.key.lane == COMPANION_LANE
    }

    fn may_be_uploading(&self) -> bool {
        self.unanswered_bytes() >= UPLOAD_BYTES_MIN
    }

    /// The time at which the oldest unanswered heartbeat was sent.
    fn heartbeat_sent_at(&self) -> Option<Moment> {
        let mut requests = self.other_requests.values();
        let oldest = requests.find(|(purpose, _)| matches!(purpose, Purpose::Heartbeat(_)));
        oldest.map(|(_, sent)| sent.at)
    }
}

impl<A: ShardRequest> Core<A> {
    /// Notes that a part of a frame has arrived, so that a slow download does not count as silence.
    pub fn on_bytes(&mut self, now: Moment, link: LinkId) {
        if let Some(link) = self.links.get_mut(link.0) {
            link.heard_at = now;
        }
    }

    /// Checks the connections with open requests for silence, and closes idle companions.
    pub(in crate::core) fn tick_links(&mut self, now: Moment) {
        for id in self.links_that(|link| link.is_up && link.expects_frames()) {
            self.check_silence(now, id);
        }

        let is_idle = |link: &Link| {
            link.is_up && !link.expects_frames() && now.since(link.heard_at) >= COMPANION_IDLE_MAX
        };
        for id in self.links_that(|link| link.is_companion() && is_idle(link)) {
            self.close_unwanted(now, id);
        }
    }

    /// Returns the time since which a connection has been silent while a reply was due.
    fn waits_since(&self, id: LinkId) -> Option<Moment> {
        let link = self.links.get(id.0).filter(|link| link.replies_due > 0)?;
        let tries = self.calls.iter().filter(|(_, call)| call.is_in_flight_on(id));
        let tries = tries.filter_map(|(_, call)| call.sent.as_ref());
        let all = link.other_requests.values().map(|(_, sent)| sent).chain(tries);
        let oldest = all.filter(|sent| sent.prompt).map(|sent| sent.at).min()?;
        Some(oldest.max(link.heard_at))
    }

    fn check_silence(&mut self, now: Moment, id: LinkId) {
        let Some(link) = self.links.get(id.0) else { return };
        let heard_at = link.heard_at;
        if now.since(heard_at) < self.suspect_after {
            return self.schedule_tick(heard_at + self.suspect_after);
        }

        let probe_after = self.silence_max / 2;
        match self.waits_since(id) {
            Some(since) if now.since(since) >= self.suspect_after => {
                self.on_overdue(now, id, since)
            }
            Some(since) => self.schedule_tick(since + self.suspect_after),
            None if now.since(heard_at) >= probe_after => self.send_probe(now, id),
            None => self.schedule_tick(heard_at + probe_after),
        }
    }

    /// Handles a connection on which a reply has been due since `since`, for long enough to be
    /// suspect.
    fn on_overdue(&mut self, now: Moment, id: LinkId, since: Moment) {
        let silent_for = now.since(since);
        let is_uploading = self.is_upload_plausible(now, id, silent_for);
        if silent_for >= self.silence_max && !is_uploading {
            return self.disconnect(now, id, ConnectionError::Silent(silent_for));
        }

        // A heartbeat that is already in flight serves as the probe.
        let link = self.links.get_mut(id.0).expect("the caller found it");
        link.suspected_at = if is_uploading { Moment(0) } else { now };
        if silent_for >= self.silence_max / 2 && link.heartbeats_in_flight == 0 {
            self.send_probe(now, id);
        }

        let has_other_nodes = self.map.as_ref().is_some_and(|map| map.nodes.len() > 1);
        if has_other_nodes && !is_uploading {
            self.request_topology(now);
        }

        let steps = silent_for.as_nanos() / self.suspect_after.as_nanos().max(1);
        self.schedule_tick(since + self.suspect_after * (steps as u32 + 1));
    }

    /// True if a connection may be silent because its requests are still on their way. Keeps a
    /// companion busy, which must show that the node answers.
    fn is_upload_plausible(&mut self, now: Moment, id: LinkId, silent_for: Duration) -> bool {
        let link = &self.links[id.0];
        let seconds_max = link.unanswered_bytes() / UPLOAD_BYTES_PER_SECOND_MIN;
        let time_max = self.silence_max + Duration::from_secs(seconds_max as u64);
        if !link.may_be_uploading() || silent_for >= time_max {
            return false;
        }

        let Some(companion_id) = self.companion_of(now, id) else { return false };
        let companion = &self.links[companion_id.0];
        if !companion.is_up {
            // Only the first attempt to connect gets the benefit of the doubt.
            return !self.links[id.0].has_lost_companion;
        }

        let is_answering = !companion.is_suspect();
        if companion.replies_due == 0 && now.since(companion.heard_at) >= self.suspect_after / 2 {
            self.send_probe(now, companion_id);
        }
        self.repeat_session_opens(now, id, companion_id);
        is_answering
    }

    /// Returns the companion of a connection, and opens it if necessary.
    fn companion_of(&mut self, now: Moment, id: LinkId) -> Option<LinkId> {
        let link = &self.links[id.0];
        let key = LinkKey { lane: COMPANION_LANE, ..link.key.clone() };
        if key.is_relayed { self.relayed_link(now, &key) } else { self.link_to(now, &key).ok() }
    }

    /// Opens the companion of a new connection, if an upload to its address has just failed.
    pub(in crate::core) fn open_companion_ahead(&mut self, now: Moment, id: LinkId) {
        let link = &self.links[id.0];
        let silence = self.recent_silence(now, &link.key.address);
        if !link.is_companion() && silence.is_some_and(|it| it.was_uploading) {
            self.companion_of(now, id);
        }
    }

    fn recent_silence(&self, now: Moment, address: &str) -> Option<Silence> {
        self.silences.get(address).copied().filter(|it| now.since(it.at) < SILENCE_REMEMBERED_FOR)
    }

    /// Draws the conclusions from a connection that has closed, or could not be established.
    pub(in crate::core) fn note_lost_link(&mut self, now: Moment, lost: &Link, is_silent: bool) {
        let address = &lost.key.address;
        if lost.is_companion() && !lost.is_up {
            let is_served =
                |link: &Link| LinkKey { lane: COMPANION_LANE, ..link.key.clone() } == lost.key;
            for id in self.links_that(is_served) {
                self.links.get_mut(id.0).expect("it was just found").has_lost_companion = true;
            }
        }
        if !is_silent || !lost.is_up {
            return;
        }

        // A path that takes a new connection and falls silent again may pass only small packets.
        let earlier = self.recent_silence(now, address);
        if !lost.key.is_relayed && earlier.is_some_and(|it| it.at <= lost.opened_at) {
            self.avoid_direct_way(now, address);
        }

        self.silences.retain(|_, it| now.since(it.at) < SILENCE_REMEMBERED_FOR);
        let silence = Silence { at: now, was_uploading: lost.may_be_uploading() };
        self.silences.insert(Arc::clone(address), silence);
    }

    /// Repeats on `companion` each `SessionOpen` that waits behind an upload on `id`, because its
    /// lease is already running.
    fn repeat_session_opens(&mut self, now: Moment, id: LinkId, companion: LinkId) {
        let is_stuck = |opening| matches!(opening, Opening::Sent { on, .. } if on == id);
        for key in self.session_keys() {
            let by_shard = self.sessions[key.0 as usize].by_shard();
            let stuck = by_shard.filter(|(_, it)| is_stuck(it.opening)).map(|(shard, _)| shard);
            for shard in Vec::from_iter(stuck) {
                self.send_session_open(now, companion, key, shard);
            }
        }
    }

    /// Returns the connection for a heartbeat to the engine of `id`. That is the companion if an
    /// earlier heartbeat still waits behind a transfer.
    pub(in crate::core) fn heartbeat_link(&mut self, now: Moment, id: LinkId) -> LinkId {
        let link = &self.links[id.0];
        let is_behind_transfer = |sent_at: Moment| {
            let is_transferring = link.may_be_uploading() || link.heard_at > sent_at;
            is_transferring && now.since(sent_at) >= self.suspect_after
        };

        let is_clogged = link.heartbeat_sent_at().is_some_and(is_behind_transfer);
        let companion = if is_clogged { self.companion_of(now, id) } else { None };
        companion.filter(|it| self.links[it.0].is_up).unwrap_or(id)
    }

    /// Moves the calls off the suspect connections, as far as their shards have other leaders now.
    pub(in crate::core) fn leave_suspect_links(&mut self, now: Moment) {
        for id in self.links_that(Link::is_suspect) {
            let Some(link) = self.links.get(id.0) else { continue };
            let address = Arc::clone(&link.key.address);
            let silence = ConnectionError::Silent(now.since(link.heard_at));

            let has_moved = |shard| self.route(shard).is_ok_and(|key| key.address != address);
            let is_here =
                |call: &Call<A>| call.is_in_flight_on(id) || call.stage == Stage::Queued(id);
            let moved = self.calls_that(|call| is_here(call) && has_moved(call.shard));
            if moved.is_empty() {
                continue;
            }

            let obstacle = Obstacle::Lost(Arc::new((address, silence)));
            for call_id in moved {
                let Some(call) = self.calls.get_mut(call_id.0) else { continue };
                call.ambiguous |= call.is_in_flight_on(id);
                let stage = call.stage;
                let sent = call.sent.take();
                self.retire_attempt(call_id, stage, sent);
                self.retry(now, call_id, Duration::ZERO, obstacle.clone());
            }
            self.schedule_heartbeats(now);
        }
    }

    /// Sends a heartbeat only to get a reply from the node. It names the core's first session, and
    /// expects no shard to confirm it.
    fn send_probe(&mut self, now: Moment, id: LinkId) {
        self.send_heartbeat(now, id, SessionKey(0), Vec::new());
    }
}
