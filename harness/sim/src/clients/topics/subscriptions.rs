//! The calls with which topic clients create, change and delete subscriptions.

use super::driver::TopicClient;
use super::generator;
use super::roles::{PARTITIONS_MAX, Role};
use crate::workload::topics::{Place, rows};
use wire::Call;
use wire::message::{QueueRequest, QueueSubscribe};
use wire::queues::{Condition, Policy, QueueState, Row, Subscription, SubscriptionAction};

/// The filters, as lists of (is a prefix, header, value).
const FILTERS: [&[(bool, &str, &str)]; 6] = [
    &[],
    &[],
    &[(false, "type", "order")],
    &[(true, "type", "order")],
    &[(false, "type", "refund"), (true, "type", "order.")],
    &[(true, "from", "911"), (true, "type", "")],
];

impl TopicClient {
    /// Returns the index of the topic, or of one of its subscriptions, for a consumer's or the
    /// operator's next call.
    pub fn choose_subscription(&mut self, topic: usize) -> usize {
        if !self.parameters.has_subscriptions
            || self.role == Role::Producer
            || self.rng.u32(..3) == 0
        {
            return topic;
        }
        let all: Vec<_> = Place(topic, 0).subscriptions().collect();
        self.one_of(&all).0
    }

    /// Remembers a subscription's policy, and creates a missing one. Consumers create those that
    /// end with their sessions.
    pub fn on_subscription_status(&mut self, place: Place, it: &QueueState<'_>) {
        if place.1 > 0 {
            return;
        }
        self.state.known[place.0] = (it.version > 0).then_some((it.version, it.policy));
        if it.version == 0 && (self.role == Role::Consumer || !is_temporary(place)) {
            self.subscribe(place, 0, Policy::PLAIN);
        }
    }

    /// Changes or deletes a subscription, or deletes or restores its topic's default subscription.
    pub fn manage_subscription(&mut self, place: Place, version: u64, policy: Policy) {
        let default = &Subscription::DEFAULT;
        match self.rng.u32(..10) {
            0..2 => self.unsubscribe(place),
            2 => self.request(place.topic(), SubscriptionAction::Delete, 0, default),
            3..5 => self.request(place.topic(), SubscriptionAction::Set, 0, default),
            _ => self.subscribe(place, version, policy),
        }
    }

    pub fn unsubscribe(&mut self, place: Place) {
        self.request(place, SubscriptionAction::Delete, 0, &Subscription::DEFAULT);
    }

    fn subscribe(&mut self, place: Place, version: u64, policy: Policy) {
        let condition = |&(is_prefix, header, value): &(bool, &'static str, &'static str)| {
            Condition { is_prefix, header: header.as_bytes(), value: value.as_bytes() }
        };
        let settings = Subscription {
            policy: generator::policy(&mut self.rng, &policy),
            from_retained: self.rng.bool(),
            drops_oldest: self.rng.u32(..3) < 1 + u32::from(is_temporary(place)),
            is_temporary: is_temporary(place),
            filter: &rows(self.one_of(&FILTERS).iter().map(condition)),
        };
        self.request(place, SubscriptionAction::Set, version, &settings);
    }

    fn request(
        &mut self,
        place: Place,
        how: SubscriptionAction,
        version: u64,
        it: &Subscription<'_>,
    ) {
        let (name, subscription) = (&Place(place.0, 0).address(), &it.to_bytes());
        self.ask(QueueSubscribe { call: Call::NONE, version, how, name, subscription });
    }

    /// After a change of a subscription, waits until one of the other partitions has it.
    pub fn await_change(&mut self, place: Place, request: &QueueRequest<'_>, version: u64) {
        if let QueueRequest::QueueSubscribe(it) = request
            && it.how != SubscriptionAction::Await
        {
            let name = &Place(place.0, self.rng.u32(1..PARTITIONS_MAX)).address();
            let how = SubscriptionAction::Await;
            self.ask(QueueSubscribe { call: Call::NONE, version, how, name, ..*it });
        }
    }
}

fn is_temporary(place: Place) -> bool {
    place.subscription() == Some(b"own")
}
