//! `HELLO`, `INFO` and `CONFIG`, which describe the node in Redis's terms.

use super::clients::Registration;
use super::login::Permit;
use super::store::Store;
use super::{Port, failure};
use bytes::Bytes;
use client::namespaces::{Eviction, OnFull};
use resp::{Pattern, Protocol, Reply, errors};
use wire::cache::redis::{self, DATABASES};
use wire::limits::VALUE_BYTES_MAX;

const POLICY: &str = "maxmemory-policy";

/// Builds the reply to `HELLO`.
pub fn hello(client: &Registration, protocol: Protocol) -> Reply {
    let fields = [
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(resp::VERSION)),
        ("proto", Reply::Integer(if protocol == Protocol::Resp3 { 3 } else { 2 })),
        ("id", Reply::Integer(client.id().cast_signed())),
        ("mode", Reply::bulk("standalone")),
        ("role", Reply::bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
}

/// Runs `INFO`.
pub fn info(port: &Port, client: &Registration, asked: &[Bytes]) -> Reply {
    let (totals, serving) = (port.clients.totals(), port.site.serving.get());
    let server = format!(
        "redis_version:{}\nserver_name:tercet\ntercet_version:{}\nredis_mode:standalone\narch_bits:{}\nprocess_id:{}\ntcp_port:{}\nuptime_in_seconds:{}",
        resp::VERSION,
        env!("CARGO_PKG_VERSION"),
        usize::BITS,
        std::process::id(),
        client.local_address().port(),
        serving.map_or(0, |it| it.facts.started.elapsed().as_secs()),
    );
    let stats = format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\nrejected_connections:{}",
        totals.accepted, totals.commands, totals.rejected
    );
    let sections = [
        ("Server", server),
        (
            "Clients",
            format!(
                "connected_clients:{}\nmaxclients:{}\nblocked_clients:0",
                totals.open, port.clients.most
            ),
        ),
        ("Persistence", format!("loading:{}\naof_enabled:1", u8::from(serving.is_none()))),
        ("Stats", stats),
        ("Replication", "role:master\nconnected_slaves:0".into()),
        ("Cluster", "cluster_enabled:0".into()),
    ];
    let is_asked = |name: &str| asked.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = asked.is_empty() || ["all", "default", "everything"].into_iter().any(is_asked);
    let shown = sections.iter().filter(|(name, _)| wants_all || is_asked(name));
    let shown: Vec<_> = shown.map(|(name, fields)| format!("# {name}\n{fields}\n")).collect();
    Reply::Verbatim(*b"txt", shown.join("\n").replace('\n', "\r\n").into())
}

/// Runs `CONFIG`. It reads the eviction `policy` from the cluster only if that is asked for.
pub async fn config(
    port: &Port,
    args: &[Bytes],
    policy: impl AsyncFnOnce() -> Result<&'static str, Reply>,
) -> Result<Reply, Reply> {
    match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
        (b"get", []) => Err(errors::arity("config|get")),
        (b"get", patterns) => {
            let (mut rest, mut found) = (Vec::from(settings(port)), Vec::new());
            // Parse one pattern at a time to bound memory, because a parsed pattern is much larger than its text.
            for text in patterns {
                let pattern = Pattern::new(&text.to_ascii_lowercase())?;
                found.extend(rest.extract_if(.., |(name, _)| pattern.matches(name.as_bytes())));
            }
            if let Some(at) = found.iter().position(|(name, _)| *name == POLICY) {
                match policy().await {
                    Ok(policy) => found[at].1 = policy.into(),
                    Err(error) if found.len() == 1 => return Err(error),
                    // The other settings need neither a majority nor a permission.
                    Err(_) => drop(found.remove(at)),
                }
            }
            let pair =
                |(name, value): (&'static str, String)| (Reply::bulk(name), Reply::bulk(value));
            Ok(Reply::Map(found.into_iter().map(pair).collect()))
        }
        (b"set", _) => Err(Reply::error(
            "ERR CONFIG SET failed - it is not supported. Use tercetd's flags, or `tercet cluster config set`",
        )),
        _ => Err(errors::subcommand("config", &args[0])),
    }
}

/// Returns the Redis name that is closest to a database's eviction policy.
pub async fn policy(store: &Store, permit: &Permit, database: u8) -> Result<&'static str, Reply> {
    permit.namespace(redis::prefix(database))?;
    let namespaces = store.gateway.client().await.map_err(failure::of)?.cache().namespaces();
    let all = namespaces.list_with_on_full().await.map_err(failure::of)?;
    let name = wire::name::namespace(redis::prefix(database));
    Ok(match all.iter().find(|(it, _)| it.name == name) {
        // A database gets its policy with its first write.
        None | Some((_, OnFull::Refuse)) => "noeviction",
        Some((it, _)) if it.policy.eviction == Eviction::Lru => "allkeys-lru",
        Some(_) => "allkeys-lfu",
    })
}

/// Returns the Redis configuration settings, with values that describe how this Redis port behaves.
fn settings(port: &Port) -> [(&'static str, String); 12] {
    [
        ("appendfsync", "always".into()),
        ("appendonly", "yes".into()),
        ("cluster-enabled", "no".into()),
        ("databases", DATABASES.to_string()),
        ("lua-time-limit", lua::Limits::default().time.as_millis().to_string()),
        ("maxclients", port.clients.most.to_string()),
        (POLICY, String::new()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", VALUE_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("tcp-keepalive", super::KEEPALIVE_AFTER.as_secs().to_string()),
        ("timeout", "0".into()),
    ]
}
