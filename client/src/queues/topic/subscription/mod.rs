//! Creating, changing and deleting a topic's subscriptions.
//!
//! A change goes to partition 0, and the servers copy it to the others. The client then waits for
//! each partition, so that the change is in effect for every later send.

mod coverage;
mod options;
mod stats;

pub use coverage::Coverage;
pub(super) use coverage::{ask, lacks_subscriptions};
pub use options::{Condition, SubscriptionOptions};
pub use stats::SubscriptionStats;

use super::policy::{is_another_queue, is_version_conflict};
use super::{Policy, QueueState, Selection, SubQueue, Topic, all, partial_failure};
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, POLICY_CHANGES_MAX};
use crate::runtime::call::{Op, OwnedReply};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::sync::Arc;
use std::time::Duration;
use wire::message::QueueSubscribe;
use wire::queues::subscription::{Address, DEFAULT};
use wire::queues::{Row, Subscription, SubscriptionAction, SubscriptionState};
use wire::text::Readable;
use wire::{Call, Code};

const CHANGE: &str = "change subscription of topic";

/// The purpose of a call to [`Topic::set_subscription`].
#[derive(Clone, Copy)]
enum Intent {
    /// Creates the subscription if it is missing. `partitions` is the topic's partition count.
    Declare { partitions: u32 },
    /// Changes only the policy of a subscription, which must exist.
    ChangePolicy,
}

/// The queue whose policy supplies the partition count.
#[derive(Clone, Copy)]
enum CountFrom {
    Subscription,
    Topic,
}

impl Topic {
    /// Creates a subscription, which gets its own copy of every later message, and returns its
    /// handle. If the subscription exists, it gets the settings that `options` names and keeps the
    /// others, so a service can call this at every start.
    ///
    /// A name has up to 64 letters, digits and the characters `. _ - :`. The name `default`
    /// restores the topic's default subscription.
    pub fn subscribe(
        &self,
        name: impl AsRef<[u8]>,
        mut options: SubscriptionOptions,
    ) -> Operation<Topic> {
        let topic = self.whole_topic();
        let subscription = self.subscription(name);

        Operation::new(async move {
            subscription.validate_subscription()?;
            options.validate().map_err(|why| subscription.invalid(CHANGE, why))?;

            // A temporary subscription is owned by the session that declares it.
            if options.is_temporary && subscription.handle.is_proxied() {
                return Err(subscription.invalid(CHANGE, "a gateway's session cannot own one"));
            }

            // Read the topic's partition count, and the settings that the subscription inherits.
            let needs_topic_policy = options.inherits;
            let partitions = match topic.read_or_create_policy().await {
                Ok(known) => {
                    options.take_inherited(&known.policy);
                    known.policy.partitions
                }
                // The client has no permission for the topic, but needs only the partition count.
                // If the subscription already exists, it has the same count.
                Err(denied) if denied.code() == Some(Code::NotAllowed) && !needs_topic_policy => {
                    match subscription.read_policy().await {
                        Ok(known) => known.policy.partitions,
                        Err(_) => return Err(denied),
                    }
                }
                Err(error) => return Err(error),
            };

            subscription.clone().set_subscription(options, Intent::Declare { partitions }).await?;
            Ok(subscription)
        })
    }

    /// Creates a subscription with a random name that ends with this client's session, and returns
    /// its handle. Each process that calls this gets every message.
    pub fn listen(&self, options: SubscriptionOptions) -> Operation<Topic> {
        self.subscribe(format!("session-{:016x}", self.handle.random()), options.temporary())
    }

    /// Returns a handle to an existing subscription. Its methods receive, inspect, change and
    /// delete that subscription's messages and policy. They fail with the code
    /// `SubscriptionUnknown` if there is no such subscription.
    pub fn subscription(&self, name: impl AsRef<[u8]>) -> Topic {
        Topic { subscription: Some(name.as_ref().into()), ..self.whole_topic() }
    }

    /// Returns the name of the subscription that this handle was made for.
    pub fn subscription_name(&self) -> Option<&[u8]> {
        self.subscription.as_deref()
    }

    /// Returns a new handle to the topic itself.
    pub(super) fn whole_topic(&self) -> Topic {
        Topic { creates: self.creates, ..Topic::new(Arc::clone(&self.handle), &self.name) }
    }

    fn address(&self, partition: u32) -> Address<'_> {
        let subscription = self.subscription.as_deref().unwrap_or(DEFAULT);
        Address { topic: &self.name, subscription, partition }
    }

    pub(super) fn validate_subscription(&self) -> Result<(), Error> {
        let checked = self.named_subscription().map_or(Ok(()), |_| self.address(0).validate());
        checked.map_err(|why| self.invalid("use topic", why))
    }

    pub(super) fn check_not_subscription(&self, verb: &str) -> Result<(), Error> {
        match self.subscription {
            Some(_) => Err(self.invalid(verb, "this works on a topic, and not on a subscription")),
            None => Ok(()),
        }
    }

    pub(super) fn configure_subscription(
        &self,
        change: impl Fn(&mut Policy) + Send + 'static,
    ) -> Operation<Policy> {
        self.operation(|topic| async move {
            topic.validate_subscription()?;
            let options = SubscriptionOptions::new().policy(change);
            topic.clone().set_subscription(options, Intent::ChangePolicy).await?;
            Ok(topic.read_policy().await?.policy)
        })
    }

    /// Applies `options` to the subscription that this handle refers to, and waits until all
    /// partitions have the change.
    async fn set_subscription(
        self,
        options: SubscriptionOptions,
        intent: Intent,
    ) -> Result<(), Error> {
        let filter = options.encoded_filter();

        // Read, change and write the settings, and start over if another client has written first.
        for _ in 0..POLICY_CHANGES_MAX {
            // Read from partition 0, which decides about subscriptions.
            let page = self.show_subscription(0).await?;
            let stored = page.rows::<SubscriptionState<'_>>()?.pop();
            let before = match (stored, intent) {
                (Some(stored), _) => stored.subscription,
                (None, Intent::Declare { partitions }) => {
                    self.validate_partition_names(partitions).await?;
                    options.defaults()
                }
                (None, Intent::ChangePolicy) => {
                    return Err(self.refused(CHANGE, 0, Code::SubscriptionUnknown));
                }
            };

            let is_temporary = match intent {
                Intent::Declare { .. } => options.is_temporary,
                // A temporary subscription stays so. The server checks that the caller owns it.
                Intent::ChangePolicy => before.is_temporary,
            };
            let after = Subscription { is_temporary, ..options.apply(before, filter.as_deref()) };
            self.validate_change(&before, &after)?;

            let written = self.write_subscription(stored.as_ref(), &after).await;
            if is_version_conflict(&written) {
                continue;
            }
            let version = written?;

            if stored.is_none() && after.from_retained {
                return self.await_backfill(version, &after).await;
            }

            // Wait for the other partitions. Read their count from the subscription, because the
            // client may have no right to read the topic.
            self.await_change(version, CountFrom::Subscription).await?;
            return if options.from_retained { self.await_loaded().await } else { Ok(()) };
        }
        Err(self.refused(CHANGE, 0, Code::TopicChanged))
    }

    /// Replaces the `stored` subscription in partition 0 with `settings`, or creates it if there is
    /// none. Returns the version that the other partitions must reach.
    async fn write_subscription(
        &self,
        stored: Option<&SubscriptionState<'_>>,
        settings: &Subscription<'_>,
    ) -> Result<u64, Error> {
        let version = stored.map_or(0, |it| it.state.version);

        // Skip the write for a named subscription that is unchanged. A temporary one is always
        // written, because its settings do not show which session owns it.
        let is_unchanged = stored.is_some_and(|it| it.subscription == *settings);
        if is_unchanged && !settings.is_temporary && self.named_subscription().is_some() {
            return Ok(version);
        }
        self.change_subscription(0, SubscriptionAction::Set, version, settings).await
    }

    fn validate_change(
        &self,
        before: &Subscription<'_>,
        after: &Subscription<'_>,
    ) -> Result<(), Error> {
        let of_topic = |it: &Policy| (it.partitions, it.dedup_ms);
        let what = if of_topic(&before.policy) != of_topic(&after.policy) {
            "the partitions and the deduplication window belong to the topic. Configure them there"
        } else if self.named_subscription().is_none() && before != after {
            "the default subscription has the topic's policy and no other settings. Configure the topic"
        } else {
            return Ok(());
        };
        Err(self.invalid(CHANGE, what))
    }

    /// Fails if another queue has the name of a partition other than 0. The servers would wait for
    /// that queue to disappear.
    async fn validate_partition_names(&self, partitions: u32) -> Result<(), Error> {
        let others = (1..partitions).filter(|_| self.named_subscription().is_some());
        let pages = all(others.map(|it| self.show_state(it))).await?;

        for (at, page) in (1..).zip(&pages) {
            let state: QueueState<'_> = page.only()?;
            if is_another_queue(&state, at) {
                let what = format!(
                    "the queue \"{}\" has the name of a partition. Delete it, or choose another name",
                    state.name.readable()
                );
                return Err(self.invalid(CHANGE, what));
            }
        }
        Ok(())
    }

    /// Deletes the handle's subscription. The default subscription's messages are purged here, and
    /// others' by the servers.
    pub(super) async fn unsubscribe(self) -> Result<(), Error> {
        self.address(0).validate().map_err(|why| self.invalid(CHANGE, why))?;

        let delete = |it| self.change_subscription(0, SubscriptionAction::Delete, 0, it);
        let mut deleted = delete(&Subscription::DEFAULT).await;
        // Without the permission to manage, a client can still delete its own session's
        // subscription.
        if deleted.as_ref().is_err_and(|it| it.code() == Some(Code::NotAllowed)) {
            deleted = delete(&Subscription::TEMPORARY).await.or(deleted);
        }

        self.await_change(deleted?, CountFrom::Topic).await?;
        if self.named_subscription().is_none() {
            self.purge(Selection::of(SubQueue::Live)).await?;
            self.purge(Selection::of(SubQueue::Dead)).await?;
        }
        Ok(())
    }

    /// Deletes the topic's named subscriptions, if the cluster has the feature.
    pub(super) async fn delete_subscriptions(&self) -> Result<(), Error> {
        for name in self.subscription_names().await?.iter().filter(|it| *it != DEFAULT) {
            match self.subscription(name).unsubscribe().await {
                Err(error) if error.code() != Some(Code::SubscriptionUnknown) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits until every partition has applied the change with this version.
    async fn await_change(&self, version: u64, count_from: CountFrom) -> Result<(), Error> {
        let waited = self.await_partitions(version, count_from, &Subscription::DEFAULT).await;
        waited.map_err(|it| self.partly_changed(&it))
    }

    /// Waits until every partition of a new subscription has room for its copies of the topic's
    /// messages, and has made them. If one has no room, deletes the subscription again.
    async fn await_backfill(self, version: u64, settings: &Subscription<'_>) -> Result<(), Error> {
        let check_room = || self.await_partitions(version, CountFrom::Subscription, settings);
        let wait = async {
            check_room().await?;
            self.await_loaded().await?;

            // The copies that a filter selects are known only now.
            if settings.filter.is_empty() { Ok(()) } else { check_room().await }
        };

        match wait.await {
            Err(error) if matches!(error.code(), Some(Code::QueueMemory | Code::NamespaceFull)) => {
                let deleted = self.clone().unsubscribe().await;
                Err(if deleted.is_ok() { error } else { self.partly_changed(&error) })
            }
            waited => waited.map_err(|it| self.partly_changed(&it)),
        }
    }

    /// Waits for a change in the partitions. They are counted after the change, because only those
    /// added later fetch the subscriptions before they accept messages. If `settings` begin with
    /// the retained messages, all partitions also check that their copies have room.
    async fn await_partitions(
        &self,
        version: u64,
        count_from: CountFrom,
        settings: &Subscription<'_>,
    ) -> Result<(), Error> {
        let known = match count_from {
            CountFrom::Subscription => self.read_policy().await?,
            CountFrom::Topic => self.whole_topic().read_policy().await?,
        };

        let first = if settings.from_retained { 0 } else { 1 };
        let wait = |it| self.change_subscription(it, SubscriptionAction::Await, version, settings);
        all((first..known.policy.partitions).map(wait)).await.map(drop)
    }

    fn partly_changed(&self, error: &Error) -> Error {
        partial_failure(self.subject(CHANGE), "partition 0 has the change", error)
    }

    /// Waits until the subscription has copied the retained messages, but no longer than the
    /// client's deadline.
    async fn await_loaded(&self) -> Result<(), Error> {
        let until = Moment::now() + self.handle.shared().config.deadline;
        let mut pause = BACKOFF_MIN;
        while self.subscription_stats().await?.is_loading && Moment::now() < until {
            self.handle.sleep(Moment::now() + pause).await?;
            pause = BACKOFF_MAX.min(pause * 2);
        }
        Ok(())
    }

    /// Sends a `QueueSubscribe`, and returns the version of the change.
    fn change_subscription(
        &self,
        partition: u32,
        how: SubscriptionAction,
        version: u64,
        settings: &Subscription<'_>,
    ) -> Pending<u64> {
        let name = &self.address(partition).name();
        let subscription = &settings.to_bytes();
        let op = Op::new(QueueSubscribe { call: Call::NONE, version, how, name, subscription });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.reply {
            OwnedReply::Token(token) => Ok(token),
            _ => unreachable!("the core has checked the answer's kind"),
        })
    }
}
