//! The `tercet queue` commands that create, delete and list subscriptions.

use super::format::{self, HEAD, about};
use super::{Scope, note_if_missing, topic as existing};
use crate::args::subscription::Subscriptions;
use crate::output::{Failure, Output, name as json_name};
use client::topic::{Policy, SubscriptionOptions, SubscriptionStats};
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
            inherit,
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
            if inherit {
                options = options.inherit();
            }
            let whole = client.topic(topic.as_bytes());
            let subscription = whole.subscribe(&name, options).wait()?;
            let stats = subscription.subscription_stats().wait()?;
            let text =
                format!("{} is subscribed to {}", label(&stats), topic.as_bytes().readable());

            // A service may have rights on its own subscription alone.
            let of_topic = whole.policy().wait().ok().flatten();
            let differences = of_topic.map(|it| differences(&it, &stats.stats.total.policy));
            let (keys, lines): (Vec<_>, Vec<_>) = differences.into_iter().flatten().unzip();
            let mut document = row(&stats).0;
            document["not_inherited"] = json!(keys);
            output.result(&document, &text)?;
            if lines.is_empty() {
                return Ok(());
            }
            output.note(&format!(
                "these settings are not the topic's. See --inherit:\n  {}",
                lines.join("\n  ")
            ))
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

/// The settings that the topic has changed from their defaults and a subscription does not share,
/// each with a line of text.
fn differences(topic: &Policy, subscription: &Policy) -> Vec<(String, String)> {
    let subscription = Policy { paused: topic.paused, ..*subscription };
    let [defaults, topic, own] = [&Policy::DEFAULT, topic, &subscription].map(format::policy);
    let settings = topic.as_object().into_iter().flatten();
    let differing = settings.filter(|(key, value)| defaults[key] != **value && own[key] != **value);
    differing
        .map(|(key, value)| {
            (
                key.clone(),
                format!("{} is {}, and {value} in the topic", format::term(key), own[key]),
            )
        })
        .collect()
}

pub fn row(it: &SubscriptionStats) -> (Value, String) {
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
