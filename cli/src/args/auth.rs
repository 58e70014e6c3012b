//! Arguments of `tercet auth`.

use super::parse_duration;
use clap::{Args as Group, Subcommand};
use std::ffi::OsString;
use std::time::Duration;
use wire::auth::{Permission, Verb};

const VERBS: &str = "\
A permission is VERB for all names, or VERB=PREFIX for the names that start with PREFIX. Several
verbs may share a prefix: lock:use,queue:push=billing/

Verbs:
  lock:use      lock:inspect    lock:force
  queue:push    queue:pop       queue:inspect  queue:manage  queue:subscribe
  cache:read    cache:write     cache:manage   script:run
  channel:publish               channel:subscribe
  cluster:read  cluster:backup  cluster:admin (includes all others)";

#[derive(Subcommand, Debug)]
pub enum Auth {
    /// Show the principal that this tool authenticates as, and its permissions
    Whoami,
    /// Explain whether a principal may do something
    ///
    /// The exit status is 0 if it is allowed, and 1 if not. Asking about another principal needs
    /// cluster:admin.
    #[command(after_help = "Examples:\n  tercet auth can billing lock:use billing/42\n  \
        tercet auth can prometheus cluster:read", after_long_help = VERBS)]
    Can {
        /// Principal name
        principal: String,
        /// Verb, such as lock:use
        verb: Verb,
        /// Name of a lock, queue or cache entry; without it, the question is about all names
        name: Option<OsString>,
    },
    /// Add, change, show and remove principals (users and applications)
    #[command(subcommand)]
    Principal(Principal),
    /// Define, list and remove roles (named sets of permissions)
    #[command(subcommand)]
    Role(Role),
    /// Create, list and revoke tokens
    #[command(subcommand)]
    Token(Token),
    Quota(Quota),
}

#[derive(Subcommand, Debug)]
pub enum Principal {
    /// Add a principal
    ///
    /// It authenticates with a token from `tercet auth token create`, or with a client certificate
    /// or JWT whose subject is NAME.
    #[command(after_help = "Example:\n  \
        tercet auth principal add billing --allow lock:use,queue:push=billing/", after_long_help = VERBS)]
    Add {
        /// Principal name
        name: String,
        /// Existing role to assign; may be repeated
        #[arg(long, value_delimiter = ',')]
        role: Vec<String>,
        /// Permission for a new role that has the principal's name; may be repeated
        #[arg(long, value_name = "VERB[=PREFIX]", value_parser = permissions)]
        allow: Vec<Permissions>,
    },
    /// Replace a principal's roles
    #[command(after_help = "Example:\n  tercet auth principal set billing --role billing,reader")]
    Set {
        /// Principal name
        name: String,
        /// Role to assign; may be repeated
        #[arg(long, value_delimiter = ',', required = true)]
        role: Vec<String>,
    },
    /// List principals; with --json, each line is a JSON object
    #[command(alias = "ls")]
    List,
    /// Show a principal's permissions, tokens and quota
    Show {
        /// Principal name
        name: String,
    },
    /// Remove a principal and its tokens
    ///
    /// A role of the same name is removed too, unless another principal has it. The principal's
    /// connections are closed, and its locks are released when its sessions expire.
    #[command(alias = "rm")]
    Remove {
        /// Principal name
        name: String,
    },
}

#[derive(Subcommand, Debug)]
pub enum Role {
    /// Create a role, or replace all its permissions
    #[command(after_help = "Example:\n  \
        tercet auth role set reader --allow cache:read=prices/ --allow cluster:read", after_long_help = VERBS)]
    Set {
        /// Role name
        name: String,
        /// Permission; may be repeated
        #[arg(long, value_name = "VERB[=PREFIX]", value_parser = permissions, required = true)]
        allow: Vec<Permissions>,
    },
    /// List roles; with --json, each line is a JSON object
    #[command(alias = "ls")]
    List,
    /// Remove a role that no principal has
    #[command(alias = "rm")]
    Remove {
        /// Role name
        name: String,
    },
}

#[derive(Subcommand, Debug)]
pub enum Token {
    /// Create a token, and print a connection string that contains it
    ///
    /// The cluster stores only the token's hash, so the token cannot be shown again. The string has
    /// the addresses and the CA that this tool uses.
    #[command(after_help = "Example:\n  \
        (umask 077; tercet auth token create billing --expires 90d > billing.tercet)")]
    Create {
        /// Principal name
        principal: String,
        /// Lifetime of the token; without it, the token is valid until it is revoked
        #[arg(long, value_name = "TIME", value_parser = lifetime)]
        expires: Option<Duration>,
    },
    /// List the IDs and expiry times of tokens; with --json, each line is a JSON object
    #[command(alias = "ls")]
    List {
        /// List only the tokens of this principal
        principal: Option<String>,
    },
    /// Revoke a token, and close the connections that use it
    ///
    /// No lock is released early: another token of the same principal can continue its sessions.
    Revoke {
        /// Token ID, as shown by `tercet auth token list`
        #[arg(required_unless_present = "initial")]
        id: Option<String>,
        /// Revoke the initial admin token, with which this command must be run
        #[arg(long, conflicts_with = "id")]
        initial: bool,
    },
}

/// Show or change a principal's quota
///
/// Omitted limits keep their values, and 0 means unlimited. A request over a limit fails with
/// `busy`. Each engine or shard applies the limits separately.
#[derive(Group, Debug)]
#[command(after_help = "Example:\n  tercet auth quota billing --requests 5000 --bytes 10MiB")]
pub struct Quota {
    /// Principal name
    pub principal: String,
    /// Open connections to each engine
    #[arg(long, value_name = "N")]
    pub connections: Option<u32>,
    /// Requests per second at each engine
    #[arg(long, value_name = "N")]
    pub requests: Option<u32>,
    /// Bytes per second at each engine
    #[arg(long, value_name = "SIZE", value_parser = super::cache::bytes)]
    pub bytes: Option<u64>,
    /// Locks held or awaited in each shard
    #[arg(long, value_name = "N")]
    pub locks: Option<u32>,
    /// Waiting calls in each shard
    #[arg(long, value_name = "N")]
    pub waiters: Option<u32>,
}

/// The permissions of one `--allow`.
#[derive(Clone, Debug)]
pub struct Permissions(pub Vec<Permission>);

/// Parses `VERB[,VERB...][=PREFIX]`.
fn permissions(text: &str) -> Result<Permissions, String> {
    let (verbs, prefix) = text.split_at(text.find('=').unwrap_or(text.len()));

    // Reject a verb after the prefix. Otherwise `a=x,b=y` would silently allow verb `a` on the
    // prefix `x,b=y`.
    let is_verb = |part: &str| part.split('=').next().is_some_and(|it| it.parse::<Verb>().is_ok());
    if prefix.split(',').skip(1).any(is_verb) {
        return Err(String::from("a verb follows the prefix. Give each prefix its own --allow"));
    }

    let each = verbs.split(',').map(|verb| format!("{verb}{prefix}").parse());
    each.collect::<Result<_, _>>().map(Permissions)
}

fn lifetime(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        time if time < Duration::from_secs(1) => {
            Err(String::from("the minimum is 1s. Omit --expires for a token that never expires"))
        }
        time => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_verbs_share_one_prefix() {
        let both = [Verb::LockUse, Verb::QueuePush].map(|verb| Permission::new(verb, "a=b,c/"));
        assert_eq!(permissions("lock:use,queue:push=a=b,c/").unwrap().0, both);
        assert_eq!(permissions("lock:use").unwrap().0, [Permission::new(Verb::LockUse, "")]);
    }

    #[test]
    fn a_permission_that_would_allow_something_else_than_meant_is_refused() {
        for wrong in
            ["", "lock:use=", "lock:use,", "use", "cluster:read=a", "lock:use=a,queue:pop=b"]
        {
            assert!(permissions(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_help_names_every_verb() {
        for verb in Verb::ALL {
            assert!(VERBS.contains(verb.slug()), "{verb}");
        }
    }
}
