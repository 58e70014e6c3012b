//! Shutdown: the core refuses new calls, closes its sessions, and then drops all calls and
//! connections.

use super::lifecycle::background;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{Event, Failure, SessionEnd, UnknownReason};
use crate::core::types::request::ShardRequest;
use crate::core::{Core, LinkId, Phase};
use alloc::vec::Vec;
use core::time::Duration;

impl<A: ShardRequest> Core<A> {
    /// Refuses new calls, fails all open calls, and closes the sessions in every shard where they
    /// may be open. Emits [`Event::Left`] when that is done or `limit` has passed.
    pub fn begin_shutdown(&mut self, now: Moment, limit: Duration) {
        if self.phase != Phase::Running {
            return;
        }

        self.stop_calls(now);
        self.phase = Phase::Leaving;
        self.end_sessions();

        for key in self.session_keys() {
            let session = &self.sessions[key.0 as usize];
            let id = session.id;
            for shard in session.open_shards() {
                self.register(now, shard, background(A::close_session(id), key, limit));
            }
        }

        // No session was open. Otherwise `forget` emits the event after the last `SessionClose`.
        if self.calls.is_empty() {
            self.event(Event::Left);
        }
    }

    /// Stops the core immediately: fails all calls and closes all connections.
    pub fn abort(&mut self, now: Moment) {
        if self.phase == Phase::Gone {
            return;
        }

        self.stop_calls(now);
        self.phase = Phase::Gone;
        self.startup = None;
        self.end_sessions();

        let links: Vec<LinkId> = self.links.iter().map(|(key, _)| LinkId(key)).collect();
        for link in links {
            self.links.remove(link.0);
            self.event(Event::Close { link });
        }
        self.link_by_key.clear();
        self.routes.fill(None);
    }

    /// Reports each session as ended, so that the driver treats its grants as lost.
    fn end_sessions(&mut self) {
        for key in self.session_keys() {
            let id = self.session_id(key);
            self.event(Event::Ended { session: key, id, why: SessionEnd::Closed });
        }
    }

    fn stop_calls(&mut self, now: Moment) {
        // First clear the queues of calls that wait for a sequence number. Otherwise each call that
        // is failed below would make room for a queued call, which would then be sent.
        for session in &mut self.sessions {
            for (_, in_shard) in session.by_shard_mut() {
                in_shard.waiting.clear();
                in_shard.waiting_long.clear();
                in_shard.releases.clear();
            }
        }

        for id in self.calls_that(|_| true) {
            let failure = match self.calls[id.0].may_be_applied() {
                true => Failure::Unknown(UnknownReason::Closed),
                false => Failure::Closed,
            };
            self.fail(now, id, failure);
        }
    }
}
