//! The `tercet queue` commands that create, delete and list subscriptions.

use super::format::{self, HEAD, about};
use super::{Scope, note_if_missing, topic as existing};
use crate::args::subscription::Subscriptions;
use crate::output::{Failure, Output, name as json_name};
use client::topic::{SubscriptionOptions, SubscriptionStats};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;
use wire::text::Readable;

pub fn run(client: &Scope<'_>, command: Subscriptions, output: &Output) -> Result<(), Failure> {
    match command {
        Subscriptions::Subscribe {
            topic,
            name,
            filter,
            no_filter,
            from_retained,
            drop_oldest,
            policy,
        } => {
            let mut options = SubscriptionOptions::new().policy(move |it| *it = policy.of(*it));
            options = drop_oldest.into_iter().fold(options, SubscriptionOptions::drop_oldest);
            if no_filter || !filter.is_empty() {
                options = options.filter(filter);
            }
            if from_retained {
                options = options.from_retained();
            }
            let subscription = client.topic(topic.as_bytes()).subscribe(&name, options).wait()?;
            let stats = subscription.subscription_stats().wait()?;
            let text =
                format!("{} is subscribed to {}", label(&stats), topic.as_bytes().readable());
            output.result(&row(&stats).0, &text)
        }
        Subscriptions::Unsubscribe { topic, name } => {
            existing(client, &topic).subscription(&name).delete().wait()?;
            let document = about(&topic, json!({ "subscription": name, "deleted": true }));
            output.result(&document, &format!("{name} is deleted"))
        }
        Subscriptions::List { topic } => {
            note_if_missing(client, &topic, output)?;
            let all = existing(client, &topic).subscriptions().wait()?;
            output.note(&format!("{HEAD}SUBSCRIPTION"))?;
            output.rows(all.iter().map(row))
        }
    }
}

fn row(it: &SubscriptionStats) -> (Value, String) {
    let (mut document, text) = format::standing(&it.stats.total, &label(it));
    let settings = json!({
        "queue": json_name(&it.stats.name),
        "subscription": json_name(&it.name),
        "filter": it.filter.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "drop_oldest": it.drops_oldest,
        "temporary": it.is_temporary,
        "loading": it.is_loading,
        "dropped": it.dropped,
        "refused": it.refused,
        "policy": format::policy(&it.stats.total.policy),
    });
    settings
        .as_object()
        .into_iter()
        .flatten()
        .for_each(|(key, value)| document[key] = value.clone());
    (document, text)
}

/// The subscription's name, with whatever distinguishes it from one with the default settings.
fn label(it: &SubscriptionStats) -> String {
    let mut notes: Vec<_> = it.filter.iter().map(ToString::to_string).collect();
    notes.extend(it.is_temporary.then(|| "ends with its session".into()));
    notes.extend(it.is_loading.then(|| "loading retained messages".into()));
    notes.extend(it.drops_oldest.then(|| format!("drops the oldest, {} so far", it.dropped)));
    notes.extend((it.refused > 0).then(|| format!("was full for {} push(es)", it.refused)));
    match notes.is_empty() {
        true => it.name.readable(),
        false => format!("{} ({})", it.name.readable(), notes.join(", ")),
    }
}
