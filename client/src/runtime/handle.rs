//! `Handle`, the reference to a client that locks, queues and caches hold. Its methods that make
//! calls are in `submit.rs`.
//!
//! A `Handle` pairs the client's shared state with the session in which to make calls. Only objects
//! that the application holds, such as guards and queues, refer to the `Handle`. Dropping the last
//! of those objects stops the client.

use super::background::may_block;
use super::clock::Moment;
use super::io::closing::{self, WriteBuffer};
use super::io::shared::Shared;
use super::io::timer::{Sleep, sleep};
use crate::core::gateway::Behalf;
use crate::core::{SessionId, SessionKey, Watermarks};
use crate::limits::DROP_LINGER;
use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use wire::layout::Layout;

/// A reference to the client. Every library object that the application holds contains one, and
/// dropping the last one stops the client.
pub(crate) struct Handle {
    shared: Arc<Shared>,
    /// The session in which this handle makes calls.
    pub(super) session: SessionKey,
    /// The client's main handle, if a gateway derived this handle from it. The reference keeps the
    /// client running.
    host: Option<Arc<Handle>>,
    /// The owner or idempotency key on whose behalf this handle makes calls. Set only in a gateway.
    pub(super) behalf: Option<Behalf>,
    watermarks: Mutex<Watermarks>,
    buffers: Mutex<Vec<Weak<dyn WriteBuffer>>>,
    /// State that services keep per handle, one value per type.
    extensions: Mutex<Vec<Box<dyn Any + Send>>>,
    /// True once a lock acquire has fallen back to the legacy lock request, because the cluster's
    /// feature level was too low for the current one. The first acquire waits for the level to rise
    /// before it falls back. This flag lets later acquires skip that wait.
    pub has_fallen_back: AtomicBool,
    /// The number of this handle's lock guards.
    pub guards: AtomicUsize,
}

impl Drop for Handle {
    fn drop(&mut self) {
        match self.host {
            None if may_block() => self.close_within(DROP_LINGER),
            None => drop(closing::close(&self.shared, self.buffers(), DROP_LINGER)),
            Some(_) if self.behalf.is_some() => {}
            Some(_) => self.shared.with(|inner, now| inner.core.detach_session(now, self.session)),
        }
    }
}

impl Handle {
    pub(super) fn new(
        shared: Arc<Shared>,
        session: SessionKey,
        host: Option<Arc<Handle>>,
        behalf: Option<Behalf>,
    ) -> Arc<Handle> {
        Arc::new(Handle {
            shared,
            session,
            host,
            behalf,
            watermarks: Mutex::default(),
            buffers: Mutex::default(),
            extensions: Mutex::default(),
            has_fallen_back: AtomicBool::new(false),
            guards: AtomicUsize::new(0),
        })
    }

    /// Returns a handle that makes calls in a proxied session: one that a gateway's caller opens
    /// and renews.
    pub fn for_proxied_session(self: &Arc<Handle>, session: SessionKey) -> Arc<Handle> {
        Handle::new(Arc::clone(&self.shared), session, Some(Arc::clone(self)), None)
    }

    /// Returns a handle whose queue and cache calls are made on behalf of a gateway's caller.
    pub fn on_behalf(self: &Arc<Handle>, behalf: Behalf) -> Arc<Handle> {
        Handle::new(Arc::clone(&self.shared), self.session, Some(Arc::clone(self)), Some(behalf))
    }

    /// Returns the session or lease that owns this handle's deliveries, if the handle is a
    /// gateway's.
    pub fn owner(&self) -> Option<SessionId> {
        let (Behalf::Owner(owner) | Behalf::Lease(owner)) = self.behalf? else { return None };
        Some(owner)
    }

    /// Returns whether the session is proxied, which means that it belongs to a gateway's caller.
    /// The client does not replace a proxied session when it ends.
    pub fn is_proxied(&self) -> bool {
        self.host.is_some() && self.behalf.is_none()
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Returns a future that completes at `until`, or earlier if the client stops.
    pub fn sleep(&self, until: Moment) -> Sleep {
        sleep(&self.shared, until)
    }

    /// Returns a random number.
    pub fn random(&self) -> u64 {
        self.shared.with(|inner, _| inner.core.new_transaction())
    }

    /// Locks and returns the watermarks, which are used by reads with bounded staleness.
    pub fn watermarks(&self) -> MutexGuard<'_, Watermarks> {
        self.watermarks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a buffer to be flushed before the client closes.
    pub fn flush_on_close(&self, buffer: Weak<dyn WriteBuffer>) {
        let mut buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        buffers.retain(|it| it.strong_count() > 0);
        buffers.push(buffer);
    }

    /// Returns the write buffers that were registered with `flush_on_close` and have not been
    /// dropped.
    pub fn buffers(&self) -> Vec<Arc<dyn WriteBuffer>> {
        let buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        buffers.iter().filter_map(Weak::upgrade).collect()
    }

    /// Runs `f` on this handle's value of type `S` under a mutex. The first use creates the value.
    pub fn with_extension<S: Any + Send + Default, R>(&self, f: impl FnOnce(&mut S) -> R) -> R {
        let mut all = self.extensions.lock().unwrap_or_else(PoisonError::into_inner);
        let at = match all.iter().position(|it| it.is::<S>()) {
            Some(at) => at,
            None => {
                all.push(Box::new(S::default()));
                all.len() - 1
            }
        };
        f(all[at].downcast_mut().expect("it was found by its type"))
    }

    /// The cluster's present number of shards.
    pub fn shards(&self) -> u32 {
        self.layout().count()
    }

    /// The cluster's present layout.
    pub fn layout(&self) -> Layout {
        self.shared.layout()
    }

    /// Closes the session, then stops the client.
    pub fn close(&self) {
        self.close_within(self.shared.config.deadline);
    }

    /// Like [`Handle::close`], but waits for at most `limit`.
    pub fn close_within(&self, limit: Duration) {
        closing::close_blocking(&self.shared, &self.buffers(), limit);
    }

    /// Sends a final heartbeat, then stops the client without closing its session.
    pub fn detach(&self) {
        let begun = Moment::now();
        self.shared.with(|inner, now| {
            inner.core.schedule_heartbeats(now);
            inner.core.send_heartbeats(now);
        });

        let limit = self.shared.config.deadline.min(Duration::from_secs(1));
        while Moment::now().since(begun) < limit {
            let is_confirmed = self.shared.with(|inner, _| inner.core.is_confirmed_since(begun));
            if is_confirmed {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }

        self.shared.abort();
    }
}
