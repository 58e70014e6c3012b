//! Functions that change a secure cluster's policy. Each returns once every node enforces the
//! change.

use super::ask::Ask;
use super::{
    Cluster, ClusterError, Credentials, POLL_INTERVAL, Process, REQUEST_TIMEOUT, START_MAX,
};
use std::io;
use std::thread::sleep;
use std::time::Instant;
use wire::Code;
use wire::auth::{Permission, Policy, Quota, Token, TokenHash};
use wire::message::{AuthIdentity, AuthWho};

impl Cluster {
    /// Adds a principal with a role of the same name, and returns its credentials.
    ///
    /// # Errors
    /// [`ClusterError`] if the policy change fails or does not reach every running node in time.
    ///
    /// # Panics
    /// If the name is invalid or taken.
    pub fn add_tenant(
        &self,
        name: &str,
        permissions: &[Permission],
        quota: Quota,
    ) -> Result<Credentials, ClusterError> {
        let token = tls::new_token();
        let hash = TokenHash(tls::sha256(token.as_bytes()));
        self.change_policy(|policy| {
            policy.set_role(name, permissions.to_vec());
            let principal = policy.add_principal(name).expect("the name is valid and new");
            principal.roles.push(name.into());
            principal.tokens.push(Token { hash, expires_unix_ms: 0 });
            principal.quota = quota;
        })?;
        Ok(self.credentials().with_token(&token))
    }

    /// Changes the policy as the administrator, and waits until all running nodes have the change.
    ///
    /// # Errors
    /// [`ClusterError`] if the policy change fails or does not reach every running node in time.
    pub fn change_policy(&self, mut change: impl FnMut(&mut Policy)) -> Result<(), ClusterError> {
        let failed = |why| ClusterError::Io {
            what: "changing the policy".into(),
            why: io::Error::other(why),
        };
        let client = self.servers().config().connect().map_err(failed)?;
        let until = Instant::now() + START_MAX;
        let mut update = |policy: &mut Policy| {
            change(policy);
            Ok::<u64, client::Error>(policy.version)
        };
        let replaced = loop {
            match client.auth().update(&mut update) {
                // Retry, because a new cluster takes a moment to reach the feature level that
                // supports access policies.
                Err(why) if why.code() == Some(Code::LevelTooLow) && Instant::now() < until => {
                    sleep(POLL_INTERVAL)
                }
                other => break other.map_err(failed)?,
            }
        };
        client.close();
        self.await_policy(replaced + 1)
    }

    /// Waits until all running nodes have at least this version of the policy.
    ///
    /// # Errors
    /// [`ClusterError::Late`] if a node does not get that version in time.
    pub fn await_policy(&self, version: u64) -> Result<(), ClusterError> {
        let until = Instant::now() + START_MAX;
        for process in self.nodes.iter().filter(|process| process.child.is_some()) {
            while !self.has_policy(process, version) {
                if Instant::now() > until {
                    let what = format!("version {version} of the policy did not arrive");
                    return Err(self.late(process.node, what));
                }
                sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Returns true if the node's engines and its HTTP server all have at least this policy
    /// version. Each keeps its own copy of the policy.
    fn has_policy(&self, process: &Process, version: u64) -> bool {
        let of_engine = |engine| {
            let connected = Ask::connect_as(
                process.address,
                self.credentials(),
                engine,
                [0; 16],
                REQUEST_TIMEOUT,
            );
            let who = |out: &mut Vec<u8>| AuthWho { reserved: 0 }.encode(out);
            let (_, reply) = connected.ok()?.0.call(AuthWho::KIND, 0, who).ok()?;
            Some(Policy::decode(AuthIdentity::decode(&reply).ok()?.policy).ok()?.version)
        };
        let Some(status) = self.status(process.node) else { return false };
        let engines =
            status["engines"].as_u64().map_or(self.config.cores, |engines| engines as u32);
        status["security"]["policy_version"].as_u64() >= Some(version)
            && (0..engines).all(|engine| of_engine(engine) >= Some(version))
    }
}
