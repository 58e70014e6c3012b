//! The tenants of a front. One is made when its principal first needs it, and is retired when it
//! has been idle for a while.

use super::{Feed, Recipients, Tenant};
use crate::driver::{Emulation, Setup};
use client_core::core::{Core, Moment};
use resp::Reply;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use wire::auth::PrincipalId;

/// The time after which an unused tenant is retired.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The time in which a retired tenant must close its sessions.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(1);
const TOO_MANY: &str =
    "TRYAGAIN too many principals have commands in progress on this node. Raise ulimit -n";

pub(crate) struct Tenants<L> {
    pub setup: Setup,
    slots: Vec<Option<Tenant<L>>>,
    made: u64,
}

impl<L: Default> Tenants<L> {
    pub fn new(setup: Setup) -> Tenants<L> {
        Tenants { setup, slots: Vec::new(), made: 0 }
    }

    #[inline]
    pub fn retry_for(&self) -> Duration {
        self.setup.retry_for
    }

    #[inline]
    pub fn slots(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub fn get(&mut self, at: usize) -> Option<&mut Tenant<L>> {
        self.slots.get_mut(at)?.as_mut()
    }

    /// Finds or makes a principal's tenant, which is probably at `hint`. Also returns its position.
    #[inline(always)]
    pub fn enter(
        &mut self,
        now: Moment,
        principal: PrincipalId,
        hint: usize,
    ) -> Result<(usize, &mut Tenant<L>), Reply> {
        let is_it = |slot: &Option<Tenant<L>>| {
            slot.as_ref().is_some_and(|tenant| tenant.principal == principal && !tenant.is_retired)
        };
        let at = match self.slots.get(hint).is_some_and(is_it) {
            true => hint,
            false => {
                self.slots.iter().position(is_it).map_or_else(|| self.make(now, principal), Ok)?
            }
        };

        let tenant = self.slots[at].as_mut().expect("it was just found");
        tenant.used_at = now;
        Ok((at, tenant))
    }

    pub fn remove(&mut self, at: usize) -> Option<Tenant<L>> {
        let tenant = self.slots.get_mut(at)?.take();
        while self.slots.pop_if(|slot| slot.is_none()).is_some() {}
        tenant
    }

    #[inline]
    pub fn next_emulation(&mut self) -> Option<Emulation> {
        self.slots.iter_mut().flatten().find_map(|tenant| tenant.emulations.pop_front())
    }

    /// Runs the tenants' timers, and retires those that are no longer used.
    #[inline]
    pub fn before_commands(&mut self, now: Moment, connections: &mut impl Recipients) {
        for tenant in self.slots.iter_mut().flatten() {
            tenant.tick(now, connections);
            if now >= tenant.used_at + IDLE_MAX && tenant.is_idle() {
                tenant.retire(now);
            }
        }
    }

    /// Submits the batches that are due, and delivers the messages of channels.
    #[inline]
    pub fn after_commands(&mut self, now: Moment, connections: &mut impl Recipients) {
        for tenant in self.slots.iter_mut().flatten() {
            tenant.send_due(now);
            tenant.serve_feed(now, connections);
            tenant.collect_finished(now, connections);
        }
    }

    #[inline]
    pub fn wake_at(&self) -> Moment {
        self.slots.iter().flatten().map(Tenant::wake_at).fold(Moment::MAX, Moment::min)
    }

    /// Makes a tenant, and returns its position. At the limit, the one that has been idle longest
    /// makes room.
    #[cold]
    fn make(&mut self, now: Moment, principal: PrincipalId) -> Result<usize, Reply> {
        let active = self.slots.iter_mut().flatten().filter(|tenant| !tenant.is_retired);
        let mut active = Vec::from_iter(active);
        if active.len() >= self.setup.tenants_max {
            let idle = active.iter_mut().filter(|tenant| tenant.is_idle());
            idle.min_by_key(|tenant| tenant.used_at).ok_or(Reply::error(TOO_MANY))?.retire(now);
        }

        let at = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        self.slots.resize_with(self.slots.len().max(at + 1), || None);
        self.made += 1;

        let mut core = Core::new(now, (self.setup.settings)());
        core.use_relays();
        self.slots[at] = Some(Tenant {
            core,
            links: L::default(),
            principal,
            number: self.made,
            position: at,
            retry_for: self.setup.retry_for,
            local_node: self.setup.local_node,
            lanes: Vec::new(),
            collecting: Vec::new(),
            waiters: Vec::new(),
            in_flight: 0,
            in_flight_bytes: 0,
            spare: Vec::new(),
            emulations: VecDeque::new(),
            unconfirmed: BTreeMap::new(),
            waits: BTreeMap::new(),
            feed: Feed::default(),
            used_at: now,
            is_retired: false,
        });
        Ok(at)
    }
}

impl<L> Tenant<L> {
    /// Has the core close its sessions. It then reports that it has left.
    fn retire(&mut self, now: Moment) {
        if !std::mem::replace(&mut self.is_retired, true) {
            self.unconfirmed.clear();
            self.core.begin_shutdown(now, SHUTDOWN_WITHIN);
        }
    }
}
