//! The fake cluster's tokens and policy.

use super::{Fake, Memory, done, refusal, send};
use std::collections::BTreeMap;
use std::net::Shutdown;
use wire::auth::{Policy, PrincipalId};
use wire::message::{AuthIdentity, AuthPolicy, AuthRead, AuthWho, AuthWrite, Hello};
use wire::{Code, Kind};

#[derive(Default)]
pub struct Access {
    /// Maps each refused credential to the error code that its hello gets.
    pub refused: BTreeMap<Vec<u8>, Code>,
    /// The credential that was presented in each `Hello` received so far.
    pub presented: Vec<Vec<u8>>,
    pub policy: Policy,
}

impl Fake {
    /// Refuses a credential from now on, and closes all connections with the error `code`.
    #[allow(dead_code)] // Only tests with TLS present a credential.
    pub fn refuse_credential(&self, credential: &str, code: Code) {
        let mut memory = self.memory.lock().unwrap();
        memory.access.refused.insert(credential.into(), code);
        for (_, stream) in &mut memory.streams {
            let (kind, body) = refusal(code, 0, 0);
            send(stream, 0, kind, &body);
            let _ = stream.shutdown(Shutdown::Write);
        }
    }
}

impl Memory {
    /// Returns the reply to a hello that must be refused, or to a request about the access policy.
    pub(super) fn on_auth(&mut self, kind: Kind, body: &[u8]) -> Option<(Kind, Vec<u8>)> {
        let (access, mut out) = (&mut self.access, Vec::new());
        match kind {
            Hello::KIND => {
                let credential = Hello::decode(body).unwrap().credentials;
                access.presented.push(credential.to_vec());
                access.refused.get(credential).map(|code| refusal(*code, 0, 0))
            }
            AuthRead::KIND => {
                AuthPolicy { policy: &access.policy.to_bytes() }.encode(&mut out);
                Some((AuthPolicy::KIND, out))
            }
            AuthWrite::KIND => {
                let new = Policy::decode(AuthWrite::decode(body).unwrap().policy).unwrap();
                if new.version != access.policy.version {
                    return Some(refusal(Code::VersionMismatch, 0, 0));
                }
                access.policy = Policy { version: new.version + 1, ..new };
                Some(done(access.policy.version))
            }
            AuthWho::KIND => {
                let policy = &access.policy.excerpt(PrincipalId::ADMIN).to_bytes();
                AuthIdentity { principal: 1, expires_unix_ms: 0, name: b"admin", policy }
                    .encode(&mut out);
                Some((AuthIdentity::KIND, out))
            }
            _ => None,
        }
    }
}
