//! `MULTI`, `EXEC` and `WATCH`.

use super::job::{Done, Job, Watched};
use super::login::Permit;
use super::store::{Store, size_of_parts};
use super::transactions;
use super::{failure, large, scripts, spread};
use bytes::Bytes;
use resp::{Class, Command, Key, Overlay, Part, Reply, ScriptCommand, Spec, errors, group_by_tag};
use std::collections::HashSet;
use std::rc::Rc;
use wire::auth::rules;
use wire::cache::redis::KeyLayout;
use wire::limits::APPLY_OPS_MAX;

/// The maximum memory of the commands that `MULTI` queues, in bytes.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The maximum total size of the values that one command may read, in bytes.
pub const READ_BYTES_MAX: usize = resp::GROUP_BYTES_MAX;
/// The maximum number of watched keys in the single layout.
const WATCHED_MAX: usize = 10_000;

/// The commands queued since `MULTI`.
#[derive(Default)]
pub struct Multi {
    queued: Vec<(&'static Spec, Vec<Bytes>)>,
    pub bytes: usize,
    /// Whether a command was refused, so that `EXEC` must fail.
    pub is_spoiled: bool,
}

/// The state of a queued command between the two phases of `EXEC`. The first phase runs all
/// commands that act on individual keys, and the second runs the rest.
pub enum Step {
    /// The command has finished with this reply.
    Done(Reply),
    /// A command that does not act on individual keys, such as `SELECT` or `SCAN`, and has yet to
    /// run. Its raw arguments are kept, because they can be much smaller than the parsed command.
    Due(&'static Spec, Vec<Bytes>),
}

impl Multi {
    /// Queues a command.
    pub fn queue(&mut self, spec: &'static Spec, args: &[Bytes]) -> Result<Reply, Reply> {
        let bytes: usize = args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum();
        if self.bytes + bytes > QUEUED_BYTES_MAX {
            return Err(Reply::error("ERR the commands of a transaction exceed 64 MiB"));
        }
        self.bytes += bytes;
        // Copy the arguments, so that they do not keep the whole input buffer alive.
        self.queued.push((spec, args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect()));
        Ok(Reply::status("QUEUED"))
    }

    /// Runs those queued commands that act on individual keys. Returns one `Step` per queued
    /// command, in order; the caller must run those that are still `Due`. Returns `None` if a
    /// watched key has changed.
    pub async fn exec(
        self,
        store: &Rc<Store>,
        permit: &Permit,
        database: u8,
        watched: Vec<Watched>,
    ) -> Result<Option<Vec<Step>>, Reply> {
        if self.is_spoiled {
            return Err(Reply::error(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        let (mut context, mut parts, mut plan) =
            (super::context(database, store.layout()), Vec::new(), Vec::new());
        let mut has_keyspace = false;
        for (spec, args) in self.queued {
            plan.push(match spec.parse(&args, context) {
                Ok(Command::Data(_)) if has_keyspace => return Err(Reply::error(KEYSPACE_FIRST)),
                Ok(Command::Data(data)) => {
                    data.parts.iter().try_for_each(|it| permit.part(it)).map_err(discarded)?;
                    let range = parts.len()..parts.len() + data.parts.len();
                    parts.extend(data.parts);
                    Ok((data.combine, range))
                }
                Ok(command) => {
                    match command {
                        Command::Keyspace(_) => has_keyspace = true,
                        Command::Select(database) => context.database = database,
                        // Cache the script now, so that an `EVALSHA` later in this transaction
                        // finds it. The `SCRIPT LOAD` itself comes too late for that: `EXEC` runs
                        // it only after all commands on keys, including the `EVALSHA`.
                        Command::Script(ScriptCommand::Load(source)) => {
                            permit.scripts().map_err(discarded)?;
                            store.scripts.remember(&source);
                        }
                        _ => {}
                    }
                    Err(Step::Due(spec, args))
                }
                Err(error) => Err(Step::Done(error)),
            });
        }
        let Some(mut replies) = run_together(store, permit, parts, watched).await? else {
            return Ok(None);
        };
        let mut done = |(rule, range): (_, std::ops::Range<usize>)| {
            Step::Done(failure::combine(rule, false, &mut replies[range]))
        };
        Ok(Some(plan.into_iter().map(|it| it.map_or_else(|step| step, &mut done)).collect()))
    }
}

const KEYSPACE_FIRST: &str = "EXECABORT KEYS, SCAN, DBSIZE and the flushes are not atomic, so in a transaction they must follow all commands on keys";

/// The reply to `EXEC` if one of its commands is not permitted.
fn discarded(cause: Reply) -> Reply {
    let Reply::Error(cause) = cause else { return cause };
    Reply::error([&b"EXECABORT Transaction discarded because of: "[..], &cause].concat())
}

/// Runs command parts. Parts with the same hash tag run atomically; if any keys are watched, all
/// parts do.
pub async fn run_together(
    store: &Rc<Store>,
    permit: &Permit,
    parts: Vec<Part>,
    watched: Vec<Watched>,
) -> Done {
    let class = Class::of(&parts);
    // A request has one operation for each part, but a transaction's commit has at most two for
    // each key.
    let is_long_group = class != Class::Transaction
        && !size_of_parts(&parts).fits()
        && parts.iter().all(|it| it.tag() == parts[0].tag())
        && !large::accepts(store, parts.iter());
    if !watched.is_empty() || is_long_group {
        let job = job(store, permit, parts, watched).await?;
        return transactions::submit(store, job).result().await;
    }
    if class == Class::Transaction {
        return spread::run(store, permit, &parts).await.map(Some);
    }
    let mut members = Vec::new();
    group_by_tag(&parts, 0..parts.len(), &mut members);
    let replies = store.run(class, &parts, members, READ_BYTES_MAX).await;
    let replies = replies.ok_or(errors::REPLY_TOO_LARGE)?;
    if replies.contains(&errors::GROUP_TOO_LARGE) {
        return Err(errors::GROUP_TOO_LARGE);
    }
    failure::of_writes(&replies).filter(|_| class == Class::Apply).map_or(Ok(Some(replies)), Err)
}

/// Builds the transaction that runs `parts`, and looks up its scripts.
pub async fn job(
    store: &Store,
    permit: &Permit,
    parts: Vec<Part>,
    watched: Vec<Watched>,
) -> Result<Job, Reply> {
    let mut scripts = Vec::new();
    for part in &parts {
        if let Part::Script(eval) = part {
            scripts.push(scripts::of_call(store, eval).await?);
        }
    }
    let permit = permit.clone();
    Ok(Job { parts, scripts, reply_bytes_max: READ_BYTES_MAX, watched, permit, is_dry: false })
}

/// Runs `WATCH`.
pub async fn watch(
    store: &Store,
    permit: &Permit,
    keys: Vec<Key>,
    watched: &mut Vec<Watched>,
) -> Result<Reply, Reply> {
    let delegate = store.delegate().await?;
    let (layout, before) = (delegate.layout(), watched.len());
    let shard = layout.shard(watched.first().map_or(keys[0].name(), |it| &it.key));
    if keys.iter().any(|key| layout.shard(key) != shard) {
        return Err(errors::CROSSSLOT);
    }
    match (store.layout(), before + keys.len()) {
        (KeyLayout::Spread, count) if count > Overlay::KEYS_MAX => {
            return Err(errors::GROUP_TOO_LARGE);
        }
        (_, count) if count > WATCHED_MAX => {
            return Err(Reply::error(format!("ERR at most {WATCHED_MAX} keys can be watched")));
        }
        _ => {}
    }
    keys.iter().try_for_each(|key| permit.key(rules::CACHE_READ, key))?;
    let (mut rest, mut known) =
        (&keys[..], HashSet::<_>::from_iter(watched.iter().map(|it| it.key.clone())));
    while !rest.is_empty() {
        let ticket = store.fetch(delegate, rest.iter().take(APPLY_OPS_MAX).map(Key::name), true);
        let snapshot =
            ticket.result().await.as_ref().map_err(|error| failure::of(error.clone()))?;
        for (key, entry) in rest.iter().map(Key::name).zip(&snapshot.entries) {
            if known.insert(key.clone()) {
                watched.push(Watched {
                    key: key.clone(),
                    version: entry.version,
                    mark: snapshot.mark,
                });
            }
        }
        rest = rest.get(snapshot.entries.len()..).unwrap_or_default();
    }
    Ok(Reply::OK)
}
