//! The topics of a load.
//!
//! A load has a topic in each shard, so that a connection reaches its messages without a detour.
//! Each topic has the default policy, one partition, and one subscription, which replaces the
//! subscription `default`.

use super::clients::library::connect;
use super::names::Names;
use crate::cluster::Servers;
use client::Error;
use client::topic::{Policy, SubscriptionOptions, Topic};
use wire::queues::subscription::{Address, DEFAULT};

/// The name of each topic's subscription.
pub(super) const SUBSCRIPTION: &str = "workers";

/// Returns the name of the queue from which a topic's subscription delivers.
pub(super) fn subscription_queue(topic: &[u8]) -> Vec<u8> {
    Address { topic, subscription: SUBSCRIPTION.as_bytes(), partition: 0 }.name()
}

/// Creates the topics with their subscriptions.
pub(super) fn create(servers: &Servers, names: &Names) -> Result<(), Error> {
    for_each(servers, names, |topic| {
        topic.create(Policy { partitions: 1, ..Policy::DEFAULT }).wait()?;
        topic.subscribe(SUBSCRIPTION, SubscriptionOptions::new()).wait()?;
        topic.subscription(DEFAULT).delete().wait()
    })
}

/// Deletes the topics, so that their traces take no memory during later loads.
pub(super) fn delete(servers: &Servers, names: &Names) -> Result<(), Error> {
    for_each(servers, names, |topic| topic.delete().wait())
}

fn for_each(
    servers: &Servers,
    names: &Names,
    change: impl Fn(Topic) -> Result<(), Error>,
) -> Result<(), Error> {
    let client = connect(servers)?;
    let mut topics = (0..names.len() as u32).map(|index| client.topic(names.get(index)));
    let changed = topics.try_for_each(change);
    client.close();
    changed
}
