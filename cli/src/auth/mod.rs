//! `tercet auth`: principals, roles, tokens and quotas.
//!
//! The cluster's access policy is one document. A command reads it, applies a function from the
//! `edit` module, and writes it back with compare-and-set. The `show` module formats the policy,
//! `explain` implements `tercet auth can`, and `tokens` creates and revokes tokens. A new token is
//! the only secret that the tool prints.

mod edit;
mod explain;
mod show;
mod tokens;

use crate::Done;
use crate::args::Common;
use crate::args::auth::{Auth, Permissions, Principal, Quota, Role};
use crate::output::{Failure, Output, exit};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use wire::auth::{Permission, Policy, Verb};

/// A command's result in both output formats: JSON and text.
type Shown = (Value, String);

pub fn auth(common: &Common, command: &Auth, output: &Output) -> Done {
    match command {
        Auth::Whoami => {
            let who = common.auth().who()?;
            print(show::identity(&who.policy, who.principal), output)
        }
        Auth::Can { principal, verb, name } => {
            can(common, principal, *verb, name.as_ref().map(|it| it.as_bytes()), output)
        }
        Auth::Principal(command) => principal(common, command, output),
        Auth::Role(command) => role(common, command, output),
        Auth::Token(command) => tokens::token(common, command, output),
        Auth::Quota(command) => quota(common, command, output),
    }
}

fn can(common: &Common, principal: &str, verb: Verb, name: Option<&[u8]>, output: &Output) -> Done {
    if name.is_some() && !verb.takes_prefix() {
        return Err(Failure::Usage(format!("{verb} applies to the whole cluster. Omit the name")));
    }

    let who = common.auth().who()?;
    // Only administrators may read the full policy. If the caller asks about its own rights, use
    // `who.policy` instead: it is the part of the policy that concerns the caller, and needs no
    // permission.
    let policy = match who.policy.name_of(who.principal) == Some(principal) {
        true => who.policy,
        false => common.auth().policy()?,
    };

    let (allowed, shown) = explain::explain(&policy, principal, verb, name.unwrap_or_default())?;
    let _success = print(shown, output)?;
    Ok(ExitCode::from(if allowed { 0 } else { exit::FAILED }))
}

fn principal(common: &Common, command: &Principal, output: &Output) -> Done {
    let shown = match command {
        Principal::Add { name, role, allow } => {
            let policy = change(common, |it| edit::add_principal(it, name, role, flatten(allow)))?;
            let (document, text) = show::principal(&policy, edit::find(&policy, name)?);
            let word = wire::text::shell_word(name.as_bytes());
            let next = format!("create a token with: tercet auth token create {word}");
            (document, format!("added {text}\n{next}"))
        }
        Principal::Set { name, role } => {
            let policy = change(common, |it| edit::set_roles(it, name, role))?;
            show::principal(&policy, edit::find(&policy, name)?)
        }
        Principal::List => {
            let policy = common.auth().policy()?;
            let rows = policy.principals.iter().map(|it| show::principal_row(&policy, it));
            let none = "there are no principals except the built-in admin";
            return list(rows.collect(), none, output);
        }
        Principal::Show { name } => {
            let policy = common.auth().policy()?;
            show::principal(&policy, edit::find(&policy, name)?)
        }
        Principal::Remove { name } => {
            change(common, |it| edit::remove_principal(it, name))?;
            (json!({ "principal": name, "removed": true }), format!("removed principal {name}"))
        }
    };

    print(shown, output)
}

fn role(common: &Common, command: &Role, output: &Output) -> Done {
    let shown = match command {
        Role::Set { name, allow } => {
            let policy = change(common, |policy| {
                policy.set_role(name, flatten(allow));
                Ok(())
            })?;
            show::role(&policy, policy.role(name).expect("the role was just set"))
        }
        Role::List => {
            let policy = common.auth().policy()?;
            let rows = policy.roles.iter().map(|it| show::role(&policy, it));
            return list(rows.collect(), "there are no roles", output);
        }
        Role::Remove { name } => {
            change(common, |it| edit::remove_role(it, name))?;
            (json!({ "role": name, "removed": true }), format!("removed role {name}"))
        }
    };

    print(shown, output)
}

fn quota(common: &Common, limits: &Quota, output: &Output) -> Done {
    let Quota { principal, connections, requests, bytes, locks, waiters } = limits;
    let counts = [connections, requests, locks, waiters];
    let is_change = bytes.is_some() || counts.iter().any(|it| it.is_some());
    let policy = match is_change {
        true => change(common, |it| edit::set_quota(it, limits))?,
        false => common.auth().policy()?,
    };

    let (quota, text) = show::quota(edit::find(&policy, principal)?.quota);
    let document = json!({ "principal": principal, "quota": quota });
    print((document, format!("{principal}: {text}")), output)
}

/// Applies `edit` to the cluster's policy, and returns the edited policy. If another client changes
/// the policy concurrently, `edit` runs again on the newer version.
fn change(
    common: &Common,
    edit: impl Fn(&mut Policy) -> Result<(), Failure>,
) -> Result<Policy, Failure> {
    common.auth().update(|policy: &mut Policy| {
        edit(policy)?;
        edit::prune_tokens(policy, show::unix_ms());
        policy.validate().map_err(edit::refused)?;
        Ok(policy.clone())
    })
}

/// Merges the permissions of all `--allow` options, and removes duplicates.
fn flatten(allow: &[Permissions]) -> Vec<Permission> {
    edit::distinct(allow.iter().flat_map(|it| &it.0))
}

fn print((document, text): Shown, output: &Output) -> Done {
    output.result(&document, &text)?;
    Ok(ExitCode::SUCCESS)
}

fn list(rows: Vec<Shown>, none: &str, output: &Output) -> Done {
    if rows.is_empty() {
        output.note(none)?;
    }
    output.rows(rows.into_iter())?;
    Ok(ExitCode::SUCCESS)
}
