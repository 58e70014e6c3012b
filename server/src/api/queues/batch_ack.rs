//! Acknowledging many deliveries in one request.

use super::Receipt;
use crate::api::route::{Json, RequestContext, Route};
use crate::api::values::Name;
use crate::gateway::Problem;
use crate::security::Access;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use wire::limits::RECEIVE_MESSAGES_MAX;

pub fn route() -> Route {
    Route::new(
        "POST /v1/queues/{topic}/ack-batch",
        "ack_batch",
        Access::Engine,
        "Acknowledges up to 256 deliveries. Each succeeds or fails independently. If any fails, \
         the problem's failed member lists those receipts, and all others were acknowledged.",
        ack_batch,
    )
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
}

/// The deliveries to acknowledge.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "receipts": ["5f0c1e7a9b3d4c2e8a6f7b1d0e9c3a45.3:78.1"] }))]
struct Receipts {
    /// The receipts that pop requests returned.
    #[schemars(length(min = 1, max = RECEIVE_MESSAGES_MAX))]
    receipts: Vec<Receipt>,
}

/// Acknowledges several deliveries, each independently. If any fails, the response is one of the
/// errors, and its `failed` member lists every receipt that failed.
async fn ack_batch(
    ctx: RequestContext,
    it: Which,
    Json(body): Json<Receipts>,
) -> Result<(), Problem> {
    let count = body.receipts.len();
    if !(1..=RECEIVE_MESSAGES_MAX as usize).contains(&count) {
        return Err(Problem::malformed(format!(
            "receipts must have 1 to {RECEIVE_MESSAGES_MAX} items; got {count}"
        )));
    }

    let client = ctx.gateway.client().await?;
    let send = |receipt: &Receipt| {
        let id_in_partition = receipt.id.0.id;
        client.queue(receipt.partition_name(&it.topic)).ack(id_in_partition, receipt.delivery)
    };
    // All calls are sent before the first is awaited, so that they share log writes.
    let calls: Vec<_> = body.receipts.iter().map(send).collect();

    let mut failures = Vec::new();
    for (receipt, call) in body.receipts.iter().zip(calls) {
        if let Err(error) = call.await {
            failures.push((receipt, error));
        }
    }

    // Prefer an error with an unknown outcome, because that ack may have been applied.
    let worst = failures.iter().max_by_key(|(_, error)| error.is_outcome_unknown());
    let Some((_, worst)) = worst else { return Ok(()) };

    let mut problem = Problem::from(worst.clone());
    let is_partly_acked = failures.len() < count;
    if is_partly_acked {
        problem = problem.partly_applied();
    }

    let failed = failures.into_iter().map(|(receipt, error)| failed_ack(&ctx, receipt, error));
    Err(problem.and("failed", failed.collect::<Value>()))
}

/// Describes one failed ack, for the `failed` member of a problem document.
fn failed_ack(ctx: &RequestContext, receipt: &Receipt, error: client::Error) -> Value {
    // A lost session may be the gateway's own, which must not be reported as the caller's.
    // `Route::serve` corrects that only in the problem itself, not in its members.
    let code = ctx.gateway.attribute_session_loss(error.into()).code;
    json!({ "receipt": receipt, "title": code.slug() })
}
