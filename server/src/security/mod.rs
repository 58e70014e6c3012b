//! The node's access control for HTTP, and its audit log.
//!
//! One [`Guard`] serves all threads. It has the node's TLS state and a copy of the cluster's
//! policy, which the control thread keeps current. Each connection has a [`Visitor`], which turns
//! the credential of a request into a [`Caller`]. Each path has an [`Access`] rule, which
//! [`Guard::permit`] applies.
//!
//! # Invariants
//!
//! - The guard has the final say only on requests that the node answers itself, such as `/status`.
//!   Every request for a lock, queue or key is checked by an engine, with the caller's rights.
//! - A credential is verified once per connection. It is verified again when it expires, and after
//!   the policy or a key file has changed.
//! - No token is logged, and no type that contains one implements `Debug`.

mod access;
pub mod audit;
pub mod browser;
mod caller;
#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;
mod visitor;

pub use access::Access;
pub use caller::{Caller, Identity, Refusal, Scheme, Standing};
pub use visitor::Visitor;

use crate::config::{Config, ConfigError, SecurityMode};
use crate::telemetry::status::{Certificate, HttpCounts, SecurityStatus};
use arc_swap::ArcSwapOption;
use audit::Audit;
use engine::anonymous::AnonymousClients;
use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tracing::{info, warn};
use wire::auth::{Policy, PrincipalId, Verb};

/// The minimum interval between two log lines about failed TLS handshakes.
const FAILURES_LOGGED_EVERY: Duration = Duration::from_secs(10);

/// The node's access control state, shared by the control thread and the gateway threads.
pub struct Guard {
    /// The node's certificates and keys; `None` in open mode.
    tls: Option<Arc<tls::Security>>,
    mode: SecurityMode,
    warning: Option<String>,
    /// A copy of the cluster's access policy; `None` until the node has started and has tried to
    /// fetch the current one.
    policy: ArcSwapOption<Policy>,
    /// A counter that increases with each policy or key file change that can invalidate a
    /// credential.
    generation: AtomicU64,
    /// The number of HTTP connections of each principal that has any.
    connections: Mutex<HashMap<PrincipalId, u32>>,
    /// The HTTP and Redis clients that recently connected without a credential while the security
    /// mode is optional.
    anonymous: Mutex<AnonymousClients>,
    /// The error of the last reload, if it failed.
    reload_error: Mutex<Option<String>>,
    /// The warnings about the current key and certificate files that have already been logged.
    file_warnings: Mutex<Vec<String>>,
    failure_logged: Mutex<Option<Instant>>,
    counts: Counts,
    /// The audit log.
    pub audit: Audit,
}

/// The atomic counters whose values are reported as [`HttpCounts`].
#[derive(Default)]
struct Counts {
    handshakes: AtomicU64,
    handshakes_failed: AtomicU64,
    plain_text_refused: AtomicU64,
    credentials_refused: AtomicU64,
    denials: AtomicU64,
    quota_refusals: AtomicU64,
}

impl Guard {
    /// Loads the files that the security settings name, and opens the audit log.
    pub fn load(config: &Config) -> Result<Guard, ConfigError> {
        Ok(Guard {
            tls: config.load_security()?,
            mode: config.security.mode,
            warning: config.exposure(),
            policy: ArcSwapOption::empty(),
            generation: AtomicU64::new(0),
            connections: Mutex::default(),
            anonymous: Mutex::default(),
            reload_error: Mutex::default(),
            file_warnings: Mutex::default(),
            failure_logged: Mutex::default(),
            counts: Counts::default(),
            audit: Audit::open(config)?,
        })
    }

    /// The node's certificates and keys, or `None` in open mode.
    pub fn tls(&self) -> Option<&Arc<tls::Security>> {
        self.tls.as_ref()
    }

    /// Whether callers need TLS and a credential.
    pub fn is_required(&self) -> bool {
        self.mode == SecurityMode::Required
    }

    /// Returns a warning if other hosts can use this node without a credential.
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Replaces the local copy of the access policy with `policy`, if their versions differ.
    pub fn set_policy(&self, policy: &Policy) {
        if self.policy.load().as_ref().is_none_or(|known| known.version != policy.version) {
            self.policy.store(Some(Arc::new(policy.clone())));
            self.generation.fetch_add(1, Release);
        }
    }

    /// True if the node is not in open mode and has no access policy yet, so it cannot check
    /// credentials.
    pub fn awaits_policy(&self) -> bool {
        self.tls.is_some() && self.policy.load().is_none()
    }

    /// True if a principal is limited to a share of the node's resources. Administrators and
    /// anonymous callers are not.
    pub fn is_tenant(&self, principal: PrincipalId) -> bool {
        self.policy
            .load()
            .as_ref()
            .is_some_and(|it| !it.rights(principal).allows_all(Verb::ClusterAdmin))
    }

    /// Whether the policy has this principal.
    pub fn knows(&self, principal: PrincipalId) -> bool {
        self.policy.load().as_ref().is_some_and(|policy| policy.name_of(principal).is_some())
    }

    /// Reloads the files that have changed. A failure is logged once, and the last valid content
    /// stays in use.
    pub fn reload(&self) {
        let Some(tls) = &self.tls else { return };
        let has_changed = tls.reload().map_err(|why| why.to_string());

        // Advance `generation`, which makes connections verify their credentials again. Do so after
        // an error too, because the files other than the failed one may have been reloaded.
        let may_have_changed = matches!(has_changed, Ok(true) | Err(_));
        if may_have_changed {
            self.generation.fetch_add(1, Release);
        }

        self.report_reload(has_changed);
        self.log_new_warnings(tls.warnings());
    }

    /// Stores or clears the reload error that `/status` shows. Logs a new error, a change of the
    /// files, or the end of an error.
    fn report_reload(&self, has_changed: Result<bool, String>) {
        let error = has_changed.clone().err();
        let previous_error = std::mem::replace(&mut *lock(&self.reload_error), error);

        match has_changed {
            Err(why) if previous_error.as_ref() != Some(&why) => {
                warn!(
                    "cannot reload a security file, so its last valid content stays in use: {why}"
                );
            }
            Ok(true) => info!("reloaded the certificates and keys"),
            Ok(false) if previous_error.is_some() => info!("the security files are valid again"),
            // The outcome is the same error as last time, or no change.
            Err(_) | Ok(false) => {}
        }
    }

    /// Logs each of the current `warnings` about the files that the previous call did not have.
    fn log_new_warnings(&self, warnings: Vec<String>) {
        let logged = std::mem::replace(&mut *lock(&self.file_warnings), warnings.clone());
        for warning in warnings.iter().filter(|it| !logged.contains(it)) {
            warn!("{warning}");
        }
    }

    /// Counts a completed TLS handshake on the HTTP port.
    pub fn on_handshake(&self) {
        self.counts.handshakes.fetch_add(1, Relaxed);
    }

    /// Counts a failed TLS handshake on the HTTP port. Logging of these failures is rate-limited.
    pub fn on_handshake_failed(&self, from: Option<std::net::SocketAddr>, why: &str) {
        self.counts.handshakes_failed.fetch_add(1, Relaxed);
        let mut logged = lock(&self.failure_logged);
        if logged.is_none_or(|at| at.elapsed() >= FAILURES_LOGGED_EVERY) {
            *logged = Some(Instant::now());
            let from = from.map(tracing::field::display);
            warn!(from, "a TLS handshake on the HTTP port failed: {why}");
        }
    }

    /// Counts a request that was refused because it did not use TLS.
    pub fn on_plain_text(&self) {
        self.counts.plain_text_refused.fetch_add(1, Relaxed);
    }

    /// Returns the security status that `/status` and `/metrics` report.
    pub fn status(&self) -> SecurityStatus {
        let certificate = |it: tls::Expiry| Certificate {
            kind: it.kind,
            name: it.name,
            expires_unix_ms: it.unix_ms,
        };
        // A node without security has no certificates, so this yields nothing for it.
        let tls = || self.tls.iter();
        let fingerprints = tls().flat_map(|it| it.fingerprints());
        let counts = &self.counts;

        SecurityStatus {
            mode: self.mode,
            warning: self.warning.clone(),
            ca_fingerprints: fingerprints.map(|it| it.to_string()).collect(),
            certificates: tls().flat_map(|it| it.expiries()).map(certificate).collect(),
            reload_error: lock(&self.reload_error).clone(),
            http: HttpCounts {
                handshakes: counts.handshakes.load(Relaxed),
                handshakes_failed: counts.handshakes_failed.load(Relaxed),
                plain_text_refused: counts.plain_text_refused.load(Relaxed),
                credentials_refused: counts.credentials_refused.load(Relaxed),
                denials: counts.denials.load(Relaxed),
                quota_refusals: counts.quota_refusals.load(Relaxed),
            },
            awaits_policy: self.awaits_policy(),
            anonymous: lock(&self.anonymous).list(node::host::clock::now()),
            audit_lost: self.audit.lost(),
        }
    }

    /// A counter that increases whenever credentials must be verified again.
    pub fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
