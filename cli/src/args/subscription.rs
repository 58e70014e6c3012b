//! Arguments of the `tercet queue` commands that manage subscriptions.

use super::topic::PolicyChange;
use clap::Subcommand;
use client::topic::Condition;
use std::ffi::OsString;

#[derive(Subcommand, Debug)]
pub enum Subscriptions {
    /// Create a subscription, which gets its own copy of a topic's messages, or change its settings
    ///
    /// Omitted options keep their values. Use --subscription with other commands to receive and
    /// inspect its messages. A missing topic is created with its namespace's default policy.
    #[command(after_help = "Examples:\n  tercet queue subscribe orders billing\n  \
        tercet queue subscribe orders audit --filter 'type^=order.' --from-retained")]
    Subscribe {
        /// Topic name
        topic: OsString,
        /// Subscription name: up to 64 letters, digits and the characters . _ - :
        name: String,
        /// Select messages by a header's value (NAME=VALUE) or prefix (NAME^=PREFIX); may be
        /// repeated. Conditions on one header are alternatives, and every header must match
        #[arg(long, value_name = "CONDITION")]
        filter: Vec<Condition>,
        /// Remove the filter
        #[arg(long, conflicts_with = "filter")]
        no_filter: bool,
        /// Start with the messages that the topic retains or has yet to deliver, instead of now
        #[arg(long)]
        from_retained: bool,
        /// Take over the topic's policy, such as its delivery limit, instead of starting from the
        /// defaults
        #[arg(long)]
        inherit: bool,
        /// When full, drop the oldest messages instead of refusing pushes to the topic
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        drop_oldest: Option<bool>,
        #[command(flatten)]
        policy: Box<PolicyChange>,
    },
    /// Delete a subscription with its messages and dead letters
    ///
    /// Deleting the subscription named default suits a topic whose consumers all use others.
    #[command(after_help = "Example:\n  tercet queue unsubscribe orders billing")]
    Unsubscribe {
        /// Topic name
        topic: OsString,
        /// Subscription name
        name: String,
    },
    /// List a topic's subscriptions with their message counts
    #[command(after_help = "Example:\n  tercet queue subscriptions orders")]
    #[command(name = "subscriptions")]
    List {
        /// Topic name
        topic: OsString,
    },
}
