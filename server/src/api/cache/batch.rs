//! Several cache writes that are applied atomically.

use super::Signed;
use crate::api::conditions::Guard;
use crate::api::route::{Json, RequestContext, Route};
use crate::api::sessions::Key;
use crate::api::values::{Decimal, Encoding, Name, Span};
use crate::gateway::Problem;
use crate::security::Access;
use client::{Batch, Cache, Detail};
use engine::limits::BATCH_WRITES_MAX;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use wire::Code;
use wire::limits::VALUE_BYTES_MAX;

pub fn route() -> Route {
    Route::new(
        "POST /v1/cache/-/batch",
        "batch",
        Access::Engine,
        "Applies up to 64 writes atomically. All keys must have the same {tag}, each key may \
         appear once, and the values may total 1 MiB. If one write is refused, none is applied, \
         and the problem's write member is its index.",
        batch,
    )
}

#[derive(Deserialize, JsonSchema)]
struct Conditions {
    /// The percent-encoded name of a lock with the same {tag} as the keys. The batch fails unless
    /// that lock is held exclusively with the fencing token in `Tercet-Fence`. A batch with this
    /// header must contain a put or a delete.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// The fencing token of the lock in `Tercet-Lock`.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
    /// For 22 minutes, a retry with the same key writes nothing and returns the same response.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// The writes of a batch.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "writes": [
    { "op": "put", "key": "state/{7}", "value": "paid" },
    { "op": "increment", "key": "total/{7}", "by": "25" },
] }))]
struct Writes {
    #[schemars(length(min = 1, max = BATCH_WRITES_MAX))]
    writes: Vec<Write>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Op {
    Put,
    Delete,
    Increment,
    Touch,
    Check,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Write {
    /// The operation. A delete or a touch fails if its key is missing. A check only tests its
    /// condition.
    op: Op,
    key: Name,
    /// For a put: the value.
    value: Option<String>,
    /// For a put: the encoding of the value, `utf-8` by default.
    encoding: Option<Encoding>,
    /// For a put, an increment or a touch: the TTL, with the same meaning as outside a batch.
    ttl: Option<Span>,
    /// For an increment: the amount to add, 1 by default.
    by: Option<Signed>,
    /// For a put, a delete or a check: the version that the entry must have.
    if_version: Option<Decimal>,
    /// For a put or a check: true if the key must not exist.
    if_absent: Option<bool>,
}

impl Write {
    /// Fails if the write has a JSON field that its operation would ignore, or lacks a required
    /// field.
    fn validate(&self) -> Result<(), String> {
        use Op::{Check, Delete, Increment, Put, Touch};

        let if_absent = self.if_absent == Some(true);
        // Each optional field: its name, whether it is set, and the operations that use it.
        let members: [(&str, bool, &[Op]); 6] = [
            ("value", self.value.is_some(), &[Put]),
            ("encoding", self.encoding.is_some(), &[Put]),
            ("ttl", self.ttl.is_some(), &[Put, Increment, Touch]),
            ("by", self.by.is_some(), &[Increment]),
            ("if_version", self.if_version.is_some(), &[Put, Delete, Check]),
            ("if_absent", if_absent, &[Put, Check]),
        ];
        let ignored = members.iter().find(|(_, is_set, ops)| *is_set && !ops.contains(&self.op));
        if let Some((name, ..)) = ignored {
            return Err(format!("{name} does not apply to this op. Remove it"));
        }

        match (self.op, self.if_version, if_absent) {
            (Put, ..) if self.value.is_none() => Err("a put needs a value".into()),
            (_, Some(_), true) => Err("if_version and if_absent cannot both be true".into()),
            (Check, None, false) => Err("a check needs if_version or if_absent".into()),
            _ => Ok(()),
        }
    }

    /// Adds this write to `batch`. `guard` is the request's lock condition (`Tercet-Lock` and
    /// `Tercet-Fence`), if any. The batch's first put or delete takes it out of `guard`. That is
    /// enough, because a lock condition on one write covers the whole batch.
    fn add(&self, batch: Batch, cache: &Cache, value: Vec<u8>, guard: &mut Option<Guard>) -> Batch {
        let key = &self.key.0;
        let ttl = self.ttl.map(|ttl| ttl.0);
        let version = self.if_version.map(|version| version.0);

        match self.op {
            Op::Put => {
                let mut put = cache.put(key, value);
                if let Some(ttl) = ttl {
                    put = put.ttl(ttl);
                }
                if let Some(version) = version {
                    put = put.if_version(version);
                }
                if self.if_absent == Some(true) {
                    put = put.if_absent();
                }
                if let Some(Guard { lock, fence }) = guard.take() {
                    put = put.under_fence(lock, fence);
                }
                batch.put(put)
            }
            Op::Delete => {
                let mut delete = cache.delete(key);
                if let Some(version) = version {
                    delete = delete.if_version(version);
                }
                if let Some(Guard { lock, fence }) = guard.take() {
                    delete = delete.under_fence(lock, fence);
                }
                batch.delete(delete)
            }
            Op::Increment => batch.increment(key, self.by.as_ref().map_or(1, |by| by.0), ttl),
            Op::Touch => batch.touch(key, ttl),
            // A check without a version requires the key to be absent, as `if_absent` asks.
            Op::Check => batch.check(key, version),
        }
    }
}

/// Validates the writes, and takes the decoded value out of each. Returns one value per write,
/// which is empty unless the write is a put.
fn take_values(writes: &mut [Write]) -> Result<Vec<Vec<u8>>, Problem> {
    if !(1..=BATCH_WRITES_MAX).contains(&writes.len()) {
        let why = format!("writes must have 1 to {BATCH_WRITES_MAX} items; got {}", writes.len());
        return Err(Problem::malformed(why));
    }

    let mut keys = BTreeSet::new();
    let mut values = Vec::new();
    for (index, write) in writes.iter_mut().enumerate() {
        let invalid = |why: String| {
            Problem::invalid(format!("writes[{index}]: {why}")).and("write", index.into())
        };
        write.validate().map_err(invalid)?;

        let is_new = keys.insert(write.key.clone());
        if !is_new {
            return Err(invalid(format!("the key \"{}\" appears twice. Write it once", write.key)));
        }

        let value = Encoding::read(write.encoding, write.value.take().unwrap_or_default());
        values.push(value.map_err(|why| invalid(why.to_string()))?);
    }

    if values.iter().map(Vec::len).sum::<usize>() > VALUE_BYTES_MAX {
        let why = format!("the values exceed {VALUE_BYTES_MAX} bytes in total. Write smaller ones");
        return Err(Problem::of(Code::TooLarge, why));
    }
    Ok(values)
}

/// Applies a batch of cache writes atomically. With `Tercet-Lock`, that lock must be held.
async fn batch(
    ctx: RequestContext,
    it: Conditions,
    Json(body): Json<Writes>,
) -> Result<(), Problem> {
    let mut writes = body.writes;
    let mut guard = Guard::parse(it.lock.as_deref(), it.fence)?;
    let values = take_values(&mut writes)?;

    // The lock condition is attached to one write, and then covers the whole batch.
    let can_carry_guard = |write: &Write| matches!(write.op, Op::Put | Op::Delete);
    if guard.is_some() && !writes.iter().any(can_carry_guard) {
        return Err(Problem::invalid(
            "Tercet-Lock can guard only a batch with a put or a delete. Add one",
        ));
    }

    let client = ctx.gateway.client().await?;
    let mut batch = match ctx.fingerprint {
        // The request has an `Idempotency-Key`, so a retry must not apply the batch again.
        Some(fingerprint) => ctx.gateway.delegate().await?.batch_once(fingerprint),
        None => client.batch(),
    };
    for (write, value) in writes.iter().zip(values) {
        batch = write.add(batch, &client.cache(), value, &mut guard);
    }

    batch.await.map_err(|error| refusal(error, &writes))
}

fn refusal(error: client::Error, writes: &[Write]) -> Problem {
    let Some(&Detail::InBatch { place, version }) = error.detail() else { return error.into() };

    let is_conditional = |write: &Write| write.op != Op::Delete && write.if_version.is_some();
    let is_precondition = writes.get(usize::from(place)).is_some_and(is_conditional);
    let problem = match error.code() {
        // The write has `if_version`, but its entry is missing. Answer 412 instead of 404, as a
        // single put does.
        Some(code @ Code::KeyUnknown) if is_precondition => {
            Problem::new(hyper::StatusCode::PRECONDITION_FAILED, code, error.to_string())
        }
        _ => error.into(),
    };

    let problem = problem.and("write", place.into());
    if version > 0 { problem.and("version", version.to_string().into()) } else { problem }
}
