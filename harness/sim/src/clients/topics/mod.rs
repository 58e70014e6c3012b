//! HEADER

pub(crate) mod driver;
mod encoded;
mod generator;
mod roles;

use crate::Options;
use crate::layout::SeatId;
use crate::workload::topics::are_used;
use driver::Hand;
use roles::Role::{self, Consumer, Operator, Producer};
use wire::random::Random;

/// The connections of the first hand: an index that no client has. Those of the others follow.
pub(crate) const BAND: u32 = 910;
const ROLES: [Role; 6] = [Operator, Producer, Producer, Consumer, Consumer, Consumer];

/// All who work on topics.
pub(crate) struct Band {
    pub(crate) hands: Vec<Hand>,
}

impl Band {
    pub(crate) fn new(options: &Options) -> Band {
        let mut chance = Random::new(options.seed ^ 0x746f_7069_6373_0000);
        let habits = generator::Habits::draw(&mut chance);
        let roles = (BAND..).zip(ROLES).filter(|_| are_used(options));
        Band { hands: roles.map(|(id, role)| Hand::new(id, role, habits, chance.fork())).collect() }
    }

    /// The generation of a hand's connection to an engine, while it stands.
    pub(crate) fn connected(&self, id: u32, to: SeatId) -> Option<u32> {
        self.hands.get(id.checked_sub(BAND)? as usize)?.lines.connected(to)
    }

    /// How many calls are open.
    pub(crate) fn calls(&self) -> usize {
        self.hands.iter().map(|hand| hand.core.calls()).sum()
    }
}
