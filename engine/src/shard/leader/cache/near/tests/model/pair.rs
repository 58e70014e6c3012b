//! The abstract state of one near cache and one key, coarse enough to compare this model with those that rumur checks.

use super::Seat;
use super::store::{GONE, Stored};
use client::core::mesi::State;

/// What a leader knows: it follows, it has a copy, a write waits, one is proposed, the leader waits for copies of before.
pub fn of_leader(facts: [bool; 5]) -> u8 {
    facts.iter().fold(0, |bits, fact| bits << 1 | u8::from(*fact))
}

/// What an agent has: 0 = no copy, 1 = one that it may use, 2 = the newest, 3 = an older one, neither of which it may use.
pub fn of_agent(kept: u8, is_usable: bool, newest: u8) -> u8 {
    match (kept, is_usable) {
        (0, _) => 0,
        (_, true) => 1,
        _ if kept == newest => 2,
        _ => 3,
    }
}

/// All pairs that came about, a bit each.
#[derive(Clone, Copy, Default, Debug)]
pub struct Pairs(u128);

impl Pairs {
    pub fn add(&mut self, agent: u8, leader: u8) {
        assert!(agent < 4 && leader < 32, "a pair has seven bits");
        self.0 |= 1 << (agent << 5 | leader);
    }

    /// As rumur's model names them: "copy follows has waits proposed closed".
    pub fn names(self) -> Vec<String> {
        let all = (0..128).filter(|pair| self.0 >> pair & 1 == 1);
        let name = |pair: u8| {
            let facts = (0..5).rev().map(|bit| format!(" {}", pair >> bit & 1));
            format!("{}{}", pair >> 5, facts.collect::<String>())
        };
        all.map(name).collect()
    }
}

/// The same for an agent that writes: its state, whether it may use the line, whom the shard has as the owner, and what value.
#[derive(PartialEq, Eq, Hash)]
pub struct Stance(State, [&'static str; 3]);

impl Stance {
    pub fn of(
        (seat, state, here): (Seat, State, Option<u8>),
        stored: &Stored,
        newest: u8,
    ) -> Stance {
        let owner = stored.owner.map_or("nobody", |it| if it == seat { "itself" } else { "other" });
        let value = match stored.value {
            GONE => "GONE",
            value if value == newest => "NEWEST",
            _ => "OLD",
        };
        Stance(state, [if here.is_some() { "usable" } else { "unusable" }, owner, value])
    }

    /// As rumur's model names it.
    pub fn name(&self) -> String {
        format!("{:?} {}", self.0, self.1.join(" "))
    }
}
