//! Looks up the client's own permissions, to choose names for the locks and queues that the library
//! creates itself. Examples are the lock that guards a cache fill, and a reply queue.
//!
//! The library uses a shared namespace, like `fill/…`, if the client has access to it. Otherwise it
//! uses `PREFIX.tercet/fill/…`, where `PREFIX` is a prefix on which the client has the necessary
//! permissions.

use super::background::{Promise, spawn};
use super::call::{Op, Outcome, OwnedReply};
use super::clock::Moment;
use super::error::Error;
use super::handle::Handle;
use crate::limits::GRANTS_TTL;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::auth::{Policy, PrincipalId, Rights, Verb};
use wire::message::AuthWho;
use wire::text::Readable;

/// The reserved segment that follows the principal's prefix in a name that the library generates.
pub(crate) const RESERVED: &[u8] = b".tercet/";

/// A principal's rights, and the name prefixes that appear in its permissions.
pub(crate) struct Grants {
    rights: Rights,
    prefixes: BTreeSet<Vec<u8>>,
}

type Lookup = Arc<Promise<Result<Arc<Grants>, Error>>>;

/// The cached lookups of the client's permissions. Maps a shard to the latest lookup at its leader,
/// with the time at which that lookup expires. Each shard has its own lookup, so that a call to one
/// shard does not fail because another shard is unavailable.
#[derive(Default)]
struct Lookups(BTreeMap<u32, CachedLookup>);

struct CachedLookup {
    expires_at: Moment,
    lookup: Lookup,
}

impl Grants {
    /// Returns the client's permissions, as recently reported by the leader of `name`'s shard.
    pub async fn of(handle: &Arc<Handle>, name: &[u8]) -> Result<Arc<Grants>, Error> {
        // Credentials are sent only over TLS, so a plain-text client is anonymous.
        if !handle.shared().config.transport.is_tls() {
            return Ok(Grants::anonymous());
        }

        // Share the shard's recent lookup, or register a new one.
        let shard = handle.layout().shard(name);
        let now = Moment::now();
        let (lookup, is_new) = handle.with_extension(|lookups: &mut Lookups| {
            if let Some(cached) = lookups.0.get(&shard).filter(|cached| now < cached.expires_at) {
                return (Arc::clone(&cached.lookup), false);
            }
            let lookup: Lookup = Promise::new();
            let cached = CachedLookup { expires_at: now + GRANTS_TTL, lookup: Arc::clone(&lookup) };
            lookups.0.insert(shard, cached);
            (lookup, true)
        });

        // The call is made outside the handle's mutex, because it may poll a background future.
        if is_new {
            let op = Op::new(AuthWho { reserved: 0 });
            let promise = Arc::clone(&lookup);
            let reply = handle.shared().ask_shard(op, shard, Duration::ZERO, Grants::read);
            spawn(async move {
                let grants = reply.await;
                promise.set(grants);
            });
        }
        lookup.get().await
    }

    /// Returns whether each of the verbs is allowed on `name`.
    pub fn allow(&self, verbs: &[Verb], name: &[u8]) -> bool {
        verbs.iter().all(|verb| self.rights.allows(*verb, name))
    }

    /// Returns the shortest prefixes on which all of `verbs` are allowed. For example, `a/b/` is
    /// left out if `a/` qualifies.
    pub fn prefixes(&self, verbs: &[Verb]) -> Vec<&[u8]> {
        let mut widest: Vec<&[u8]> = Vec::new();
        for prefix in &self.prefixes {
            if self.allow(verbs, prefix) && widest.last().is_none_or(|it| !prefix.starts_with(it)) {
                widest.push(prefix);
            }
        }
        widest
    }

    /// Returns `PREFIX.tercet/NAME`, where `PREFIX` is the prefix on which all of `verbs` are
    /// allowed. Fails unless exactly one prefix qualifies, because a choice among several might
    /// pick one that other tenants share.
    pub fn private_name(
        &self,
        verbs: &[Verb],
        name: &[u8],
        remedy: &str,
    ) -> Result<Vec<u8>, Error> {
        let prefixes = self.prefixes(verbs);
        if prefixes.len() == 1 {
            return Ok([prefixes[0], RESERVED, name].concat());
        }

        let verbs = verbs.iter().map(|verb| verb.slug()).collect::<Vec<_>>().join(",");
        let count = prefixes.len();
        Err(Error::Refused {
            code: Code::NotAllowed,
            subject: format!("choose a prefix for \"{}\"", name.readable()),
            node: String::from("this client"),
            text: format!("the principal has {verbs} on {count} prefixes instead of 1. {remedy}"),
            detail: None,
        })
    }

    fn anonymous() -> Arc<Grants> {
        Arc::new(Grants { rights: Rights::anonymous(), prefixes: BTreeSet::new() })
    }

    fn read(outcome: Outcome) -> Result<Arc<Grants>, Error> {
        // `UnknownKind` means that the node's release predates authentication, so treat the client
        // as anonymous. This can happen even on a TLS connection, if a proxy in front of the node
        // terminates TLS.
        if matches!(outcome, Err(Error::Refused { code: Code::UnknownKind, .. })) {
            return Ok(Grants::anonymous());
        }

        let OwnedReply::Value { version: principal, value } = outcome?.reply else {
            unreachable!("the core has checked the answer's kind")
        };

        // A policy from a later release may fail to decode. Treat the client as anonymous then: it
        // uses shared namespaces such as `fill/`, and the nodes still allow or deny each request.
        let Ok(policy) = Policy::decode(&value) else { return Ok(Grants::anonymous()) };
        let permissions = policy.roles.iter().flat_map(|role| &role.permissions);
        let prefixes = permissions.map(|it| it.prefix.clone()).collect();
        Ok(Arc::new(Grants { rights: policy.rights(PrincipalId(principal as u32)), prefixes }))
    }
}
