//! The settings that a caller gives a subscription.

use std::fmt;
use wire::queues::subscription::is_filter;
use wire::queues::{Policy, Row, Subscription};
use wire::text::Readable;

/// A test of one header. A message matches a filter if, for each header that the filter names, one
/// of that header's conditions holds.
///
/// Its text form is `NAME=VALUE`, or `NAME^=PREFIX`:
///
/// ```
/// use client::topic::Condition;
/// assert_eq!("type^=order.".parse(), Ok(Condition::starts_with("type", "order.")));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Condition {
    /// The header's name.
    pub header: Vec<u8>,
    /// The value or prefix.
    pub value: Vec<u8>,
    /// True if the header's value only has to start with `value`.
    pub is_prefix: bool,
}

impl Condition {
    /// Requires the header to have this value.
    pub fn equals(header: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Condition {
        Condition { header: header.into(), value: value.into(), is_prefix: false }
    }

    /// Requires the header's value to start with `prefix`.
    pub fn starts_with(header: impl Into<Vec<u8>>, prefix: impl Into<Vec<u8>>) -> Condition {
        Condition { is_prefix: true, ..Condition::equals(header, prefix) }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = if self.is_prefix { "^=" } else { "=" };
        write!(f, "{}{operator}{}", self.header.readable(), self.value.readable())
    }
}

impl std::str::FromStr for Condition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Condition, Self::Err> {
        let expected = "expected NAME=VALUE or NAME^=PREFIX";
        let (header, value) = text.split_once('=').ok_or(expected)?;
        let condition = match header.strip_suffix('^') {
            Some(header) => Condition::starts_with(header, value),
            None => Condition::equals(header, value),
        };

        // Operators of other filter languages would otherwise become a part of the name, and match
        // nothing.
        let is_name = condition.header.last().is_some_and(|last| !b"!<>~ ".contains(last));
        if is_name { Ok(condition) } else { Err(expected) }
    }
}

type PolicyChange = Box<dyn Fn(&mut Policy) + Send>;

/// The settings for [`Topic::subscribe`](crate::topic::Topic::subscribe). Those that are not given
/// have their defaults in a new subscription, and keep their values in an existing one.
#[derive(Default)]
#[must_use = "it only describes a subscription"]
pub struct SubscriptionOptions {
    filter: Option<Vec<Condition>>,
    policy: Option<PolicyChange>,
    drops_oldest: Option<bool>,
    pub(super) from_retained: bool,
    pub(super) is_temporary: bool,
    pub(super) inherits: bool,
    /// The topic's policy, once it was read, if the subscription inherits it.
    inherited: Option<Policy>,
}

impl SubscriptionOptions {
    /// Creates options that name no setting.
    pub fn new() -> SubscriptionOptions {
        SubscriptionOptions::default()
    }

    /// Selects messages by their headers, with up to 16 conditions. Without a condition, all
    /// messages are selected.
    pub fn filter(self, conditions: impl IntoIterator<Item = Condition>) -> Self {
        SubscriptionOptions { filter: Some(conditions.into_iter().collect()), ..self }
    }

    /// Changes the subscription's policy. The partitions and the deduplication window are always
    /// the topic's.
    pub fn policy(self, change: impl Fn(&mut Policy) + Send + 'static) -> Self {
        SubscriptionOptions { policy: Some(Box::new(change)), ..self }
    }

    /// Gives the subscription the topic's present policy, except for a pause, before
    /// [`SubscriptionOptions::policy`] changes it. Otherwise a new subscription starts with the
    /// default policy.
    pub fn inherit(self) -> Self {
        SubscriptionOptions { inherits: true, ..self }
    }

    /// Sets whether a full subscription drops its oldest messages, instead of making sends to the
    /// topic fail.
    pub fn drop_oldest(self, drops: bool) -> Self {
        SubscriptionOptions { drops_oldest: Some(drops), ..self }
    }

    /// Starts a new subscription with the messages that the topic retains, and those that its
    /// default subscription has yet to acknowledge.
    pub fn from_retained(self) -> Self {
        SubscriptionOptions { from_retained: true, ..self }
    }

    /// Makes the subscription end with this client's session. By default it then keeps only the
    /// newest 10,000 messages or 64 MiB in each partition.
    pub fn temporary(self) -> Self {
        SubscriptionOptions { is_temporary: true, ..self }
    }

    pub(super) fn take_inherited(&mut self, topic: &Policy) {
        self.inherited = self.inherits.then_some(*topic);
    }

    pub(super) fn validate(&self) -> Result<(), &'static str> {
        match self.encoded_filter().is_none_or(|it| is_filter(&it)) {
            true => Ok(()),
            false => Err("a filter has up to 16 conditions and 1 KiB, and each names a header"),
        }
    }

    pub(super) fn encoded_filter(&self) -> Option<Vec<u8>> {
        let encode = |&Condition { ref header, ref value, is_prefix }| {
            wire::queues::Condition { is_prefix, header, value }.to_bytes()
        };
        Some(self.filter.as_ref()?.iter().flat_map(encode).collect())
    }

    /// The settings that a new subscription has before these options are applied.
    pub(super) fn defaults(&self) -> Subscription<'static> {
        let base = if self.is_temporary { Subscription::TEMPORARY } else { Subscription::DEFAULT };
        Subscription { from_retained: self.from_retained, ..base }
    }

    /// Applies the options, given their encoded filter.
    pub(super) fn apply<'a>(
        &self,
        mut settings: Subscription<'a>,
        filter: Option<&'a [u8]>,
    ) -> Subscription<'a> {
        if let Some(inherited) = self.inherited {
            let Policy { partitions, settled, dedup_ms, paused, .. } = settings.policy;
            settings.policy = Policy { partitions, settled, dedup_ms, paused, ..inherited };
        }
        if let Some(change) = &self.policy {
            change(&mut settings.policy);
        }

        settings.filter = filter.unwrap_or(settings.filter);
        settings.drops_oldest = self.drops_oldest.unwrap_or(settings.drops_oldest);
        settings
    }
}
