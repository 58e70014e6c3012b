//! The coverage table. A *cell* is one combination of request, options and outcome, and the table
//! counts how often each occurred.
//!
//! There is also a cell for each pair of features, which counts the seeds in which both acted on
//! the same shard.
//!
//! A cell that no seed reaches is a gap in what the simulator verifies, and fails a long run.

use super::auth::needs_permission;
use super::calls::{Action, Claim, Expect, GivenUp, Second, Seen};
use crate::{Feature, Features};
use std::collections::{BTreeMap, BTreeSet};
use wire::Code;
use wire::message::{FACTS, HistoryReport, WriteBackAction};

/// The number of times that each cell (a combination of request, options and outcome) was reached.
#[derive(Clone, Default, Debug)]
pub struct Coverage(BTreeMap<String, u64>);

/// The cells of the native clients and of topics: each kind of request with its possible outcomes.
const CLIENTS: &[(&str, &[&str])] = &[
    ("put", &["done"]),
    ("put for a time", &["done"]),
    ("put if absent", &["done", "version-mismatch"]),
    ("put if absent, for a time", &["done", "version-mismatch"]),
    ("put over a version", &["done", "version-mismatch", "key-unknown"]),
    ("put over a version, for a time", &["done", "version-mismatch", "key-unknown"]),
    ("get", &["line", "key-unknown"]),
    ("fill a copy", &["line", "key-unknown"]),
    ("look up for near cache", &["line", "key-unknown"]),
    ("poll for invalidations", &["some", "none"]),
    ("close a near cache", &["none"]),
    ("touch", &["done", "key-unknown"]),
    ("touch for a time", &["done", "key-unknown"]),
    ("count", &["done", "not-a-number"]),
    ("write two lines", &["done", "version-mismatch", "key-unknown"]),
    ("write a line and delete one", &["done", "version-mismatch", "key-unknown"]),
    ("write a line and check one", &["done", "version-mismatch", "key-unknown"]),
    ("read a line of two", &["line", "key-unknown"]),
    ("watch keys", &["some", "none", "changes-forgotten"]),
    ("list keys", &["some", "the last"]),
    ("copy", &["used", "absence used", "fetch shared"]),
    ("announce", &["done"]),
    ("own what is expected", &["done", "version-mismatch", "key-unknown"]),
    ("look at a line", &["free", "owned"]),
    ("list policies", &["the last"]),
    ("put with ownership", &["done"]),
    ("update and own", &["done", "state-full"]),
    ("put, and not own", &["done"]),
    ("owned line", &["read", "written", "written with a TTL"]),
    ("write back and keep", &["done", "not-owner"]),
    ("write back", &["done", "not-owner"]),
    ("give a line up", &["done", "not-owner"]),
    ("read at one moment", &["line"]),
    ("read from any replica", &["line"]),
    ("configure", &["done", "budget-unfit"]),
    ("configure automatic eviction", &["done", "budget-unfit"]),
    ("append", &["done"]),
    ("delete", &["done", "key-unknown"]),
    ("delete a version", &["done", "version-mismatch", "key-unknown"]),
    ("try shared", &["done", "lock-held"]),
    ("try shared, leased", &["done", "lock-held"]),
    ("try exclusive", &["done", "lock-held"]),
    ("try exclusive, leased", &["done", "lock-held"]),
    ("wait shared", &["done", "lock-timeout"]),
    ("wait shared, leased", &["done", "lock-timeout"]),
    ("wait exclusive", &["done", "lock-held", "lock-timeout"]),
    ("wait exclusive, leased", &["done", "lock-held", "lock-timeout"]),
    ("wait for a lock, given up", &["done", "sequence-stale"]),
    ("wait for a lock, abandoned", &["done", "lock-timeout"]),
    (
        "lock in a transaction",
        &["done", "lock-held", "lock-timeout", "held-shared", "held-again", "deadlock"],
    ),
    ("wait behind a few", &["done", "waiters-full"]),
    ("several locks", &["all", "none"]),
    ("permits", &["done", "lock-held", "lock-timeout", "weight-too-large", "held-counted"]),
    ("lock for a time at least", &["done", "lock-held", "lock-timeout"]),
    ("release with a value", &["done", "stale-fence", "not-holder", "taken"]),
    ("take a lock away", &["done", "not-holder"]),
    ("hand a lock over", &["done", "not-waiting", "held-shared", "held-counted", "held-again"]),
    ("resume a lock", &["done", "not-holder", "stale-fence", "taken", "held-again"]),
    ("value of a lock", &["line", "none"]),
    ("write under a lock", &["done", "guard-stale", "taken"]),
    ("write without the lock", &["done"]),
    ("delete without the lock", &["done", "key-unknown"]),
    ("read what a lock guards", &["line", "key-unknown"]),
    (
        "have alone",
        &[
            "done",
            "lock-held",
            "lock-timeout",
            "held-again",
            "held-counted",
            "deadlock",
            "not-holder",
        ],
    ),
    ("share", &["done", "held-again", "not-holder"]),
    ("release", &["done", "stale-fence", "not-holder", "taken"]),
    ("look at a lock", &["free", "held", "awaited"]),
    ("watch a lock", &["awaited", "nothing", "not-holder", "taken"]),
    ("list locks", &["some", "the last"]),
    ("journal of a lock", &["some", "none"]),
    ("busiest locks", &["some", "none"]),
    ("deadlocks", &["some", "none"]),
    ("locks taken away", &["some", "none"]),
    ("push of priority 0", &["done"]),
    ("push of priority 1", &["done"]),
    ("push of priority 2", &["done"]),
    ("pop", &["message", "queue-empty"]),
    ("pop, hidden for a short time", &["message", "queue-empty"]),
    ("wait for a message", &["message", "queue-empty"]),
    ("wait for a message, hidden for a short time", &["message", "queue-empty"]),
    ("wait for a message, given up", &["message", "sequence-stale"]),
    ("wait for a message, abandoned", &["message", "queue-empty"]),
    ("pop again", &["message"]),
    ("ask again for a message that is gone", &["message-unknown"]),
    ("ack", &["done", "stale-delivery", "message-unknown"]),
    ("nack", &["done", "stale-delivery", "message-unknown"]),
    ("nack for a time", &["done", "stale-delivery", "message-unknown"]),
    ("reopen", &["done", "session-unknown"]),
    ("close", &["done"]),
    ("cancel", &["done"]),
    ("call", &["session-unknown"]),
    ("send to queue", &["Queued", "Duplicate", "Coalesced", "Refused", "Moved"]),
    ("send to queue", &["queue-full", "namespace-full", "topic-behind"]),
    ("send to queue", &["queue-memory", "queue-disk"]),
    ("send keyed batch to queue", &["Queued", "Duplicate", "Moved"]),
    ("receive from queue", &["none", "one", "several", "queue-empty"]),
    ("ack or nack in queue", &["done", "not-consumer", "stale-delivery", "message-unknown"]),
    ("modify messages in queue", &["done"]),
    ("configure topic", &["done", "topic-changed", "deleted", "topic-in-use"]),
    ("peek at queue", &["Live", "Dead", "Kept"]),
    ("change schedule of queue", &["done", "schedule-unknown"]),
    ("commit offset in queue", &["done"]),
    ("write batch", &["done", "stale-delivery", "queue-full"]),
    ("a message", &["Pushed", "Delivered", "Acked", "Nacked", "TimedOut", "Orphaned"]),
    ("a message", &["GivenBack", "Extended", "Rejected", "Due", "Expired", "Followed"]),
    ("a message", &["Buried", "Redriven", "Removed", "Changed"]),
    ("a partition's halt", &["No", "Paused", "Breaker", "DeadFull"]),
    ("a topic", &["ticks", "ticks by cron", "pushes back", "has grown and settled"]),
    ("a topic", &["is deleted with several partitions"]),
    ("page", &["saved", "read", "unreadable", "damaged", "backed up"]),
    ("engines", &["more", "fewer"]),
    ("journal", &["accepted", "declined"]),
    (
        "a page that rots",
        &["loses its messages", "waits for a replica", "does not hold a voter back"],
    ),
    ("scrubbing finds", &["a high-water mark", "a segment", "a snapshot"]),
    ("a reverted majority", &["is refilled", "is reported"]),
    ("a sick node", &["HungDisk", "SlowDisk", "FullDisk", "SlowCpu", "ThinLink", "Distant"]),
    ("a sick node", &["BrokenLink", "Unreachable", "SmallPackets"]),
    ("a sick node", &["LargeValues", "CatchUp", "SlowUpload"]),
    ("a sole voter", &["loses its last batch"]),
    ("a diverged replica", &["waits for a majority", "is rebuilt"]),
    ("a recovery", &["borrows bodies", "names lost messages", "meets other bodies"]),
    ("ran out", &["a session", "a lock's lease", "a wait", "a delay", "a visibility", "a line"]),
    ("ran out", &["the room for a line", "a hold", "a circle over several shards"]),
    ("ran out", &["the room that a leader keeps", "a namespace's budget", "an owner's lease"]),
    ("ran out", &["a line's stay in the common budget", "an overtaken fill"]),
];

/// The coverage table cells of a run with gateways.
const GATEWAYS: &[(&str, &[&str])] = &[
    ("gateway", &["dies alone", "dies with its node", "is paused"]),
    ("wait session", &["lost with waits"]),
    ("acquisition", &["waits", "renews a late grant"]),
    ("acquire with lease", &["done", "lost", "lock-held", "lock-timeout"]),
    ("keyed acquire with lease", &["done", "done on retry", "lock-held", "lock-timeout"]),
    ("acquire in session", &["done", "lost", "lock-held", "lock-timeout"]),
    ("keyed acquire in session", &["done", "done on retry", "lock-held", "lock-timeout"]),
    ("acquire in transaction", &["done", "lost", "deadlock"]),
    ("keyed acquire in transaction", &["done", "done on retry", "deadlock"]),
    ("cross-shard deadlock", &["broken"]),
    ("poll", &["done", "done on retry", "lock-timeout"]),
    ("wait", &["given up", "ended with its gateway", "no longer polled"]),
    ("repeated acquire", &["same grant"]),
    ("acquire after release", &["key-used"]),
    ("cancel acquire", &["done"]),
    ("acquire after cancel", &["key-used"]),
    ("grant", &["left to expire", "found by listing", "never claimed"]),
    ("upgrade", &["done", "lost", "lock-timeout", "deadlock"]),
    ("release", &["done", "not-holder", "owner-unknown"]),
    ("renew lease", &["done", "owner-unknown"]),
    ("renew session", &["done", "owner-unknown"]),
    ("close session", &["done"]),
    ("keyed increment", &["done", "lost", "repeated"]),
    ("keyed batch", &["done", "lost", "repeated"]),
    ("receive with lease", &["done", "lost", "queue-empty", "acked after its gateway's death"]),
    ("receive in session", &["done", "lost", "queue-empty", "acked after its gateway's death"]),
    ("settle", &["done", "failed"]),
];

/// The cells of runs with little memory and disk space.
const TIGHT: &[(&str, &[&str])] = &[
    ("tight", &["a shortage of disk", "a shortage of memory", "locks that stop growing"]),
    ("tight", &["a loan across a split", "a loan across a change of leader", "a paused split"]),
    ("tight", &["a tenant at its share", "a namespace at its total", "a total across a split"]),
    (
        "tight",
        &[
            "an unloaded state",
            "a reloaded state",
            "a snapshot sent from its file",
            "a backup read from its file",
        ],
    ),
];

/// The cells that runs with subscriptions must reach.
const SUBSCRIPTIONS: &[(&str, &[&str])] = &[
    (
        "a subscription",
        &["is created", "is changed", "is deleted", "ends with its session", "is awaited"],
    ),
    ("a subscription's message", &["Pushed", "Acked", "Buried", "Redriven", "TimedOut", "Expired"]),
    ("a send", &["is refused for a subscription", "meets no default subscription"]),
    ("a backfill copies", &["Live", "Kept"]),
];

/// The cells of runs of the Redis port.
const REDIS: &[(&str, &[&str])] = &[
    ("pipeline", &["answered in spread", "answered in single", "timed out", "not applied"]),
    ("pipeline", &["emulated"]),
    ("counter", &["incremented: Plain", "incremented: Script", "read: Plain", "read: Script"]),
    ("transfers", &["audited: Plain", "audited: Script"]),
    ("script round", &["supplied with a key", "cancelled"]),
    (
        "lock",
        &["taken", "refused", "released", "kept from another token", "held across a conversion"],
    ),
    ("small transaction", &["committed"]),
    ("large transaction", &["committed", "applied over several entries", "abandoned", "audited"]),
    ("flush", &["in one entry", "over several entries"]),
    ("conversion", &["to single", "to spread", "turned back", "resumed", "unknown to a front"]),
    ("split", &["in single"]),
    (
        "collections",
        &["Plain in single", "Script in single", "Plain in spread", "Script in spread"],
    ),
    ("collections", &["large"]),
    ("blocked pop", &["served at once", "woken", "timed out", "abandoned"]),
    ("message", &["by channel", "by pattern", "subscriber disconnected"]),
];

/// The coverage table cells of a run with principals. In addition, each kind of request that needs
/// a permission must be denied at least once.
const AUTH: &[(&str, &[&str])] = &[
    ("policy write", &["done", "version-mismatch"]),
    ("policy", &["restored at a start", "outdated at an engine that is cut off"]),
    ("hello", &["accepted", "credential-revoked", "credential-expired", "refused at the quota"]),
    ("open connection", &["credential-revoked", "credential-expired", "closed with fewer rights"]),
    ("holder's lock", &["released", "released after a rotation", "freed by its session's TTL"]),
    ("another's session opened", &["denied"]),
    ("another's session closed", &["denied"]),
    ("another's session used", &["denied"]),
    ("another's session named as an owner", &["denied"]),
    ("another's session renewed", &["denied"]),
    ("another's delivery acknowledged", &["denied"]),
    ("session that two principals claim", &["busy"]),
    ("shared idempotency key", &["own result"]),
    ("LockList", &["shows a permitted name"]),
    ("LockJournal", &["shows a permitted name"]),
    ("QueueList", &["shows a permitted name"]),
    ("CacheList", &["shows a permitted name"]),
    ("CacheWatch", &["shows a permitted name"]),
    ("CacheNamespaces", &["shows a permitted name"]),
    ("quota of requests", &["busy"]),
    ("quota of bytes", &["busy"]),
    ("quota of locks", &["reached", "busy"]),
    ("quota of waiters", &["busy"]),
    ("release", &["done at the quota"]),
];

impl Coverage {
    /// Counts a call's outcome in the coverage table.
    pub fn count(&mut self, action: &Action, seen: Seen, left: GivenUp) {
        let outcome = match seen {
            Seen::Done { .. } => "done",
            Seen::Value { version: 0, .. } => "none",
            Seen::Value { .. } | Seen::Values { .. } => "line",
            Seen::Message { .. } => "message",
            Seen::Results => "results",
            Seen::Lock { waiters: 1.., .. } => "awaited",
            Seen::Lock { holders: 1.., .. } => "held",
            Seen::Lock { .. } | Seen::KeyState { is_owned: false } => "free",
            Seen::KeyState { .. } => "owned",
            Seen::History { rows: 0 } => "none",
            Seen::History { .. } => "some",
            Seen::Notice { waiters: 0 } => "nothing",
            Seen::Notice { .. } => "awaited",
            Seen::Invalidations { keys: 0 } => "none",
            Seen::Invalidations { .. } => "some",
            Seen::Page { cursor: 0 } => "the last",
            Seen::Page { .. } => "some",
            Seen::Refused(code) => code.slug(),
            Seen::Unknown => return,
        };
        let is_unknown = seen == Seen::Refused(Code::SessionUnknown) && action.is_call();
        if is_unknown {
            return self.add("call", outcome);
        }
        self.add(row_of(action, seen, left), outcome);
        if matches!(seen, Seen::Message { delivery: 2.., .. }) {
            self.add("pop again", outcome);
        }
    }

    /// Counts a local read from a near cache.
    pub fn count_cached_read(&mut self, how: &str) {
        self.add("copy", how);
    }

    /// Counts a local read or write of a key that a write-back near cache owns.
    pub fn count_owned_use(&mut self, how: &str) {
        self.add("owned line", how);
    }

    /// Counts an attempt to acquire a lock set. `all` is true if it got all locks, and false if it
    /// got none.
    pub fn count_lock_set(&mut self, all: bool) {
        self.add("several locks", if all { "all" } else { "none" });
    }

    /// Counts the reply to a fuzzer request, valid or invalid, in the coverage table.
    pub fn count_fuzzed(&mut self, kind: &str, how: &str) {
        self.add(&format!("drawn {kind}"), how);
    }

    /// Counts one expiry or eviction of the kind `what` in the coverage table.
    pub fn count_expiry(&mut self, what: &str) {
        self.add("ran out", what);
    }

    /// Increments the coverage count for a combination of request and outcome.
    pub(crate) fn add(&mut self, asked: &str, outcome: &str) {
        *self.0.entry(format!("{asked} -> {outcome}")).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn join(&mut self, other: &Coverage) {
        for (cell, times) in &other.0 {
            *self.0.entry(cell.clone()).or_default() += times;
        }
    }

    /// Counts the pairs of features that acted on the same shard. `shards` has the features that
    /// acted on each shard in one run.
    pub(crate) fn count_pairs(&mut self, shards: impl Iterator<Item = Features>) {
        for pair in BTreeSet::from_iter(shards.flat_map(Features::pairs)) {
            *self.0.entry(pair_cell(pair)).or_default() += 1;
        }
    }

    /// The count of each cell, including the cells that no run has reached.
    pub fn table(&self) -> Vec<(String, u64)> {
        let lists = [
            CLIENTS,
            super::lists::CELLS,
            super::splits::CELLS,
            GATEWAYS,
            TIGHT,
            SUBSCRIPTIONS,
            REDIS,
            AUTH,
        ];
        let listed = lists.into_iter().flatten().flat_map(|(asked, outcomes)| {
            outcomes.iter().map(move |outcome| format!("{asked} -> {outcome}"))
        });
        let guarded = FACTS.iter().filter(|facts| needs_permission(facts));
        let denied = guarded.map(|facts| format!("forbidden {} -> denied", facts.message.name));
        let fuzzed = FACTS.iter().flat_map(|facts| {
            ["right", "wrong"].map(|how| format!("drawn {} -> {how}", facts.message.name))
        });

        let expected = listed.chain(denied).chain(fuzzed).chain(pair_cells());
        let mut table = BTreeMap::from_iter(expected.map(|cell| (cell, 0)));
        table.extend(self.0.iter().map(|(cell, times)| (cell.clone(), *times)));
        table.into_iter().collect()
    }

    /// Returns the cells that were never reached.
    pub fn missing(&self) -> Vec<String> {
        let unreached = self.table().into_iter().filter(|(_, times)| *times == 0);
        unreached.map(|(cell, _)| cell).collect()
    }

    /// Returns the cells of the pairs of features that never acted on the same shard.
    pub fn missing_pairs(&self) -> Vec<String> {
        pair_cells().filter(|cell| !self.0.contains_key(cell)).collect()
    }
}

fn pair_cell([first, second]: [Feature; 2]) -> String {
    format!("same shard -> {} and {}", first.name(), second.name())
}

fn pair_cells() -> impl Iterator<Item = String> {
    Features::from_iter(Feature::ALL).pairs().map(pair_cell)
}

/// Returns the name of the coverage table row for a lock history request.
fn history_row(report: HistoryReport) -> &'static str {
    match report {
        HistoryReport::Lock => "journal of a lock",
        HistoryReport::Busiest => "busiest locks",
        HistoryReport::Deadlocks => "deadlocks",
        HistoryReport::Taken => "locks taken away",
    }
}

/// Returns the name of the coverage table row for a call and its options.
fn row_of(action: &Action, seen: Seen, left: GivenUp) -> &'static str {
    let with = |is: bool, yes: &'static str, no: &'static str| if is { yes } else { no };
    match *action {
        Action::Acquire { .. } if left == GivenUp::Cancelled => "wait for a lock, given up",
        Action::Acquire { wait_ms: 1.., .. } if left == GivenUp::Abandoned => {
            "wait for a lock, abandoned"
        }
        Action::Acquire { claim: Claim { ahead_max: Some(_), .. }, .. } => "wait behind a few",
        Action::Acquire { claim: Claim { weight: 1.., .. }, .. } => "permits",
        Action::Acquire { claim: Claim { hold_min_ms: 1.., .. }, .. } => "lock for a time at least",
        Action::Acquire { by, .. } if by.id > 0 => "lock in a transaction",
        Action::Convert { exclusive, .. } => with(exclusive, "have alone", "share"),
        Action::Acquire { wait_ms, claim, .. } => {
            match (wait_ms > 0, claim.exclusive, claim.lease_ms > 0) {
                (false, false, false) => "try shared",
                (false, false, true) => "try shared, leased",
                (false, true, false) => "try exclusive",
                (false, true, true) => "try exclusive, leased",
                (true, false, false) => "wait shared",
                (true, false, true) => "wait shared, leased",
                (true, true, false) => "wait exclusive",
                (true, true, true) => "wait exclusive, leased",
            }
        }
        Action::Release { leaves, .. } => with(leaves, "release with a value", "release"),
        Action::ForceRelease { .. } => "take a lock away",
        Action::HandOver { .. } => "hand a lock over",
        Action::Resume { .. } => "resume a lock",
        Action::Value { .. } => "value of a lock",
        Action::GuardedPut { .. } => "write under a lock",
        Action::GetGuarded { .. } => "read what a lock guards",
        Action::Show { .. } => "look at a lock",
        Action::History { report, .. } => history_row(report),
        Action::Watch { .. } => "watch a lock",
        Action::List { of_keys, .. } => with(of_keys, "list keys", "list locks"),
        Action::Push { priority: 0, .. } => "push of priority 0",
        Action::Push { priority: 1, .. } => "push of priority 1",
        Action::Push { .. } => "push of priority 2",
        Action::Pop { .. } if seen == Seen::Refused(Code::MessageUnknown) => {
            "ask again for a message that is gone"
        }
        Action::Pop { .. } if left == GivenUp::Cancelled => "wait for a message, given up",
        Action::Pop { wait_ms: 1.., .. } if left == GivenUp::Abandoned => {
            "wait for a message, abandoned"
        }
        Action::Pop { wait_ms, visibility_ms, .. } => match (wait_ms > 0, visibility_ms < 1_200) {
            (false, false) => "pop",
            (false, true) => "pop, hidden for a short time",
            (true, false) => "wait for a message",
            (true, true) => "wait for a message, hidden for a short time",
        },
        Action::Ack { .. } => "ack",
        Action::Nack { delay_ms, .. } => with(delay_ms > 0, "nack for a time", "nack"),
        Action::Reopen { .. } => "reopen",
        Action::Close { .. } => "close",
        Action::Cancel { .. } => "cancel",
        Action::Own { .. } if matches!(seen, Seen::Done { token: 0, .. }) => "put, and not own",
        _ => cache_row(action),
    }
}

/// Returns the name of the coverage table row for a cache call and its options.
fn cache_row(action: &Action) -> &'static str {
    let with = |is: bool, yes: &'static str, no: &'static str| if is { yes } else { no };
    match *action {
        Action::Put { ttl_ms, expect, .. } => match (expect, ttl_ms > 0) {
            (Expect::Any, false) => "put",
            (Expect::Any, true) => "put for a time",
            (Expect::Absent, false) => "put if absent",
            (Expect::Absent, true) => "put if absent, for a time",
            (Expect::Version(_), false) => "put over a version",
            (Expect::Version(_), true) => "put over a version, for a time",
        },
        Action::Overtake { value, .. } => {
            with(value.is_some(), "write without the lock", "delete without the lock")
        }
        Action::Get { .. } => "get",
        Action::Fill { keeps_absence: true, .. } => "look up for near cache",
        Action::Fill { .. } => "fill a copy",
        Action::Poll { epoch: wire::cache::EPOCH_CLOSED, .. } => "close a near cache",
        Action::Poll { .. } => "poll for invalidations",
        Action::Delete { expect, .. } => with(expect == Expect::Any, "delete", "delete a version"),
        Action::Touch { ttl_ms, .. } => with(ttl_ms > 0, "touch for a time", "touch"),
        Action::Count { .. } => "count",
        Action::Batch { second, .. } => match second {
            Second::Written => "write two lines",
            Second::Deleted => "write a line and delete one",
            Second::Checked => "write a line and check one",
        },
        Action::Apply { .. } => "apply a list",
        Action::Fetch { .. } => "read with TTLs",
        Action::Announce { .. } => "announce",
        Action::Own { keeps_ttl: true, .. } => "update and own",
        Action::Own { expect, .. } => {
            with(expect == Expect::Any, "put with ownership", "own what is expected")
        }
        Action::InspectKey { .. } => "look at a line",
        Action::Policies => "list policies",
        Action::WriteBack { back: WriteBackAction::Kept, .. } => "write back and keep",
        Action::WriteBack { back, .. } => {
            with(back == WriteBackAction::Written, "write back", "give a line up")
        }
        Action::Read { at_least, .. } => {
            with(at_least > 0, "read from any replica", "read at one moment")
        }
        Action::Configure { .. } => "configure",
        Action::ConfigureAuto { .. } => "configure automatic eviction",
        Action::Append { .. } => "append",
        Action::GetPaired { .. } => "read a line of two",
        Action::Changes { .. } => "watch keys",
        _ => unreachable!("{action:?} is not a cache call"),
    }
}
