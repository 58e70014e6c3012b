//! The node's part of a connection, which stays with it on the thread that serves it.

use super::clients::Entry;
use super::slow_log::SlowCommand;
use super::{Port, failure};
use crate::pool::{Pool, Share, Use};
use crate::security::Caller;
use crate::telemetry::status::CommandCounts;
use async_channel::Sender;
use engine::ids::ConnId;
use engine::time::Time;
use front::{Emulation, Errand, Topic};
use lua::Script;
use resp::{Reply, Spec};
use std::sync::Arc;
use std::time::Duration;
use wire::auth::PrincipalId;

/// The number of scripts that a connection finds without the lock of the node's cache, and the
/// maximum size of each, in bytes.
const SCRIPTS_MAX: usize = 8;
const SOURCE_BYTES_MAX: usize = 8 << 10;

/// The data of a connection that its front does not interpret.
pub struct Guest {
    port: Arc<Port>,
    pub client: Entry,
    /// The caller, as it was last checked.
    pub caller: Caller,
    /// The channel to the connection's session, which ends when this is dropped.
    pub session: Sender<Work>,
    /// The counts of the data thread, and the connection's socket there, once it has one.
    pub counts: Option<Arc<CommandCounts>>,
    pub conn: ConnId,

    pub share: Share<Arc<Pool>>,
    /// The number of output bytes that the socket has queued, and the last time that it sent some.
    pub unsent: usize,
    pub sent_at: Time,
    /// True if the connection's buffers have grown although the pool has no room.
    pub is_over_limit: bool,

    /// The scripts that it has last used, and the number of flushes before that.
    scripts: Vec<Script>,
    flushes: u64,
    /// The duration of its last slow command.
    last_slow: Duration,
}

/// Work for a connection's session.
pub enum Work {
    Errand(Errand),
    Emulation(Box<Emulation>),
}

impl Guest {
    pub fn new(port: Arc<Port>, client: Entry, session: Sender<Work>) -> Guest {
        Guest {
            share: Share::new(Arc::clone(&port.site.pool), Use::Redis, PrincipalId::ANONYMOUS),
            port,
            client,
            caller: Caller::ANONYMOUS,
            session,
            counts: None,
            conn: ConnId { index: u32::MAX, generation: 0 },
            unsent: 0,
            sent_at: Time::ZERO,
            is_over_limit: false,
            scripts: Vec::new(),
            flushes: 0,
            last_slow: Duration::ZERO,
        }
    }

    /// Sets the caller, whose principal is charged for the buffers from now on.
    pub fn set_caller(&mut self, caller: Caller) {
        if let Some(identity) = caller.identity() {
            self.share.assign(identity.principal);
        }
        self.caller = caller;
    }

    /// Returns the recently used script that `is_it` selects, or else the result of `find`.
    #[inline]
    fn recent_script(
        &mut self,
        is_it: impl Fn(&Script) -> bool,
        find: impl FnOnce(&Port) -> Option<Script>,
    ) -> Option<Script> {
        let flushes = self.port.scripts.generation();
        if std::mem::replace(&mut self.flushes, flushes) != flushes {
            self.scripts.clear();
        }
        if let Some(script) = self.scripts.iter().find(|it| is_it(it)) {
            return Some(script.clone());
        }

        let script = find(&self.port)?;
        if script.source().len() <= SOURCE_BYTES_MAX {
            self.scripts.truncate(SCRIPTS_MAX - 1);
            self.scripts.insert(0, script.clone());
        }
        Some(script)
    }
}

impl front::Guest for Guest {
    #[inline]
    fn reserve(&mut self, bytes: usize) -> Result<(), Reply> {
        let reserved = failure::reserve(&mut self.share, bytes + self.unsent);
        self.is_over_limit = reserved.is_err();
        reserved
    }

    fn script(&mut self, digest: &[u8]) -> Option<Script> {
        self.recent_script(|it| it.digest() == digest, |port| port.scripts.cached(digest))
    }

    fn learn(&mut self, source: &[u8]) -> Script {
        let remember = |port: &Port| Some(port.scripts.remember(source));
        self.recent_script(|it| it.source() == source, remember).expect("it was just added")
    }

    fn is_healthy(&self) -> bool {
        self.port.health.is_known_healthy()
    }

    fn on_selected(&mut self, database: u8) {
        self.client.set_database(database);
    }

    fn on_blocked(&mut self, is_blocked: bool) {
        self.client.set_blocked(is_blocked);
    }

    fn on_subscribed(&mut self, topic: &Topic, is_subscribed: bool) {
        self.client.count_subscription(topic.is_pattern, if is_subscribed { 1 } else { -1 });
        if is_subscribed {
            self.port.channels.add(topic);
        } else {
            self.port.channels.remove(topic);
        }
    }

    fn count_receivers(&self, channel: &[u8]) -> u32 {
        self.port.channels.count_receivers(channel)
    }

    fn on_denied(&mut self, denial: &str) {
        self.port.site.guard.on_redis_refused(&self.caller, denial, wire::Code::NotAllowed);
    }

    #[inline]
    fn on_answered(&mut self, spec: &'static Spec, took: Duration, is_error: bool, key: &[u8]) {
        self.client.count(spec);
        if let Some(counts) = &self.counts {
            counts.record(spec, took, is_error);
        }

        // Pipelined commands that began and ended together get one entry.
        if took >= front::SLOW && took != self.last_slow {
            self.last_slow = took;
            let principal = self.caller.principal();
            let command =
                SlowCommand { name: spec.name, key, took, principal, client: &self.client };
            self.port.slow_log.record(&command);
        }
    }
}
