//! Who has a lock alone has it alone, and fences rise.

use super::Violation;
use wire::message::LockMode;

/// Permits of each semaphore.
pub const PERMITS: u32 = 8;

/// A grant that arrived.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    /// The lock.
    pub name: u32,
    /// Who was granted it; not 0.
    pub holder: u32,
    /// How it is held.
    pub mode: LockMode,
    /// The fence.
    pub fence: u64,
    /// When the grant arrived, in nanoseconds.
    pub at_ns: u64,
    /// Until when the holder may rely on it without another sign of life, in nanoseconds: the
    /// departure of the acquire plus the session's time to live.
    pub until_ns: u64,
}

/// What is known of one lock: 32 bytes.
#[derive(Clone, Copy, Default)]
struct Claim {
    /// Who has it alone; 0 = nobody that we know of.
    holder: u32,
    /// How many share it, those counted who lost it unseen.
    sharers: u32,
    fence_last: u64,
    /// The last fence of somebody who had it alone.
    fence_alone: u64,
    until_ns: u64,
}

/// What a holder shares.
#[derive(Clone, Copy, Default)]
struct Share {
    name: u32,
    /// 0 = nothing.
    until_ns: u64,
}

/// Watches locks, by the index of their name.
///
/// A holder's claim runs from the arrival of its grant to the departure of its release: within it
/// the lock is certainly held, so a grant within it that excludes it is certainly wrong.
pub struct LockCheck {
    claims: Vec<Claim>,
    /// By holder, who shares one lock at a time.
    shares: Vec<Share>,
}

impl LockCheck {
    /// A check of `names` locks that nobody holds. Holders up to `sharers` may share them.
    pub fn new(names: usize, sharers: usize) -> LockCheck {
        let (claims, shares) = (vec![Claim::default(); names], vec![Share::default(); sharers + 1]);
        LockCheck { claims, shares }
    }

    /// A grant arrived.
    ///
    /// # Errors
    /// `lock-overlap` when another's claim still runs that excludes it, `fence-not-rising` when the fence is not
    /// above the last one of this lock. Of those who share it together the fences may arrive in any order.
    pub fn granted(&mut self, grant: Grant) -> Result<(), Violation> {
        assert!(grant.holder != 0, "holder 0 means nobody");
        let claim = &mut self.claims[grant.name as usize];
        let before = *claim;
        let other = match before.holder != 0 && grant.at_ns < before.until_ns {
            true => Some(before.holder),
            false if before.sharers > 0 && grant.mode == LockMode::Exclusive => {
                sharer(&self.shares, grant)
            }
            false => None,
        };
        claim.fence_last = grant.fence.max(before.fence_last);
        let fence_below = match grant.mode {
            LockMode::Exclusive => {
                (claim.holder, claim.until_ns) = (grant.holder, grant.until_ns);
                claim.fence_alone = claim.fence_last;
                before.fence_last
            }
            LockMode::Shared => {
                claim.sharers += 1;
                let (name, until_ns) = (grant.name, grant.until_ns);
                self.shares[grant.holder as usize] = Share { name, until_ns };
                before.fence_alone
            }
            LockMode::Counted => {
                claim.sharers += 1;
                let (name, until_ns) = (grant.name, grant.until_ns);
                self.shares[grant.holder as usize] = Share { name, until_ns };
                let is_full = claim.sharers > PERMITS;
                if is_full && sharers(&self.shares, grant).count() > PERMITS as usize {
                    let text = format!("{grant:?}: semaphore has {PERMITS} permits");
                    return Violation::new("lock-overlap", text);
                }
                0
            }
        };
        if let Some(other) = other {
            let text = format!(
                "lock {} was granted to {} (fence {}) while {other} held it (last fence {})",
                grant.name, grant.holder, grant.fence, before.fence_last
            );
            return Violation::new("lock-overlap", text);
        }
        if grant.fence <= fence_below {
            let text = format!(
                "lock {} was granted to {} with fence {} after fence {fence_below}",
                grant.name, grant.holder, grant.fence
            );
            return Violation::new("fence-not-rising", text);
        }
        Ok(())
    }

    /// `holder` sends its release, or gave the lock up for lost: from here on another may hold it.
    pub fn given_up(&mut self, name: u32, holder: u32) {
        let claim = &mut self.claims[name as usize];
        if claim.holder == holder {
            claim.holder = 0;
            return;
        }
        let share = self.shares.get_mut(holder as usize);
        if let Some(share) = share.filter(|it| it.name == name && it.until_ns > 0) {
            *share = Share::default();
            claim.sharers -= 1;
        }
    }
}

/// Somebody who certainly shares the lock when a grant arrives.
#[cold]
fn sharer(shares: &[Share], grant: Grant) -> Option<u32> {
    sharers(shares, grant).next()
}

/// All who certainly share the lock when a grant arrives.
fn sharers(shares: &[Share], grant: Grant) -> impl Iterator<Item = u32> {
    let holds = move |it: &Share| it.name == grant.name && grant.at_ns < it.until_ns;
    (0..).zip(shares).filter(move |(_, share)| holds(share)).map(|(holder, _)| holder)
}
