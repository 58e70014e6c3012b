//! The long polls that renew a near cache's leases and carry its invalidations. Each shard in use
//! has one background future.

use super::Near;
use crate::core::CachedEntries;
use crate::runtime::background::spawn;
use crate::runtime::call::{Op, OwnedReply};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::io::shared::Shared;
use crate::runtime::io::timer::{race_timer, sleep};
use bytes::Bytes;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use wire::layout::Layout;
use wire::message::{CacheFollow, CacheNews};

/// The initial delay after a poll that returned no lease. The delay doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The maximum delay after a leader has answered without a lease. It grants a new near cache's
/// lease only at a later poll, once its log lists that near cache, and it forgets one that has not
/// polled for 500 ms.
const REFUSED_PAUSE_MAX: Duration = Duration::from_millis(150);
/// The maximum time that a closing near cache spends releasing its leases. Unreleased leases expire
/// soon after.
const RELEASE_MAX: Duration = Duration::from_millis(250);

impl Near {
    /// Applies all known shard splits to the cached entries, then calls `change` with the entries
    /// and the resulting layout.
    pub(super) fn with_entries<R>(
        self: &Arc<Near>,
        change: impl FnOnce(&mut CachedEntries<Bytes>, Layout) -> R,
    ) -> R {
        let (children, result) = self.table.with(|entries| {
            let layout = self.shared.layout();
            (entries.on_layout(layout), change(entries, layout))
        });

        // Start polling each shard that a split has created. The new shard delays writes until it
        // hears from the near caches that had a lease from its parent. It also needs the poll's
        // reply to ask this near cache to give up ownership of a key that moved in the split.
        for child in children {
            self.poll_for_invalidations(child);
        }
        result
    }

    /// Starts polling a shard for invalidations, unless it is already polled. Call this after
    /// `CachedEntries` has recorded that the shard is in use. Otherwise `next_poll` finds the shard
    /// unused, and the polling stops at once.
    pub(super) fn poll_for_invalidations(self: &Arc<Near>, shard: u32) {
        let is_polled = &self.polled[shard as usize];
        if is_polled.load(Ordering::Relaxed) {
            return;
        }

        let was_polled = is_polled.swap(true, Ordering::Relaxed);
        if !was_polled {
            spawn(poll(Arc::downgrade(self), Arc::clone(&self.shared), shard));
        }
    }

    /// Drops all entries, and tells the leaders that writes need not wait for this near cache.
    pub(super) fn release_leases(self: &Arc<Near>) {
        let requests = self.with_entries(|entries, _| {
            let requests = entries.close(Moment::now());
            self.change_releases(|releases| releases + requests.len());
            requests
        });

        let until = Moment::now() + RELEASE_MAX;
        for (shard, request) in requests {
            let sent = self.shared.ask_shard(Op::new(request), shard, Duration::ZERO, |_| Ok(()));
            // This strong reference keeps the near cache alive, so that a client that closes
            // meanwhile can wait for the lease release.
            let near = Arc::clone(self);
            spawn(async move {
                race_timer(sleep(&near.shared, until), sent).await;
                near.change_releases(|releases| releases - 1);
                near.wake_waiters();
            });
        }
    }

    /// Returns the next poll request for `shard`, and the current time, from which a lease granted
    /// in the reply is measured. Returns `None` if this near cache no longer uses the shard.
    fn next_poll(self: &Arc<Near>, shard: u32) -> Option<(CacheFollow, Moment)> {
        self.with_entries(|entries, _| {
            let now = Moment::now();
            if !entries.is_followed(now, shard) {
                // Clear the flag under the table's mutex, so that the next use of the shard starts
                // a new polling future.
                self.polled[shard as usize].store(false, Ordering::Relaxed);
                return None;
            }
            Some((entries.follow(now, shard), now))
        })
    }

    /// Applies the invalidations in a poll's reply, and returns whether the reply granted a lease.
    /// `poll` has the request's shard, epoch and send time.
    fn on_invalidations(self: &Arc<Near>, poll: (u32, u64, Moment), given: &OwnedReply) -> bool {
        let OwnedReply::Invalidations { tenure, lease_ms, last, ref keys } = *given else {
            unreachable!("a poll is answered with invalidations")
        };
        let invalidations = CacheNews { tenure, lease_ms, last, keys };
        let (shard, _, _) = poll;

        // The keys also carry the shard's requests to report or give up owned keys.
        self.report_if_asked(shard, keys);
        self.on_recalled(keys);
        let (is_leased, announcement) = self.with_entries(|entries, _| {
            // Do not accept the lease of a malformed reply, because its invalidations could not be
            // applied.
            let is_applied = entries.on_invalidations(Moment::now(), poll, &invalidations).is_ok();
            (is_applied && lease_ms > 0, entries.take_announcement(shard))
        });

        if let Some(request) = announcement {
            let sent = self.shared.ask_shard(Op::new(request), shard, Duration::ZERO, |_| Ok(()));
            // The announcement tells a new leader that this near cache has no entries from earlier
            // leaders. Ignore a failure, because the leader then just waits for the old lease to
            // expire.
            spawn(async move { drop(sent.await) });
        }
        is_leased
    }
}

/// Polls a shard repeatedly, until the near cache is dropped or no longer uses that shard.
async fn poll(near: Weak<Near>, shared: Arc<Shared>, shard: u32) {
    let mut pause = PAUSE_MIN;
    while let Some((request, sent)) = near.upgrade().and_then(|near| near.next_poll(shard)) {
        let wait = Duration::from_millis(u64::from(request.wait_ms));
        let reply = shared.ask_shard(Op::new(request), shard, wait, |it| Ok(it?.reply)).await;

        pause = match apply_reply(&near, (shard, request.epoch, sent), reply) {
            PollOutcome::Leased => PAUSE_MIN,
            // Keep the pause short, to poll again before the leader forgets this near cache.
            PollOutcome::NoLease => back_off(&shared, pause.min(REFUSED_PAUSE_MAX)).await,
            PollOutcome::Failed => back_off(&shared, pause).await,
            PollOutcome::Closed => return,
        };
    }
}

/// The result of one poll, which determines when the next one is sent.
enum PollOutcome {
    /// The leader granted a lease.
    Leased,
    /// The leader answered, but without a usable lease.
    NoLease,
    /// The request failed.
    Failed,
    /// The client has closed, or the near cache was dropped.
    Closed,
}

/// Passes a poll's reply to the near cache, if that still exists. `poll` has the request's shard,
/// epoch and send time.
fn apply_reply(
    near: &Weak<Near>,
    poll: (u32, u64, Moment),
    reply: Result<OwnedReply, Error>,
) -> PollOutcome {
    let Some(near) = near.upgrade() else { return PollOutcome::Closed };
    match reply {
        Ok(given) => {
            let is_leased = near.on_invalidations(poll, &given);
            if is_leased { PollOutcome::Leased } else { PollOutcome::NoLease }
        }
        Err(Error::Closed { .. }) => PollOutcome::Closed,
        Err(_) => PollOutcome::Failed,
    }
}

/// Sleeps for `pause`, and returns the length of the next pause.
async fn back_off(shared: &Arc<Shared>, pause: Duration) -> Duration {
    drop(sleep(shared, Moment::now() + pause).await);
    PAUSE_MAX.min(pause * 2)
}
