//! The access rules of HTTP paths, and their enforcement.

use super::{Caller, Guard, Refusal, Standing};
use engine::audit::{Event, Outcome};
use hyper::Method;
use std::sync::atomic::Ordering::Relaxed;
use wire::Code;
use wire::auth::{Denial, Need, PrincipalId, Scope, Verb};

/// The credential or permission that a caller needs for an HTTP path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// No credential is required.
    Public,
    /// A valid credential is required, but no permission, because the response contains no cluster
    /// data.
    Authenticated,
    /// A valid credential is required. The route only calls engines, which check the caller's
    /// rights on each name.
    Engine,
    /// The permission `cluster:read`.
    ClusterRead,
    /// The permission `cluster:admin`.
    Admin,
    /// The permission `cluster:backup`.
    Backup,
}

impl Access {
    /// The value of `x-access` in the OpenAPI document.
    pub fn slug(self) -> &'static str {
        match self {
            Access::Public => "public",
            Access::Authenticated => "authenticated",
            Access::Engine => "engine",
            Access::ClusterRead => "cluster-read",
            Access::Admin => "admin",
            Access::Backup => "backup",
        }
    }

    /// The permission that the HTTP server checks before it runs the route, or `None` if it checks
    /// none.
    pub fn verb(self) -> Option<Verb> {
        match self {
            Access::Public | Access::Authenticated | Access::Engine => None,
            Access::ClusterRead => Some(Verb::ClusterRead),
            Access::Admin => Some(Verb::ClusterAdmin),
            Access::Backup => Some(Verb::ClusterBackup),
        }
    }
}

impl Guard {
    /// Checks that a principal has the permission `need`. A route must call this if it builds its
    /// response from a list request. Engines do not refuse such a request, but silently omit the
    /// forbidden names, so the HTTP caller would see missing data instead of a permission error.
    pub fn require(&self, principal: PrincipalId, need: Need<'_>) -> Result<(), Refusal> {
        let policy = self.policy.load();
        let is_allowed = principal == PrincipalId::ANONYMOUS
            || policy.as_ref().is_some_and(|policy| policy.rights(principal).meets(need));
        if is_allowed {
            return Ok(());
        }

        self.counts.denials.fetch_add(1, Relaxed);
        Err(Refusal::new(Code::NotAllowed, Denial::Lacks(need).to_string()))
    }

    /// Counts a refused Redis command or login. A sample of these refusals goes to the audit log.
    pub fn on_redis_refused(&self, caller: &Caller, target: &str, code: Code) {
        let count = if code == Code::NotAllowed {
            &self.counts.denials
        } else {
            &self.counts.credentials_refused
        };
        count.fetch_add(1, Relaxed);
        self.audit.denied(caller, "redis command", target, code);
    }

    /// Counts a command that a script may not run. A shard's leader runs the script, and knows only
    /// the caller's principal.
    pub fn on_script_refused(&self, principal: PrincipalId, target: &str) {
        self.counts.denials.fetch_add(1, Relaxed);

        let policy = self.policy.load();
        let name = policy.as_ref().and_then(|it| it.name_of(principal)).unwrap_or_default();
        let event = || Event {
            principal: name.into(),
            token: None,
            action: "redis command",
            target: target.into(),
            outcome: Outcome::Denied(Code::NotAllowed),
            skipped: 0,
        };
        self.audit.write_sampled(event, None);
    }

    /// Checks a caller against a path's access rule. Once the node has started, every refusal is
    /// counted, and a sample of refusals goes to the audit log.
    ///
    /// `path` is logged, so pass the route's pattern. The request's actual path can contain a
    /// session id, which is secret.
    pub fn permit(
        &self,
        caller: &Caller,
        access: Access,
        method: &Method,
        path: &str,
    ) -> Result<(), Refusal> {
        if access == Access::Public {
            return Ok(());
        }

        let required_verb = access.verb();
        let refusal = match (&caller.standing, required_verb) {
            (Standing::Refused(refusal), _) => refusal.clone(),
            (Standing::Known(identity), Some(verb)) if !identity.rights.allows_all(verb) => {
                let denial = Denial::Lacks(Need { verbs: verb.into(), scope: Scope::Cluster });
                let name = &identity.name;
                Refusal::new(Code::NotAllowed, format!("{denial}, which \"{name}\" does not have"))
            }
            // A caller is `Anonymous` only if the security mode admits callers without a
            // credential.
            (Standing::Anonymous | Standing::Known(_), _) => return Ok(()),
        };

        let count = match refusal.code {
            // A node that is still starting has not judged the caller, so this is not counted.
            Code::NotReady => return Err(refusal),
            Code::NotAllowed => &self.counts.denials,
            _ => &self.counts.credentials_refused,
        };
        count.fetch_add(1, Relaxed);

        // The client chooses the method, so limit its length.
        let route = format!("{method:.16} {path}", method = method.as_str());
        self.audit.http_denied(caller, &route, refusal.code);
        Err(refusal)
    }
}
