//! Principals, roles, tokens and quotas: reading and changing the cluster's [`Policy`].
//!
//! ```no_run
//! use client::auth::{Permission, Verb};
//! let client = client::Client::connect(["@admin.tercet"])?;
//! client.auth().update(|policy| {
//!     policy.set_role("billing", vec![Permission::new(Verb::LockUse, "billing/")]);
//!     Ok::<(), client::Error>(())
//! })?;
//! # Ok::<(), client::Error>(())
//! ```

use super::{Attempt, attempt, with_retries};
use crate::limits::{ADMIN_CALL_MAX, BACKOFF_MAX, BACKOFF_MIN, LEVEL_RISES_WITHIN};
use crate::runtime::error::Error;
use crate::runtime::net::transport::Transport;
use std::time::Instant;
pub use wire::auth::*;
use wire::message::{AuthIdentity, AuthPolicy, AuthRead, AuthWho, AuthWrite, Done};
use wire::{Code, Kind, WireError};

const CHANGE: &str = "change policy";
/// The group number of the meta shard, which stores the policy.
const META: u32 = 0;

/// A handle to the cluster's policy. Created by [`Client::auth`](crate::Client::auth) or
/// [`Transport::auth`]. Its methods block, and each opens its own connections.
#[derive(Clone, Debug)]
pub struct Auth {
    transport: Transport,
    addresses: Vec<String>,
}

/// The outcome of a policy write and its retries.
struct Written {
    result: Result<(), Error>,
    /// True if an attempt got no definite answer, and so may have been applied.
    had_unanswered_attempt: bool,
}

/// The principal that a credential identifies.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Identity {
    /// The principal's number.
    pub principal: PrincipalId,
    /// The principal's name.
    pub name: String,
    /// The time at which the credential expires, in milliseconds since the Unix epoch; 0 = never.
    pub expires_unix_ms: u64,
    /// The part of the policy that describes this principal and its roles. It has no tokens.
    pub policy: Policy,
}

impl Identity {
    /// Returns the principal's rights.
    pub fn rights(&self) -> Rights {
        self.policy.rights(self.principal)
    }
}

impl Transport {
    /// Returns a handle to the policy of the cluster that has nodes at `addresses`.
    pub fn auth(&self, addresses: &[String]) -> Auth {
        Auth { transport: self.clone(), addresses: addresses.to_vec() }
    }
}

impl Auth {
    /// Returns the caller's own identity. It needs no permission.
    ///
    /// # Errors
    /// [`Error::Refused`] if the credential is not valid, or [`Error::Deadline`] after 20 s.
    pub fn who(&self) -> Result<Identity, Error> {
        let request = |out: &mut Vec<u8>| AuthWho { reserved: 0 }.encode(out);
        self.read("show principal", AuthWho::KIND, AuthIdentity::KIND, request, |body| {
            let AuthIdentity { principal, expires_unix_ms, name, policy } =
                AuthIdentity::decode(body)?;
            Ok(Identity {
                principal: PrincipalId(principal),
                name: String::from_utf8_lossy(name).into_owned(),
                expires_unix_ms,
                policy: Policy::decode(policy)?,
            })
        })
    }

    /// Reads the policy. It needs the permission [`Verb::ClusterAdmin`].
    ///
    /// # Errors
    /// [`Error::Refused`], or [`Error::Deadline`] after 20 s.
    pub fn policy(&self) -> Result<Policy, Error> {
        let request = |out: &mut Vec<u8>| AuthRead { reserved: 0 }.encode(out);
        self.read("read policy", AuthRead::KIND, AuthPolicy::KIND, request, |body| {
            Policy::decode(AuthPolicy::decode(body)?.policy)
        })
    }

    /// Replaces the cluster's policy, if its current version is still `policy.version`. Needs
    /// feature level 16. The change takes up to a second to reach every node.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the policy is inconsistent, [`Error::Refused`] with the code
    /// `VersionMismatch` after a concurrent change, and otherwise as [`super::node_add`].
    pub fn replace(&self, policy: &Policy) -> Result<(), Error> {
        policy.validate().map_err(|what| Error::Invalid { subject: CHANGE.into(), what })?;

        let Written { result, had_unanswered_attempt } = self.write(policy);
        match result {
            // An unanswered attempt may have been applied, so that its retry met the new version.
            Err(conflict) if had_unanswered_attempt && is_conflict(&conflict) => {
                self.resolve_conflict(policy, conflict)
            }
            result => result,
        }
    }

    /// Reads the policy, applies `change` to it and writes it back. After a concurrent change it
    /// starts again. Nothing is written if `change` fails or changes nothing.
    ///
    /// # Errors
    /// The error of `change`, of [`Auth::policy`] or of [`Auth::replace`].
    pub fn update<T, E: From<Error>>(
        &self,
        mut change: impl FnMut(&mut Policy) -> Result<T, E>,
    ) -> Result<T, E> {
        let begun = Instant::now();
        let mut pause = BACKOFF_MIN;
        loop {
            let before = self.policy()?;
            let mut after = before.clone();
            let result = change(&mut after)?;

            // The version is the condition of the write, so `change` may not alter it.
            after.version = before.version;
            if after == before {
                return Ok(result);
            }

            match self.replace(&after) {
                Ok(()) => return Ok(result),
                Err(error) if is_conflict(&error) && begun.elapsed() < ADMIN_CALL_MAX => {}
                Err(error) => return Err(error.into()),
            }

            std::thread::sleep(pause);
            pause = (pause * 2).min(BACKOFF_MAX);
        }
    }

    /// Sends `policy` to the leader of the meta shard, with retries.
    fn write(&self, policy: &Policy) -> Written {
        let bytes = policy.to_bytes();
        let request = |out: &mut Vec<u8>| AuthWrite { policy: &bytes }.encode(out);

        let begun = Instant::now();
        let mut had_unanswered_attempt = false;
        let reply = with_retries(&self.addresses, CHANGE, ADMIN_CALL_MAX, |address| {
            let kind = AuthWrite::KIND;
            match attempt(&self.transport, address, CHANGE, META, kind, Done::KIND, request) {
                Attempt::Unanswered(why) => {
                    had_unanswered_attempt = true;
                    Attempt::Unanswered(why)
                }
                // Retry `LevelTooLow` for a short time, because a new cluster raises its feature
                // level only shortly after it starts.
                Attempt::Refused(Error::Refused { code: Code::LevelTooLow, text, .. })
                    if begun.elapsed() < LEVEL_RISES_WITHIN =>
                {
                    Attempt::NotApplied(text)
                }
                tried => tried,
            }
        });
        Written { result: reply.map(drop), had_unanswered_attempt }
    }

    /// Determines the outcome of a policy write that went unanswered, and whose retry got a version
    /// conflict. The unanswered attempt may itself have succeeded and changed the version. So this
    /// reads the current policy and returns:
    ///
    /// - `Ok` if its content equals `written`;
    /// - `conflict` if it differs and is exactly one version newer, which means that another writer
    ///   won;
    /// - `OutcomeUnknown` in any other case.
    fn resolve_conflict(&self, written: &Policy, conflict: Error) -> Result<(), Error> {
        let unknown = |why| Error::OutcomeUnknown { subject: CHANGE.into(), why };
        let found = self.policy().map_err(|error| unknown(error.to_string()))?;

        let is_successor = found.version.checked_sub(1) == Some(written.version);
        if (Policy { version: written.version, ..found }) == *written {
            Ok(())
        } else if is_successor {
            Err(conflict)
        } else {
            Err(unknown(String::from("its reply was lost, and the policy has changed since")))
        }
    }

    fn read<T>(
        &self,
        subject: &str,
        kind: Kind,
        answer: Kind,
        request: impl Fn(&mut Vec<u8>),
        decode: impl Fn(&[u8]) -> Result<T, WireError>,
    ) -> Result<T, Error> {
        with_retries(&self.addresses, subject, ADMIN_CALL_MAX, |address| {
            match attempt(&self.transport, address, subject, META, kind, answer, &request) {
                Attempt::Done((_, body)) => decode(&body)
                    .map_or_else(|why| Attempt::NotApplied(why.to_string()), Attempt::Done),
                // Treat an unanswered read as a plain retry. A read changes nothing, so it must not
                // end in `OutcomeUnknown`.
                Attempt::NotApplied(why) | Attempt::Unanswered(why) => Attempt::NotApplied(why),
                Attempt::Redirect(leader) => Attempt::Redirect(leader),
                Attempt::Denied(error) => Attempt::Denied(error),
                Attempt::Refused(error) => Attempt::Refused(error),
            }
        })
    }
}

fn is_conflict(error: &Error) -> bool {
    error.code() == Some(Code::VersionMismatch)
}
