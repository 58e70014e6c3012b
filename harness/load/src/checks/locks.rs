//! Checks mutual exclusion, and that fencing tokens increase.

use super::Violation;
use wire::message::LockMode;

/// Permits of each semaphore.
pub const PERMITS: u32 = 8;

/// A lock grant that a client received.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    /// The index of the lock.
    pub name: u32,
    /// The holder's id, which is never 0.
    pub holder: u32,
    /// The lock mode.
    pub mode: LockMode,
    /// The fencing token.
    pub fence: u64,
    /// The time at which the grant arrived, in nanoseconds.
    pub at_ns: u64,
    /// The time until which the grant is valid without another heartbeat, in nanoseconds: the send
    /// time of the acquire plus the session's TTL.
    pub until_ns: u64,
}

/// The checker's view of one lock. It fits in 32 bytes.
#[derive(Clone, Copy, Default)]
struct Claim {
    /// The exclusive holder, or 0 if none is known.
    holder: u32,
    /// The number of shared holders. It can be too high, because a holder can lose the lock without
    /// the checker noticing.
    sharers: u32,
    fence_last: u64,
    /// The fencing token of the last exclusive grant.
    fence_exclusive: u64,
    until_ns: u64,
}

/// One holder's shared grant.
#[derive(Clone, Copy, Default)]
struct Share {
    name: u32,
    /// The end of the grant's validity, or 0 if there is no grant.
    until_ns: u64,
}

/// Checks that the grants of each lock do not conflict. Locks are identified by index.
///
/// A holder's claim is the time from the arrival of its grant until it sends the release. The lock
/// is certainly held during that time, so a conflicting grant within it is a violation.
pub struct LockCheck {
    claims: Vec<Claim>,
    /// The shared grants, indexed by holder id. A holder has at most one.
    shares: Vec<Share>,
}

impl LockCheck {
    /// Creates a checker for `names` locks, all initially free. Holders with ids up to `sharers`
    /// may hold them in shared mode.
    pub fn new(names: usize, sharers: usize) -> LockCheck {
        let (claims, shares) = (vec![Claim::default(); names], vec![Share::default(); sharers + 1]);
        LockCheck { claims, shares }
    }

    /// Checks a grant.
    ///
    /// # Errors
    /// `lock-overlap` if it conflicts with a grant that is still held, and `fence-not-rising` if
    /// its fencing token is not above the lock's previous one. The tokens of concurrent shared
    /// grants may arrive in any order.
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
                claim.fence_exclusive = claim.fence_last;
                before.fence_last
            }
            LockMode::Shared => {
                claim.sharers += 1;
                let (name, until_ns) = (grant.name, grant.until_ns);
                self.shares[grant.holder as usize] = Share { name, until_ns };
                before.fence_exclusive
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

    /// Records that `holder` no longer holds the lock: it has sent its release, or considers the
    /// lock lost.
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

/// Returns one holder that certainly holds the lock in shared mode when `grant` arrives.
#[cold]
fn sharer(shares: &[Share], grant: Grant) -> Option<u32> {
    sharers(shares, grant).next()
}

/// Returns all holders that certainly hold the lock in shared mode when `grant` arrives.
fn sharers(shares: &[Share], grant: Grant) -> impl Iterator<Item = u32> {
    let holds = move |it: &Share| it.name == grant.name && grant.at_ns < it.until_ns;
    (0..).zip(shares).filter(move |(_, share)| holds(share)).map(|(holder, _)| holder)
}
