//! The clients of the topic workload: producers, consumers and an operator.
//!
//! They have their own sessions, names and random streams. Once the faults stop, they drain the
//! topics and go idle.

pub(crate) mod driver;
mod generator;
mod keyed;
mod roles;
mod subscriptions;

use crate::{Feature, Options};
use driver::TopicClient;
use roles::Role::{self, Consumer, Operator, Producer};
use std::ops::Range;
use wire::random::Random;

/// The connection indexes of the topic clients.
pub(crate) const TOPIC_CONNECTIONS: Range<u32> = 910..916;
const ROLES: [Role; 6] = [Operator, Producer, Producer, Consumer, Consumer, Consumer];

/// Creates all clients of the topic workload. Their ids are their connection indexes.
pub(crate) fn create(options: &Options) -> Vec<TopicClient> {
    let mut rng = Random::new(options.seed ^ 0x746f_7069_6373_0000);
    let parameters = generator::Parameters::draw(&mut rng, options.has(Feature::Subscriptions));
    let roles = TOPIC_CONNECTIONS.zip(ROLES);
    roles.map(|(id, role)| TopicClient::new(id, role, parameters, rng.fork())).collect()
}
