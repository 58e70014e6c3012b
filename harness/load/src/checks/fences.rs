//! A resource under a lock: it takes what is written with the highest fence that it has seen, and refuses what is lower.

use super::Violation;

/// Who writes: a holder, and which of its grants it writes under.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Writer {
    /// The holder.
    pub holder: u32,
    /// Counts the holder's grants.
    pub grant: u64,
}

/// What became of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Written {
    /// It is done.
    Taken,
    /// It is refused: somebody wrote with a higher fence.
    Late,
}

/// What the writer of a late write says of its lock, asked after the refusal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Says {
    /// It lost it.
    Lost,
    /// It holds it.
    Held,
}

/// Resources, each under a lock, by the index of its name.
pub struct FenceCheck {
    /// The highest fence, and who wrote with it first.
    highest: Vec<(u64, Writer)>,
    grants: u64,
    writes: u64,
    late: u64,
}

impl FenceCheck {
    /// Resources to which nobody wrote yet.
    pub fn new(names: usize) -> FenceCheck {
        FenceCheck { highest: vec![Default::default(); names], grants: 0, writes: 0, late: 0 }
    }

    /// Somebody writes.
    ///
    /// # Errors
    /// `fence-twice` when another grant wrote with the same fence.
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

    /// Who was too late says how its lock stands.
    ///
    /// # Errors
    /// `late-holder` when it says that it holds the lock: another one held it since, with a higher fence.
    pub fn explains(&self, name: u32, fence: u64, says: Says) -> Result<(), Violation> {
        let (highest, other) = self.highest[name as usize];
        if says == Says::Lost {
            return Ok(());
        }
        let what = format!(
            "lock {name}: a holder with fence {fence} says that it holds it, and {other:?} wrote with fence {highest}"
        );
        Violation::new("late-holder", what)
    }

    /// Grants under which something was written.
    pub fn grants(&self) -> u64 {
        self.grants
    }

    /// Writes that were taken.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Writes that came too late.
    pub fn late(&self) -> u64 {
        self.late
    }
}
