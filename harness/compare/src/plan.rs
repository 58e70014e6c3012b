//! The systems and operations that are compared, and the order in which each round measures them.

use crate::limits::{CLIENTS, SUBSCRIPTIONS};
use clap::ValueEnum;
use serde::Serialize;

/// A product in one configuration. Reports list the systems in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum System {
    #[value(skip)]
    Tercet,
    /// Tercet, accessed through its Redis port by the same client that is used for Valkey.
    #[value(skip)]
    TercetResp,
    Etcd,
    Zookeeper,
    Nats,
    Rabbitmq,
    #[value(skip)]
    TercetSingle,
    #[value(skip)]
    TercetRespSingle,
    #[value(alias = "redis")]
    Valkey,
}

/// The unit of work that a client repeats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    Put,
    Get,
    /// One acquire and one release of an uncontended lock.
    LockPair,
    Publish,
    /// One delivery and its acknowledgement.
    Consume,
    /// One message that is published to all subscriptions.
    FanOutPublish,
    /// One delivery of one subscription, and its acknowledgement.
    FanOutConsume,
    /// Like `Publish`, to one of Tercet's plain queues in place of a topic.
    PlainPublish,
    /// Like `Consume`, from that plain queue.
    PlainConsume,
}

/// A benchmark case: an operation, a system and a client count. Each round measures each case once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Case {
    pub system: System,
    pub operation: Operation,
    pub clients: usize,
}

impl System {
    pub fn name(self) -> &'static str {
        match self {
            System::Tercet | System::TercetSingle => "Tercet",
            System::TercetResp | System::TercetRespSingle => "Tercet RESP",
            System::Etcd => "etcd",
            System::Zookeeper => "ZooKeeper",
            System::Nats => "NATS",
            System::Rabbitmq => "RabbitMQ",
            System::Valkey => "Valkey",
        }
    }

    pub fn nodes(self) -> usize {
        if self.baseline() == System::TercetSingle { 1 } else { 3 }
    }

    /// Returns the Tercet configuration that uses the native client and has as many nodes as this
    /// system.
    pub fn baseline(self) -> System {
        match self {
            System::TercetSingle | System::TercetRespSingle | System::Valkey => {
                System::TercetSingle
            }
            _ => System::Tercet,
        }
    }

    pub fn is_peer(self) -> bool {
        self != self.baseline() && !self.is_tercet_resp()
    }

    pub fn is_tercet_resp(self) -> bool {
        matches!(self, System::TercetResp | System::TercetRespSingle)
    }

    /// Returns the two systems whose throughput ratio the report shows in this system's rows, as
    /// (Tercet configuration, other product). Returns `None` for Tercet with its native client,
    /// which is the baseline.
    pub fn pair(self) -> Option<(System, System)> {
        if self.is_tercet_resp() {
            return Some((self, System::Valkey));
        }
        self.is_peer().then_some((self.baseline(), self))
    }

    pub fn operations(self) -> &'static [Operation] {
        match self {
            System::Tercet => &Operation::ALL,
            System::Nats => &[Operation::Publish, Operation::Consume],
            System::Rabbitmq => &[
                Operation::Publish,
                Operation::Consume,
                Operation::FanOutPublish,
                Operation::FanOutConsume,
            ],
            _ => &[Operation::Put, Operation::Get, Operation::LockPair],
        }
    }
}

impl Operation {
    /// All operations, in the order in which they run. The order matters: gets verify the values
    /// that the puts wrote, and consumers drain the published messages.
    pub const ALL: [Operation; 9] = [
        Operation::Put,
        Operation::Get,
        Operation::LockPair,
        Operation::Publish,
        Operation::Consume,
        Operation::FanOutPublish,
        Operation::FanOutConsume,
        Operation::PlainPublish,
        Operation::PlainConsume,
    ];

    /// The number of times that each of the operation's messages is delivered.
    pub fn copies(self) -> usize {
        match self {
            Operation::FanOutPublish | Operation::FanOutConsume => SUBSCRIPTIONS,
            _ => 1,
        }
    }

    pub fn consumes(self) -> bool {
        matches!(self, Operation::Consume | Operation::FanOutConsume | Operation::PlainConsume)
    }

    pub fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::LockPair => "lock + unlock",
            Operation::Publish => "publish",
            Operation::Consume => "deliver + ack",
            Operation::FanOutPublish => "fan-out publish",
            Operation::FanOutConsume => "fan-out deliver + ack",
            Operation::PlainPublish => "plain queue: publish",
            Operation::PlainConsume => "plain queue: deliver + ack",
        }
    }
}

/// Returns the cases of a round in order. Each operation runs on all systems before the next
/// operation starts, so samples that are compared with each other are taken close together. Each
/// round starts with a different system.
pub fn round(systems: &[System], round: u32) -> Vec<Case> {
    let mut cases = Vec::new();
    for clients in CLIENTS {
        // Each subscription needs a consumer.
        for operation in Operation::ALL.into_iter().filter(|it| it.copies() <= clients) {
            let able = systems.iter().filter(|system| system.operations().contains(&operation));
            let turn: Vec<_> = able.map(|&system| Case { system, operation, clients }).collect();
            cases.extend(paired::order(round as usize, turn.len()).map(|side| turn[side]));
        }
    }
    cases
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYSTEMS: [System; 3] = [System::Tercet, System::Etcd, System::Nats];

    #[test]
    fn rounds_have_the_same_cases_and_start_with_different_systems() {
        let (first, second) = (round(&SYSTEMS, 0), round(&SYSTEMS, 1));
        assert_eq!((first.len(), second.len()), (26, 26));
        assert!(first.iter().all(|case| second.contains(case)));
        assert_ne!(first[0].system, second[0].system);
    }

    #[test]
    fn each_publish_is_drained_before_the_next() {
        let cases = round(&SYSTEMS, 1).into_iter().filter(|case| case.system == System::Nats);
        let operations: Vec<_> = cases.map(|case| case.operation).collect();
        assert_eq!(operations, [Operation::Publish, Operation::Consume].repeat(2));
    }
}
