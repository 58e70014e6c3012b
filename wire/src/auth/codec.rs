//! The encoding of a [`Policy`], on the wire and in the meta shard's state.
//!
//! ```text
//! policy     format u8 = 1 | version u64 | last_id u32 | list of roles | list of principals | list of revoked hashes
//! role       name | list of (verb u8 | prefix)
//! principal  id u32 | name | list of role names | list of (hash [32] | expires_unix_ms u64)
//!            | connections u32 | requests_per_second u32 | bytes_per_second u64 | locks u32 | waiters u32
//! ```
//!
//! A list, a name and a prefix start with their length as a u32.

use super::{Permission, Policy, Principal, PrincipalId, Quota, Role, Token, TokenHash, Verb};
use crate::WireError;
use crate::bytes::{Put, Reader};
use alloc::string::String;
use alloc::vec::Vec;

const FORMAT: u8 = 1;

impl Policy {
    /// Appends the encoded policy.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(FORMAT);
        out.put_u64(self.version);
        out.put_u32(self.last_id.0);

        put_list(out, &self.roles, |out, role| {
            put_bytes(out, role.name.as_bytes());
            put_list(out, &role.permissions, |out, permission| {
                out.put_u8(permission.verb as u8);
                put_bytes(out, &permission.prefix);
            });
        });

        put_list(out, &self.principals, put_principal);
        put_list(out, &self.revoked_initial, |out, hash| out.put(&hash.0));
    }

    /// Returns the encoded policy.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }

    /// Decodes a policy, without [validating](Policy::validate) it.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are not exactly one policy.
    pub fn decode(bytes: &[u8]) -> Result<Policy, WireError> {
        let mut from = Reader::new(bytes);
        let policy = policy(&mut from);
        policy.filter(|_| from.is_empty()).ok_or(WireError::Malformed)
    }
}

fn put_principal(out: &mut Vec<u8>, principal: &Principal) {
    out.put_u32(principal.id.0);
    put_bytes(out, principal.name.as_bytes());
    put_list(out, &principal.roles, |out, role| put_bytes(out, role.as_bytes()));
    put_list(out, &principal.tokens, |out, token| {
        out.put(&token.hash.0);
        out.put_u64(token.expires_unix_ms);
    });

    let Quota { connections, requests_per_second, bytes_per_second, locks, waiters } =
        principal.quota;
    out.put_u32(connections);
    out.put_u32(requests_per_second);
    out.put_u64(bytes_per_second);
    out.put_u32(locks);
    out.put_u32(waiters);
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], mut put: impl FnMut(&mut Vec<u8>, &T)) {
    out.put_u32(u32::try_from(items.len()).expect("a policy is far below 4 GiB"));
    for item in items {
        put(out, item);
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_list(out, bytes, |out, byte| out.put_u8(*byte));
}

fn policy(from: &mut Reader<'_>) -> Option<Policy> {
    let format = from.u8().ok()?;
    if format != FORMAT {
        return None;
    }

    Some(Policy {
        version: from.u64().ok()?,
        last_id: PrincipalId(from.u32().ok()?),
        roles: list(from, |from| {
            Some(Role { name: name(from)?, permissions: list(from, permission)? })
        })?,
        principals: list(from, principal)?,
        revoked_initial: list(from, hash)?,
    })
}

fn permission(from: &mut Reader<'_>) -> Option<Permission> {
    let number = from.u8().ok()?;
    let verb = Verb::ALL.iter().find(|verb| **verb as u8 == number)?;
    Some(Permission { verb: *verb, prefix: bytes(from)? })
}

fn principal(from: &mut Reader<'_>) -> Option<Principal> {
    Some(Principal {
        id: PrincipalId(from.u32().ok()?),
        name: name(from)?,
        roles: list(from, name)?,
        tokens: list(from, |from| {
            Some(Token { hash: hash(from)?, expires_unix_ms: from.u64().ok()? })
        })?,
        quota: Quota {
            connections: from.u32().ok()?,
            requests_per_second: from.u32().ok()?,
            bytes_per_second: from.u64().ok()?,
            locks: from.u32().ok()?,
            waiters: from.u32().ok()?,
        },
    })
}

/// Decodes a length-prefixed list. Every item consumes at least one byte, so the input's size
/// bounds the allocation even if the length is false.
fn list<T>(from: &mut Reader<'_>, item: impl Fn(&mut Reader<'_>) -> Option<T>) -> Option<Vec<T>> {
    (0..from.u32().ok()?).map(|_| item(from)).collect()
}

fn bytes(from: &mut Reader<'_>) -> Option<Vec<u8>> {
    let length = from.u32().ok()?;
    from.take(length as usize).ok().map(<[u8]>::to_vec)
}

fn name(from: &mut Reader<'_>) -> Option<String> {
    String::from_utf8(bytes(from)?).ok()
}

fn hash(from: &mut Reader<'_>) -> Option<TokenHash> {
    from.array().ok().map(TokenHash)
}
