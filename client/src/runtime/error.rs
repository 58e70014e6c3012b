//! The client's error type, with a remedy for each error.

use crate::core::{ConnectionError, Failure, NodeError};
use crate::limits::CALL_BYTES_MAX;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use wire::message::Error as Refusal;
use wire::{Code, Detail};

/// The reason why a call failed.
///
/// After [`Error::OutcomeUnknown`] the call may have been applied. After any other error it was
/// not.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A node refused the call or the connection. The codes `CredentialMissing`,
    /// `CredentialExpired`, `CredentialRevoked` and `NotAllowed` mean that access was denied.
    #[error("{subject}: {text}{} [{}, from {node}]", DetailSuffix(detail), code.slug())]
    Refused {
        /// The stable error code. `Code::advice` returns its suggested remedy.
        code: Code,
        /// The operation, and the name of the lock, queue or key that it addressed.
        subject: String,
        /// The address of the node that refused.
        node: String,
        /// The node's explanation.
        text: String,
        /// Details of what caused the refusal, such as a lock's holder, if the node reported any.
        detail: Option<Detail<'static>>,
    },
    /// The deadline passed, and the call was not applied.
    #[error(
        "{subject}: timed out after {waited:?} and was not applied; last error: {last}{}",
        advice_after(last)
    )]
    Deadline {
        /// The operation, and the name of the lock, queue or key that it addressed.
        subject: String,
        /// The total time spent attempting the call.
        waited: Duration,
        /// The reason why the last attempt failed.
        last: String,
    },
    /// The call may or may not have been applied.
    #[error(
        "{subject}: it is not known whether it was applied ({why}). Check the current state before retrying"
    )]
    OutcomeUnknown {
        /// The operation, and the name of the lock, queue or key that it addressed.
        subject: String,
        /// The reason why the outcome is unknown.
        why: String,
    },
    /// The call's session has ended, and the call was not applied. All locks and messages that the
    /// session held are lost. The next call opens a new session automatically.
    ///
    /// A lock's guard also reports the end of its own lease in this way. Only that lock is lost
    /// then.
    #[error("{subject}: {}", describe_loss(why))]
    SessionLost {
        /// The operation, and the name of the lock, queue or key that it addressed.
        subject: String,
        /// The reason why the session ended.
        why: String,
    },
    /// None of the addresses answered.
    #[error(
        "no node of the cluster could be reached: {tried}. Check the addresses, and that the nodes are running"
    )]
    Connect {
        /// Each address that was tried, with its error.
        tried: String,
    },
    /// An argument is invalid. Nothing was sent.
    #[error("{subject}: {what}")]
    Invalid {
        /// A description of the operation that failed.
        subject: String,
        /// A description of what is wrong, and of which arguments would be valid.
        what: String,
    },
    /// The client has too many open calls. Nothing was sent.
    #[error(
        "{subject}: {what} are open in this client, which is the limit. Wait for some to finish"
    )]
    TooManyCalls {
        /// A description of the operation that failed.
        subject: String,
        /// The limit that was reached.
        what: String,
    },
    /// The client is closed. Nothing was sent.
    #[error("{subject}: the client is closed")]
    Closed {
        /// A description of the operation that failed.
        subject: String,
    },
    /// An operating system error: no thread, file descriptor or randomness was available, or a near
    /// cache was used in a forked child process.
    #[error("operating system error: {what}")]
    Machine {
        /// A description of the failure.
        what: String,
    },
}

impl Error {
    /// Returns the error code, as numbered in the binary protocol and the HTTP API. `Closed` and
    /// `Machine` have none.
    pub fn code(&self) -> Option<Code> {
        match self {
            Error::Refused { code, .. } => Some(*code),
            Error::Deadline { .. } => Some(Code::DeadlineExceeded),
            Error::OutcomeUnknown { .. } => Some(Code::OutcomeUnknown),
            Error::SessionLost { .. } => Some(Code::SessionUnknown),
            Error::Connect { .. } => Some(Code::Unavailable),
            Error::Invalid { .. } => Some(Code::BadMessage),
            Error::TooManyCalls { .. } => Some(Code::Busy),
            Error::Closed { .. } | Error::Machine { .. } => None,
        }
    }

    /// Returns the state that caused a refusal, if the node reported it, such as a key's current
    /// version or a lock's holder.
    ///
    /// ```
    /// # use client::{Code, Detail, Error};
    /// fn version(error: &Error) -> Option<u64> {
    ///     match error.detail() {
    ///         Some(Detail::Version(version)) => Some(*version),
    ///         _ => None,
    ///     }
    /// }
    /// ```
    pub fn detail(&self) -> Option<&Detail<'static>> {
        match self {
            Error::Refused { detail, .. } => detail.as_ref(),
            _ => None,
        }
    }

    /// Returns the suggested remedy.
    pub fn advice(&self) -> &'static str {
        match self.code() {
            Some(code) => code.advice(),
            None => "make a new client",
        }
    }

    /// Returns whether an outage or an election can cause this error, so that the same call may
    /// succeed later. Check [`Error::is_outcome_unknown`] before you repeat a write.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Error::Deadline { .. }
                | Error::OutcomeUnknown { .. }
                | Error::SessionLost { .. }
                | Error::Connect { .. }
        )
    }

    /// Returns whether the call may have been applied despite the error.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Error::OutcomeUnknown { .. })
    }
}

/// The reason in an [`Error::SessionLost`] for a lock whose lease has ended.
pub(crate) const LEASE_ENDED: &str = "the lease ran out";

fn describe_loss(why: &str) -> String {
    match why {
        LEASE_ENDED => format!("{why}, so the lock is lost. Acquire it again, with a longer lease"),
        _ => format!(
            "the session has ended ({why}); its locks and deliveries are lost. Acquire them again"
        ),
    }
}

/// Formats an optional detail as a suffix of an error's text.
struct DetailSuffix<'a>(&'a Option<Detail<'static>>);

impl fmt::Display for DetailSuffix<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |detail| write!(f, "; {detail}"))
    }
}

/// Conversions from the core's outcomes.
impl Error {
    /// Returns the error for a failed connection to the cluster, given each address's error.
    pub(crate) fn unreached(tried: &[(Arc<str>, ConnectionError)]) -> Error {
        // A refused credential takes precedence over the other errors.
        if let Some((node, why)) = tried.iter().find(|(_, why)| why.denial().is_some()) {
            return Error::at_node("connect", node, why);
        }

        // If the seed check has found several clusters, each address's error names its cluster.
        let names_cluster = |why: &ConnectionError| match why {
            ConnectionError::Said(said) => said.code == Code::WrongCluster.number(),
            _ => false,
        };
        let has_several_clusters =
            tried.len() > 1 && tried.iter().all(|(_, why)| names_cluster(why));

        let failures = tried.iter().map(|(address, why)| format!("{address}: {why}"));
        let summary = failures.collect::<Vec<_>>().join("; ");
        if !has_several_clusters {
            return Error::Connect { tried: summary };
        }

        let code = Code::WrongCluster;
        let node = tried.first().map(|(address, _)| address.to_string()).unwrap_or_default();
        let text = format!(
            "the addresses answer for different clusters ({summary}), and each could grant the same lock. Give the addresses of one cluster only, or stop the node that should not be there"
        );
        Error::Refused { code, subject: String::from("connect"), node, text, detail: None }
    }

    /// Returns the error for a failed connection to one node.
    pub(crate) fn at_node(subject: &str, node: &str, why: &ConnectionError) -> Error {
        let Some((code, said)) = why.denial() else {
            return Error::Connect { tried: format!("{node}: {why}") };
        };
        let subject = String::from(subject);
        let node = String::from(node);
        Error::Refused { code, subject, node, text: said.to_string(), detail: None }
    }

    /// Returns the error for a call that the node at address `by` refused.
    pub(crate) fn refused(
        op: &impl fmt::Display,
        code: Code,
        by: &str,
        said: &NodeError<'_>,
    ) -> Error {
        let node = String::from(by);
        let detail = said.detail.clone().map(Detail::into_owned);
        Error::Refused { code, subject: op.to_string(), node, text: said.to_string(), detail }
    }

    /// Returns the error for a call that ended without a definite reply.
    pub(crate) fn failed(op: &impl fmt::Display, failure: Failure) -> Error {
        let subject = op.to_string();
        match failure {
            Failure::Deadline { waited, last } => {
                Error::Deadline { subject, waited, last: last.to_string() }
            }
            Failure::Unknown(doubt) => Error::OutcomeUnknown { subject, why: doubt.to_string() },
            Failure::SessionLost(loss) => Error::SessionLost { subject, why: loss.to_string() },
            Failure::TooManyCalls { calls_max } => {
                Error::TooManyCalls { subject, what: format!("{calls_max} calls") }
            }
            Failure::TooManyBytes => {
                Error::TooManyCalls { subject, what: format!("calls of {CALL_BYTES_MAX} bytes") }
            }
            Failure::Closed => Error::Closed { subject },
        }
    }
}

/// Returns the error text of a node's refusal. If that text is empty, returns the standard advice
/// for the error code.
pub(crate) fn text_of(refusal: &Refusal<'_>) -> String {
    NodeError::of(&(*refusal).into()).to_string()
}

/// The advice that ends a timeout's text, unless its `last` error already says when to retry.
fn advice_after(last: &str) -> &'static str {
    if last.contains(". Retry") { "" } else { ". Retry, or raise the deadline" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_advises_a_retry_once() {
        for last in ["no leader", "nothing was done. Retry, lower the load, or raise --memory"] {
            let waited = Duration::from_secs(1);
            let text =
                Error::Deadline { subject: "put".into(), waited, last: last.into() }.to_string();
            assert_eq!(text.matches("Retry").count(), 1, "{text}");
        }
    }
}
