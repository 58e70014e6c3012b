//! The policies of the cache's namespaces.

use super::route::{Document, Json, Plain, RequestContext, Route};
use super::values::{Decimal, Name, Prefix, Span, choice, millis};
use crate::gateway::Problem;
use crate::security::Access;
use client::namespaces::{self, EvictionPolicy};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;
use wire::auth::rules::CACHE_VISIBLE;
use wire::auth::{Need, Scope};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new(
            "GET /v1/cache/-/namespaces",
            "list_namespaces",
            Access::Engine,
            "Lists the cache namespaces that have a policy. A key's namespace is the part before \
             its first /.",
            list,
        ),
        Route::new(
            "GET /v1/cache/-/namespaces/{namespace}",
            "show_namespace",
            Access::Engine,
            "Returns the policy of a cache namespace, or the default policy if it has none.",
            show,
        ),
        Route::new(
            "DELETE /v1/cache/-/namespaces/{namespace}",
            "reset_namespace",
            Access::Engine,
            "Removes the policy of a cache namespace, and keeps its entries. A policy with a \
             budget cannot be removed: replace it with one that has no budget and never evicts. \
             After a failure some shards may still have the policy: send the request again.",
            reset,
        ),
        Route::new(
            "PUT /v1/cache/-/namespaces/{namespace}",
            "configure_namespace",
            Access::Engine,
            "Changes the policy of a cache namespace. Omitted members keep their values. After a \
             failure some shards may have the new policy: send it again.",
            configure,
        ),
    ]
}

choice!(Sharing = namespaces::Sharing { WriteThrough, WriteBack, Uncopied });

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Eviction {
    S3Fifo,
    Lru,
    Auto,
    Never,
}

impl From<Eviction> for EvictionPolicy {
    fn from(eviction: Eviction) -> EvictionPolicy {
        match eviction {
            Eviction::S3Fifo => EvictionPolicy::S3Fifo,
            Eviction::Lru => EvictionPolicy::Lru,
            Eviction::Auto => EvictionPolicy::Auto,
            Eviction::Never => EvictionPolicy::Never,
        }
    }
}

impl Eviction {
    fn of(policy: EvictionPolicy) -> Option<Eviction> {
        let all = [Eviction::S3Fifo, Eviction::Lru, Eviction::Auto, Eviction::Never];
        all.into_iter().find(|it| EvictionPolicy::from(*it) == policy)
    }
}

/// The policy of a cache namespace.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "budget_bytes": "65536", "eviction": "never" }))]
struct NamespacePolicy {
    /// The near cache mode: `write-through` caches reads, `write-back` also buffers writes in the
    /// client, and `uncopied` disables near caching.
    sharing: Option<Sharing>,
    /// The TTL of a key that is written without one. 0 means no expiry.
    ttl: Option<Span>,
    /// The maximum random time added to the default TTL.
    jitter: Option<Span>,
    /// The namespace's memory budget per shard, in bytes. With 0, its keys share the common budget.
    /// A budget can be changed, but not removed.
    budget_bytes: Option<Decimal>,
    /// The eviction policy for a full budget. `auto` uses whichever of `s3fifo` and `lru` has more
    /// hits. With `never`, writes that would grow the namespace are refused. All but `s3fifo` need
    /// a budget.
    eviction: Option<Eviction>,
}

impl Document for NamespacePolicy {}

impl NamespacePolicy {
    fn of(policy: namespaces::Policy, eviction: EvictionPolicy) -> NamespacePolicy {
        let span = |ms: u32| Some(Span(Duration::from_millis(ms.into())));
        NamespacePolicy {
            sharing: Some(policy.sharing.into()),
            ttl: span(policy.ttl_ms),
            jitter: span(policy.jitter_ms),
            budget_bytes: Some(Decimal(policy.bytes_max)),
            eviction: Eviction::of(eviction),
        }
    }

    /// Returns the policy `before`, overridden by the fields that are set, except `eviction`.
    fn apply(self, before: namespaces::Policy) -> namespaces::Policy {
        // Clamp an overlong duration to `u32::MAX`. That is outside the range that a policy allows,
        // so it is still refused.
        let ms = |span: Span| u32::try_from(millis(span.0)).unwrap_or(u32::MAX);

        namespaces::Policy {
            bytes_max: self.budget_bytes.map_or(before.bytes_max, |it| it.0),
            ttl_ms: self.ttl.map_or(before.ttl_ms, ms),
            jitter_ms: self.jitter.map_or(before.jitter_ms, ms),
            sharing: self.sharing.map_or(before.sharing, Into::into),
            ..before
        }
    }
}

/// A cache namespace, with its usage summed over all shards.
#[derive(Serialize, JsonSchema)]
struct Namespace {
    namespace: Prefix,
    policy: NamespacePolicy,
    /// The bytes that count against the namespace's budgets.
    bytes: u64,
    /// The number of shards with a different policy. If this number is not 0, set the policy again.
    shards_apart: u32,
}

/// The cache namespaces that have a policy.
#[derive(Serialize, JsonSchema)]
struct Namespaces {
    namespaces: Vec<Namespace>,
}

impl Document for Namespaces {}

async fn list(ctx: RequestContext, _: Plain, (): ()) -> Result<Namespaces, Problem> {
    let all = ctx.gateway.client().await?.cache().namespaces().list_with_eviction().await?;
    let listed = all.into_iter().map(|(namespace, eviction)| Namespace {
        namespace: Prefix::of(&namespace.name),
        policy: NamespacePolicy::of(namespace.policy, eviction),
        bytes: namespace.bytes,
        shards_apart: namespace.shards_apart,
    });
    Ok(Namespaces { namespaces: listed.collect() })
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The namespace, without a /.
    #[schemars(example = &"counters")]
    namespace: Name,
}

/// Checks that the caller may see a namespace. Otherwise it would appear to have the default
/// policy.
fn require_visible(ctx: &RequestContext, namespace: &Name) -> Result<(), Problem> {
    let names = [&namespace.0[..], b"/"].concat();
    let need = Need { verbs: CACHE_VISIBLE, scope: Scope::Listing(&names) };
    Ok(ctx.gateway.guard().require(ctx.gateway.principal(), need)?)
}

async fn show(
    ctx: RequestContext,
    Which { namespace }: Which,
    (): (),
) -> Result<NamespacePolicy, Problem> {
    require_visible(&ctx, &namespace)?;

    let namespaces = ctx.gateway.client().await?.cache().namespaces();
    let (policy, eviction) = namespaces.get(&namespace.0).await?;
    Ok(NamespacePolicy::of(policy, eviction))
}

async fn reset(ctx: RequestContext, Which { namespace }: Which, (): ()) -> Result<(), Problem> {
    let namespaces = ctx.gateway.client().await?.cache().namespaces();
    Ok(namespaces.set(&namespace.0, namespaces::Policy::DEFAULT).await?)
}

async fn configure(
    ctx: RequestContext,
    Which { namespace }: Which,
    Json(change): Json<NamespacePolicy>,
) -> Result<NamespacePolicy, Problem> {
    require_visible(&ctx, &namespace)?;

    let namespaces = ctx.gateway.client().await?.cache().namespaces();
    let eviction = change.eviction.map(Into::into);
    let apply = move |before| change.apply(before);
    let (policy, eviction) = namespaces.update(&namespace.0, eviction, apply).await?;
    Ok(NamespacePolicy::of(policy, eviction))
}
