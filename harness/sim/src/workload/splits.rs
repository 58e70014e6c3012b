//! The cases that simulator runs with shard splits should cover. Splitting an idle shard covers
//! none of them.

/// The coverage cases for shard splits: states and events that should coincide with a split in some
/// run.
pub(super) const CELLS: &[(&str, &[&str])] = &[
    ("child inherits", &["an exclusive lock", "a shared lock", "permits", "a lock with a lease"]),
    ("child inherits", &["a transaction's wait", "several waiters in one line"]),
    ("child inherits", &["a waiting consumer", "a ready message", "a message in flight"]),
    ("child inherits", &["a key with a TTL", "an owned key", "a namespace budget"]),
    ("child inherits", &["near-cache leases", "a gateway's grant", "a gateway's wait"]),
    ("child inherits", &["a topic's coordinator", "a partition in a topic change", "a schedule"]),
    ("child inherits", &["message groups", "a topic's deliveries", "a waiting receive"]),
    ("child inherits", &["deduplication ids", "messages and pages"]),
    ("child answers", &["a retry with its parent's outcome", "a wait that began in its parent"]),
    (
        "child replica",
        &["created again before the cut", "replaced after the cut", "gets a snapshot"],
    ),
    ("cut", &["during the faults", "ignored, and tried again", "skipped by a snapshot"]),
    ("request", &["committed while frozen"]),
    ("mail", &["forwarded"]),
    ("apply a list", &["results", "batch-apart"]),
    ("near cache", &["follows a split"]),
    ("watch", &["continues in the child"]),
    ("following client", &["keeps a moved lock, cut off from the child"]),
    ("fixed client", &["keeps a moved lock, cut off from the child", "restarted"]),
    ("settings", &["changed"]),
    ("replicas", &["1", "3", "5"]),
    ("nodes", &["in zones", "without zones", "one engine", "several engines"]),
    ("nodes", &["a non-voting one"]),
    ("fault at Feeding", FAULTS),
    ("fault at Ready", FAULTS),
    ("fault at Proposed", FAULTS),
    ("fault at Cut", FAULTS),
    ("fault at Elected", FAULTS),
    ("fault at ChildTaken", FAULTS),
    ("fault at Live", FAULTS),
    ("fault at ParentTaken", FAULTS),
    ("fault at Resumed", FAULTS),
    ("fault at Ended", FAULTS),
    ("fault at Done", FAULTS),
];

const FAULTS: &[&str] = &["Crash", "Outage", "Partition", "Stall", "Absence", "DiskLoss", "Move"];
