//! The `tercet queue` commands that create, delete and list subscriptions.

use super::format::{self, HEAD, with_queue_name};
use super::{Scope, note_if_missing, topic_handle};
use crate::args::subscription::Subscriptions;
use crate::output::{Failure, Output, name as json_name};
use client::topic::{Halt, Policy, QueueState, SubscriptionOptions, SubscriptionStats, Topic};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use wire::text::Readable;

pub fn run(scope: &Scope<'_>, command: Subscriptions, output: &Output) -> Result<(), Failure> {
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
            let mut options =
                SubscriptionOptions::new().policy(move |it| *it = policy.applied_to(*it));
            if let Some(drop_oldest) = drop_oldest {
                options = options.drop_oldest(drop_oldest);
            }
            // `--no-filter` sets the empty filter. Without either option, no filter is set.
            if no_filter || !filter.is_empty() {
                options = options.filter(filter);
            }
            if from_retained {
                options = options.from_retained();
            }
            if inherit {
                options = options.inherit();
            }

            let handle = scope.topic(topic.as_bytes());
            let subscription = handle.subscribe(&name, options).wait()?;
            let stats = subscription.subscription_stats().wait()?;
            print_subscribed(&handle, &topic, &stats, output)
        }
        Subscriptions::Unsubscribe { topic, name } => {
            topic_handle(scope, &topic).subscription(&name).delete().wait()?;
            let document =
                with_queue_name(&topic, json!({ "subscription": name, "deleted": true }));
            output.result(&document, &format!("{name} is deleted"))
        }
        Subscriptions::List { topic } => {
            note_if_missing(scope, &topic, output)?;
            let all = topic_handle(scope, &topic).subscriptions().wait()?;
            output.note(&format!("{HEAD}SUBSCRIPTION"))?;
            output.rows(all.iter().map(row))
        }
    }
}

/// Prints a subscription of `topic`, with a note on the settings that it does not share with the
/// topic.
fn print_subscribed(
    topic: &Topic,
    topic_name: &OsStr,
    stats: &SubscriptionStats,
    output: &Output,
) -> Result<(), Failure> {
    // Ignore an error, because the caller may have rights on its subscription but not on the topic.
    let topic_policy = topic.policy().wait().ok().flatten();
    let differences = match topic_policy {
        Some(topic_policy) => differences(&topic_policy, &stats.stats.total.policy),
        None => Vec::new(),
    };
    let (setting_names, descriptions): (Vec<_>, Vec<_>) = differences.into_iter().unzip();

    let (mut document, _) = row(stats);
    document["not_inherited"] = json!(setting_names);
    let text = format!("{} is subscribed to {}", label(stats), topic_name.as_bytes().readable());
    output.result(&document, &text)?;

    if descriptions.is_empty() {
        return Ok(());
    }
    output.note(&format!(
        "these settings are not the topic's. See --inherit:\n  {}",
        descriptions.join("\n  ")
    ))
}

/// The settings that the topic has changed from their defaults and a subscription does not share,
/// each with a line of text.
fn differences(topic: &Policy, subscription: &Policy) -> Vec<(String, String)> {
    let subscription = Policy { paused: topic.paused, ..*subscription };
    let [defaults, topic, own] = [&Policy::DEFAULT, topic, &subscription].map(format::policy);

    let settings = topic.as_object().into_iter().flatten();
    let differing = settings.filter(|(key, value)| defaults[key] != **value && own[key] != **value);
    let describe = |(key, value): (&String, &Value)| {
        let line = format!("{} is {}, and {value} in the topic", format::term(key), own[key]);
        (key.clone(), line)
    };
    differing.map(describe).collect()
}

pub fn row(subscription: &SubscriptionStats) -> (Value, String) {
    let total = subscription.stats.total;
    let label = label(subscription);
    let (mut document, _) = format::depth_row(&total, &label);

    // A subscription that loads is reported as paused, and its label says why.
    let only_loads = subscription.is_loading && !total.policy.paused;
    let halt = if only_loads { Halt::No } else { total.halt };
    let (_, text) = format::depth_row(&QueueState { halt, ..total }, &label);

    let settings = json!({
        "queue": json_name(&subscription.stats.name),
        "subscription": json_name(&subscription.name),
        "filter": subscription.filter.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "drop_oldest": subscription.drops_oldest,
        "temporary": subscription.is_temporary,
        "loading": subscription.is_loading,
        "dropped": subscription.dropped,
        "refused": subscription.refused,
        "policy": format::policy(&subscription.stats.total.policy),
    });
    for (key, value) in settings.as_object().into_iter().flatten() {
        document[key] = value.clone();
    }
    (document, text)
}

/// The subscription's name, with whatever distinguishes it from one with the default settings.
fn label(subscription: &SubscriptionStats) -> String {
    let mut notes: Vec<_> = subscription.filter.iter().map(ToString::to_string).collect();
    if subscription.is_temporary {
        notes.push("ends with its session".into());
    }
    if subscription.is_loading {
        notes.push("loading retained messages".into());
    }
    if subscription.drops_oldest {
        notes.push(format!("drops the oldest, {} so far", subscription.dropped));
    }
    if subscription.refused > 0 {
        notes.push(format!("was full for {} push(es)", subscription.refused));
    }

    match notes.is_empty() {
        true => subscription.name.readable(),
        false => format!("{} ({})", subscription.name.readable(), notes.join(", ")),
    }
}
