//! `tercet provision`: the set-up steps of `docker/compose.yaml`, which run at every
//! `docker compose up`.

use super::Directory;
use crate::Done;
use crate::args::Common;
use crate::args::init::{Mode, Nodes, Provision};
use crate::files::{self, PUBLIC, failed};
use crate::output::{Failure, Output, exit};
use serde_json::json;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;
use wire::auth::{Permission, Policy, Token, TokenHash, Verb};

/// The file mode of secrets. They are group-readable, because Compose runs the nodes and Prometheus
/// as different users of one group.
const GROUP: u32 = 0o640;
/// The name of Prometheus' principal and role.
const SCRAPER: &str = "prometheus";

pub fn provision(common: &Common, command: &Provision, output: &Output) -> Done {
    let (secure, text) = match command {
        Provision::Nodes(nodes) => {
            (write_node_files(common, nodes)?, "the nodes have a node secret")
        }
        Provision::Scraper { dir } => (scraper(common, dir)?, "Prometheus has a token"),
    };
    let open = "the cluster stays open. See docs/operate/security.md to turn security on";
    output.result(&json!({ "secure": secure }), if secure { text } else { open })?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the files that the nodes, the `tercet` command and Prometheus need at startup. Returns
/// whether they use TLS.
fn write_node_files(common: &Common, options: &Nodes) -> Result<bool, Failure> {
    let path = std::path::absolute(&options.dir)?;
    let dir = Directory::create(&path)?;

    // By default a new cluster is secure, and an existing one stays as it is.
    let has_secret = dir.secret.try_exists().map_err(|why| failed(&dir.secret, &why))?;
    let secure = match options.security {
        Some(mode) => mode != Mode::Open,
        None => has_secret || is_new_cluster(options)?,
    };
    if secure && !has_secret {
        dir.generate(&common.servers, GROUP)?;
    }

    let mut settings = read(&options.defaults)?;
    if secure {
        // Quote the path with `json!`, because a JSON string is also a valid TOML string.
        settings += &format!("\nnode-secret = {}\n", json!(dir.secret.to_string_lossy()));
    }

    // Give Prometheus the CA, or remove the one that an earlier run with security may have left.
    let scraper_ca = options.scraper_dir.join("ca.pem");
    if secure {
        files::replace(&scraper_ca, &read(&dir.ca)?, PUBLIC)?;
    } else {
        remove_if_present(&scraper_ca)?;
    }

    // The `tercet` command gets the administrator's connection string, or only the addresses.
    let servers = if secure { read(&dir.admin)? } else { common.servers.join(",") };
    files::replace(&path.join("servers"), &servers, GROUP)?;
    files::replace(&path.join("defaults.toml"), &settings, PUBLIC)?;
    Ok(secure)
}

fn read(path: &Path) -> Result<String, Failure> {
    fs::read_to_string(path).map_err(|why| failed(path, &why))
}

fn remove_if_present(path: &Path) -> Result<(), Failure> {
    match fs::remove_file(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|why| failed(path, &why)),
    }
}

/// True if all data directories are empty.
fn is_new_cluster(nodes: &Nodes) -> Result<bool, Failure> {
    for dir in &nodes.data_dir {
        for entry in fs::read_dir(dir).map_err(|why| failed(dir, &why))? {
            if entry.map_err(|why| failed(dir, &why))?.file_name() != "lost+found" {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Registers the token in `dir/token` for the `prometheus` principal, so that Prometheus can read
/// metrics. Generates the token if the file cannot be read. Returns false, and does nothing, if the
/// connection does not use TLS.
fn scraper(common: &Common, dir: &Path) -> Result<bool, Failure> {
    if !common.transport.is_tls() {
        return Ok(false);
    }

    let path = dir.join("token");
    let token = fs::read_to_string(&path).unwrap_or_else(|_| tls::new_token());
    files::replace(&path, &token, GROUP)?;

    let token = Token { hash: TokenHash(tls::sha256(token.trim().as_bytes())), expires_unix_ms: 0 };
    common.auth().update(|policy: &mut Policy| {
        add_scraper(policy, token).map_err(|why| Failure::Other(exit::FAILED, why))
    })?;
    Ok(true)
}

fn add_scraper(policy: &mut Policy, token: Token) -> Result<(), String> {
    if policy.named(SCRAPER).is_none() {
        let verbs = [Verb::ClusterRead, Verb::QueueInspect];
        policy.set_role(SCRAPER, verbs.map(|verb| Permission::new(verb, "")).into());
        policy.add_principal(SCRAPER)?.roles.push(SCRAPER.into());
    }

    let tokens = &mut policy.named_mut(SCRAPER).expect("it exists or was just added").tokens;
    if !tokens.contains(&token) {
        tokens.push(token);
    }
    Ok(())
}
