//! Of transactions that wait for each other in a circle the youngest is refused, and nobody else.

use super::Violation;

/// How a pair of transactions stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Circle {
    /// They don't wait for each other.
    #[default]
    None,
    /// Each asked for what the other one holds.
    Closed {
        /// Who began last.
        youngest: u32,
    },
    /// One of them was refused.
    Broken,
    /// One of them may have left unseen: whatever comes may be right.
    Left,
}

/// Watches pairs of transactions that close circles on purpose.
pub struct CircleCheck {
    pairs: Vec<Circle>,
    closed: u64,
    victims: u64,
}

impl CircleCheck {
    /// A check of `pairs` pairs that don't wait for each other.
    pub fn new(pairs: usize) -> CircleCheck {
        CircleCheck { pairs: vec![Circle::None; pairs], closed: 0, victims: 0 }
    }

    /// Each of a pair asks now for what the other one holds.
    pub fn closes(&mut self, pair: u32, youngest: u32) {
        self.pairs[pair as usize] = Circle::Closed { youngest };
        self.closed += 1;
    }

    /// `who` was refused as the victim of a circle.
    ///
    /// # Errors
    /// `deadlock-without-circle`, `deadlock-wrong-victim` when the other one is younger, `deadlock-two-victims`.
    pub fn refused(&mut self, pair: u32, who: u32) -> Result<(), Violation> {
        self.victims += 1;
        let circle = &mut self.pairs[pair as usize];
        let before = *circle;
        if matches!(before, Circle::Closed { .. }) {
            *circle = Circle::Broken;
        }
        match before {
            Circle::Left => Ok(()),
            Circle::Closed { youngest } if youngest == who => Ok(()),
            Circle::Closed { youngest } => {
                let text = format!("{who} was refused, and {youngest} is younger");
                Violation::new("deadlock-wrong-victim", text)
            }
            Circle::Broken => {
                let text = format!("{who} was refused after the other one of its circle");
                Violation::new("deadlock-two-victims", text)
            }
            Circle::None => {
                let text = format!("{who} was refused and waited in no circle");
                Violation::new("deadlock-without-circle", text)
            }
        }
    }

    /// Somebody of a pair lost its session, or its request may not have arrived.
    pub fn left(&mut self, pair: u32) {
        self.pairs[pair as usize] = Circle::Left;
    }

    /// A wait of a pair ran out.
    ///
    /// # Errors
    /// `deadlock-stayed` when they waited for each other until then.
    pub fn over(&mut self, pair: u32) -> Result<(), Violation> {
        let circle = &mut self.pairs[pair as usize];
        if !matches!(circle, Circle::Closed { .. }) {
            return Ok(());
        }
        *circle = Circle::None;
        let text = format!("the transactions of pair {pair} waited for each other to the end");
        Violation::new("deadlock-stayed", text)
    }

    /// How many circles closed.
    pub fn closed(&self) -> u64 {
        self.closed
    }

    /// How many transactions were refused.
    pub fn victims(&self) -> u64 {
        self.victims
    }
}
