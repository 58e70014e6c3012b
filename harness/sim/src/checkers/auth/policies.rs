//! The history of the policy, derived from the meta shard's committed log by a compare-and-set of its own.

use super::rules::{Subject, identify};
use engine::entry::Entry;
use engine::ids::Index;
use std::ops::RangeInclusive;
use wire::Code;
use wire::auth::{Credential, Policy, PrincipalId};
use wire::message::AuthWrite;

/// The versions and the wall clock times that an engine may have used for a decision.
#[derive(Clone, Debug)]
pub(super) struct Window {
    pub(super) versions: RangeInclusive<u64>,
    pub(super) unix_ms: RangeInclusive<u64>,
}

/// Every committed version of the policy.
pub(super) struct Policies {
    versions: Vec<Policy>,
    /// The last entry of the meta shard that was read.
    pub(super) index: Index,
    /// The highest version that a client was told it has written.
    pub(super) acknowledged: u64,
}

impl Policies {
    pub(super) fn new() -> Policies {
        Policies { versions: vec![Policy::default()], index: Index::ZERO, acknowledged: 0 }
    }

    pub(super) fn latest(&self) -> u64 {
        self.versions.len() as u64 - 1
    }

    pub(super) fn on_entry(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        self.index = entry.header.index;
        if entry.header.kind == AuthWrite::KIND {
            let write = AuthWrite::decode(entry.payload).map_err(|why| why.to_string())?;
            let next = successor(write.policy)?;
            if next.version == self.latest() + 1 {
                self.versions.push(next);
            }
        }
        Ok(())
    }

    /// Checks that a policy is the committed one of its version.
    pub(super) fn verify(&self, policy: &Policy, what: &str) -> Result<(), String> {
        let version = policy.version;
        let is_committed = self.versions.get(version as usize) == Some(policy);
        hold!(is_committed, "{what} is not version {version} of the policy: an update is lost");
        Ok(())
    }

    /// Checks a write that was answered with this version.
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

    /// A principal under each of the versions.
    pub(super) fn subjects(
        &self,
        versions: RangeInclusive<u64>,
        id: PrincipalId,
    ) -> impl Iterator<Item = Subject<'_>> {
        versions.map(move |version| self.subject(version, id))
    }

    /// Every result that the authentication of a credential may have had.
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
                    // The gateway has a newer policy than the engine.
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

/// The policy that results if a write of this document succeeds.
fn successor(document: &[u8]) -> Result<Policy, String> {
    let policy = Policy::decode(document).map_err(|why| why.to_string())?;
    Ok(Policy { version: policy.version + 1, ..policy })
}
