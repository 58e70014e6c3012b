//! Audit events: who administered the cluster, forced a lock, changed or purged a queue, took a
//! backup, or was denied.
//!
//! The engine that answers a request reports it in
//! [`Effects::audit`](crate::effects::Effects::audit). An event contains no token and no session
//! id.

use alloc::string::String;
use wire::Code;
use wire::auth::TokenHash;

/// One record of the audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The principal's name: `anonymous` without a credential, and empty if the credential was not
    /// accepted.
    pub principal: String,
    /// The token that the client presented. Only its id is logged.
    pub token: Option<TokenHash>,
    /// The action: `connect`, or a short description of the request kind, such as `revoke lock` or
    /// `drain node`.
    pub action: &'static str,
    /// The object of the action, as text. For a policy change, the list of differences.
    pub target: String,
    /// The result.
    pub outcome: Outcome,
    /// The number of denials that sampling omitted since the previous denial event.
    pub skipped: u64,
}

/// The result of an audited request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The request was carried out.
    Done,
    /// The request was allowed, but failed with this code.
    Failed(Code),
    /// The credential or the rights were insufficient.
    Denied(Code),
    /// The request may or may not have taken effect, because the leader changed or the request was
    /// never answered.
    Unknown,
    /// The HTTP or Redis port accepted the request. The engines audit the resulting operations
    /// separately.
    Received,
}

impl Outcome {
    /// The outcome's stable name in the audit log.
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::Done => "done",
            Outcome::Failed(_) => "failed",
            Outcome::Denied(_) => "denied",
            Outcome::Unknown => "unknown",
            Outcome::Received => "received",
        }
    }

    /// The error that the client received, if the request failed or was denied.
    pub fn code(self) -> Option<Code> {
        match self {
            Outcome::Failed(code) | Outcome::Denied(code) => Some(code),
            Outcome::Done | Outcome::Unknown | Outcome::Received => None,
        }
    }
}
