//! The policy document: principals, their tokens and quotas, and roles.

use super::{Permission, Rights, Verb};
use crate::Code;
use crate::limits::POLICY_BYTES_MAX;
use crate::text::Readable;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The maximum length of a principal's or a role's name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// The maximum total number of permissions across one principal's roles. This bounds the cost of
/// authorizing a request.
pub const PERMISSIONS_MAX: usize = 256;
/// The name of the built-in principal that the initial admin token authenticates as.
pub const ADMIN: &str = "admin";
/// The name of the built-in principal of clients without a credential.
pub const ANONYMOUS: &str = "anonymous";

/// A principal's number. It is never reused, so a new principal cannot inherit the sessions of a
/// removed one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct PrincipalId(pub u32);

impl PrincipalId {
    /// The principal of a client without a credential. Anybody may use a session that belongs to
    /// this principal.
    pub const ANONYMOUS: PrincipalId = PrincipalId(0);
    /// The holder of the initial admin token.
    pub const ADMIN: PrincipalId = PrincipalId(1);
}

/// The SHA-256 hash of a token. It is displayed as the token's id: its first 6 bytes, in
/// hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenHash(pub [u8; 32]);

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..6].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A token that identifies a principal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token {
    /// The token's hash.
    pub hash: TokenHash,
    /// The token's expiry time, in milliseconds since the Unix epoch; 0 = never.
    pub expires_unix_ms: u64,
}

/// The resource limits of one principal. A limit of 0 means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Quota {
    /// The maximum number of open connections to each engine, and to each node's HTTP and Redis
    /// ports combined.
    pub connections: u32,
    /// The maximum number of requests per second at each engine.
    pub requests_per_second: u32,
    /// The maximum bytes of requests and replies per second at each engine.
    pub bytes_per_second: u64,
    /// The maximum number of locks held or awaited in each shard.
    pub locks: u32,
    /// The maximum number of waiting calls in each shard.
    pub waiters: u32,
}

/// A user or an application.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Principal {
    /// The principal's id, which is recorded in each session that it opens.
    pub id: PrincipalId,
    /// The principal's name. A client certificate's common name or a JWT's subject must equal it.
    pub name: String,
    /// The names of the principal's roles.
    pub roles: Vec<String>,
    /// The principal's valid tokens.
    pub tokens: Vec<Token>,
    /// The principal's resource limits.
    pub quota: Quota,
}

/// A named set of permissions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Role {
    /// The role's name.
    pub name: String,
    /// The permissions that the role grants.
    pub permissions: Vec<Permission>,
}

/// A client's proof of identity. The node has already verified any signature.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Credential {
    /// No credential. Only a node that does not require security accepts this.
    Anonymous,
    /// A token, which is valid only if the policy lists its hash.
    Token(TokenHash),
    /// One of the initial admin tokens that are listed in the node secret.
    Initial(TokenHash),
    /// A client certificate or a JWT.
    Named {
        /// The principal's name.
        name: String,
        /// The expiry time of the certificate or JWT, in milliseconds since the Unix epoch.
        expires_unix_ms: u64,
    },
    /// The principal on whose behalf a node's gateway connects. The gateway has already
    /// authenticated that principal.
    Delegated(PrincipalId),
}

impl Credential {
    /// Returns the token's hash if this credential is a token.
    pub fn token(&self) -> Option<TokenHash> {
        match self {
            Credential::Token(hash) | Credential::Initial(hash) => Some(*hash),
            _ => None,
        }
    }

    /// The message for a client whose credential [`Policy::authenticate`] has refused with `code`.
    pub fn explain(&self, code: Code) -> String {
        match (code, self) {
            (Code::CredentialRevoked, Credential::Named { name, .. }) => format!(
                "the certificate or JWT is valid, but the policy has no principal {name:?}. Add it with `tercet auth principal add`"
            ),
            _ => code.advice().into(),
        }
    }
}

/// The principals and roles of a cluster. The default is the empty policy of a new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The policy's version, which grows with each change. A write must state the version that it
    /// replaces.
    pub version: u64,
    /// The highest principal number that was ever used.
    pub last_id: PrincipalId,
    /// The principals, except the two built-in ones.
    pub principals: Vec<Principal>,
    /// The roles.
    pub roles: Vec<Role>,
    /// The initial admin tokens that are revoked, even if a node secret still lists them.
    pub revoked_initial: Vec<TokenHash>,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            version: 0,
            last_id: PrincipalId::ADMIN,
            principals: Vec::new(),
            roles: Vec::new(),
            revoked_initial: Vec::new(),
        }
    }
}

impl Policy {
    /// Returns the principal with this id. Built-in principals are not included.
    pub fn principal(&self, id: PrincipalId) -> Option<&Principal> {
        self.principals.iter().find(|it| it.id == id)
    }

    /// Returns the principal with this name. Built-in principals are not included.
    pub fn named(&self, name: &str) -> Option<&Principal> {
        self.principals.iter().find(|it| it.name == name)
    }

    /// Returns a mutable reference to the principal with this name.
    pub fn named_mut(&mut self, name: &str) -> Option<&mut Principal> {
        self.principals.iter_mut().find(|it| it.name == name)
    }

    /// The role with this name.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.iter().find(|it| it.name == name)
    }

    /// The name of a principal, including the built-in ones.
    pub fn name_of(&self, id: PrincipalId) -> Option<&str> {
        match id {
            PrincipalId::ANONYMOUS => Some(ANONYMOUS),
            PrincipalId::ADMIN => Some(ADMIN),
            _ => self.principal(id).map(|it| it.name.as_str()),
        }
    }

    /// Adds a principal without roles, tokens or limits.
    ///
    /// # Errors
    /// If the name is invalid or taken.
    pub fn add_principal(&mut self, name: &str) -> Result<&mut Principal, String> {
        validate_name("principal", name)?;
        if self.named(name).is_some() || [ADMIN, ANONYMOUS].contains(&name) {
            return Err(format!("the principal \"{name}\" already exists"));
        }

        let id = PrincipalId(self.last_id.0.checked_add(1).ok_or("no principal number is left")?);
        self.last_id = id;

        self.principals.push(Principal {
            id,
            name: name.into(),
            roles: Vec::new(),
            tokens: Vec::new(),
            quota: Quota::default(),
        });
        Ok(self.principals.last_mut().expect("it was just added"))
    }

    /// Creates a role, or replaces its permissions.
    pub fn set_role(&mut self, name: &str, permissions: Vec<Permission>) {
        match self.roles.iter_mut().find(|it| it.name == name) {
            Some(role) => role.permissions = permissions,
            None => self.roles.push(Role { name: name.into(), permissions }),
        }
    }

    /// Returns a credential's principal, and the time at which the credential expires ([`u64::MAX`]
    /// = never).
    ///
    /// # Errors
    /// [`Code::CredentialRevoked`] if the policy does not know the credential, or
    /// [`Code::CredentialExpired`].
    pub fn authenticate(
        &self,
        credential: &Credential,
        unix_ms: u64,
    ) -> Result<(PrincipalId, u64), Code> {
        const NEVER: u64 = u64::MAX;

        let found = match credential {
            Credential::Anonymous => Some((PrincipalId::ANONYMOUS, NEVER)),
            Credential::Initial(hash) if self.revoked_initial.contains(hash) => None,
            Credential::Initial(_) => Some((PrincipalId::ADMIN, NEVER)),
            Credential::Token(hash) => self.principals.iter().find_map(|principal| {
                // A token that does not expire is stored with a time of 0.
                let expires = principal.tokens.iter().find(|it| it.hash == *hash)?.expires_unix_ms;
                Some((principal.id, if expires == 0 { NEVER } else { expires }))
            }),
            Credential::Named { name, expires_unix_ms } => {
                self.named(name).map(|it| (it.id, *expires_unix_ms))
            }
            // Refuse a gateway that claims to act for the anonymous principal. For an anonymous
            // caller, a gateway must connect without a credential, so that a node with
            // `--security required` can refuse the connection.
            Credential::Delegated(PrincipalId::ANONYMOUS) => None,
            Credential::Delegated(id) => self.name_of(*id).map(|_| (*id, NEVER)),
        };

        match found {
            None => Err(Code::CredentialRevoked),
            Some((_, expires)) if expires <= unix_ms => Err(Code::CredentialExpired),
            Some(found) => Ok(found),
        }
    }

    /// Returns a principal's rights. An unknown principal has no rights.
    pub fn rights(&self, id: PrincipalId) -> Rights {
        match id {
            PrincipalId::ANONYMOUS => Rights::anonymous(),
            PrincipalId::ADMIN => Rights::of([&Permission::new(Verb::ClusterAdmin, "")]),
            _ => {
                let grants = self.principal(id).into_iter().flat_map(|it| self.grants(it));
                Rights::of(grants.map(|(_, permission)| permission))
            }
        }
    }

    /// Returns a principal's quota. Built-in principals are unlimited.
    pub fn quota(&self, id: PrincipalId) -> Quota {
        self.principal(id).map(|it| it.quota).unwrap_or_default()
    }

    /// Each permission of a principal, with the role that gives it.
    pub fn grants<'a>(
        &'a self,
        principal: &'a Principal,
    ) -> impl Iterator<Item = (&'a Role, &'a Permission)> {
        let roles = principal.roles.iter().filter_map(|name| self.role(name));
        roles.flat_map(|role| role.permissions.iter().map(move |permission| (role, permission)))
    }

    /// Returns the part of the policy that a principal may see: its own record without tokens, and
    /// its roles.
    pub fn excerpt(&self, id: PrincipalId) -> Policy {
        let own = self.principal(id).map(|it| Principal { tokens: Vec::new(), ..it.clone() });
        let is_held = |role: &&Role| own.as_ref().is_some_and(|it| it.roles.contains(&role.name));
        Policy {
            version: self.version,
            last_id: id.max(PrincipalId::ADMIN),
            roles: self.roles.iter().filter(is_held).cloned().collect(),
            principals: own.into_iter().collect(),
            revoked_initial: Vec::new(),
        }
    }

    /// Checks that the policy is consistent and within its limits.
    ///
    /// # Errors
    /// A message that names the first problem.
    pub fn validate(&self) -> Result<(), String> {
        if self.to_bytes().len() > POLICY_BYTES_MAX {
            let max = POLICY_BYTES_MAX >> 10;
            return Err(format!(
                "the policy exceeds {max} KiB. Remove unused tokens or principals"
            ));
        }

        let role_names = self.validate_roles()?;
        self.validate_principals(&role_names)
    }

    /// Checks that each role is valid and is listed once. Returns the names of the roles.
    fn validate_roles(&self) -> Result<BTreeSet<&String>, String> {
        let mut roles = BTreeSet::new();
        for Role { name, permissions } in &self.roles {
            validate_name("role", name)?;
            permissions.iter().try_for_each(Permission::validate)?;
            let is_new = roles.insert(name);
            if !is_new {
                return Err(format!("the role \"{name}\" is listed twice"));
            }
        }
        Ok(roles)
    }

    /// Checks that each principal has a unique name, number and tokens, only roles that are among
    /// `role_names`, and at most `PERMISSIONS_MAX` permissions.
    fn validate_principals(&self, role_names: &BTreeSet<&String>) -> Result<(), String> {
        // The names and numbers of the built-in principals are taken.
        let mut names = BTreeSet::from([ADMIN, ANONYMOUS]);
        let mut ids = BTreeSet::from([PrincipalId::ADMIN, PrincipalId::ANONYMOUS]);
        let mut tokens = BTreeSet::new();
        for principal @ Principal { id, name, .. } in &self.principals {
            validate_name("principal", name)?;
            let wrong = |what: &str| Err(format!("the principal \"{name}\" {what}"));

            let is_new_name = names.insert(name);
            let is_new_id = ids.insert(*id);
            // A number above `last_id` could be given to a later principal as well.
            if !is_new_name || !is_new_id || *id > self.last_id {
                return wrong("needs a name and a number of its own");
            }

            if let Some(role) = principal.roles.iter().find(|role| !role_names.contains(role)) {
                let role = role.as_bytes().readable();
                return wrong(&format!("has the role \"{role}\", which does not exist"));
            }

            for token in &principal.tokens {
                let is_new = tokens.insert(token.hash);
                if !is_new {
                    return wrong("has a token that is listed twice");
                }
            }

            let has_too_many = self.grants(principal).nth(PERMISSIONS_MAX).is_some();
            if has_too_many {
                return wrong(&format!("has more than {PERMISSIONS_MAX} permissions"));
            }
        }
        Ok(())
    }

    /// True if this policy may replace `old`: it reuses no principal number, and renames no
    /// principal.
    pub fn may_follow(&self, old: &Policy) -> bool {
        let is_kept = |new: &Principal| old.principal(new.id).is_some_and(|it| it.name == new.name);
        self.last_id >= old.last_id
            && self.principals.iter().all(|new| new.id > old.last_id || is_kept(new))
    }
}

fn validate_name(what: &str, name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '\\' | ',');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "\"{}\" is not a valid {what} name. Use 1 to {NAME_BYTES_MAX} ASCII characters, without spaces, commas, quotes or backslashes",
        name.as_bytes().readable()
    ))
}
