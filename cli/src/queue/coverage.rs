//! Applies a command to one subscription of a topic or to all, and says which it covered.

use super::{Scope, topic_handle};
use crate::output::{Failure, Output, name};
use client::topic::{Coverage, Topic};
use serde_json::Value;
use std::ffi::OsStr;
use wire::queues::subscription::DEFAULT;
use wire::text::Readable;

/// The most subscriptions that a line of text names.
const NAMES_MAX: usize = 10;

pub struct Covered(Coverage);

impl Covered {
    pub fn of(scope: &Scope<'_>, name: &OsStr) -> Result<Covered, Failure> {
        Ok(Covered(topic_handle(scope, name).coverage(scope.covers_all).wait()?))
    }

    pub fn handles(&self) -> &[Topic] {
        &self.0.handles
    }

    /// True if the topic has subscriptions, and none is covered.
    pub fn misses_every_subscription(&self) -> bool {
        self.0.covered.is_empty() && !self.0.left_out.is_empty()
    }

    /// Adds the names of the subscriptions to a command's result.
    pub fn add_to(&self, mut document: Value) -> Value {
        document["subscriptions"] = self.0.covered.iter().map(|it| name(it)).collect();
        document["subscriptions_left_out"] = self.0.left_out.iter().map(|it| name(it)).collect();
        document
    }

    /// Says which subscriptions were covered, unless the topic has only its default one.
    pub fn text(&self) -> Option<String> {
        let Coverage { covered, left_out, .. } = &self.0;
        if left_out.is_empty() && covered.iter().all(|it| it == DEFAULT) {
            return None;
        }

        let mut text = match &covered[..] {
            [] => String::from("this covers no subscription"),
            covered => format!("this covers {}", listed(covered)),
        };
        if !left_out.is_empty() {
            text += &format!(", and leaves out {}", listed(left_out));
            text += ". See --all-subscriptions and --subscription";
        }
        Some(text)
    }

    /// Prints [`Covered::text`] on standard error.
    pub fn note(&self, output: &Output) -> Result<(), Failure> {
        self.text().map_or(Ok(()), |text| output.note(&text))
    }
}

pub fn listed(names: &[Vec<u8>]) -> String {
    let mut shown: Vec<_> = names.iter().take(NAMES_MAX).map(|it| it.readable()).collect();
    if names.len() > NAMES_MAX {
        shown.push(format!("{} more", names.len() - NAMES_MAX));
    }
    format!("the subscription{} {}", if names.len() == 1 { "" } else { "s" }, shown.join(", "))
}

/// Warns if the command receives from a default subscription that was deleted.
pub fn warn_of_deleted_default(topic: &Topic, output: &Output) -> Result<(), Failure> {
    let lacks_default = topic.lacks_default().wait().unwrap_or(false);
    if !lacks_default {
        return Ok(());
    }
    output.note(
        "warning: the topic's default subscription was deleted, so it gets no messages. \
         Choose another with --subscription",
    )
}

/// Names the topic's other subscriptions that have dead letters, if the command shows those of the
/// default one.
pub fn note_other_dead_letters(topic: &Topic, output: &Output) -> Result<(), Failure> {
    if topic.subscription_name().is_some() {
        return Ok(());
    }

    // A plain queue has no subscriptions, and the caller may have no right to list them.
    let others = topic.subscriptions().wait().unwrap_or_default().into_iter();
    let others = others.filter(|it| it.name != DEFAULT && it.stats.total.dead > 0);
    let names: Vec<_> = others.map(|it| it.name).collect();
    if names.is_empty() {
        return Ok(());
    }

    output.note(&format!(
        "this leaves out the dead letters of {}. See --subscription",
        listed(&names)
    ))
}
