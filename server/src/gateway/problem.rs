//! Errors as problem documents (RFC 9457), and the HTTP status of each error code, chosen so that
//! proxies retry only when that is safe.

use super::Gateway;
use crate::http::{Answer, problem};
use crate::security::Refusal;
use client::Detail;
use hyper::StatusCode;
use serde_json::{Value, json};
use std::fmt;
use wire::Code;

/// An error that is sent to an HTTP caller as a JSON problem document.
#[derive(Clone, Debug)]
pub struct Problem {
    status: StatusCode,
    /// The error code.
    pub code: Code,
    detail: String,
    /// Additional fields of the JSON problem document.
    more: Vec<(&'static str, Value)>,
    /// True if the request failed because the session in which the gateway sent it has ended.
    is_session_lost: bool,
}

impl Problem {
    /// Creates a problem with an explicit HTTP status.
    pub fn new(status: StatusCode, code: Code, detail: impl Into<String>) -> Problem {
        Problem { status, code, detail: detail.into(), more: Vec::new(), is_session_lost: false }
    }

    /// Creates a problem with the usual HTTP status of its code.
    pub fn of(code: Code, detail: impl Into<String>) -> Problem {
        Problem::new(status_of(code), code, detail)
    }

    /// Creates the problem for a request that does not match its schema.
    pub fn malformed(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, Code::BadMessage, detail)
    }

    /// Creates the problem for a request that matches its schema, but has invalid values.
    pub fn invalid(detail: impl Into<String>) -> Problem {
        Problem::of(Code::BadMessage, detail)
    }

    /// Creates the problem for a reused `Idempotency-Key` whose original result is no longer valid.
    pub fn key_used() -> Problem {
        let why = "this Idempotency-Key was already used for this request, and its result has \
            expired. Use a new key";
        Problem::of(Code::SequenceStale, why)
    }

    /// The human-readable message, with the cause and the remedy.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Adds an extra JSON field to the problem document.
    pub fn and(mut self, name: &'static str, value: Value) -> Problem {
        self.more.push((name, value));
        self
    }

    /// Marks the request as partly applied, by changing the status to 409. A status such as 503
    /// would tell a proxy that the request had no effect and is safe to retry. An `OutcomeUnknown`
    /// problem keeps its status.
    pub fn partly_applied(self) -> Problem {
        let is_unknown = self.code == Code::OutcomeUnknown;
        Problem { status: if is_unknown { self.status } else { StatusCode::CONFLICT }, ..self }
    }

    /// Converts a lost-session error to `Unavailable`, and leaves other errors unchanged. Use it if
    /// the request was sent in the gateway's own session. The original error would wrongly suggest
    /// that the caller's session, or the object that it asked for, is gone.
    pub fn in_own_session(self) -> Problem {
        if !self.is_session_lost {
            return self;
        }

        let code = Code::Unavailable;
        let (status, remedy) = match self.status {
            // `partly_applied` has set this status.
            StatusCode::CONFLICT => {
                (self.status, "Part of the request took effect; repeat only the rest")
            }
            _ => (status_of(code), "Try again"),
        };
        let detail = format!("this node had no contact with the shard for too long. {remedy}");
        Problem { status, code, detail, ..self }
    }

    /// If this is a 5xx problem and the node is not ready, appends the reason for the unreadiness
    /// to the message.
    pub async fn with_node_state(mut self, gateway: &Gateway) -> Problem {
        if let Ok(serving) = gateway.serving()
            && self.status.is_server_error()
        {
            let unready = (serving.gather)().await.why_not_ready(&serving.facts);
            if let Some(why) = unready {
                self.detail += &format!(". On node {}: {why}", serving.facts.node);
            }
        }
        self
    }

    /// Converts the problem to an HTTP response.
    pub fn answer(self) -> Answer {
        problem(self.status, self.code, &self.detail, self.more)
    }

    /// Returns the JSON Schema of a problem document.
    pub fn schema() -> Value {
        let text = |what: &str| json!({ "type": "string", "description": what });
        json!({
            "type": "object",
            "description": "A problem document, RFC 9457.",
            "required": ["type", "title", "status", "code", "detail"],
            "properties": {
                "type": text("A link to the explanation of the error code."),
                "title": {
                    "description": "The stable name of the error code.",
                    "enum": Code::ALL.iter().map(|code| code.slug()).collect::<Vec<_>>(),
                },
                "status": { "type": "integer" },
                "code": { "type": "integer", "description": "The error code's number in the wire protocol." },
                "detail": text("The affected object, the cause and the remedy."),
                "version": text("For version-mismatch: the entry's current version."),
                "fence": text("For lock-held and lock-timeout: the fencing token of the oldest grant."),
                "holder": {
                    "$ref": "#/components/schemas/Party",
                    "description": "For lock-held and lock-timeout: the holder of the oldest \
                        grant, if it still held the lock just after the refusal.",
                },
                "token": text("For lock-held and lock-timeout: the token of a grant of this lock that the caller's own session holds."),
                "closed_ms": {
                    "type": "integer",
                    "description": "For lock-held and lock-timeout: the remaining minimum hold \
                        time of a released lock, in milliseconds.",
                },
                "write": {
                    "type": "integer",
                    "description": "For a batch of cache writes: the index of the refused write, from 0.",
                },
                "failed": {
                    "type": "array",
                    "items": { "type": "object" },
                    "description": "For a batch of acks: the receipt of each failed ack, and the \
                        title of its error.",
                },
                "messages": {
                    "type": "array",
                    "items": { "type": ["object", "null"] },
                    "description": "For a partly failed push: the result of each queued message, \
                        and null for each of the others.",
                },
            },
        })
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        Problem::of(refusal.code, refusal.detail)
    }
}

impl From<client::Error> for Problem {
    fn from(error: client::Error) -> Problem {
        let problem = match &error {
            // Replace the library's message: unlike the library, an HTTP caller must open a new
            // session itself.
            client::Error::SessionLost { subject, .. }
            | client::Error::Refused { code: Code::OwnerUnknown, subject, .. } => {
                let why = "the session has ended or never existed, so it holds no locks or \
                    messages. Open a new session, or acquire the lock again";
                Problem {
                    is_session_lost: matches!(error, client::Error::SessionLost { .. }),
                    ..Problem::of(Code::SessionUnknown, format!("{subject}: {why}"))
                }
            }
            // For compatibility, keep the error code that earlier releases of the HTTP API
            // returned.
            client::Error::Refused { code: Code::KeyUsed, .. } => Problem::key_used(),
            _ => Problem::of(error.code().unwrap_or(Code::Unavailable), error.to_string()),
        };

        // Add the error's machine-readable detail to the problem document.
        match error.detail() {
            Some(Detail::Version(version)) => problem.and("version", version.to_string().into()),
            Some(Detail::Holder { fence, .. }) => problem.and("fence", fence.to_string().into()),
            Some(Detail::Subscription(name)) => {
                problem.and("subscription", String::from_utf8_lossy(name).into())
            }
            _ => problem,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// Maps an error code to its HTTP status. After 429 or 503 the request had no effect; after 504 its
/// outcome is unknown.
pub fn status_of(code: Code) -> StatusCode {
    use Code::*;
    match code {
        BadFrame => StatusCode::BAD_REQUEST,
        CredentialMissing | CredentialExpired | CredentialRevoked => StatusCode::UNAUTHORIZED,
        NotAllowed => StatusCode::FORBIDDEN,
        SessionUnknown | OwnerUnknown | MessageUnknown | KeyUnknown | NodeUnknown
        | TopicUnknown | ScheduleUnknown | SubscriptionUnknown | QueueEmpty => {
            StatusCode::NOT_FOUND
        }
        LockHeld | LockTimeout | NotHolder | StaleFence | Deadlock | HeldShared | HeldAgain
        | HeldCounted | Taken | NotWaiting | StaleDelivery | NotConsumer | NotUnique
        | NotANumber | NotOwner | ChangesForgotten | PushesUnread | SequenceStale | KeyUsed
        | TopicChanged | TopicInUse | NodeKnown | LastNode | NodeInUse | NodesFull | NodeBehind => {
            StatusCode::CONFLICT
        }
        LayoutChanged | HoldEnded | WrongType => StatusCode::CONFLICT,
        SubscriptionOwned | SubscriptionsFull => StatusCode::CONFLICT,
        ChangeInProgress | Unaffordable | TooFewZones | SettingInvalid => StatusCode::CONFLICT,
        VersionMismatch | GuardStale => StatusCode::PRECONDITION_FAILED,
        TooLarge | OverBudget | SendTooWide => StatusCode::PAYLOAD_TOO_LARGE,
        BadMessage | GuardApart | BatchApart | WeightTooLarge | BudgetUnfit | PolicyUnfit
        | BadSchedule | SubscriptionUnfit => StatusCode::UNPROCESSABLE_ENTITY,
        Busy | WaitersFull | QueueFull | NamespaceFull | QueueMemory | QueueDisk
        | CreditExceeded | StateFull => StatusCode::TOO_MANY_REQUESTS,
        Unavailable | DeadlineExceeded | NotReady | Stopping | LevelTooLow | NotLeader
        | WrongShard | WrongCluster | WrongVersion | UnknownKind | TopicBehind | BackupGone => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
    }
}
