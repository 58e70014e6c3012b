//! The requests that read and replace the access policy, and the description of a change for the
//! audit log.

use super::Engine;
use super::clients::Frame;
use crate::effects::Effects;
use crate::ids::GroupId;
use crate::level::Level;
use crate::shard::clients::responder::Hint;
use crate::shard::{Caller, Query, Step};
use crate::time::Time;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use wire::Code;
use wire::auth::{Policy, Principal, PrincipalId, Quota, Token, Verb};
use wire::command::Encoded;
use wire::command::Read;
use wire::message::{AdminRequest, AuthIdentity, AuthWrite};

impl Engine {
    /// Serves a read of the access policy through the meta shard's leader. This engine's own copy
    /// may be stale, and a client's compare-and-set based on a stale copy would fail.
    pub(super) fn on_auth_read(&mut self, now: Time, frame: &Frame<'_>, effects: &mut Effects) {
        let &Frame { caller, kind, level, deadline, body, .. } = frame;
        let Some(at) = self.position_of(GroupId::META) else {
            self.redirect(caller, GroupId::META, effects);
            return;
        };

        let encoded = Encoded { kind, body };
        let query = Query { caller, principal: PrincipalId::ANONYMOUS, level, encoded, deadline };
        let step = &mut Step { now, shared: &mut self.shared, effects };
        self.shards.touch(at).on_read(step, &query, &Read::Policy);
    }

    /// Validates a new policy at the meta shard's leader, and proposes it.
    pub(super) fn on_auth_write(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        write: AuthWrite<'_>,
        effects: &mut Effects,
    ) {
        let Some(at) = self.led_position_of(GroupId::META) else {
            self.redirect(frame.caller, GroupId::META, effects);
            return;
        };

        // Reply `Busy` until the meta shard's whole log is applied. Validation and the audit
        // description both compare the new policy with the one that it replaces, which an unapplied
        // entry could change.
        let shard = &self.shards[at];
        let is_applied = shard.raft().last_index() == shard.applied();
        let meta = match shard.state().meta() {
            Some(meta) if is_applied => meta,
            _ => {
                self.shared.responder(effects).error(frame.caller, Code::Busy, Hint::retry(5));
                return;
            }
        };

        // The audit log records the request, whether or not the policy is valid.
        match review(meta.policy(), write.policy, shard.state().level()) {
            Ok(changes) => {
                let caller = self.shared.responder(effects).audited(frame.caller, changes);
                let request = AdminRequest::AuthWrite(write);
                self.propose_to_meta(now, &Frame { caller, ..*frame }, request, effects);
            }
            Err(problem) => {
                let target = format!("an invalid policy: {problem}");
                let caller = self.shared.responder(effects).audited(frame.caller, target);
                self.shared.responder(effects).explain(caller, Code::BadMessage, &problem);
            }
        }
    }

    /// Replies with the client's principal, and with the rights and quotas that this engine applies
    /// to that principal.
    pub(super) fn on_auth_who(&mut self, caller: Caller, effects: &mut Effects) {
        let tenant = self.shared.conns.tenant_of(caller.conn);
        let principal = tenant.principal;
        let name = tenant.name.clone();
        let policy = self.meta.policy().excerpt(principal).to_bytes();

        let has_room = self.admit_reply_or_refuse(caller, policy.len(), effects);
        if !has_room {
            return;
        }

        let expiry = self.shared.conns.access.expiry_of(caller.conn);
        let identity = AuthIdentity {
            principal: principal.0,
            expires_unix_ms: if expiry == u64::MAX { 0 } else { expiry },
            name: name.as_bytes(),
            policy: &policy,
        };
        self.shared.responder(effects).reply(caller, AuthIdentity::KIND, |b| identity.encode(b));
    }
}

/// Validates a new policy document, and returns a description of how it differs from `old`. An
/// error explains why the document is invalid.
fn review(old: &Policy, document: &[u8], level: Level) -> Result<String, String> {
    let new = Policy::decode(document).map_err(|_| "the policy document cannot be decoded")?;
    new.validate()?;

    let newer_verbs = [
        (Verb::ScriptRun, Level::REDIS),
        (Verb::QueueSubscribe, Level::SUBSCRIBERS),
        (Verb::ChannelPublish, Level::STEPS),
        (Verb::ChannelSubscribe, Level::STEPS),
    ];
    for (verb, needed_level) in newer_verbs {
        let mut permissions = new.roles.iter().flat_map(|role| &role.permissions);
        if level < needed_level && permissions.any(|it| it.verb == verb) {
            return Err(format!("{verb} needs feature level {needed_level}"));
        }
    }

    if new.version != old.version {
        // Return `Ok` despite the version mismatch, so that the write is proposed. It may be a
        // retry of a write that has already raised the version. The state machine tells such a
        // retry from a conflict.
        return Ok(format!("version {}, but the policy is at {}", new.version, old.version));
    }
    if !new.may_follow(old) {
        return Err("the policy renames a principal, or reuses a principal's number".into());
    }

    let mut changes = role_changes(old, &new);
    changes.extend(principal_changes(old, &new));
    for hash in new.revoked_initial.iter().filter(|it| !old.revoked_initial.contains(it)) {
        changes.push(format!("revoke initial admin token {hash}"));
    }
    for hash in old.revoked_initial.iter().filter(|it| !new.revoked_initial.contains(it)) {
        changes.push(format!("reinstate initial admin token {hash}"));
    }

    let changes = if changes.is_empty() { "no change".into() } else { changes.join("; ") };
    Ok(format!("version {}: {changes}", old.version + 1))
}

fn role_changes(old: &Policy, new: &Policy) -> Vec<String> {
    let mut before: BTreeMap<_, _> = old.roles.iter().map(|it| (&it.name, it)).collect();
    let mut changes = Vec::new();
    for role in &new.roles {
        let was = before.remove(&role.name);
        if was == Some(role) {
            continue;
        }

        let permissions: Vec<_> = role.permissions.iter().map(ToString::to_string).collect();
        changes.push(format!("set role {} to [{}]", role.name, permissions.join(", ")));
    }

    changes.extend(before.keys().map(|name| format!("remove role {name}")));
    changes
}

fn principal_changes(old: &Policy, new: &Policy) -> Vec<String> {
    let mut before: BTreeMap<_, _> = old.principals.iter().map(|it| (it.id, it)).collect();
    let mut changes = Vec::new();
    for principal in &new.principals {
        let was = before.remove(&principal.id);
        if was.is_none() {
            changes.push(format!("add principal {}", principal.name));
        }
        if was != Some(principal) {
            describe_principal(was, principal, &mut changes);
        }
    }

    changes.extend(before.values().map(|it| format!("remove principal {}", it.name)));
    changes
}

/// Appends to `changes` how a principal's roles, tokens and quota differ from `old`, which is
/// `None` for a new principal.
fn describe_principal(old: Option<&Principal>, new: &Principal, changes: &mut Vec<String>) {
    let name = &new.name;
    let old_roles = old.map_or(&[][..], |it| &it.roles);
    if old_roles != new.roles {
        changes.push(format!("set the roles of {name} to [{}]", new.roles.join(", ")));
    }

    // Match each new token with an old one. The old tokens that remain unmatched were revoked.
    let old_tokens = old.iter().flat_map(|it| &it.tokens);
    let mut unmatched: BTreeMap<_, _> =
        old_tokens.map(|it| (it.hash, it.expires_unix_ms)).collect();
    for Token { hash, expires_unix_ms } in &new.tokens {
        match unmatched.remove(hash) {
            None => changes.push(format!("add token {hash} of {name}")),
            Some(expiry) if expiry == *expires_unix_ms => {}
            Some(_) => changes.push(format!("change the expiry of token {hash} of {name}")),
        }
    }
    changes.extend(unmatched.keys().map(|hash| format!("revoke token {hash} of {name}")));

    if old.map(|it| it.quota).unwrap_or_default() != new.quota {
        let Quota { connections, requests_per_second, bytes_per_second, locks, waiters } =
            new.quota;
        changes.push(format!(
            "set the quota of {name} to {connections} connections, {requests_per_second} requests/s, {bytes_per_second} bytes/s, {locks} locks, {waiters} waiters"
        ));
    }
}
