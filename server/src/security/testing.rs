//! Test helpers that create a security `Guard` with a real node secret.

use super::{Caller, Guard, Scheme};
use crate::config::{Config, SecurityMode, Settings};
use std::sync::Arc;
use tls::Handshake;
use tls::testing::Cluster;
use wire::auth::{Policy, Token, TokenHash};

/// A secured node's guard and its access policy.
pub struct Secured {
    pub cluster: Cluster,
    pub guard: Arc<Guard>,
    policy: Policy,
}

/// Creates the guard of a node that runs without security.
pub fn open() -> Arc<Guard> {
    Arc::new(Guard::load(&Config::resolve(Settings::default()).unwrap()).unwrap())
}

impl Secured {
    pub fn new(mode: SecurityMode) -> Secured {
        Secured::with(Cluster::generate(), Settings { security: Some(mode), ..Settings::default() })
    }

    pub fn with(cluster: Cluster, settings: Settings) -> Secured {
        let node_secret = Some(cluster.settings(true).node_secret);
        let config = Config::resolve(Settings { node_secret, ..settings }).unwrap();
        let (guard, policy) = (Arc::new(Guard::load(&config).unwrap()), Policy::default());
        guard.set_policy(&policy);
        Secured { cluster, guard, policy }
    }

    pub fn change(&mut self, change: impl FnOnce(&mut Policy)) {
        change(&mut self.policy);
        self.policy.version += 1;
        self.guard.set_policy(&self.policy);
    }

    /// Adds a principal with a role of the same name, and returns its token.
    pub fn add(&mut self, name: &str, permissions: &[&str]) -> String {
        let token = tls::new_token();
        self.change(|policy| {
            policy.set_role(name, permissions.iter().map(|it| it.parse().unwrap()).collect());
            let principal = policy.add_principal(name).unwrap();
            principal.roles.push(name.into());
            let hash = TokenHash(tls::sha256(token.as_bytes()));
            principal.tokens.push(Token { hash, expires_unix_ms: 0 });
        });
        token
    }

    pub fn revoke(&mut self, name: &str) {
        self.change(|policy| policy.named_mut(name).unwrap().tokens.clear());
    }

    pub fn caller(&self, token: &str) -> Caller {
        Caller {
            address: None,
            standing: self.guard.authenticate(
                &Handshake::ANONYMOUS,
                Scheme::Bearer,
                token.as_bytes(),
            ),
        }
    }
}
