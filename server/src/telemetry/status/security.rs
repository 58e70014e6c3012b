//! The `security` object of the status document. It contains nothing secret.

use super::Gathered;
use crate::config::SecurityMode;
use engine::anonymous::AnonymousClient;
use serde::Serialize;
use std::time::Duration;

/// The prefix of the client name that a gateway sends in its `Hello` message.
pub const GATEWAY_NAME: &str = "http of node ";

/// The security state that the control plane keeps.
#[derive(Clone, Default, Debug, Serialize)]
pub struct SecurityStatus {
    /// The node's security mode.
    pub mode: SecurityMode,
    /// A warning, set if other hosts can use this node without a credential.
    pub warning: Option<String>,
    /// The fingerprints of the trusted node CAs. The first CA issues the node certificates.
    pub ca_fingerprints: Vec<String>,
    /// The certificates in use.
    pub certificates: Vec<Certificate>,
    /// The reason why a security file cannot be reloaded.
    pub reload_error: Option<String>,
    /// The counters of the HTTP port.
    #[serde(skip)]
    pub http: HttpCounts,
    /// The number of audit records that could not be written.
    #[serde(skip)]
    pub audit_lost: u64,
    /// True until the node is able to check credentials.
    #[serde(skip)]
    pub awaits_policy: bool,
    /// The recent HTTP and Redis clients without a credential.
    #[serde(skip)]
    pub anonymous: Vec<AnonymousClient>,
}

/// A certificate in use.
#[derive(Clone, Debug, Serialize)]
pub struct Certificate {
    /// The certificate's purpose.
    pub kind: &'static str,
    /// A name that distinguishes the certificate from others of the same kind.
    pub name: String,
    /// The certificate's expiry time, in Unix milliseconds.
    pub expires_unix_ms: u64,
}

/// The security counters of the HTTP port.
#[derive(Clone, Copy, Default, Debug)]
pub struct HttpCounts {
    /// Completed TLS handshakes.
    pub handshakes: u64,
    /// TLS handshakes that failed or timed out.
    pub handshakes_failed: u64,
    /// Requests that were refused because they did not use TLS.
    pub plain_text_refused: u64,
    /// Requests with a missing, expired or revoked credential.
    pub credentials_refused: u64,
    /// Requests that the node itself refused for a missing permission.
    pub denials: u64,
    /// Connections that were refused because their principal had reached its quota.
    pub quota_refusals: u64,
}

#[derive(Serialize, Debug)]
pub(super) struct SecurityRow {
    #[serde(flatten)]
    status: SecurityStatus,
    policy_version: u64,
    policy_stale_ms: u64,
    /// The recent clients without a credential. Empty unless the security mode is optional.
    anonymous_clients: Vec<AnonymousRow>,
}

#[derive(Serialize, Debug)]
struct AnonymousRow {
    name: String,
    address: String,
    absent_ms: u64,
}

impl SecurityRow {
    pub(super) fn of(gathered: &Gathered) -> SecurityRow {
        let row = |client: &AnonymousClient| AnonymousRow {
            name: client.label.name.clone(),
            address: client.label.address.clone(),
            absent_ms: super::millis(client.absent_for),
        };
        SecurityRow {
            anonymous_clients: anonymous_clients(gathered).into_iter().map(row).collect(),
            status: gathered.security.clone(),
            policy_version: gathered.policy_version(),
            policy_stale_ms: super::millis(gathered.policy_staleness()),
        }
    }
}

impl Gathered {
    /// The oldest version of the policy that an engine or the gateway enforces.
    pub fn policy_version(&self) -> u64 {
        let engines = self.engines.iter().map(|engine| engine.access.policy_version);
        engines.fold(self.nodes.policy().version, u64::min)
    }

    /// The time since the node last heard from the meta shard's leader. That leader is the node's
    /// source of policy changes.
    pub fn policy_staleness(&self) -> Duration {
        self.engines
            .iter()
            .filter_map(|engine| engine.access.policy_silence)
            .max()
            .unwrap_or_default()
    }
}

/// Lists the clients that recently used the node without a credential, each once. The list is empty
/// unless credentials are optional.
fn anonymous_clients(gathered: &Gathered) -> Vec<&AnonymousClient> {
    if gathered.security.mode != SecurityMode::Optional {
        return Vec::new();
    }

    let of_engines = gathered.engines.iter().flat_map(|engine| &engine.access.anonymous);
    let mut clients: Vec<_> = of_engines.chain(&gathered.security.anonymous).collect();

    // Omit the gateways' own connections, because the HTTP and Redis clients behind them are listed
    // directly.
    clients.retain(|client| !client.label.name.starts_with(GATEWAY_NAME));

    // Several engines may list one client. Sort its shortest absence first, and keep only that one.
    clients.sort_by_key(|it| (&it.label, it.absent_for));
    clients.dedup_by(|later, first| later.label == first.label);
    clients
}
