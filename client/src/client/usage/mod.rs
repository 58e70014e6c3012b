//! The use and the limits of a cluster, its tenants, its namespaces and its topics.
//!
//! ```no_run
//! # fn main() -> Result<(), client::Error> {
//! let client = client::Client::connect(["127.0.0.1:7400"])?;
//! for warning in client.usage().wait()?.entries.iter().filter_map(|it| it.warning()) {
//!     eprintln!("{warning}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Each shard reports its own figures, and `sums` combines them. They are not read at one instant,
//! and a shard that is being split may count twice.

mod sums;
mod text;

pub use wire::usage::Resource;

use self::sums::Sums;
use super::Client;
use crate::limits::USAGE_SHARDS_AT_ONCE_MAX;
use crate::runtime::call::{Op, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::sync::Arc;
use std::time::Duration;
use wire::message::UsageList;
use wire::queues::{Row, UsageRow};
use wire::usage::scope;

/// The [`Limit::ratio`] from which a limit causes a warning.
const WARNING_RATIO: f64 = 0.8;
/// The part of [`Limit::full_at`] from which a limit counts as reached. The use rarely equals the
/// limit, because the write that would exceed it is refused whole.
const FULL_RATIO: f64 = 0.99;

/// The use and the limits of a cluster. It has only the names that the caller may see.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Usage {
    /// The entries of the cluster and of its fullest tenants, and then those of each namespace,
    /// followed by those of its largest and fullest topics.
    pub entries: Vec<Entry>,
    /// The number of small namespaces without a limit that were left out.
    pub namespaces_omitted: usize,
}

/// The part of a cluster that an [`Entry`] describes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Scope {
    /// The whole cluster.
    Cluster,
    /// A principal that is limited to a share of the cluster. An entry without a name represents
    /// the fullest of the tenants whose names the caller may not see, and needs `cluster:read`.
    Tenant,
    /// All namespaces that have a cap, and whose names the caller may not see. Only a caller with
    /// `cluster:read` gets such entries.
    Hidden,
    /// A namespace: the names with the same text before their first `/`.
    Namespace,
    /// A plain queue, or a topic with its subscriptions.
    Topic,
}

/// The use of one resource by the cluster, a tenant, a namespace or a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// The kind of object that uses the resource.
    pub scope: Scope,
    /// The name of the tenant, namespace or topic. The namespace of names without a `/` has an
    /// empty name.
    pub name: Vec<u8>,
    /// The resource, which determines the unit of all amounts.
    pub resource: Resource,
    /// The use, summed over all shards. In a namespace or topic, a message counts once for each
    /// subscription.
    pub used: u64,
    /// True if reaching a limit evicts keys, and refuses no write.
    pub evicts: bool,
    /// The limit on the sum over all shards.
    pub total: Option<Limit>,
    /// The source of `total`.
    pub origin: Origin,
    /// The limit in each shard, or in each partition of a topic, with the use of the fullest one.
    pub cap: Option<Limit>,
}

/// The source of an entry's limit on all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Origin {
    /// The cluster's budget, or the part of it that a tenant or a namespace can still get.
    Shared,
    /// The cluster's budget, which follows the nodes' memory.
    Automatic,
    /// A total that is set for the namespace.
    Total,
}

/// A limit, and the use that counts towards it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Limit {
    /// The use.
    pub used: u64,
    /// The limit.
    pub max: u64,
    /// The use from which writes can be refused. It is lower than `max` for the cluster's queue
    /// memory and disk space, of which one queue may take only 8/9.
    pub full_at: u64,
    /// The shard whose use this is, or `None` for a total.
    pub shard: Option<u32>,
}

impl Limit {
    /// The use as a fraction of `max`. It can exceed 1, for example after the limit was lowered.
    pub fn ratio(&self) -> f64 {
        self.used as f64 / self.max.max(1) as f64
    }

    fn is_reached(&self) -> bool {
        self.used as f64 >= FULL_RATIO * self.full_at.max(1) as f64
    }
}

impl Entry {
    /// The total or the cap, whichever is closer to being reached.
    pub fn fullest(&self) -> Option<Limit> {
        self.total.into_iter().chain(self.cap).max_by(|a, b| a.ratio().total_cmp(&b.ratio()))
    }

    /// True if a limit that refuses writes is used to 80 % or more.
    pub fn is_nearly_full(&self) -> bool {
        self.refusal_ratio() >= WARNING_RATIO
    }

    /// True if the use is within 1 % of the point from which writes can be refused, or beyond it.
    pub fn is_full(&self) -> bool {
        !self.evicts && self.fullest().is_some_and(|limit| limit.is_reached())
    }

    /// The highest ratio of a limit that refuses writes, or 0 if there is no such limit.
    fn refusal_ratio(&self) -> f64 {
        self.fullest().filter(|_| !self.evicts).map_or(0.0, |limit| limit.ratio())
    }
}

impl Client {
    /// Reads the use and the limits of the cluster, its tenants, its namespaces and its topics. It
    /// visits every queue, and needs a leader in every shard.
    ///
    /// The operation fails with [`Code::LevelTooLow`](crate::Code::LevelTooLow) or
    /// [`Code::UnknownKind`](crate::Code::UnknownKind) below feature level 24.
    pub fn usage(&self) -> Operation<Usage> {
        let handle = Arc::clone(&self.handle);
        Operation::new(async move { Ok(read_shards(&handle).await?.finish()) })
    }
}

/// One page of a shard's report.
struct Page {
    cursor: u64,
    rows: Vec<u8>,
}

/// Reads and sums the reports of all shards, including those that a split adds meanwhile.
async fn read_shards(handle: &Arc<Handle>) -> Result<Sums, Error> {
    let mut sums = Sums::default();
    let mut start = 0;
    while start < handle.shards() {
        let end = handle.shards().min(start + USAGE_SHARDS_AT_ONCE_MAX);
        let first_pages = Vec::from_iter((start..end).map(|shard| ask(handle, shard, 0)));

        for (shard, first_page) in (start..).zip(first_pages) {
            let report = read_report(handle, shard, first_page.await?).await?;
            sums.add_shard(shard, &decode(&report)?);
        }
        start = end;
    }
    Ok(sums)
}

/// Returns the encoded rows of all pages of a shard's report.
async fn read_report(handle: &Arc<Handle>, shard: u32, first: Page) -> Result<Vec<u8>, Error> {
    let Page { mut cursor, mut rows } = first;
    while cursor > 0 {
        let page = ask(handle, shard, cursor).await?;

        // A new leader starts the report again.
        let has_restarted = decode(&page.rows)?.iter().any(|row| row.scope == scope::SHARD);
        if has_restarted {
            rows.clear();
        }

        rows.extend(page.rows);
        cursor = page.cursor;
    }
    Ok(rows)
}

fn ask(handle: &Arc<Handle>, shard: u32, cursor: u64) -> Pending<Page> {
    let op = Op::new(UsageList { cursor }).without_level_retries();
    handle.call_shard(op, shard, Duration::ZERO, |_, answer| {
        let OwnedReply::Rows { cursor, rows } = answer?.reply else {
            unreachable!("the core has checked the answer's kind")
        };
        Ok(Page { cursor, rows: rows.to_vec() })
    })
}

fn decode(rows: &[u8]) -> Result<Vec<UsageRow<'_>>, Error> {
    UsageRow::each(rows).collect::<Result<_, _>>().map_err(|_| Error::OutcomeUnknown {
        subject: "list usage".into(),
        why: "the node's reply is malformed".into(),
    })
}
