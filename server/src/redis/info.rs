//! `HELLO`, `INFO` and `CONFIG`, which describe the node in Redis's terms.

use super::Port;
use super::clients::Registration;
use super::login::Permit;
use super::slow_log;
use super::store::Store;
use crate::http::sleep;
use crate::telemetry::status::CommandTotals;
use bytes::Bytes;
use engine::level::Level;
use futures_lite::future::or;
use resp::staged::Support;
use resp::{Protocol, Reply, Shards, errors};
use std::time::Duration;
use wire::cache::redis::{self, DATABASES, KeyLayout, Usage};
use wire::limits::VALUE_BYTES_MAX;

const COMMAND_STATS: &str = "Commandstats";
const MEMORY: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";
/// The time for which figures are awaited. It is short, because some clients send `INFO` whenever
/// they connect.
const FIGURES_WITHIN: Duration = Duration::from_secs(1);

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

/// The cluster's figures for the databases that a caller may see.
pub struct Figures {
    /// The usage of each database, summed over the shards.
    databases: Vec<Usage>,
    /// The selected database's eviction policy, and the memory that all can have if only that one
    /// grows.
    policy: &'static str,
    bytes_max: u64,
}

impl Figures {
    /// Reads the figures from all shards.
    pub async fn read(store: &Store, permit: &Permit, database: u8) -> Result<Figures, Reply> {
        if store.view.support < Support::Holds {
            return Err(Reply::error(format!(
                "ERR these figures need feature level {}. Upgrade every node",
                Level::LAYOUTS
            )));
        }
        if !permit.sees(redis::prefix(database)) {
            return Err(Reply::error(format!(
                "NOPERM these figures need a cache permission in database {database}"
            )));
        }
        let visible = (0..DATABASES)
            .filter(|it| permit.sees(redis::prefix(*it)))
            .fold(0, |all, it| all | 1 << it);
        let cluster = store.cluster().await?;
        let layout = cluster.0.layout();
        let too_late = async {
            sleep(FIGURES_WITHIN).await;
            Err(Reply::error("TRYAGAIN a shard did not report its figures in time"))
        };
        let shards =
            or(async { Ok(cluster.usage(layout.count(), visible).await?) }, too_late).await?;
        let sum = |at: usize| shards.iter().fold(Usage::default(), |sum, (_, all)| sum + all[at]);
        let (databases, own) =
            (Vec::from_iter((0..DATABASES.into()).map(sum)), sum(database.into()));
        let capacity = match store.layout() {
            // A budget is per shard, and is not lent.
            KeyLayout::Single if own.budget > 0 => {
                shards[layout.shard(KeyLayout::Single.prefix(database)) as usize].1
                    [usize::from(database)]
                .capacity
            }
            _ => own.capacity,
        };
        let policy = match own {
            Usage { evicts_lru: 1.., .. } => "allkeys-lru",
            Usage { evicts_s3fifo: 1.., .. } => "allkeys-lfu",
            _ => "noeviction",
        };
        let others = databases.iter().map(|it| it.bytes).sum::<u64>() - own.bytes;
        Ok(Figures { databases, policy, bytes_max: others + capacity })
    }

    fn total(&self) -> Usage {
        self.databases.iter().fold(Usage::default(), |sum, it| sum + *it)
    }

    fn memory(&self) -> String {
        let (used, most) = (self.total().bytes, self.bytes_max);
        format!(
            "used_memory:{used}\nused_memory_human:{}\nused_memory_dataset:{used}\nmaxmemory:{most}\nmaxmemory_human:{}\nmaxmemory_policy:{}\n",
            human(used),
            human(most),
            self.policy
        )
    }

    fn stats(&self) -> String {
        let Usage { expired, evicted, hits, misses, .. } = self.total();
        format!(
            "expired_keys:{expired}\nevicted_keys:{evicted}\nkeyspace_hits:{hits}\nkeyspace_misses:{misses}\n"
        )
    }

    fn keyspace(&self) -> String {
        let line = |(at, it): (usize, &Usage)| {
            let average_ms =
                (u128::from(it.ttl_seconds) * 1000).checked_div(it.expiring.into()).unwrap_or(0);
            format!("db{at}:keys={},expires={},avg_ttl={average_ms}\n", it.keys, it.expiring)
        };
        self.databases.iter().enumerate().filter(|(_, it)| it.keys > 0).map(line).collect()
    }
}

/// Formats a size as Redis does.
fn human(bytes: u64) -> String {
    match bytes.checked_ilog(1024).unwrap_or(0).min(4) {
        0 => format!("{bytes}B"),
        power => format!(
            "{:.2}{}",
            bytes as f64 / 1024_f64.powi(power as i32),
            ["K", "M", "G", "T"][power as usize - 1]
        ),
    }
}

fn server_section(port: &Port, client: &Registration) -> String {
    format!(
        "redis_version:{}\nserver_name:tercet\ntercet_version:{}\ntercet_layout:{}\nredis_mode:standalone\narch_bits:{}\nprocess_id:{}\ntcp_port:{}\nuptime_in_seconds:{}\n",
        resp::VERSION,
        env!("CARGO_PKG_VERSION"),
        port.keeper.view().epoch.layout(),
        usize::BITS,
        std::process::id(),
        client.local_address().port(),
        port.site.serving.get().map_or(0, |it| it.facts.started.elapsed().as_secs()),
    )
}

/// A line of `INFO commandstats`.
fn command_line(CommandTotals { name, calls, failed, micros }: CommandTotals) -> String {
    let average = micros as f64 / calls as f64;
    format!(
        "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={average:.2},rejected_calls=0,failed_calls={failed}\n"
    )
}

/// Runs `INFO`. It reads `figures` only for the sections that need them. Without them, those
/// sections are left out, or the command fails if nothing else was asked for.
pub async fn info(
    port: &Port,
    client: &Registration,
    asked: &[Bytes],
    figures: impl AsyncFnOnce() -> Result<Figures, Reply>,
) -> Result<Reply, Reply> {
    let is_named = |name: &str| asked.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = ["all", "everything"].into_iter().any(is_named);
    let wants_usual = asked.is_empty() || is_named("default");
    let is_asked =
        |name: &str| wants_all || (wants_usual && name != COMMAND_STATS) || is_named(name);
    let figures = match ["Memory", "Stats", "Keyspace"].into_iter().any(is_asked) {
        true => figures().await,
        false => Err(errors::SYNTAX),
    };

    let counters = &port.site.redis;
    let is_loading = port.site.serving.get().is_none() || port.keeper.view().is_converting;
    let stats = format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\nrejected_connections:{}\ntercet_hot_commands:{}\n{}",
        counters.accepted.get(),
        port.clients.commands(),
        counters.rejected.get(),
        counters.commands().map(|it| it.calls).sum::<u64>(),
        figures.as_ref().map(Figures::stats).unwrap_or_default(),
    );
    let memory = |it: &Figures| {
        format!("{}number_of_cached_scripts:{}\n", it.memory(), port.scripts.count())
    };
    let sections = [
        ("Server", Ok(server_section(port, client))),
        (
            "Clients",
            Ok(format!(
                "connected_clients:{}\nmaxclients:{}\nblocked_clients:{}\n",
                counters.open.get(),
                port.clients.most,
                port.clients.blocked(),
            )),
        ),
        ("Memory", figures.as_ref().map(memory)),
        ("Persistence", Ok(format!("loading:{}\naof_enabled:1\n", u8::from(is_loading)))),
        ("Stats", Ok(stats)),
        ("Replication", Ok("role:master\nconnected_slaves:0\n".into())),
        (COMMAND_STATS, Ok(counters.commands().map(command_line).collect())),
        ("Cluster", Ok("cluster_enabled:0\n".into())),
        ("Keyspace", figures.as_ref().map(Figures::keyspace)),
    ];
    let sections = sections.iter().filter(|(name, _)| is_asked(name));
    let shown = Vec::from_iter(
        sections
            .clone()
            .filter_map(|(name, fields)| Some(format!("# {name}\n{}", fields.as_ref().ok()?))),
    );
    match sections.into_iter().find_map(|(_, fields)| fields.as_ref().err()) {
        Some(error) if shown.is_empty() => Err((*error).clone()),
        _ => Ok(Reply::Verbatim(*b"txt", shown.join("\n").replace('\n', "\r\n").into())),
    }
}

/// Runs `CONFIG`. It reads the `figures` only for the settings that need them.
pub async fn config(
    port: &Port,
    args: &[Bytes],
    figures: impl AsyncFnOnce() -> Result<Figures, Reply>,
) -> Result<Reply, Reply> {
    match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
        (b"get", []) => Err(errors::arity("config|get")),
        (b"get", patterns) => {
            let (mut rest, mut found) = (Vec::from(settings(port)), Vec::new());
            // Parse one pattern at a time to bound memory, because a parsed pattern is much larger
            // than its text.
            for text in patterns {
                let pattern = resp::pattern(&text.to_ascii_lowercase())?;
                found.extend(rest.extract_if(.., |(name, _)| pattern.matches(name.as_bytes())));
            }
            let is_figure = |(name, _): &(&str, String)| [MEMORY, POLICY].contains(name);
            if found.iter().any(is_figure) {
                match figures().await {
                    Ok(figures) => {
                        found.iter_mut().filter(|it| is_figure(it)).for_each(|(name, value)| {
                            *value = if *name == POLICY {
                                figures.policy.into()
                            } else {
                                figures.bytes_max.to_string()
                            };
                        })
                    }
                    Err(error) if found.iter().all(is_figure) => return Err(error),
                    // The other settings need neither a majority nor a permission.
                    Err(_) => found.retain(|it| !is_figure(it)),
                }
            }
            let pair =
                |(name, value): (&'static str, String)| (Reply::bulk(name), Reply::bulk(value));
            Ok(Reply::Map(found.into_iter().map(pair).collect()))
        }
        (b"set", [name, ..]) if name.eq_ignore_ascii_case(b"notify-keyspace-events") => {
            Err(Reply::error("ERR CONFIG SET failed - Tercet has no keyspace events"))
        }
        (b"set", _) => Err(Reply::error(
            "ERR CONFIG SET failed - it is not supported. Use tercetd's flags, or `tercet cluster config set`",
        )),
        _ => Err(errors::subcommand("config", &args[0])),
    }
}

/// Returns the Redis configuration settings, with values that describe how this Redis port behaves.
fn settings(port: &Port) -> [(&'static str, String); 15] {
    [
        ("appendfsync", "always".into()),
        ("appendonly", "yes".into()),
        ("cluster-enabled", "no".into()),
        ("databases", DATABASES.to_string()),
        ("lua-time-limit", lua::Limits::default().time.as_millis().to_string()),
        ("maxclients", port.clients.most.to_string()),
        (MEMORY, String::new()),
        (POLICY, String::new()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", VALUE_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", front::SLOW.as_micros().to_string()),
        ("slowlog-max-len", slow_log::ENTRIES_MAX.to_string()),
        ("tcp-keepalive", node::net::sockets::Options::CLIENT.idle_s.to_string()),
        ("timeout", "0".into()),
    ]
}
