//! One thread's gateways, the internal clients that send callers' requests to the cluster. There is
//! one for anonymous callers, and one for each principal that has called recently.
//!
//! Each gateway has its own connections, topic handles and near cache. `Tenants<T>` pairs it with a
//! `T`, such as that principal's API or console state. When a principal loses a permission, its
//! gateway is replaced, so that the principal cannot read cached data to which it no longer has a
//! right.

use super::{Gateway, Problem, Shared};
use crate::http::{Site, sleep, spawn};
use crate::security::{Caller, Identity, Standing};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::Code;
use wire::auth::PrincipalId;

/// The idle time after which a principal's gateway is closed.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The interval between sweeps that close idle gateways and the gateways of removed principals.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// One thread's gateways, one per principal. Each has its own state `T` for the API or the console.
pub struct Tenants<T> {
    /// The gateway of anonymous callers. It connects to the cluster on first use.
    pub gateway: Rc<Gateway>,
    anonymous: Rc<T>,
    known: RefCell<HashMap<PrincipalId, Tenant<T>>>,
    make: Box<dyn Fn(Rc<Gateway>) -> T>,
}

struct Tenant<T> {
    gateway: Rc<Gateway>,
    state: Rc<T>,
    /// The `Rc` count of `gateway` when it is idle. A higher count means that it is in use.
    idle_references: usize,
    /// The identity, including its rights, with which the gateway was last used.
    identity: Arc<Identity>,
    last_used_at: Instant,
}

impl<T> Tenant<T> {
    /// True if a request, a stream or a console feed is using this principal's gateway.
    fn is_in_use(&self) -> bool {
        Rc::strong_count(&self.state) > 1 || Rc::strong_count(&self.gateway) > self.idle_references
    }

    /// True if `current` lacks a right that the principal had when it last used the gateway.
    fn has_lost_permission(&self, current: &Identity) -> bool {
        let has_changed = self.identity.generation != current.generation;
        has_changed && !current.rights.include(&self.identity.rights)
    }

    /// Records that the principal is using the gateway with the identity `current`.
    fn record_use(&mut self, current: &Arc<Identity>) {
        if self.identity.generation != current.generation {
            self.identity = Arc::clone(current);
        }
        self.last_used_at = Instant::now();
    }
}

impl<T> Drop for Tenant<T> {
    fn drop(&mut self) {
        self.gateway.is_retired.set(true);
    }
}

impl<T: 'static> Tenants<T> {
    /// Creates the table of per-principal gateways. `make` creates the state that is stored with
    /// each gateway.
    pub fn new(
        site: Arc<Site>,
        shared: Arc<Shared>,
        make: impl Fn(Rc<Gateway>) -> T + 'static,
    ) -> Rc<Tenants<T>> {
        let is_open = site.guard.tls().is_none();
        let gateway = Rc::new(Gateway::new(site, shared, PrincipalId::ANONYMOUS));
        let anonymous = Rc::new(make(Rc::clone(&gateway)));
        let make = Box::new(make);
        let tenants = Rc::new(Tenants { gateway, anonymous, known: RefCell::default(), make });

        // An open node has only anonymous callers, so there is nothing to sweep.
        if !is_open {
            spawn(Self::sweep_until_dropped(Rc::downgrade(&tenants)));
        }
        tenants
    }

    async fn sweep_until_dropped(weak: Weak<Tenants<T>>) {
        while let Some(tenants) = weak.upgrade() {
            tenants.sweep(Instant::now());

            // The sleeping task must not keep the table alive.
            drop(tenants);
            sleep(SWEEP_EVERY).await;
        }
    }

    /// Returns the state `T` of the caller's principal, creating it if necessary.
    pub fn of(&self, caller: &Caller) -> Result<Rc<T>, Problem> {
        match &caller.standing {
            Standing::Anonymous => Ok(Rc::clone(&self.anonymous)),
            Standing::Known(identity) => self.of_principal(identity),
            Standing::Refused(refusal) => Err(refusal.clone().into()),
        }
    }

    /// Returns the state of an authenticated principal. Creates a gateway if the principal has
    /// none, or has lost a permission since its gateway was last used.
    fn of_principal(&self, identity: &Arc<Identity>) -> Result<Rc<T>, Problem> {
        let mut known = self.known.borrow_mut();
        let principal = identity.principal;

        if let Some(tenant) = known.get_mut(&principal) {
            if !tenant.has_lost_permission(identity) {
                tenant.record_use(identity);
                return Ok(Rc::clone(&tenant.state));
            }

            // Replace the gateway, because it may cache data that the principal may no longer read.
            known.remove(&principal);
        }

        // At the limit, the least recently used idle gateway makes room.
        let principals_max = self.gateway.serving()?.principals_max;
        if known.len() >= principals_max {
            let idle = known.iter().filter(|(_, tenant)| !tenant.is_in_use());
            let oldest = idle.min_by_key(|(_, tenant)| tenant.last_used_at).map(|(id, _)| *id);
            let oldest = oldest.ok_or_else(|| too_many(principals_max))?;
            known.remove(&oldest);
        }

        let tenant = self.new_tenant(identity);
        let state = Rc::clone(&tenant.state);
        known.insert(principal, tenant);
        Ok(state)
    }

    /// Creates a gateway, and its state `T`, for the principal of `identity`.
    fn new_tenant(&self, identity: &Arc<Identity>) -> Tenant<T> {
        let site = Arc::clone(&self.gateway.site);
        let shared = Arc::clone(&self.gateway.shared);
        let gateway = Rc::new(Gateway::new(site, shared, identity.principal));
        let state = Rc::new((self.make)(Rc::clone(&gateway)));

        // `make` may have kept references to the gateway. They do not mean that it is in use.
        let idle_references = Rc::strong_count(&gateway);
        Tenant {
            gateway,
            state,
            idle_references,
            identity: Arc::clone(identity),
            last_used_at: Instant::now(),
        }
    }

    /// Drops the gateways of removed principals, and those that have been idle for [`IDLE_MAX`].
    pub(super) fn sweep(&self, now: Instant) {
        let mut known = self.known.borrow_mut();
        for tenant in known.values_mut() {
            if tenant.is_in_use() {
                tenant.last_used_at = now;
            }
        }

        known.retain(|principal, tenant| {
            now.saturating_duration_since(tenant.last_used_at) < IDLE_MAX
                && self.gateway.site.guard.knows(*principal)
        });
    }
}

fn too_many(most: usize) -> Problem {
    let why = format!(
        "{most} other principals have requests in progress on this gateway thread. Retry, use another node, or raise the node's open-file limit"
    );
    Problem::of(Code::Busy, why)
}
