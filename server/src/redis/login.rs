//! A Redis connection's credential, and the checks of its permissions on a gateway thread. Its
//! front checks the commands on keys.

use super::clients::Registration;
use super::failure;
use super::workers::{Owner, Source};
use crate::security::{Caller, Guard, Refusal, Standing, Visitor};
use engine::audit::Outcome;
use resp::{Reply, errors};
use std::sync::Arc;
use tls::Handshake;
use wire::Code;
use wire::auth::{Denial, Need, Scope, Verb, Verbs, rules};

/// The user name that Redis clients send when they have only a password.
const DEFAULT_USER: &[u8] = b"default";

/// The authentication state of one Redis connection.
pub struct Login<'a> {
    visitor: Visitor<'a>,
    client: &'a Registration,
    token: Box<[u8]>,
    pub permit: Permit,
}

/// A snapshot of a caller's rights.
#[derive(Clone)]
pub struct Permit {
    guard: Arc<Guard>,
    connection: u64,
    pub caller: Caller,
}

impl<'a> Login<'a> {
    pub fn new(
        guard: &'a Arc<Guard>,
        client: &'a Registration,
        handshake: Option<Handshake>,
    ) -> Login<'a> {
        let visitor = Visitor::new(guard, Some(client.address()), handshake);
        let permit =
            Permit { guard: Arc::clone(guard), connection: client.id(), caller: Caller::ANONYMOUS };
        let mut login = Login { visitor, client, token: Box::default(), permit };
        login.refresh();
        login
    }

    /// Whether the connection lacks TLS although the node requires it.
    pub fn lacks_tls(&self) -> bool {
        self.visitor.lacks_tls()
    }

    /// Rechecks the credential, to pick up a revocation, its expiry or changed permissions.
    pub fn refresh(&mut self) {
        self.permit.caller = self.visitor.present(&self.token, || self.client.others());
    }

    /// Discards the connection's authentication token.
    pub fn reset(&mut self) {
        self.token = Box::default();
        self.refresh();
    }

    /// Fails if the connection must authenticate and has no valid credential.
    pub fn check(&self) -> Result<(), Reply> {
        match &self.permit.caller.standing {
            Standing::Refused(Refusal { code: Code::CredentialMissing, .. }) => {
                Err(Reply::error("NOAUTH Authentication required."))
            }
            Standing::Refused(refusal) => Err(failure::of(refusal.clone())),
            Standing::Anonymous | Standing::Known(_) => Ok(()),
        }
    }

    /// Like `check`, but also records an anonymous client in the node's list of clients without a
    /// credential. Call it before any command that would need a credential under
    /// `--security required`.
    pub fn check_command(&self) -> Result<(), Reply> {
        self.visitor.note_if_anonymous(&self.permit.caller.standing, "Redis");
        self.check()
    }

    /// Runs `AUTH`. If it fails, the connection keeps its previous credential.
    pub fn authenticate(&mut self, user: Option<&[u8]>, token: &[u8]) -> Result<(), Reply> {
        if self.permit.guard.tls().is_none() && user.is_none() {
            return Err(Reply::error(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
            ));
        }
        let caller = self.visitor.present(token, || self.client.others());
        let is_named = user.is_none_or(|it| it == DEFAULT_USER || it == caller.name().as_bytes());
        let refused = match &caller.standing {
            Standing::Refused(refusal) if matches!(refusal.code, Code::NotReady | Code::Busy) => {
                Some(failure::of(refusal.clone()))
            }
            Standing::Anonymous | Standing::Known(_) if is_named => None,
            standing => {
                let code = if let Standing::Refused(it) = standing {
                    it.code
                } else {
                    Code::CredentialRevoked
                };
                self.permit.guard.on_redis_refused(&caller, "AUTH", code);
                Some(Reply::error("WRONGPASS invalid username-password pair or user is disabled."))
            }
        };
        if refused.is_none() {
            self.token = token.into();
        }
        self.refresh();
        refused.map_or(Ok(()), Err)
    }
}

impl Permit {
    /// The key under which the Lua scheduler queues this caller's tasks.
    pub fn owner(&self) -> Owner {
        let principal = self.caller.principal();
        Owner { principal, source: Source::Connection(self.connection) }
    }

    /// The caller, as its front knows it.
    pub fn login(&self) -> front::Login {
        let rights = self.caller.identity().map(|it| it.rights.clone());
        front::Login { principal: self.caller.principal(), rights }
    }

    /// True if the caller may read all keys with a prefix.
    pub fn reads_all(&self, prefix: &[u8]) -> bool {
        self.caller.identity().is_none_or(|it| it.rights.allows(rules::CACHE_READ, prefix))
    }

    /// True if the caller may subscribe to a channel.
    pub fn hears(&self, channel: &[u8]) -> bool {
        self.caller.identity().is_none_or(|it| it.rights.allows(rules::CHANNEL_READ, channel))
    }

    /// Checks the permission to run and load scripts.
    pub fn scripts(&self) -> Result<(), Reply> {
        self.require(Need { verbs: Verb::ScriptRun.into(), scope: Scope::Cluster })
    }

    /// Checks the permissions to list and delete all keys with a prefix.
    pub fn flush(&self, prefix: &[u8]) -> Result<(), Reply> {
        self.key(rules::CACHE_READ, prefix).and_then(|()| self.key(Verb::CacheWrite.into(), prefix))
    }

    /// True if the caller may see the figures of the namespace whose keys have this prefix.
    pub fn sees(&self, prefix: &[u8]) -> bool {
        let need = Need { verbs: rules::CACHE_VISIBLE, scope: Scope::Listing(prefix) };
        self.caller.identity().is_none_or(|it| it.rights.meets(need))
    }

    /// Records a command in the audit log.
    pub fn audit(&self, command: &str) {
        self.guard.audit.action(&self.caller, "redis command", command, Outcome::Received);
    }

    /// Checks that the caller has at least one of the permissions `verbs` on `key`, which includes
    /// its database's prefix.
    fn key(&self, verbs: Verbs, key: &[u8]) -> Result<(), Reply> {
        self.require(Need { verbs, scope: Scope::Name(key) })
    }

    /// Whether the caller may see and close the connections of other principals.
    pub fn is_admin(&self) -> bool {
        match self.caller.identity() {
            Some(identity) => identity.rights.allows_all(Verb::ClusterAdmin),
            None => self.guard.tls().is_none(),
        }
    }

    fn require(&self, need: Need<'_>) -> Result<(), Reply> {
        if self.caller.identity().is_none_or(|it| it.rights.meets(need)) {
            return Ok(());
        }
        let denial = Denial::Lacks(need).to_string();
        self.guard.on_redis_refused(&self.caller, &denial, Code::NotAllowed);
        Err(errors::denied(&denial))
    }
}
