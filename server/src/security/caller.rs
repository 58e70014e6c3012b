//! The caller of an HTTP request, and the verification of its credential.

use super::{Guard, unix_ms};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tls::{Handshake, Login, Remote};
use wire::Code;
use wire::auth::{ANONYMOUS, Credential, PrincipalId, Rights, TokenHash};

const MISSING: &str = "this node requires a credential. Send the header Authorization: Bearer TOKEN, or a client certificate. `tercet auth token create` makes a token";
const STARTING: &str = "the node is starting, and cannot check credentials yet. See /readyz";

/// The sender of one request.
#[derive(Clone)]
pub struct Caller {
    /// The connection's remote address.
    pub address: Option<SocketAddr>,
    /// The result of authentication.
    pub standing: Standing,
}

/// The result of authenticating a request.
#[derive(Clone)]
pub enum Standing {
    /// No credential, on a node that does not require one.
    Anonymous,
    /// A valid credential.
    Known(Arc<Identity>),
    /// A missing or invalid credential. Only public paths are served.
    Refused(Refusal),
}

/// The reason why a request is not served.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The error code.
    pub code: Code,
    /// A message that explains why the request was refused and how to fix it.
    pub detail: String,
}

/// The way in which a request carries its credential. A value of one scheme is never valid in the
/// other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheme {
    /// A token or a JWT. An empty value means that the client certificate is the credential.
    Bearer,
    /// The console's cookie.
    Cookie,
}

/// An authenticated principal, as of one version of the policy.
pub struct Identity {
    /// The principal's ID.
    pub principal: PrincipalId,
    /// The principal's name.
    pub name: String,
    /// The hash of the token that the caller presented, or used to log in to the console.
    pub(super) token: Option<TokenHash>,
    /// The principal's rights.
    pub rights: Rights,
    /// The value of `Guard::generation` at authentication. Identities with the same principal and
    /// generation have the same rights.
    pub generation: u64,
    /// The principal's connection quota; 0 means unlimited.
    pub(super) connections_max: u32,
    /// The credential's expiry time in Unix milliseconds; `u64::MAX` means never.
    pub expires_unix_ms: u64,
    handshake: Handshake,
    pub(super) scheme: Scheme,
    /// The token, JWT or cookie that the caller presented. It is kept so that it can be verified
    /// again.
    pub(super) presented: Box<[u8]>,
}

impl Caller {
    /// The anonymous caller, which is used for every request to a node in open mode.
    pub const ANONYMOUS: Caller = Caller { address: None, standing: Standing::Anonymous };

    /// The principal, if the request has a valid credential.
    pub fn identity(&self) -> Option<&Arc<Identity>> {
        match &self.standing {
            Standing::Known(identity) => Some(identity),
            Standing::Anonymous | Standing::Refused(_) => None,
        }
    }

    /// The principal to which the caller's use of the node is charged.
    pub fn principal(&self) -> PrincipalId {
        self.identity().map_or(PrincipalId::ANONYMOUS, |it| it.principal)
    }

    /// The principal's name for the audit log; empty if the credential was not accepted.
    pub fn name(&self) -> &str {
        match &self.standing {
            Standing::Anonymous => ANONYMOUS,
            Standing::Known(identity) => &identity.name,
            Standing::Refused(_) => "",
        }
    }
}

impl Refusal {
    /// A refusal with this code and message.
    pub fn new(code: Code, detail: impl Into<String>) -> Refusal {
        Refusal { code, detail: detail.into() }
    }
}

impl Guard {
    /// Verifies a client certificate and a presented token, JWT or cookie. Either may be absent.
    pub fn authenticate(
        &self,
        handshake: &Handshake,
        scheme: Scheme,
        presented: &[u8],
    ) -> Standing {
        let Some(tls) = &self.tls else { return Standing::Anonymous };
        if presented.is_empty() && handshake.remote == Remote::Unknown {
            return match self.is_required() {
                true => Standing::Refused(Refusal::new(Code::CredentialMissing, MISSING)),
                false => Standing::Anonymous,
            };
        }

        match self.identify(tls, handshake, scheme, presented) {
            Ok(identity) => Standing::Known(Arc::new(identity)),
            Err((code, detail)) => Standing::Refused(Refusal { code, detail }),
        }
    }

    /// Verifies a credential with the node's keys, and looks up its principal in the access policy.
    /// The error is the code and the text with which to refuse the caller.
    fn identify(
        &self,
        tls: &tls::Security,
        handshake: &Handshake,
        scheme: Scheme,
        presented: &[u8],
    ) -> Result<Identity, (Code, String)> {
        // Read the generation (the counter of policy and key changes) before the policy. If the
        // policy changes in between, `is_current` fails and the credential is just verified again.
        // In the opposite order, rights from the old policy could get the new generation, and pass
        // as current.
        let generation = self.generation();
        let now = unix_ms();
        let policy = self.policy.load_full().ok_or((Code::NotReady, STARTING.to_owned()))?;

        // A console login has an expiry besides that of its credential. `u64::MAX` means never.
        let (credential, login_expires) = match scheme {
            Scheme::Bearer => (tls.verify(handshake, presented, now)?.credential, u64::MAX),
            Scheme::Cookie => {
                let login = tls.verify_login(presented, now)?;
                (login.verified.credential, login.expires_unix_ms)
            }
        };

        // A caller needs a credential of its own here. Delegation is only for a node's gateway.
        if matches!(credential, Credential::Anonymous | Credential::Delegated(_)) {
            return Err((Code::CredentialMissing, MISSING.to_owned()));
        }

        let (principal, credential_expires) = policy
            .authenticate(&credential, now)
            .map_err(|code| (code, credential.explain(code)))?;
        Ok(Identity {
            principal,
            name: policy.name_of(principal).unwrap_or_default().to_owned(),
            token: credential.token(),
            rights: policy.rights(principal),
            generation,
            connections_max: policy.quota(principal).connections,
            expires_unix_ms: credential_expires.min(login_expires),
            handshake: handshake.clone(),
            scheme,
            presented: presented.into(),
        })
    }

    /// Signs a console login for a token or a JWT. Returns `None` if the credential fails
    /// verification with the node's keys.
    pub fn sign_login(&self, token: &[u8], lifetime: Duration) -> Option<String> {
        let tls = self.tls.as_ref()?;
        let now = unix_ms();
        let verified = tls.verify(&Handshake::ANONYMOUS, token, now).ok()?;
        tls.sign_login(&Login { verified, expires_unix_ms: now + lifetime.as_secs() * 1000 })
    }

    /// True if the identity has not expired, and neither the policy nor a key file has changed
    /// since it was authenticated.
    pub(super) fn is_current(&self, identity: &Identity) -> bool {
        let expires = identity.expires_unix_ms;
        identity.generation == self.generation() && (expires == u64::MAX || unix_ms() < expires)
    }

    /// Revalidates the identity of a request or a stream in progress, and returns it with its
    /// current rights.
    pub fn refresh(&self, identity: &Arc<Identity>) -> Result<Arc<Identity>, Refusal> {
        if self.is_current(identity) {
            return Ok(Arc::clone(identity));
        }

        match self.authenticate(&identity.handshake, identity.scheme, &identity.presented) {
            Standing::Known(now) if now.principal == identity.principal => Ok(now),
            Standing::Refused(refusal) => Err(refusal),
            // The credential now resolves to a different principal, because the original was
            // removed and its name reused. Treat it as revoked.
            _ => Err(Refusal::new(Code::CredentialRevoked, Code::CredentialRevoked.advice())),
        }
    }
}
