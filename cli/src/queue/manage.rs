//! The `tercet queue` commands that change topics: policies, quotas, bulk operations on messages,
//! and schedules.

use super::coverage::{Covered, listed};
use super::format::{self, fields, with_queue_name};
use super::{Scope, hint_if_missing, note_if_missing, payload_of, topic_handle};
use crate::args::topic::{self as args, Change, Filter, Manage};
use crate::output::{Failure, Output, exit, name};
use client::Operation;
use client::topic::{Halt, Quota, Schedule, Selection, SubQueue, Topic};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use wire::queues::subscription::DEFAULT;
use wire::text::Readable;

/// Runs a command that creates, changes or deletes a topic, or shows or sets a namespace's quota.
pub fn manage(scope: &Scope<'_>, command: Manage, output: &Output) -> Result<(), Failure> {
    match command {
        Manage::Create { name, policy: change } => {
            // The options change the namespace's default policy, which is part of its quota.
            let quota = scope.topics().quota(wire::name::namespace(name.as_bytes())).wait()?;
            let topic = topic_handle(scope, &name);
            let requested = change.applied_to(quota.policy);
            topic.create(requested).wait()?;

            let policy = topic.policy().wait()?.unwrap_or(requested);
            let shown_name = name.as_bytes().readable();
            let text = format!("{shown_name} is a topic of {} partition(s)", policy.partitions);
            output.result(&with_queue_name(&name, format::policy(&policy)), &text)
        }
        Manage::Configure { name, policy: change } => {
            let topic = topic_handle(scope, &name);
            let policy = topic.configure(move |it| *it = change.applied_to(*it)).wait()?;

            let document = format::policy(&policy);
            let text = format!("{}:\n{}", name.as_bytes().readable(), fields(&document));
            output.result(&with_queue_name(&name, document), &text)
        }
        Manage::Pause { name } => set_delivery(scope, &name, Delivery::Paused, output),
        Manage::Resume { name } => set_delivery(scope, &name, Delivery::Resumed, output),
        Manage::Delete { name } => delete(scope, &name, output),
        Manage::Quota { namespace, messages, bytes, auto_create, reset, policy: change } => {
            let topics = scope.topics();
            let namespace = namespace.as_bytes();
            let before = if reset { Quota::NONE } else { topics.quota(namespace).wait()? };
            let quota = Quota {
                messages_max: messages.unwrap_or(before.messages_max),
                bytes_max: bytes.unwrap_or(before.bytes_max),
                creates: auto_create.unwrap_or(before.creates),
                policy: change.applied_to(before.policy),
            };

            // Without options, the command only prints the quota. With any, write even values that
            // appear unchanged, because an earlier attempt may have reached only some shards.
            let sets_limit = messages.is_some() || bytes.is_some();
            let sets_default = auto_create.is_some() || change != Default::default();
            if reset || sets_limit || sets_default {
                topics.set_quota(namespace, quota).wait()?;
            }

            let quota = topics.quota(namespace).wait()?;
            print_quota(namespace, &quota, output)
        }
    }
}

fn print_quota(namespace: &[u8], quota: &Quota, output: &Output) -> Result<(), Failure> {
    let limit = |max: u64| (max < u64::MAX).then_some(max);
    let mut document = json!({
        "messages": limit(quota.messages_max),
        "bytes": limit(quota.bytes_max),
        "creates": quota.creates,
    });

    let policy = format::policy(&quota.policy);
    let text = format!(
        "{}\n\ndefault policy of new topics:\n{}",
        fields(&document).replace("null", "no limit"),
        fields(&policy)
    );

    // These are added last, because the text lists every field of `document`.
    document["namespace"] = name(namespace);
    document["policy"] = policy;
    output.result(&document, &text)
}

/// The state into which `pause` or `resume` puts the delivery of messages.
#[derive(PartialEq)]
enum Delivery {
    Paused,
    Resumed,
}

/// Pauses or resumes each subscription that the command covers.
fn set_delivery(
    scope: &Scope<'_>,
    name: &OsStr,
    delivery: Delivery,
    output: &Output,
) -> Result<(), Failure> {
    let paused = delivery == Delivery::Paused;
    let covered = Covered::of(scope, name)?;
    let mut policies = Vec::new();
    for topic in covered.handles() {
        policies.push(topic.configure(move |it| it.paused = paused).wait()?);
    }

    // There is always at least one handle. The document has room for only the first one's policy.
    let document = covered.add_to(with_queue_name(name, format::policy(&policies[0])));

    // A topic keeps its own policy after its default subscription is deleted. Changing that policy
    // succeeds, but does not pause or resume any of the remaining subscriptions.
    let state = if covered.misses_every_subscription() {
        "delivering as before"
    } else if paused {
        "paused"
    } else {
        "resumed"
    };
    let coverage = covered.text().map(|it| format!(": {it}")).unwrap_or_default();
    output.result(&document, &format!("{} is {state}{coverage}", name.as_bytes().readable()))
}

/// Deletes a topic, or only the subscription that `--subscription` names, and reports what it
/// contained.
fn delete(scope: &Scope<'_>, name: &OsStr, output: &Output) -> Result<(), Failure> {
    // Gather the facts for the report first. A missing topic changes only the report.
    let missing_hint = hint_if_missing(scope, name)?;
    let topic = topic_handle(scope, name);
    let (counts, subscriptions) = match scope.subscription {
        Some(_) => (topic.stats().wait()?.total, Vec::new()),
        None => (topic.summary().wait()?.total, topic.subscription_names().wait()?),
    };
    topic.delete().wait()?;

    let messages = counts.ready + counts.in_flight + counts.delayed;
    let document = json!({
        "deleted": true,
        "existed": missing_hint.is_none(),
        "messages": messages,
        "dead": counts.dead,
        "kept": counts.kept,
        "subscriptions": subscriptions.iter().map(|it| crate::output::name(it)).collect::<Value>(),
    });

    let document = with_queue_name(name, document);
    if let Some(hint) = missing_hint {
        return output.result(&document, &hint);
    }

    let prefix =
        scope.subscription.map(|it| format!("the subscription {it} of ")).unwrap_or_default();
    output.result(&document, &format!("{prefix}{} is deleted", name.as_bytes().readable()))?;

    let mut removed = format!(
        "it had {messages} message(s), {} dead letter(s) and {} retained",
        counts.dead, counts.kept
    );
    let had_named_subscriptions = subscriptions.iter().any(|it| it != DEFAULT);
    if had_named_subscriptions {
        removed += &format!(", in {}", listed(&subscriptions));
    }
    output.note(&removed)
}

/// Applies `change` to the selected messages of each covered subscription, and returns their
/// number.
fn change_each(
    scope: &Scope<'_>,
    covered: &Covered,
    filter: &Filter,
    sub_queue: SubQueue,
    change: impl Fn(&Topic, Selection) -> Operation<u64>,
) -> Result<u64, Failure> {
    let mut count = 0;
    for topic in covered.handles() {
        let mut filter = filter.clone();
        // Each subscription's copy of a message has an id of its own.
        if let Some(id) = filter.id.filter(|_| scope.covers_all) {
            let Some(found) = topic.find(id, sub_queue).wait()? else { continue };
            filter.id = Some(found);
        }
        count += change(topic, filter.selection_in(sub_queue)).wait()?;
    }
    Ok(count)
}

/// Runs a command that changes the selected messages, and prints their number.
pub fn change(scope: &Scope<'_>, command: Change, output: &Output) -> Result<(), Failure> {
    let name = command.queue_name();
    check_change(scope, &command, output)?;
    let covered = Covered::of(scope, name)?;
    covered.note(output)?;

    let (what, count) = match &command {
        Change::Redrive { filter, rate, .. } => {
            let redrive = |topic: &Topic, which| topic.redrive(which, *rate);
            ("redriven", change_each(scope, &covered, filter, SubQueue::Dead, redrive)?)
        }
        Change::Purge { filter, sub_queue, .. } => {
            ("purged", change_each(scope, &covered, filter, *sub_queue, Topic::purge)?)
        }
        Change::Cancel { filter, .. } => {
            let count = change_each(scope, &covered, filter, SubQueue::Live, Topic::cancel)?;
            ("cancelled", at_least_one(count)?)
        }
        // This command refuses `--all-subscriptions`, so it covers one subscription.
        Change::Reschedule { filter, delay, priority, .. } => {
            let topic = topic_handle(scope, name);
            let which = filter.clone().selection_in(SubQueue::Live);

            // Both calls select the same messages, so their counts are not added.
            let mut count = 0;
            if let Some(priority) = *priority {
                count = topic.reprioritize(which.clone(), priority).wait()?;
            }
            if let Some(delay) = *delay {
                count = count.max(topic.reschedule(which, delay).wait()?);
            }
            ("changed", at_least_one(count)?)
        }
    };

    let document = covered.add_to(with_queue_name(name, json!({ what: count })));
    output.result(&document, &format!("{count} {what}"))
}

/// Catches mistakes before a change: refuses a missing filter, or warns of a missing queue.
fn check_change(scope: &Scope<'_>, command: &Change, output: &Output) -> Result<(), Failure> {
    match command {
        // These commands need a filter, and fail later if it matches no message.
        Change::Cancel { filter, .. } | Change::Reschedule { filter, .. } => {
            refuse_empty_filter(filter)
        }
        // These commands succeed even if nothing matches, which would hide a mistyped name.
        Change::Redrive { name, .. } | Change::Purge { name, .. } => {
            note_if_missing(scope, name, output)
        }
    }
}

/// Fails if a command has matched no message.
fn at_least_one(count: u64) -> Result<u64, Failure> {
    match count {
        0 => Err(Failure::Other(exit::NOT_THERE, "no ready or delayed message matches".into())),
        count => Ok(count),
    }
}

pub fn schedule(
    scope: &Scope<'_>,
    command: args::Schedule,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        args::Schedule::Set { name, label, payload, every, cron, zone, missed, priority } => {
            let payload = payload_of(&payload)?;
            let schedule = match every {
                Some(interval) => Schedule::every(interval, payload),
                None => Schedule::cron(cron.unwrap_or_default(), payload),
            };
            let schedule = Schedule { zone, missed, priority, ..schedule };
            super::schedule::set(
                &topic_handle(scope, &name),
                &label,
                schedule,
                every.is_some(),
                output,
            )
        }
        args::Schedule::Rm { name, label } => {
            topic_handle(scope, &name).unschedule(&label).wait()?;
            let document = with_queue_name(&name, json!({ "label": label, "removed": true }));
            output.result(&document, &format!("{} is removed", label.readable()))
        }
        args::Schedule::Ls { name } => {
            let all = topic_handle(scope, &name).schedules().wait()?;
            output.rows(all.iter().map(format::scheduled))
        }
    }
}

/// Returns a failure that explains an empty pop, if the topic has ready messages but has halted
/// delivery.
pub fn halted(topic: &Topic, sub_queue: SubQueue) -> Option<Failure> {
    if sub_queue != SubQueue::Live {
        return None;
    }

    let partitions = topic.stats().wait().ok()?.partitions;
    let mut with_ready = partitions.iter().filter(|it| it.ready > 0);
    let why = with_ready.find_map(|partition| match partition.halt {
        Halt::No => None,
        Halt::Paused => Some("it is paused. Run `tercet queue resume`"),
        Halt::Breaker => Some("its circuit breaker is open. Try again later"),
        Halt::DeadFull => Some("its dead letters have reached --dead-max. Redrive or purge them"),
    })?;
    Some(Failure::Other(exit::NOT_THERE, format!("the topic has messages, but {why}")))
}

/// Refuses an empty filter, so that a forgotten option does not select every message.
fn refuse_empty_filter(filter: &Filter) -> Result<(), Failure> {
    let selects_all = filter.clone().selection_in(SubQueue::Live) == Selection::of(SubQueue::Live);
    if selects_all {
        return Err(Failure::Usage("select messages with --id, --tag, --group or --state".into()));
    }
    Ok(())
}
