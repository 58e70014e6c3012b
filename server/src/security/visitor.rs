//! The authentication state of one HTTP or Redis connection, and its accounting against a
//! principal's connection quota.
//!
//! A proxy may send the requests of several principals over one connection. The connection then
//! counts against the principal of the latest authenticated request.

use super::{Caller, Guard, Identity, Refusal, Scheme, Standing, browser, lock};
use crate::config::SecurityMode;
use engine::anonymous::Label;
use engine::share::Fill;
use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, Method};
use node::host::clock;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tls::{Handshake, Remote};
use wire::Code;
use wire::auth::{PrincipalId, Verb};

const FORGED: &str = "a write or a profile with the console's cookie must come from the console's own page. Send the token as Authorization: Bearer instead";

/// The authentication and quota state of one HTTP or Redis connection.
pub struct Visitor<'a> {
    guard: &'a Guard,
    address: Option<SocketAddr>,
    /// The result of the TLS handshake; `None` for a connection without TLS.
    handshake: Option<Handshake>,
    /// The identity of the latest authenticated request.
    last: RefCell<Option<Arc<Identity>>>,
    /// The principal whose connection quota this connection counts against.
    counted: Cell<Option<PrincipalId>>,
    /// True if the connection was admitted although its principal was at its quota. Such a
    /// connection may only make the requests that `renews_or_releases` lists.
    exceeds_quota: Cell<bool>,
    /// The connection's label in the list of anonymous clients, or `None` if the list was full. Set
    /// by the first request without a credential.
    listed: OnceCell<Option<Label>>,
}

impl<'a> Visitor<'a> {
    /// Creates the state for a connection from `address`. `handshake` is `None` unless the
    /// connection uses TLS.
    pub fn new(
        guard: &'a Guard,
        address: Option<SocketAddr>,
        handshake: Option<Handshake>,
    ) -> Self {
        Visitor {
            guard,
            address,
            handshake,
            last: RefCell::default(),
            counted: Cell::default(),
            exceeds_quota: Cell::default(),
            listed: OnceCell::default(),
        }
    }

    /// Whether the connection lacks TLS although the node requires it.
    pub fn lacks_tls(&self) -> bool {
        self.handshake.is_none() && self.guard.is_required()
    }

    /// Whether the client presented a certificate.
    pub fn has_certificate(&self) -> bool {
        self.handshake.as_ref().is_some_and(|it| it.remote != Remote::Unknown)
    }

    /// Authenticates a request. `slots` reports how many of the port's connection slots other
    /// requests occupy.
    ///
    /// # Errors
    /// [`Code::Busy`] if the principal has reached its configured connection quota, or its fair
    /// share of the slots. A request that renews or releases a session, a lock or a delivery is
    /// exempt from the quota, and is allowed a larger share.
    pub fn identify(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        slots: impl FnOnce() -> Fill,
    ) -> Result<Caller, Refusal> {
        if self.guard.tls.is_none() {
            return Ok(Caller { address: self.address, ..Caller::ANONYMOUS });
        }

        let standing = self.authenticate_request(method, path, headers);
        self.note_if_anonymous(&standing, "HTTP");
        if let Standing::Known(identity) = &standing {
            self.admit(identity, slots(), || renews_or_releases(method, path))?;
        }
        Ok(Caller { address: self.address, standing })
    }

    /// Authenticates an HTTP request by the first credential that it has: a bearer token, the
    /// console's login cookie, or the connection's client certificate.
    fn authenticate_request(&self, method: &Method, path: &str, headers: &HeaderMap) -> Standing {
        if let Some(token) = bearer(headers) {
            return self.authenticate(Scheme::Bearer, token);
        }

        // The login cookie counts only for the console's requests.
        if let Some(login) = browser::login(headers)
            && browser::is_console(method, path)
        {
            // Every API call of the console has an effect, even the GET that starts a profile.
            let has_effect = !method.is_safe() || path.starts_with("/v1/");
            let may_be_forged = has_effect && !browser::is_same_origin(headers);
            if may_be_forged {
                return Standing::Refused(Refusal::new(Code::NotAllowed, FORGED));
            }
            return self.authenticate(Scheme::Cookie, login);
        }

        // An empty token selects the client certificate, if there is one.
        self.authenticate(Scheme::Bearer, b"")
    }

    /// Authenticates a Redis connection. `token` is the last token that the client sent, or empty
    /// if it has sent none.
    pub fn present(&self, token: &[u8], slots: impl FnOnce() -> Fill) -> Caller {
        let standing = match self.authenticate(Scheme::Bearer, token) {
            Standing::Known(identity) if self.counted.get() != Some(identity.principal) => {
                match self.admit(&identity, slots(), || false) {
                    Ok(()) => Standing::Known(identity),
                    Err(refusal) => Standing::Refused(refusal),
                }
            }
            other => other,
        };
        Caller { address: self.address, standing }
    }

    /// In optional mode, adds a client without a credential to the list of anonymous clients in
    /// `/status`. That list shows which clients `--security required` would refuse.
    pub fn note_if_anonymous(&self, standing: &Standing, protocol: &str) {
        if self.guard.mode == SecurityMode::Optional && matches!(standing, Standing::Anonymous) {
            self.listed.get_or_init(|| {
                let address = self.address.map(|it| it.ip().to_string()).unwrap_or_default();
                let label = Label { name: protocol.into(), address };
                let is_listed = lock(&self.guard.anonymous).open(&label);
                is_listed.then_some(label)
            });
        }
    }

    /// Counts the connection for a principal, or fails with `Busy` at either of two limits:
    ///
    /// - The principal's fair share of the port's connection `slots`. The principal's HTTP and
    ///   Redis connections both count. Administrators are exempt.
    /// - The principal's configured connection quota.
    ///
    /// `renews` returns true if the request renews or releases a session, a lock or a delivery.
    /// Such a request is exempt from the quota, and is allowed a larger share.
    fn admit(
        &self,
        identity: &Identity,
        slots: Fill,
        renews: impl Fn() -> bool,
    ) -> Result<(), Refusal> {
        let is_admin = identity.rights.allows_all(Verb::ClusterAdmin);
        if is_admin || self.fits_fair_share(identity, slots, &renews) {
            return self.count_against_quota(identity, renews);
        }

        self.guard.counts.quota_refusals.fetch_add(1, Relaxed);
        let why = format!(
            "\"{}\" has used its share of this port's connections: three quarters of what the others leave",
            identity.name
        );
        Err(Refusal::new(Code::Busy, why))
    }

    /// True if one more connection fits the principal's share of `slots`, or fits the larger share
    /// for a request that `renews`.
    fn fits_fair_share(&self, identity: &Identity, slots: Fill, renews: impl Fn() -> bool) -> bool {
        // Counting takes a lock, so it is done only if the answer depends on it.
        let count_own_connections = || {
            lock(&self.guard.connections).get(&identity.principal).map_or(0, |it| u64::from(*it))
        };

        let added_connections = 1;
        if slots.admits(added_connections, count_own_connections) {
            return true;
        }
        renews() && slots.admits_renewal(count_own_connections())
    }

    fn authenticate(&self, scheme: Scheme, presented: &[u8]) -> Standing {
        let mut last = self.last.borrow_mut();
        if let Some(identity) = &*last
            && identity.scheme == scheme
            && is_equal(&identity.presented, presented)
            && self.guard.is_current(identity)
        {
            return Standing::Known(Arc::clone(identity));
        }

        let handshake = self.handshake.as_ref().unwrap_or(&Handshake::ANONYMOUS);
        let standing = self.guard.authenticate(handshake, scheme, presented);
        if let Standing::Known(identity) = &standing {
            *last = Some(Arc::clone(identity));
        }
        standing
    }

    /// Counts the connection against the quota of `identity`, instead of any earlier principal's.
    /// Fails with `Busy` at the quota, unless the request `is_exempt` from it.
    fn count_against_quota(
        &self,
        identity: &Identity,
        is_exempt: impl Fn() -> bool,
    ) -> Result<(), Refusal> {
        // A connection that is counted within the quota needs no further check. One that was
        // admitted above the quota is checked again for each request.
        if self.counted.get() == Some(identity.principal) && !self.exceeds_quota.get() {
            return Ok(());
        }

        // Remove the earlier count first, so that only other connections are compared to the quota.
        self.release_quota();
        let mut connections = lock(&self.guard.connections);
        let open = connections.entry(identity.principal).or_default();

        let quota = identity.connections_max;
        let has_quota = quota != 0;
        let exceeds_quota = has_quota && *open >= quota;
        self.exceeds_quota.set(exceeds_quota);
        if exceeds_quota && !is_exempt() {
            self.guard.counts.quota_refusals.fetch_add(1, Relaxed);
            return Err(quota_refusal(&identity.name, quota));
        }

        *open += 1;
        self.counted.set(Some(identity.principal));
        Ok(())
    }

    /// Stops counting this connection toward its principal's connection quota.
    pub fn release_quota(&self) {
        let Some(principal) = self.counted.take() else { return };
        if let Entry::Occupied(mut open) = lock(&self.guard.connections).entry(principal) {
            *open.get_mut() -= 1;
            if *open.get() == 0 {
                open.remove();
            }
        }
    }
}

impl Drop for Visitor<'_> {
    fn drop(&mut self) {
        self.release_quota();
        if let Some(Some(label)) = self.listed.get() {
            lock(&self.guard.anonymous).close(clock::now(), label);
        }
    }
}

/// The refusal of a connection whose principal, `name`, already has `quota` connections.
fn quota_refusal(name: &str, quota: u32) -> Refusal {
    let why = format!(
        "\"{name}\" is at its quota of {quota} HTTP connections to this node. Reuse a connection, or raise the quota with `tercet auth quota`"
    );
    Refusal::new(Code::Busy, why)
}

/// True if an HTTP request renews or releases a session, a lock or a delivery. These requests may
/// exceed the connection quota. They never block, so they occupy a connection only briefly.
fn renews_or_releases(method: &Method, path: &str) -> bool {
    let mut parts = path.strip_prefix("/v1/").unwrap_or_default().splitn(3, '/');
    let collection = parts.next();
    // Skip the name or id between the collection and the action.
    let action = parts.nth(1);

    matches!(
        (method.as_str(), collection, action),
        ("DELETE", Some("sessions"), None)
            | (
                "POST",
                Some("sessions" | "locks"),
                Some("renew" | "release" | "downgrade" | "cancel")
            )
            | (
                "POST",
                Some("queues"),
                Some("ack" | "ack-batch" | "nack" | "give-back" | "extend" | "reject")
            )
    )
}

/// Returns the token from an `Authorization: Bearer` header. Other schemes are meant for a proxy,
/// and are ignored.
fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) =
        headers.get(AUTHORIZATION)?.as_bytes().split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| token.trim_ascii())
}

/// Compares two tokens in constant time. `authenticate` compares each request's token with the
/// previous token on the same connection. Behind a proxy, the previous token may belong to another
/// caller, so the comparison's timing must not reveal it.
fn is_equal(a: &[u8], b: &[u8]) -> bool {
    let differences = a.iter().zip(b).fold(0, |sum, (a, b)| sum | (a ^ b));
    a.len() == b.len() && std::hint::black_box(differences) == 0
}
