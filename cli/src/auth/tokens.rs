//! `tercet auth token`. The tool generates a token, and the cluster receives only its hash.

use super::{change, edit, list, print, show};
use crate::Done;
use crate::args::Common;
use crate::args::auth::Token as Command;
use crate::output::{Failure, Output};
use client::survey::statuses;
use serde_json::json;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wire::auth::{PrincipalId, Token, TokenHash};

/// The time limit for a new token to reach every node. The nodes are polled every `ASK_EVERY`.
const SPREAD_WITHIN: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(20);
/// The expiry time of a token that has no lifetime.
const NEVER_EXPIRES: u64 = 0;

pub fn token(common: &Common, command: &Command, output: &Output) -> Done {
    match command {
        Command::Create { principal, expires } => create(common, principal, *expires, output),
        Command::List { principal } => {
            let policy = common.auth().policy()?;
            let principals = match principal {
                Some(name) => std::slice::from_ref(edit::find(&policy, name)?),
                None => &policy.principals,
            };

            let rows = principals.iter().flat_map(|principal| {
                principal.tokens.iter().map(|token| show::token(&principal.name, token))
            });
            list(rows.collect(), "there are no tokens", output)
        }
        Command::Revoke { id, .. } => {
            let id = match id {
                Some(id) => revoke(common, id)?,
                None => revoke_initial(common)?,
            };
            print((json!({ "id": id, "revoked": true }), format!("revoked token {id}")), output)
        }
    }
}

/// Generates a token, stores its hash in the policy, and prints a connection string that contains
/// the token.
fn create(common: &Common, principal: &str, lifetime: Option<Duration>, output: &Output) -> Done {
    let Some(connection) = common.connection.clone().filter(|it| it.is_tls()) else {
        let why = "creating a token needs an administrator's connection string. Pass --servers @admin.tercet";
        return Err(Failure::Usage(why.into()));
    };

    let secret = tls::new_token();
    let token = Token { hash: hash(&secret), expires_unix_ms: expiry_unix_ms(lifetime) };
    let policy_version = add_to_policy(common, principal, token)?;
    let lagging_nodes = await_policy(common, policy_version);

    let (mut document, _) = show::token(principal, &token);
    let connection = connection.with_token(secret.clone()).reveal();
    document["token"] = json!(secret);
    document["connection_string"] = json!(connection);

    let printed = output.result(&document, &connection).and_then(|()| output.sync());
    if let Err(failure) = printed {
        return Err(revoke_unprinted(common, &token, &failure));
    }

    let id = token.hash;
    let expiry = show::expiry(&token);
    output.note(&format!("token {id} of {principal} {expiry}. It cannot be shown again"))?;
    for node in lagging_nodes {
        output.note(&format!("node {node} does not know the token yet. Check `tercet status`"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the expiry time of a token that is created now.
fn expiry_unix_ms(lifetime: Option<Duration>) -> u64 {
    let Some(lifetime) = lifetime else { return NEVER_EXPIRES };
    let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
    show::unix_ms().saturating_add(lifetime_ms)
}

/// Adds `token` to the tokens of `principal`. Returns the version of the changed policy.
fn add_to_policy(common: &Common, principal: &str, token: Token) -> Result<u64, Failure> {
    let written = change(common, |policy| {
        let tokens = &mut edit::find_mut(policy, principal)?.tokens;
        // Do not add the token twice: an earlier attempt may have been applied although its reply
        // was lost.
        if !tokens.contains(&token) {
            tokens.push(token);
        }
        Ok(())
    })?;

    // `written` still has the version that was read, and the cluster stores it as the next one.
    Ok(written.version + 1)
}

/// Tries to revoke a new token that could not be printed, because its secret is stored nowhere
/// else. Returns the printing `failure`, with a sentence on the revocation appended.
fn revoke_unprinted(common: &Common, token: &Token, failure: &Failure) -> Failure {
    let id = token.hash.to_string();
    let advice = match revoke(common, &id) {
        Ok(_) => String::from("The token was revoked"),
        Err(_) => format!("Revoke the token with: tercet auth token revoke {id}"),
    };
    Failure::Other(failure.status(), format!("{failure}. {advice}"))
}

/// Waits until every responding node enforces this version of the policy. Returns the IDs of the
/// nodes that still lag at the timeout.
fn await_policy(common: &Common, version: u64) -> Vec<u32> {
    // Ignore errors: the token's hash is already stored, so the caller must go on to print the
    // token.
    let Ok(topology) = common.transport.topology(&common.servers) else { return Vec::new() };

    let mut lagging = topology.nodes;
    let until = Instant::now() + SPREAD_WITHIN;
    loop {
        // A node that reports no policy version is not waited for.
        let answers = statuses(&common.transport.probe_all(&lagging));
        let still_lagging = lagging.into_iter().zip(answers).filter_map(|(node, status)| {
            let enforced = status?["security"]["policy_version"].as_u64()?;
            (enforced < version).then_some(node)
        });
        lagging = still_lagging.collect();

        if lagging.is_empty() || Instant::now() >= until {
            return lagging.iter().map(|node| node.id).collect();
        }
        std::thread::sleep(ASK_EVERY);
    }
}

fn revoke(common: &Common, id: &str) -> Result<String, Failure> {
    // The error omits the value, because the user may have passed the secret token instead of its
    // ID.
    if id.len() != 12 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let why = "a token ID has 12 hexadecimal digits. See `tercet auth token list`";
        return Err(Failure::Usage(why.into()));
    }

    change(common, |policy| edit::revoke(policy, id))?;
    Ok(id.to_ascii_lowercase())
}

/// Revokes the initial admin token. The caller must be using that token, because a revocation
/// records the token's full hash, which only its holder can compute.
fn revoke_initial(common: &Common) -> Result<String, Failure> {
    let is_admin = common.auth().who()?.principal == PrincipalId::ADMIN;
    let token = common.connection.as_ref().and_then(|it| it.token());
    let Some(secret) = token.filter(|_| is_admin) else {
        let why = "--initial needs the connection string from `tercet init`. If that is lost, run `tercet init --reset-admin`";
        return Err(Failure::Usage(why.into()));
    };

    change(common, |policy| edit::revoke_initial(policy, hash(secret)))?;
    Ok(hash(secret).to_string())
}

fn hash(token: &str) -> TokenHash {
    TokenHash(tls::sha256(token.as_bytes()))
}
