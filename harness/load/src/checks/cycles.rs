//! Checks that the youngest transaction of a deadlock cycle is its only victim.

use super::Violation;

/// The deadlock state of a pair of transactions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Cycle {
    /// The transactions do not wait for each other.
    #[default]
    None,
    /// Each transaction has requested the lock that the other holds.
    Closed {
        /// The transaction that began last.
        youngest: u32,
    },
    /// One transaction was refused as the deadlock victim.
    Broken,
    /// One transaction may have left the deadlock without the checker seeing it, so any outcome is
    /// accepted.
    Left,
}

/// Checks pairs of transactions that deadlock on purpose.
pub struct CycleCheck {
    pairs: Vec<Cycle>,
    closed: u64,
    victims: u64,
}

impl CycleCheck {
    /// Creates a checker for `pairs` pairs, none of them deadlocked.
    pub fn new(pairs: usize) -> CycleCheck {
        CycleCheck { pairs: vec![Cycle::None; pairs], closed: 0, victims: 0 }
    }

    /// Records that each transaction of a pair now requests the other's lock.
    pub fn closes(&mut self, pair: u32, youngest: u32) {
        self.pairs[pair as usize] = Cycle::Closed { youngest };
        self.closed += 1;
    }

    /// Checks that the server was right to choose transaction `who` as a deadlock victim. `pair`
    /// identifies the two transactions that the workload makes wait for each other.
    ///
    /// # Errors
    /// `deadlock-without-circle` if the pair was not deadlocked, `deadlock-wrong-victim` if the
    /// other transaction is younger, and `deadlock-two-victims` if the cycle already had a victim.
    pub fn refused(&mut self, pair: u32, who: u32) -> Result<(), Violation> {
        self.victims += 1;
        let cycle = &mut self.pairs[pair as usize];
        let before = *cycle;
        if matches!(before, Cycle::Closed { .. }) {
            *cycle = Cycle::Broken;
        }
        match before {
            Cycle::Left => Ok(()),
            Cycle::Closed { youngest } if youngest == who => Ok(()),
            Cycle::Closed { youngest } => {
                let text = format!("{who} was refused, and {youngest} is younger");
                Violation::new("deadlock-wrong-victim", text)
            }
            Cycle::Broken => {
                let text = format!("{who} was refused after the other one of its cycle");
                Violation::new("deadlock-two-victims", text)
            }
            Cycle::None => {
                let text = format!("{who} was refused and waited in no cycle");
                Violation::new("deadlock-without-circle", text)
            }
        }
    }

    /// Records that a transaction of the pair lost its session, or that its request may not have
    /// arrived.
    pub fn left(&mut self, pair: u32) {
        self.pairs[pair as usize] = Cycle::Left;
    }

    /// Checks an acquire that timed out in one of the two transactions of `pair`. The server must
    /// break a deadlock between them before any timeout.
    ///
    /// # Errors
    /// `deadlock-stayed` if the two transactions were still deadlocked at the timeout.
    pub fn timed_out(&mut self, pair: u32) -> Result<(), Violation> {
        let cycle = &mut self.pairs[pair as usize];
        if !matches!(cycle, Cycle::Closed { .. }) {
            return Ok(());
        }
        *cycle = Cycle::None;
        let text = format!("the transactions of pair {pair} waited for each other to the end");
        Violation::new("deadlock-stayed", text)
    }

    /// Returns the number of deadlock cycles that were created.
    pub fn closed(&self) -> u64 {
        self.closed
    }

    /// Returns the number of transactions that were refused as deadlock victims.
    pub fn victims(&self) -> u64 {
        self.victims
    }
}
