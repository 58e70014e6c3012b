//! The clients of the topic workload: producers, consumers and an operator.
//!
//! They have their own sessions, names and random streams. Once the faults stop, they drain the topics and go idle.

pub(crate) mod driver;
mod generator;
mod keyed;
mod roles;

use crate::Options;
use crate::layout::EngineId;
use crate::workload::topics::are_used;
use driver::TopicClient;
use roles::Role::{self, Consumer, Operator, Producer};
use wire::random::Random;

/// The connections of the first hand: an index that no client has. Those of the others follow.
pub(crate) const FIRST_TOPIC_CLIENT: u32 = 910;
const ROLES: [Role; 6] = [Operator, Producer, Producer, Consumer, Consumer, Consumer];

/// All who work on topics.
pub(crate) struct TopicClients {
    pub(crate) hands: Vec<TopicClient>,
}

impl TopicClients {
    pub(crate) fn new(options: &Options) -> TopicClients {
        let mut chance = Random::new(options.seed ^ 0x746f_7069_6373_0000);
        let habits = generator::Habits::draw(&mut chance);
        let roles = (FIRST_TOPIC_CLIENT..).zip(ROLES).filter(|_| are_used(options));
        TopicClients {
            hands: roles
                .map(|(id, role)| TopicClient::new(id, role, habits, chance.fork()))
                .collect(),
        }
    }

    /// The generation of a hand's connection to an engine, while it stands.
    pub(crate) fn connected(&self, id: u32, to: EngineId) -> Option<u32> {
        self.hands.get(id.checked_sub(FIRST_TOPIC_CLIENT)? as usize)?.lines.connected(to)
    }

    /// How many calls are open.
    pub(crate) fn calls(&self) -> usize {
        self.hands.iter().map(|hand| hand.core.calls()).sum()
    }
}
