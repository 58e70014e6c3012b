//! The clients of the topic workload: producers, consumers and an operator.
//!
//! They have their own sessions, names and random streams. Once the faults stop, they drain the topics and go idle.

pub(crate) mod driver;
mod generator;
mod keyed;
mod roles;
mod subscriptions;

use crate::Options;
use crate::layout::EngineId;
use crate::workload::topics::are_used;
use driver::TopicClient;
use roles::Role::{self, Consumer, Operator, Producer};
use wire::random::Random;

/// The connection index of the first topic client. It is above the indexes of ordinary clients, and further topic
/// clients count up from it.
pub(crate) const FIRST_TOPIC_CLIENT: u32 = 910;
const ROLES: [Role; 6] = [Operator, Producer, Producer, Consumer, Consumer, Consumer];

/// All clients of the topic workload.
pub(crate) struct TopicClients {
    pub(crate) clients: Vec<TopicClient>,
}

impl TopicClients {
    pub(crate) fn new(options: &Options) -> TopicClients {
        let mut rng = Random::new(options.seed ^ 0x746f_7069_6373_0000);
        let parameters = generator::Parameters::draw(&mut rng, options.subscriptions);
        let roles = (FIRST_TOPIC_CLIENT..).zip(ROLES).filter(|_| are_used(options));
        TopicClients {
            clients: roles
                .map(|(id, role)| TopicClient::new(id, role, parameters, rng.fork()))
                .collect(),
        }
    }

    /// The generation of a topic client's connection to an engine, if one is open.
    pub(crate) fn connected(&self, id: u32, to: EngineId) -> Option<u32> {
        self.clients.get(id.checked_sub(FIRST_TOPIC_CLIENT)? as usize)?.conns.connected(to)
    }

    /// The number of open calls.
    pub(crate) fn calls(&self) -> usize {
        self.clients.iter().map(|client| client.core.calls()).sum()
    }
}
