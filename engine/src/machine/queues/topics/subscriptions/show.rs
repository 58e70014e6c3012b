//! Read-only views of subscriptions.

use crate::ids::SessionId;
use crate::machine::ReadAt;
use crate::machine::pagination::ListPage;
use crate::machine::queues::show::LIST_LIMITS;
use crate::machine::queues::{Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::message::{QueueSubscribe, SubscriptionList};
use wire::queues::subscription::{self, Address};
use wire::queues::{Policy, Row, Subscription, SubscriptionState, partition};

impl Queues {
    /// A queue's policy. A subscription has its topic's partitions and deduplication window.
    pub(in crate::machine::queues) fn policy_in_effect(&self, row: &Queue) -> Policy {
        let Some(it) = row.subscription().filter(|it| !it.has_ended()) else {
            return *row.policy();
        };
        let &Policy { partitions, settled, dedup_ms, .. } = self.queues[it.topic].policy();
        Policy { partitions, settled, dedup_ms, ..*row.policy() }
    }

    /// The names of partition 0 of a session's temporary subscriptions.
    pub(in crate::machine) fn temporary_of(
        &self,
        session: SessionId,
    ) -> impl Iterator<Item = &[u8]> {
        let owned = self.temporary_subscriptions.range((session.0, 0)..=(session.0, u64::MAX));
        owned.map(|(_, queue)| self.name_of(*queue))
    }

    /// Returns whether a request that sets a subscription would let it select more messages than it
    /// does. Returns `None` if the request names another version than the present one.
    pub(in crate::machine) fn widens_filter(&self, request: &QueueSubscribe<'_>) -> Option<bool> {
        let is_live =
            |queue: &QueueId| self.queues[*queue].subscription().is_some_and(|it| !it.has_ended());
        let queue = self.queues.find(request.name).filter(is_live)?;
        if self.policy_version(Some(queue)) != request.version {
            return None;
        }

        let old = self.definition(queue).settings.filter;
        let new = Subscription::only(request.subscription);
        let is_as_narrow =
            new.is_ok_and(|new| new.is_valid() && subscription::is_as_narrow(new.filter, old));
        Some(!is_as_narrow)
    }

    /// Encodes the state of the subscription's partition with this name. Returns no bytes if there
    /// is none.
    pub(in crate::machine) fn show_subscription(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
        now: Elapsed,
    ) -> Vec<u8> {
        let queue = match Address::parse(name) {
            Some(address) if address.subscription == subscription::DEFAULT => {
                let topic = self.queues.find(&partition::name(address.topic, address.partition));
                topic.filter(|it| self.queues[*it].subscription().is_none())
            }
            _ => self.queues.find(name).filter(|it| self.queues[*it].subscription().is_some()),
        };

        let state = queue.and_then(|queue| self.subscription_state(registry, queue, now));
        state.map_or_else(Vec::new, |it| it.to_bytes())
    }

    /// Lists one page of subscription partitions whose names start with a prefix. Returns the
    /// cursor for the next page, and the encoded state of each partition.
    pub(in crate::machine) fn list_subscriptions(
        &self,
        registry: &SessionRegistry,
        list: &SubscriptionList<'_>,
        at: ReadAt,
    ) -> (u64, Vec<u8>) {
        let is_listed = |row: &Queue| {
            // A topic's own partition is its default subscription. It is listed only if the topic
            // has had other subscriptions too.
            let is_subscription = row.subscription().is_some() || row.subscribers.is_some();
            is_subscription
                && row.name.starts_with(list.prefix)
                && !registry.is_foreign_row(&row.name)
        };

        let slots = self.queues.slots();
        let page = ListPage::read(list.cursor, at.tenure, slots, &LIST_LIMITS, |slot, out| {
            let queue = QueueId(slot);
            if self.queues.get(queue).is_some_and(is_listed)
                && let Some(state) = self.subscription_state(registry, queue, at.clock)
            {
                state.write(out);
            }
        });
        (page.cursor, page.rows)
    }

    /// The state of a subscription's partition, or of the default subscription in a topic's
    /// partition. Returns `None` for a plain queue, and for a subscription that was deleted.
    fn subscription_state(
        &self,
        registry: &SessionRegistry,
        queue: QueueId,
        now: Elapsed,
    ) -> Option<SubscriptionState<'_>> {
        let row = &self.queues[queue];
        let is_default_subscription = row.partition.is_some() && row.has_default();
        match row.subscription() {
            Some(subscriber) if !subscriber.has_ended() => {
                // The policy in `state` includes the fields that are inherited from the topic.
                let state = self.summarize(registry, row, now);
                let settings = self.definition(queue).settings;
                Some(SubscriptionState {
                    subscription: Subscription { policy: state.policy, ..settings },
                    is_loading: subscriber.backfill.is_some(),
                    dropped: subscriber.dropped,
                    refused: subscriber.refused,
                    state,
                })
            }
            None if is_default_subscription => {
                let state = self.summarize(registry, row, now);
                Some(SubscriptionState {
                    subscription: Subscription { policy: state.policy, ..Subscription::DEFAULT },
                    is_loading: false,
                    dropped: 0,
                    refused: row.subscribers.as_ref().map_or(0, |it| it.refused),
                    state,
                })
            }
            _ => None,
        }
    }
}
