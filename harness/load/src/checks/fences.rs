//! A fenced resource: it refuses a write whose fencing token is lower than the highest that it has
//! seen.

use super::Violation;

/// The author of a write: a lock holder and one of its grants.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Writer {
    /// The id of the lock holder.
    pub holder: u32,
    /// The sequence number of the holder's grant.
    pub grant: u64,
}

/// The outcome of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Written {
    /// The write was accepted.
    Taken,
    /// The write was refused, because an earlier one had a higher fencing token.
    Late,
}

/// The state of a lock as its holder reports it after a refused write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Belief {
    /// The holder knows that it lost the lock.
    Lost,
    /// The holder believes that it still has the lock.
    Held,
}

/// A checker that models one resource per lock, protected by that lock's fencing tokens. It is
/// indexed by lock.
pub struct FenceCheck {
    /// For each lock, the highest fencing token seen and the first writer that used it.
    highest: Vec<(u64, Writer)>,
    grants: u64,
    writes: u64,
    late: u64,
}

impl FenceCheck {
    /// Creates a checker for `names` lock-protected resources, none of which has been written yet.
    pub fn new(names: usize) -> FenceCheck {
        FenceCheck { highest: vec![Default::default(); names], grants: 0, writes: 0, late: 0 }
    }

    /// Checks a write to the resource that lock `name` protects. Returns `Written::Late` if an
    /// earlier write had a higher fencing token than `fence`, and otherwise accepts the write.
    ///
    /// # Errors
    /// `fence-twice` if another grant has written with the same fencing token.
    pub fn write(&mut self, name: u32, fence: u64, who: Writer) -> Result<Written, Violation> {
        let (highest, first) = &mut self.highest[name as usize];
        if fence < *highest {
            self.late += 1;
            return Ok(Written::Late);
        }
        if fence == *highest && who != *first {
            let what = format!("lock {name}: {who:?} and {first:?} both write with fence {fence}");
            return Err(Violation { rule: "fence-twice", what });
        }
        self.grants += u64::from(fence > *highest);
        self.writes += 1;
        (*highest, *first) = (fence, who);
        Ok(Written::Taken)
    }

    /// Checks that a client knows that it has lost its lock, after `write` refused its fencing
    /// token as outdated. `belief` is the client's own view.
    ///
    /// # Errors
    /// `late-holder` if the writer claims to hold the lock, although another holder has since
    /// written with a higher fencing token.
    pub fn check_late_writer(
        &self,
        name: u32,
        fence: u64,
        belief: Belief,
    ) -> Result<(), Violation> {
        let (highest, other) = self.highest[name as usize];
        if belief == Belief::Lost {
            return Ok(());
        }
        let what = format!(
            "lock {name}: a holder with fence {fence} says that it holds it, and {other:?} wrote with fence {highest}"
        );
        Violation::new("late-holder", what)
    }

    /// Returns the number of grants with at least one write.
    pub fn grants(&self) -> u64 {
        self.grants
    }

    /// Returns the number of accepted writes.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Returns the number of refused writes.
    pub fn late(&self) -> u64 {
        self.late
    }
}
