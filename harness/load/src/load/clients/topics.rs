//! The topics of a load.
//!
//! A load has a topic in each shard, so that a connection reaches its messages without a detour.
//! Each topic has the default policy, one partition, and one subscription, which replaces the
//! subscription `default`.

use super::super::names::{Names, SUBSCRIPTION};
use super::library::connect;
use crate::cluster::Servers;
use client::Error;
use client::topic::{Policy, SubscriptionOptions, Topic};
use wire::queues::subscription::DEFAULT;

/// Creates the topics with their subscriptions.
pub(in crate::load) fn create(servers: &Servers, names: &Names) -> Result<(), Error> {
    for_each(servers, names, |topic| {
        topic.create(Policy { partitions: 1, ..Policy::DEFAULT }).wait()?;
        topic.subscribe(SUBSCRIPTION, SubscriptionOptions::new()).wait()?;
        topic.subscription(DEFAULT).delete().wait()
    })
}

/// Deletes the topics, so that their traces take no memory during later loads.
pub(in crate::load) fn delete(servers: &Servers, names: &Names) -> Result<(), Error> {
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
