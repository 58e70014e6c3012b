//! The responder, through which every frame to a client is sent.
//!
//! A reply is one frame. It returns the flow-control credit of its request, and is dropped if the
//! connection has closed. A notification answers no request, and is sent within the credit of its
//! subscription.

use super::caller::{Caller, CallerFlags};
use super::connections::Conns;
use super::filter;
use super::refusals::Reason;
use crate::audit::{Event, Outcome};
use crate::effects::Outbox;
use crate::ids::{Index, NodeId};
use crate::level::Level;
use crate::machine::SharedTable;
use crate::time::Duration;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use wire::auth::{Credential, Denial, Need, Scope};
use wire::cache::Fetched;
use wire::cache::put_value;
use wire::limits::{DETAIL_BYTES_MAX, ERROR_TEXT_BYTES_MAX};
use wire::message::{
    Alive, CacheCopy, CacheLines, Delivery, DetailedError, Done, Error, ShardLayout, Value,
};
use wire::queues::Label;
use wire::text::Readable;
use wire::{Code, Detail, Header, Kind, Request};

/// A hint, sent with an error, about where and when to retry.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Hint {
    /// The node at which to retry, if known.
    pub node: Option<NodeId>,
    /// The index of the engine on `node` at which to retry.
    pub engine: u32,
    /// The delay before a retry, in milliseconds; 0 = no advice.
    pub retry_ms: u32,
}

impl Hint {
    /// A hint with no suggested node or retry delay.
    pub const NONE: Hint = Hint { node: None, engine: 0, retry_ms: 0 };

    /// Creates a hint to retry at the same node after `retry_ms` milliseconds.
    pub const fn retry(retry_ms: u32) -> Hint {
        Hint { node: None, engine: 0, retry_ms }
    }
}

/// A quota of a principal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// The quota on connections to one engine.
    Connections,
    /// The quota on requests per second.
    Requests,
    /// The quota on bytes per second.
    Bytes,
    /// The quota on a principal's locks in one shard.
    Locks,
    /// The quota on waiting calls in one shard.
    Waiters,
}

/// Writes replies and notifications to client connections, and accounts for their credit and
/// latency.
pub struct Responder<'a> {
    conns: &'a mut Conns,
    /// The output buffers of the connections.
    outbox: &'a mut Outbox,
}

impl<'a> Responder<'a> {
    /// Creates a responder that writes to `outbox` for the connections in `conns`.
    pub fn new(conns: &'a mut Conns, outbox: &'a mut Outbox) -> Responder<'a> {
        Responder { conns, outbox }
    }

    /// True if a reply with a value of this size may be sent now. Otherwise it must be deferred.
    pub fn admits_reply(&mut self, to: Caller, bytes: usize) -> bool {
        self.conns.admits_reply(to.conn, self.outbox.waiting(to.conn.index), bytes)
    }

    /// Answers with a frame of `kind`.
    pub fn reply(&mut self, to: Caller, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        self.answer(to, kind, None, body);
    }

    /// Writes the reply to a request, gives back its flow-control credit, and records it in the
    /// statistics. `refusal` is the error code, if the reply is an error.
    #[inline(always)]
    fn answer(
        &mut self,
        to: Caller,
        kind: Kind,
        refusal: Option<Code>,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        if let Some(code) = refusal {
            self.conns.count_refusals(Reason::Code(code), 1);
        }

        let is_open = self.conns.return_credit(to);
        if !is_open {
            // No reply is sent, but the audit log still records the outcome.
            let reply_bytes = 0;
            self.conns.audit_and_meter(to, refusal, reply_bytes);
            return self.conns.timings.on_abandoned(to);
        }

        self.conns.latencies.count(&to);
        self.conns.timings.on_answered(self.conns.latencies.now, to, refusal);

        let out = self.outbox.to(to.conn.index);
        let start = out.len();
        wire::frame(out, &Header::new(kind, to.request), body);

        // The call would do nothing for a request that is not audited, metered or refundable.
        if to.has(CallerFlags::OBSERVED) {
            self.conns.audit_and_meter(to, refusal, out.len() - start);
        }
    }

    /// Replies that a call succeeded.
    pub fn done(&mut self, to: Caller, token: u64, index: Index) {
        self.reply(to, Done::KIND, |b| Done { token, index: index.0 }.encode(b));
    }

    /// Replies that a request succeeded which has no token to return.
    pub fn done_without_token(&mut self, to: Caller, index: Index) {
        self.done(to, 0, index);
    }

    /// Refuses a request.
    pub fn error(&mut self, to: Caller, code: Code, hint: Hint) {
        let error = Error { code: self.conns.code_for(to, code).number(), ..refusal(code, hint) };
        self.answer(to, Error::KIND, Some(code), |b| error.encode(b));
    }

    /// Refuses a request, with a detail about the state that caused the error. A client of an older
    /// protocol version gets only the code.
    pub fn detailed_error(&mut self, to: Caller, code: Code, detail: &Detail<'_>) {
        if !self.conns.reads_details(to.conn) {
            return self.error(to, code, Hint::NONE);
        }

        let mut bytes = Vec::new();
        let shown = filter::detail(&self.conns.tenant_of(to.conn).rights, detail);
        shown.as_ref().unwrap_or(detail).encode(&mut bytes);
        assert!(bytes.len() <= DETAIL_BYTES_MAX, "a detail is short");

        let Error { retry_ms, node, engine, text, .. } = refusal(code, Hint::NONE);
        let number = self.conns.code_for(to, code).number();
        let error = DetailedError { code: number, retry_ms, node, engine, text, detail: &bytes };
        self.answer(to, DetailedError::KIND, Some(code), |b| error.encode(b));
    }

    /// Sends a notification. Its header carries the id of the request that created the
    /// subscription.
    pub fn notify(&mut self, to: Caller, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        if self.conns.is_open(to.conn) {
            wire::frame(self.outbox.to(to.conn.index), &Header::new(kind, to.request), body);
        }
    }

    /// Sends a new shard layout to every client that has subscribed to layout changes.
    pub fn announce(&mut self, layout: ShardLayout) {
        for (conn, request) in self.conns.followers.following() {
            let header = Header::new(ShardLayout::KIND, request);
            wire::frame(self.outbox.to(conn.index), &header, |b| layout.encode(b));
        }
    }

    /// Refuses a request that the client routed by an outdated shard layout, from before a split.
    /// The error code is `Busy`, because every released client version retries on it.
    #[cold]
    pub fn shard_was_split(&mut self, to: Caller) {
        let text = "the shard was split, and nothing was done. A client that does not follow splits works again if it is restarted \
                    after `tercet cluster split` has finished";
        self.error_with(to, Code::Busy, Hint::retry(20), text);
    }

    /// Ends a subscription with an error.
    pub fn notify_error(&mut self, to: Caller, code: Code) {
        self.notify(to, Error::KIND, |b| refusal(code, Hint::NONE).encode(b));
    }

    /// Refuses a request that needs a higher feature level than the shard's.
    pub fn level_too_low(&mut self, to: Caller, needs: Level, group: Level) {
        let text = format!(
            "the request needs feature level {needs}, and this shard is at level {group}; nothing was done. Upgrade every node, and start none with --level-max below {needs}: the cluster then goes up by itself (tercet cluster status shows how far it is)"
        );
        assert!(text.len() <= ERROR_TEXT_BYTES_MAX, "an error's text is short");
        let code = Code::LevelTooLow.number();
        let error = Error { code, retry_ms: 0, node: 0, engine: 0, text: text.as_bytes() };
        self.answer(to, Error::KIND, Some(Code::LevelTooLow), |b| error.encode(b));
    }

    /// Replies with the value of a cache entry or a lock.
    pub fn value(&mut self, to: Caller, version: u64, value: &[u8]) {
        assert!(version > 0 || value.is_empty(), "an existing value has a version");
        self.reply(to, Value::KIND, |b| Value { version, value }.encode(b));
    }

    /// Replies with an entry that a near cache may keep for `keep_ms`; 0 means that it must not be
    /// cached.
    pub fn cacheable_entry(&mut self, to: Caller, version: u64, keep_ms: u64, value: &[u8]) {
        assert!(version > 0 || value.is_empty(), "only a missing key has no version");
        self.reply(to, CacheCopy::KIND, |b| CacheCopy { version, keep_ms, value }.encode(b));
    }

    /// Replies with several cache entries. Returns false without replying if the reply is large and
    /// must be deferred.
    pub fn entries(&mut self, to: Caller, mark: u64, entries: &[(u64, &[u8])]) -> bool {
        assert!(
            entries.iter().all(|(version, _)| *version <= mark),
            "no version exceeds the watermark"
        );
        let bytes = entries.iter().map(|(_, value)| value.len()).sum();
        let is_admitted = self.admits_reply(to, bytes);
        if !is_admitted {
            return false;
        }

        let mut rows = Vec::new();
        for (version, value) in entries {
            put_value(&mut rows, *version, value);
        }
        self.reply(to, CacheLines::KIND, |b| CacheLines { mark, rows: &rows }.encode(b));
        true
    }

    /// Replies with several cache entries and their TTLs. Returns false without replying if the
    /// reply is large and must be deferred.
    pub fn fetched(&mut self, to: Caller, mark: u64, entries: &[Fetched<'_>]) -> bool {
        assert!(entries.iter().all(|it| it.version <= mark), "no version exceeds the watermark");
        let bytes = entries.iter().map(Fetched::encoded_bytes).sum();
        let is_admitted = self.admits_reply(to, bytes);
        if !is_admitted {
            return false;
        }

        let mut rows = Vec::with_capacity(bytes);
        for entry in entries {
            entry.write(&mut rows);
        }
        self.reply(to, CacheLines::KIND, |b| CacheLines { mark, rows: &rows }.encode(b));
        true
    }

    /// Replies with a popped message.
    #[inline]
    pub fn delivery(&mut self, to: Caller, label: &Label<'_>, payload: &[u8]) {
        let Label { id, delivery, priority, .. } = *label;
        assert!(delivery > 0, "deliveries are counted from 1");
        let message = Delivery { id, delivery, priority, payload };
        self.reply(to, Delivery::KIND, |b| message.encode(b));
    }

    /// Replies to a heartbeat with the shards in which the session is alive.
    pub fn alive(&mut self, to: Caller, shards: &[u8]) {
        assert!(shards.len().is_multiple_of(4), "each shard is a u32");
        self.reply(to, Alive::KIND, |b| Alive { shards }.encode(b));
    }
}

// ---- Access control ----

impl Responder<'_> {
    /// Refuses a request with a custom error message, which is truncated to fit.
    pub fn explain(&mut self, to: Caller, code: Code, text: &str) {
        let end = text.floor_char_boundary(ERROR_TEXT_BYTES_MAX);
        self.error_with(to, code, Hint::NONE, &text[..end]);
    }

    fn error_with(&mut self, to: Caller, code: Code, hint: Hint, text: &str) {
        assert!(text.len() <= ERROR_TEXT_BYTES_MAX, "an error's text is short");
        let number = self.conns.code_for(to, code).number();
        let error = Error { code: number, text: text.as_bytes(), ..refusal(code, hint) };
        self.answer(to, Error::KIND, Some(code), |b| error.encode(b));
    }

    /// Refuses a request or a `Hello` that would exceed a quota. Does not allocate, because a
    /// principal can cause these refusals at any rate.
    #[inline(never)]
    pub fn over_quota(&mut self, to: Caller, limit: Limit, retry_ms: u32) {
        assert!(retry_ms > 0, "the client is told when to try again");

        let counts = &mut self.conns.access.counts.quota_refusals;
        let (count, text) = match limit {
            Limit::Connections => (&mut counts.connections, "at the quota of connections"),
            Limit::Requests => (&mut counts.requests, "at the quota of requests a second"),
            Limit::Bytes => (&mut counts.bytes, "at the quota of bytes a second"),
            Limit::Locks => (&mut counts.locks, wire::auth::AT_LOCK_QUOTA),
            Limit::Waiters => (&mut counts.waiters, wire::auth::AT_WAITER_QUOTA),
        };
        *count += 1;

        self.error_with(to, Code::Busy, Hint::retry(retry_ms), text);
    }

    /// Refuses a request or a `Hello` because its principal has used up its [share](crate::share)
    /// of a table outside the state machine. `table` is the name used in the error message.
    #[cold]
    pub fn over_share(&mut self, to: Caller, table: &str, retry_ms: u32) {
        self.refuse_at_share(to, table, "Use fewer of them at once", retry_ms);
    }

    /// Like [`Responder::over_share`], for a table of the state machine.
    #[cold]
    pub fn over_share_of(&mut self, to: Caller, table: SharedTable, retry_ms: u32) {
        self.refuse_at_share(to, table.name(), table.remedy(), retry_ms);
    }

    fn refuse_at_share(&mut self, to: Caller, table: &str, remedy: &str, retry_ms: u32) {
        let text = format!(
            "this principal has used its share of the {table}: three quarters of what the others leave. {remedy}"
        );
        self.lacks_share(to, &text, retry_ms);
    }

    /// Refuses a request for which its principal's share has no room. `text` says why.
    #[cold]
    pub fn lacks_share(&mut self, to: Caller, text: &str, retry_ms: u32) {
        self.conns.access.counts.quota_refusals.shares += 1;
        self.conns.count_refusals(Reason::Share, 1);
        self.error_with(to, Code::Busy, Hint::retry(retry_ms), text);
    }

    /// Asks the caller to retry a write for which a node has no room now.
    #[cold]
    pub fn busy(&mut self, to: Caller, why: &str) {
        self.conns.count_refusals(Reason::NodeBusy, 1);
        self.error_with(to, Code::Busy, Hint::retry(50), why);
    }

    /// Refuses a write that exceeds its share of a slowed rate.
    #[cold]
    pub fn slow_down(&mut self, to: Caller, why: &str, retry_after: Duration) {
        let retry_ms = retry_after.as_micros().div_ceil(1_000).try_into().unwrap_or(u32::MAX);
        assert!(retry_ms > 0, "the client is told when to try again");
        self.error_with(to, Code::Busy, Hint::retry(retry_ms), why);
    }

    /// Refuses a non-administrator's request to raise or remove a quota or budget that another
    /// principal has set.
    #[cold]
    pub fn deny_raise(&mut self, to: Caller) {
        let text = "not allowed: raising or removing a quota or budget that another principal has set, or forbidding eviction without a budget that covers the existing keys, needs the permission cluster:admin";
        self.conns.access.counts.denials += 1;
        self.explain(to, Code::NotAllowed, text);
    }

    /// Refuses a request that its principal's rights do not allow.
    #[cold]
    pub fn deny(&mut self, to: Caller, denial: &Denial<'_>) {
        let target = match *denial {
            Denial::Lacks(Need { verbs, scope: Scope::Cluster }) => verbs.to_string(),
            Denial::Lacks(Need {
                verbs,
                scope: Scope::Name(name) | Scope::Namespace(name) | Scope::Listing(name),
            }) => format!("{verbs} on \"{}\"", name.readable()),
            Denial::Anonymous => "the policy".into(),
            Denial::Invalid => return self.error(to, denial.code(), Hint::NONE),
        };

        self.note_denial(to, target, denial.code());
        self.explain(to, denial.code(), &denial.to_string());
    }

    /// Refuses a request that refers to another principal's session, lease, delivery or near cache.
    #[cold]
    pub fn deny_foreign(&mut self, to: Caller) {
        let what = "another principal's session, lease, delivery or near cache";
        self.note_denial(to, what.into(), Code::NotAllowed);
        self.explain(to, Code::NotAllowed, &format!("not allowed: the request names {what}"));
    }

    fn note_denial(&mut self, to: Caller, target: String, code: Code) {
        let event = self.event(to, target, Outcome::Denied(code));
        self.conns.access.counts.denials += 1;
        self.conns.trail.deny(self.conns.latencies.now, event);
    }

    /// Refuses the credential in a hello.
    #[cold]
    pub fn refuse_credential(&mut self, to: Caller, credential: &Credential, code: Code) {
        let principal = match credential {
            Credential::Named { name, .. } => name.readable(),
            _ => String::new(),
        };
        let event = self.event(to, String::new(), Outcome::Denied(code));
        self.note_refused_credential(to, Event { principal, token: credential.token(), ..event });
        self.explain(to, code, &credential.explain(code));
    }

    /// Tells an open connection that its credential is no longer valid.
    #[cold]
    pub fn end_credential(&mut self, to: Caller, code: Code) {
        self.note_refused_credential(to, self.event(to, String::new(), Outcome::Denied(code)));
        self.error(to, code, Hint::NONE);
    }

    fn note_refused_credential(&mut self, to: Caller, event: Event) {
        assert!(to.bytes == 0, "a credential is refused for the connection, not for a request");
        self.conns.access.counts.credentials_refused += 1;
        self.conns.trail.deny(self.conns.latencies.now, event);
    }

    /// Starts the audit event of a request. The reply must be sent to the returned `Caller`, so
    /// that it is recorded as the event's outcome.
    #[cold]
    #[must_use]
    pub fn audited(&mut self, to: Caller, target: String) -> Caller {
        assert!(!to.has(CallerFlags::AUDITED), "a request is audited once");
        let event = self.event(to, target, Outcome::Unknown);
        self.conns.trail.begin(to, event)
    }

    fn event(&self, to: Caller, target: String, outcome: Outcome) -> Event {
        let principal = self.conns.tenant_of(to.conn).name.clone();
        let action = Request::facts_of(to.kind).map_or("connect", |facts| facts.phrase);
        Event {
            principal,
            token: self.conns.access.token_of(to.conn),
            action,
            target,
            outcome,
            skipped: 0,
        }
    }
}

fn refusal(code: Code, hint: Hint) -> Error<'static> {
    Error {
        code: code.number(),
        retry_ms: hint.retry_ms,
        node: hint.node.map_or(0, |n| n.0),
        engine: hint.engine,
        text: code.advice().as_bytes(),
    }
}
