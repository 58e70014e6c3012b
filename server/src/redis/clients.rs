//! The registry of this node's Redis connections, and the `CLIENT` command. A caller sees only its
//! own principal's connections, unless it is an administrator.

use super::login::Permit;
use crate::security::Caller;
use crate::telemetry::status::RedisCounters;
use async_channel::{Receiver, Sender};
use bytes::Bytes;
use engine::share::Fill;
use resp::{COMMANDS, Protocol, Reply, Spec, errors};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use wire::cache::ops::parse_integer;

/// The maximum length of a connection's name, and of its library's name and version, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The registry of the Redis port's open connections.
pub struct Clients {
    pub most: usize,
    counters: Arc<RedisCounters>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: BTreeMap<u64, Arc<Client>>,
    /// The number of commands of the connections that have closed.
    closed_commands: u64,
}

struct Client {
    id: u64,
    /// The remote address and the local one.
    addresses: [SocketAddr; 2],
    since: Instant,
    commands: AtomicU64,
    /// The position of its last command in [`COMMANDS`].
    last_command: AtomicUsize,
    /// A channel that `CLIENT KILL` closes to end the connection. Nothing is sent on it.
    kill: Sender<!>,
    details: Mutex<Details>,
}

#[derive(Default)]
struct Details {
    name: String,
    library: String,
    version: String,
    user: String,
    database: u8,
    protocol: Protocol,
    is_blocked: bool,
    /// The number of its subscriptions to channels, and to patterns.
    subscriptions: [usize; 2],
}

/// A connection's entry in `Clients`. Dropping it removes the entry.
pub struct Registration {
    clients: Arc<Clients>,
    client: Arc<Client>,
    killed: Receiver<!>,
}

/// A connection's entry, for the thread that answers its commands.
pub struct Entry(Arc<Client>);

impl Entry {
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Counts a command. No atomic addition is needed, because one thread serves the connection.
    #[inline]
    pub fn count(&self, spec: &Spec) {
        self.0.last_command.store(spec.index(), Relaxed);
        self.0.commands.store(self.0.commands.load(Relaxed) + 1, Relaxed);
    }

    pub fn set_database(&self, database: u8) {
        lock(&self.0.details).database = database;
    }

    pub fn set_blocked(&self, is_blocked: bool) {
        lock(&self.0.details).is_blocked = is_blocked;
    }

    pub fn count_subscription(&self, is_pattern: bool, change: isize) {
        let count = &mut lock(&self.0.details).subscriptions[usize::from(is_pattern)];
        *count = count.strict_add_signed(change);
    }

    /// The connection's remote address, and its name.
    pub fn address_and_name(&self) -> (SocketAddr, String) {
        (self.0.addresses[0], lock(&self.0.details).name.clone())
    }
}

impl Clients {
    pub fn new(most: usize, counters: Arc<RedisCounters>) -> Clients {
        Clients { most, counters, state: Mutex::default() }
    }

    /// Registers a connection. Returns `None` if the Redis port is at its connection limit.
    pub fn register(self: &Arc<Self>, addresses: [SocketAddr; 2]) -> Option<Registration> {
        let mut state = lock(&self.state);
        if state.open.len() >= self.most {
            self.counters.rejected.add(1);
            return None;
        }
        self.counters.accepted.add(1);
        let id = self.counters.accepted.get();
        let (kill, killed) = async_channel::bounded(1);
        let (commands, details) = Default::default();
        let client = Arc::new(Client {
            id,
            addresses,
            since: Instant::now(),
            commands,
            last_command: AtomicUsize::new(usize::MAX),
            kill,
            details,
        });
        state.open.insert(id, Arc::clone(&client));
        self.counters.open.set(state.open.len() as u64);
        Some(Registration { clients: Arc::clone(self), client, killed })
    }

    /// The number of connections whose command waits for an element.
    pub fn blocked(&self) -> usize {
        lock(&self.state).open.values().filter(|it| lock(&it.details).is_blocked).count()
    }

    /// The number of commands that were answered since the node started.
    pub fn commands(&self) -> u64 {
        let state = lock(&self.state);
        let running: u64 = state.open.values().map(|it| it.commands.load(Relaxed)).sum();
        state.closed_commands + running
    }
}

impl Registration {
    /// Returns how close the Redis port is to its connection limit, not counting this connection.
    pub fn others(&self) -> Fill {
        Fill::of(lock(&self.clients.state).open.len().saturating_sub(1), self.clients.most)
    }

    pub fn id(&self) -> u64 {
        self.client.id
    }

    pub fn address(&self) -> SocketAddr {
        self.client.addresses[0]
    }

    pub fn local_address(&self) -> SocketAddr {
        self.client.addresses[1]
    }

    /// Waits until another connection closes this one with `CLIENT KILL`.
    pub async fn killed(&self) {
        let _closed = self.killed.recv().await;
    }

    /// Fails when another connection closes this one.
    pub async fn killed_as_error<T>(&self) -> std::io::Result<T> {
        self.killed().await;
        Err(std::io::ErrorKind::ConnectionAborted.into())
    }

    pub fn protocol(&self) -> Protocol {
        lock(&self.client.details).protocol
    }

    pub fn entry(&self) -> Entry {
        Entry(Arc::clone(&self.client))
    }

    /// Records the connection's user and protocol, for `CLIENT LIST`.
    pub fn publish(&self, caller: &Caller, protocol: Protocol) {
        let mut details = lock(&self.client.details);
        details.protocol = protocol;
        caller.name().clone_into(&mut details.user);
    }

    pub fn set_name(&self, name: &[u8]) -> Result<(), Reply> {
        lock(&self.client.details).name = printable("Client names", name)?;
        Ok(())
    }

    /// The connections that the caller may see.
    fn visible(&self, permit: &Permit) -> Vec<Arc<Client>> {
        let is_visible =
            |it: &&Arc<Client>| permit.is_admin() || lock(&it.details).user == permit.caller.name();
        lock(&self.clients.state).open.values().filter(is_visible).cloned().collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut state = lock(&self.clients.state);
        state.open.remove(&self.client.id);
        state.closed_commands += self.client.commands.load(Relaxed);
        self.clients.counters.open.set(state.open.len() as u64);
    }
}

impl Client {
    fn line(&self) -> String {
        let ([addr, laddr], id, age) = (self.addresses, self.id, self.since.elapsed().as_secs());
        let details = lock(&self.details);
        let Details { name, library, version, user, database, protocol, .. } = &*details;
        let command = COMMANDS.get(self.last_command.load(Relaxed)).map_or("NULL", |it| it.name);
        let [sub, psub] = details.subscriptions;
        let flags = match details.is_blocked {
            true => 'b',
            false if sub + psub > 0 => 'P',
            false => 'N',
        };
        let (resp, commands) =
            (if *protocol == Protocol::Resp3 { 3 } else { 2 }, self.commands.load(Relaxed));
        format!(
            "id={id} addr={addr} laddr={laddr} name={name} age={age} flags={flags} db={database} sub={sub} psub={psub} cmd={command} user={user} resp={resp} lib-name={library} lib-ver={version} tot-cmds={commands}\n"
        )
    }

    /// True if this connection matches a filter of `CLIENT KILL` or `CLIENT LIST`.
    fn matches(&self, filter: &[u8], value: &[u8]) -> Result<bool, Reply> {
        Ok(match &filter.to_ascii_lowercase()[..] {
            b"id" => {
                parse_integer(value).ok_or(Reply::error("ERR Invalid client ID"))?
                    == self.id.cast_signed()
            }
            b"addr" => self.addresses[0].to_string().as_bytes() == value,
            b"laddr" => self.addresses[1].to_string().as_bytes() == value,
            b"user" => lock(&self.details).user.as_bytes() == value,
            b"type" => match &value.to_ascii_lowercase()[..] {
                b"normal" => lock(&self.details).subscriptions == [0; 2],
                b"pubsub" => lock(&self.details).subscriptions != [0; 2],
                b"master" | b"replica" | b"slave" => false,
                _ => {
                    return Err(Reply::error(format!(
                        "ERR Unknown client type '{}'",
                        errors::quote(value)
                    )));
                }
            },
            _ => return Err(errors::SYNTAX),
        })
    }
}

/// Runs the Redis `CLIENT` command. `unblock` ends the wait of the client with an id, with a reply.
pub fn command(
    own: &Registration,
    permit: &Permit,
    args: &[Bytes],
    unblock: impl FnOnce(u64, Reply),
) -> Result<Reply, Reply> {
    let text = |text: String| Ok(Reply::Verbatim(*b"txt", text.into()));
    let lower: Vec<_> = args.iter().take(2).map(|it| it.to_ascii_lowercase()).collect();
    match (&lower[0][..], lower.get(1).map(|it| &it[..]), &args[1..]) {
        (b"id", _, []) => return Ok(Reply::Integer(own.id().cast_signed())),
        (b"getname", _, []) => {
            let name = lock(&own.client.details).name.clone();
            return Ok(if name.is_empty() { Reply::Null } else { Reply::bulk(name) });
        }
        (b"setname", _, [name]) => own.set_name(name)?,
        (b"setinfo", Some(b"lib-name"), [_, it]) => {
            lock(&own.client.details).library = printable("lib-name", it)?
        }
        (b"setinfo", Some(b"lib-ver"), [_, it]) => {
            lock(&own.client.details).version = printable("lib-ver", it)?
        }
        (b"info", _, []) => return text(own.client.line()),
        (b"list", _, []) => return text(own.visible(permit).iter().map(|it| it.line()).collect()),
        (b"list", Some(b"id" | b"type"), [filter, values @ ..]) => {
            let (clients, mut lines) = (own.visible(permit), String::new());
            for client in &clients {
                let found =
                    values.iter().map(|it| client.matches(filter, it)).find(|it| *it != Ok(false));
                if found.transpose()?.is_some() {
                    lines += &client.line();
                }
            }
            return text(lines);
        }
        (b"kill", _, [address]) => {
            if kill(own, permit, &[Bytes::from("addr"), address.clone()])? == 0 {
                return Err(Reply::error("ERR No such client"));
            }
        }
        (b"kill", _, filters @ [_, _, ..]) => {
            return kill(own, permit, filters).map(Reply::Integer);
        }
        // Both settings are no-ops: no connection is evicted, and by default no database evicts
        // keys.
        (b"no-evict" | b"no-touch", Some(b"on" | b"off"), [_]) => {}
        (b"unblock", _, [id, mode @ ..]) if mode.len() <= 1 => {
            let reply = reply_when_unblocked(mode.first())?;
            let id = parse_integer(id).ok_or(errors::NOT_INTEGER)?.cast_unsigned();
            let is_it = |it: &Arc<Client>| it.id == id && lock(&it.details).is_blocked;
            let found = own.visible(permit).iter().any(is_it).then(|| unblock(id, reply));
            return Ok(Reply::Integer(found.is_some().into()));
        }
        // These replies are constant, because client tracking is not supported.
        (b"getredir", _, []) => return Ok(Reply::Integer(-1)),
        (b"trackinginfo", _, []) => {
            let flags = Reply::Set(vec![Reply::bulk("off")]);
            let fields = [
                ("flags", flags),
                ("redirect", Reply::Integer(-1)),
                ("prefixes", Reply::Array(Vec::new())),
            ];
            return Ok(Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into()));
        }
        (
            b"id" | b"getname" | b"setname" | b"setinfo" | b"info" | b"list" | b"kill" | b"reply",
            ..,
        ) => {
            return Err(errors::SYNTAX);
        }
        _ => return Err(errors::subcommand("client", &args[0])),
    }
    Ok(Reply::OK)
}

fn reply_when_unblocked(mode: Option<&Bytes>) -> Result<Reply, Reply> {
    match mode.map(|it| it.to_ascii_lowercase()).as_deref() {
        None | Some(b"timeout") => Ok(Reply::NullArray),
        Some(b"error") => Ok(Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")),
        Some(_) => Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    }
}

/// Closes the other connections that pass all filters, and returns their number.
fn kill(own: &Registration, permit: &Permit, filters: &[Bytes]) -> Result<i64, Reply> {
    let (filters, []) = filters.as_chunks() else { return Err(errors::SYNTAX) };
    let filters = filters.iter().filter(|[name, _]| !name.eq_ignore_ascii_case(b"skipme"));
    let mut count = 0;
    for client in own.visible(permit) {
        let passes = |all: bool, [name, value]: &[Bytes; 2]| {
            Ok::<_, Reply>(client.matches(name, value)? && all)
        };
        if filters.clone().try_fold(true, passes)? && client.id != own.id() {
            count += i64::from(client.kill.close());
        }
    }
    Ok(count)
}

/// Validates a client-supplied name, so that it cannot forge other fields in the output of
/// `CLIENT LIST`.
fn printable(what: &str, name: &[u8]) -> Result<String, Reply> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Reply::error(format!(
            "ERR {what} cannot be longer than {NAME_BYTES_MAX} bytes"
        )));
    }
    match name.iter().all(u8::is_ascii_graphic) {
        true => Ok(String::from_utf8_lossy(name).into_owned()),
        false => Err(Reply::error(format!(
            "ERR {what} cannot contain spaces, newlines or special characters."
        ))),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
