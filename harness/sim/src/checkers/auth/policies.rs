//! Reconstructs every version of the access policy from the meta shard's committed log. A write
//! takes effect only if it is based on the latest version. This module implements that
//! compare-and-set independently of the engine.

use super::rules::{Subject, identify};
use engine::entry::Entry;

use std::ops::RangeInclusive;
use wire::Code;
use wire::auth::{Credential, Policy, PrincipalId};
use wire::message::AuthWrite;

/// The policy versions and wall clock times that an engine may have used for an access decision.
#[derive(Clone, Debug)]
pub(super) struct Window {
    pub(super) versions: RangeInclusive<u64>,
    pub(super) unix_ms: RangeInclusive<u64>,
}

/// Every committed version of the access policy.
pub(super) struct Policies {
    versions: Vec<Policy>,

    /// The highest policy version whose write has been acknowledged to a client.
    pub(super) acknowledged: u64,
}

impl Policies {
    pub(super) fn new() -> Policies {
        Policies { versions: vec![Policy::default()], acknowledged: 0 }
    }

    pub(super) fn latest(&self) -> u64 {
        self.versions.len() as u64 - 1
    }

    pub(super) fn on_entry(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        if entry.header.kind == AuthWrite::KIND {
            let write = AuthWrite::decode(entry.payload).map_err(|why| why.to_string())?;
            let next = successor(write.policy)?;
            if next.version == self.latest() + 1 {
                self.versions.push(next);
            }
        }
        Ok(())
    }

    /// Checks that `policy` equals the committed policy with the same version.
    pub(super) fn verify(&self, policy: &Policy, what: &str) -> Result<(), String> {
        let version = policy.version;
        let is_committed = self.versions.get(version as usize) == Some(policy);
        hold!(is_committed, "{what} is not version {version} of the policy: an update is lost");
        Ok(())
    }

    /// Checks a policy write that was acknowledged as creating `version`.
    pub(super) fn on_written(&mut self, document: &[u8], version: u64) -> Result<(), String> {
        let next = successor(document)?;
        hold!(
            next.version == version,
            "a policy write that should be {} is {version}",
            next.version
        );
        self.acknowledged = self.acknowledged.max(version);
        self.verify(&next, "an acknowledged write")
    }

    pub(super) fn subject(&self, version: u64, id: PrincipalId) -> Subject<'_> {
        Subject { policy: &self.versions[version as usize], id }
    }

    /// Returns a principal's rights under each of these policy versions.
    pub(super) fn subjects(
        &self,
        versions: RangeInclusive<u64>,
        id: PrincipalId,
    ) -> impl Iterator<Item = Subject<'_>> {
        versions.map(move |version| self.subject(version, id))
    }

    /// Returns every result that the engine may have reached when it authenticated `credential`.
    /// There are two for each policy version in `window`: one at the earliest wall clock time, and
    /// one at the latest.
    pub(super) fn outcomes(
        &self,
        credential: &Credential,
        window: &Window,
    ) -> Vec<Result<PrincipalId, Code>> {
        let mut outcomes = Vec::new();
        for version in window.versions.clone() {
            let policy = &self.versions[version as usize];
            let found = identify(policy, credential);
            let is_ahead = matches!(credential, Credential::Delegated(id) if *id > policy.last_id);
            outcomes.extend([window.unix_ms.start(), window.unix_ms.end()].map(
                |now| match found {
                    // A gateway acts for a principal that does not exist yet in this policy
                    // version, so the gateway has a newer policy than the engine. The engine must
                    // answer `Unavailable`, and not report the credential as revoked.
                    None if is_ahead => Err(Code::Unavailable),
                    None => Err(Code::CredentialRevoked),
                    Some((_, expires)) if expires <= *now => Err(Code::CredentialExpired),
                    Some((id, _)) => Ok(id),
                },
            ));
        }
        outcomes
    }
}

/// Returns the access policy that a successful write of `document` would produce, with its version
/// incremented.
fn successor(document: &[u8]) -> Result<Policy, String> {
    let policy = Policy::decode(document).map_err(|why| why.to_string())?;
    Ok(Policy { version: policy.version + 1, ..policy })
}
