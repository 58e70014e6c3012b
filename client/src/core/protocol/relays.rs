//! Reaches a member through another node while the direct way to it fails.
//!
//! The *relay* only copies bytes, so a relayed connection works like a direct one. It is used for
//! the calls to a shard's leader, once an attempt to connect to the leader's address has failed, or
//! two connections in a row have fallen silent. The direct way is tried again at intervals, and
//! takes over as soon as it works.

use super::links::{Link, LinkKey};
use crate::core::base::time::Moment;
use crate::core::types::outcome::ConnectionError;
use crate::core::types::request::ShardRequest;
use crate::core::{Core, LinkId};
use crate::limits::{DIRECT_AVOIDED_FOR, DIRECT_RETRY_EVERY, REST_MAX};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The state of relaying to an address that has failed.
#[derive(Clone)]
pub(in crate::core) struct Detour {
    /// The earliest time of the next attempt through a relay.
    not_before: Moment,
    /// The number of such attempts that have failed. It selects the next relay.
    failures: usize,
    /// The time at which the direct way is next tried, while a relayed connection is up.
    direct_at: Moment,
    /// The error with which a relay last refused.
    pub refusal: Option<ConnectionError>,
}

impl Detour {
    pub fn starting_at(not_before: Moment) -> Detour {
        Detour { not_before, failures: 0, direct_at: Moment(0), refusal: None }
    }
}

impl<A: ShardRequest> Core<A> {
    /// Lets the core ask for relayed connections. The driver must then call [`Core::relay_of`] for
    /// each connection that it is told to open.
    pub fn use_relays(&mut self) {
        self.uses_relays = true;
    }

    /// Returns the address of the node through which a connection must be made, or `None` for a
    /// direct one. The driver sends that node a [`Relay`](wire::peer::Relay) with the connection's
    /// own address, and after the reply goes on as on a new socket.
    pub fn relay_of(&self, link: LinkId) -> Option<&Arc<str>> {
        self.links.get(link.0)?.relay.as_ref()
    }

    /// Like [`Core::link_to`], but through a relay while the direct way fails.
    pub(in crate::core) fn link_to_member(
        &mut self,
        now: Moment,
        key: &LinkKey,
    ) -> Result<LinkId, Moment> {
        let is_connected = self.link_by_key.get(key).is_some_and(|id| self.links[id.0].is_up);
        let relayed = if is_connected { None } else { self.relayed_link(now, key) };
        relayed.map_or_else(|| self.link_to(now, key), Ok)
    }

    /// Returns the relayed connection to the destination of `key`, and opens it if necessary.
    /// Returns `None` if the direct way has not failed, or no relay can be tried now.
    pub(in crate::core) fn relayed_link(&mut self, now: Moment, key: &LinkKey) -> Option<LinkId> {
        let backoff = self.backoffs.get(&key.address).filter(|_| self.uses_relays)?;
        if backoff.failures == 0 || backoff.denial.is_some() {
            return None;
        }

        let key = LinkKey { is_relayed: true, ..key.clone() };
        if let Some(id) = self.link_by_key.get(&key) {
            return Some(*id);
        }

        let relays = self.relays();
        if now < backoff.detour.not_before || relays.is_empty() {
            return None;
        }
        let relay = Arc::clone(&relays[backoff.detour.failures % relays.len()]);
        Some(self.open_link(now, key, Some(relay)))
    }

    /// Returns the addresses that have not failed, those with a working connection first.
    fn relays(&self) -> Vec<Arc<str>> {
        let works = |address: &Arc<str>| {
            let mut links = self.links.iter().map(|(_, link)| link);
            links.any(|it| it.is_up && !it.is_suspect() && it.key.address == *address)
        };

        let mut addresses = self.addresses();
        addresses.retain(|address| self.backoffs.get(address).is_none_or(|it| it.failures == 0));
        addresses.sort_by_key(|address| !works(address));
        addresses
    }

    /// Treats the direct way to `address` as failed for a while, if another node could relay.
    pub(in crate::core) fn avoid_direct_way(&mut self, now: Moment, address: &Arc<str>) {
        let has_relay = self.uses_relays && self.relays().iter().any(|it| it != address);
        let Some(backoff) = self.backoffs.get_mut(address).filter(|_| has_relay) else { return };

        backoff.failures += 1;
        backoff.until = now + DIRECT_AVOIDED_FOR;
        backoff.detour = Detour::starting_at(now);
    }

    /// Moves on to the next relay after `link` has closed, and rests once all have failed.
    pub(in crate::core) fn on_relayed_link_lost(
        &mut self,
        now: Moment,
        link: &Link,
        why: &ConnectionError,
    ) {
        let relays = self.relays().len().max(1);
        let rest = self.rng.jitter(REST_MAX);
        let Some(backoff) = self.backoffs.get_mut(&link.key.address) else { return };

        // The direct way is no longer avoided, because this one is no better.
        backoff.until = backoff.until.min(now + rest);

        backoff.detour.refusal = matches!(why, ConnectionError::Said(_)).then(|| why.clone());
        backoff.detour.failures += 1;
        if !link.is_up && backoff.detour.failures.is_multiple_of(relays) {
            backoff.detour.not_before = now + rest;
        }
    }

    /// Stops routing calls through relays to an address that has just answered directly.
    pub(in crate::core) fn end_detour(&mut self, now: Moment, address: &str) {
        let relayed = self.links_that(|it| it.key.is_relayed && *it.key.address == *address);
        for route in &mut self.routes {
            route.take_if(|id| relayed.contains(id));
        }
        if !relayed.is_empty() {
            self.schedule_tick(now);
        }
    }

    /// Tries the direct way in place of each relayed connection, and closes the connection once
    /// that way works and no reply is due.
    pub(in crate::core) fn tick_relays(&mut self, now: Moment) {
        for id in self.links_that(|link| link.key.is_relayed) {
            let Some(link) = self.links.get(id.0) else { continue };
            let direct = LinkKey { is_relayed: false, ..link.key.clone() };
            let backoff = self.backoffs.get_mut(&direct.address).filter(|it| it.failures > 0);

            match backoff {
                None if link.replies_due == 0 => self.close_unwanted(now, id),
                Some(backoff) if link.is_up && now >= backoff.detour.direct_at => {
                    backoff.detour.direct_at = now + DIRECT_RETRY_EVERY;
                    self.schedule_tick(now + DIRECT_RETRY_EVERY);

                    // An address in backoff is tried in the next round.
                    let _ = self.link_to(now, &direct);
                }
                Some(_) | None => self.schedule_tick(now + self.silence_max),
            }
        }
    }
}
