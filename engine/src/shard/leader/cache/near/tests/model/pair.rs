//! A coarse summary of the state of one near cache and one key. It serves to compare the states
//! that this model reaches with those that the Murphi models in `engine/models` reach.

use super::ClientIndex;
use super::store::{GONE, Stored};
use client::core::mesi::State;

/// Packs five facts about one near cache and one key into bits. From the highest bit to the lowest:
///
/// - The near cache is listed in the leader's directory.
/// - The directory records that the near cache has the key.
/// - A write of the key waits for invalidations.
/// - A write of the key is proposed, but not committed.
/// - The leader waits for the leases of earlier leaders to end.
pub fn of_leader(facts: [bool; 5]) -> u8 {
    facts.iter().fold(0, |bits, fact| bits << 1 | u8::from(*fact))
}

/// Encodes the state of the near cache's entry: 0 = none, 1 = usable, 2 = current but unusable, 3 =
/// stale and unusable.
pub fn of_near_cache(kept: u8, is_usable: bool, newest: u8) -> u8 {
    match (kept, is_usable) {
        (0, _) => 0,
        (_, true) => 1,
        _ if kept == newest => 2,
        _ => 3,
    }
}

/// A bit set of the combinations of near-cache state and leader state that the search has reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Pairs(u128);

impl Pairs {
    pub fn add(&mut self, near_cache: u8, leader: u8) {
        assert!(near_cache < 4 && leader < 32, "a pair has seven bits");
        self.0 |= 1 << (near_cache << 5 | leader);
    }

    /// Formats each reached pair as the Murphi model does, with the fields "copy follows has waits
    /// proposed closed".
    pub fn names(self) -> Vec<String> {
        let all = (0..128).filter(|pair| self.0 >> pair & 1 == 1);
        let name = |pair: u8| {
            let facts = (0..5).rev().map(|bit| format!(" {}", pair >> bit & 1));
            format!("{}{}", pair >> 5, facts.collect::<String>())
        };
        all.map(name).collect()
    }
}

/// The abstract state of one key and one near cache that writes it. Its parts are the near cache's
/// ownership state, whether the near cache may use the key, who owns the key according to the
/// shard, and whether the shard's value is current, old or gone.
#[derive(PartialEq, Eq, Hash)]
pub struct OwnerView(State, [&'static str; 3]);

impl OwnerView {
    pub fn of(
        client_index: ClientIndex,
        state: State,
        here: Option<u8>,
        stored: &Stored,
        newest: u8,
    ) -> OwnerView {
        let owner =
            stored.owner.map_or("nobody", |it| if it == client_index { "itself" } else { "other" });
        let value = match stored.value {
            GONE => "GONE",
            value if value == newest => "NEWEST",
            _ => "OLD",
        };
        OwnerView(state, [if here.is_some() { "usable" } else { "unusable" }, owner, value])
    }

    /// The name of this state in the Murphi model that rumur checks.
    pub fn name(&self) -> String {
        format!("{:?} {}", self.0, self.1.join(" "))
    }
}
