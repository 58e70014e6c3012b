//! Stores Lua scripts, looks them up by SHA-1 digest, and runs them.
//!
//! `SCRIPT LOAD` stores a script in the cluster, so that every node finds it. A node also caches
//! the scripts that it has seen.

use super::login::Permit;
use super::store::Store;
use super::workers::{Worker, Workers};
use super::{deadline, keyspace};
use crate::pool::{Pool, Share, Use};
use bytes::Bytes;
use lua::{Outcome, Program, Sandbox, Script};
use resp::{Eval, Overlay, Part, Protocol, Reply, ScriptCommand, ScriptHost, errors};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use wire::auth::PrincipalId;
use wire::cache::redis::SCRIPTS;

/// The maximum size of the node's script cache, in bytes. It also takes at most 1/8 of the pool's
/// room for shares. When the cache is full, all scripts are evicted.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The overhead charged for each cached script, in bytes, in addition to the size of its source.
const ENTRY_BYTES: usize = 256;
const DIGEST_BYTES: usize = 40;

/// A node's Lua threads and its cache of scripts.
pub struct Scripts {
    pub workers: Arc<Workers>,
    pool: Arc<Pool>,
    cache: Mutex<Cache>,
    flushes: AtomicU64,
}

struct Cache {
    by_digest: HashMap<Vec<u8>, Script>,
    bytes: usize,
    share: Share<Arc<Pool>>,
}

impl Cache {
    fn new(pool: &Arc<Pool>) -> Cache {
        let share = Share::new(Arc::clone(pool), Use::Scripts, PrincipalId::ANONYMOUS);
        Cache { by_digest: HashMap::new(), bytes: 0, share }
    }

    fn insert(&mut self, script: &Script) {
        self.by_digest.insert(script.sha().into(), script.clone());
        self.bytes +=
            script.source().len() + ENTRY_BYTES + script.simple().map_or(0, Program::memory_bytes);
        self.share.resize(self.bytes);
    }
}

impl Scripts {
    pub fn new(pool: &Arc<Pool>) -> Scripts {
        Scripts {
            workers: Arc::new(Workers::new(Arc::clone(pool))),
            pool: Arc::clone(pool),
            cache: Mutex::new(Cache::new(pool)),
            flushes: 0.into(),
        }
    }

    /// A counter that increases whenever the scripts are flushed.
    pub fn generation(&self) -> u64 {
        self.flushes.load(SeqCst)
    }

    /// The number of cached scripts.
    pub fn count(&self) -> usize {
        lock(&self.cache).by_digest.len()
    }

    /// Returns a cached script, given its digest in lower case.
    pub fn cached(&self, digest: &[u8]) -> Option<Script> {
        lock(&self.cache).by_digest.get(digest).cloned()
    }

    /// Caches a script on this node.
    pub fn remember(&self, source: &[u8]) -> Script {
        // Copy the source, so that the cache does not keep a connection's input buffer alive.
        let (script, mut cache) = (Script::new(Bytes::copy_from_slice(source)), lock(&self.cache));
        if let Some(known) =
            cache.by_digest.get(script.sha().as_bytes()).filter(|it| it.source() == source)
        {
            return known.clone();
        }
        if cache.bytes > CACHE_BYTES_MAX.min(self.pool.size().shared / 8) {
            *cache = Cache::new(&self.pool);
        }
        cache.insert(&script);
        script
    }
}

/// Returns the script that an `EVAL` or `EVALSHA` names, or `None` for an unknown digest.
pub async fn of_call(store: &Store, eval: &Eval) -> Result<Option<Script>, Reply> {
    match eval.is_digest {
        true => find(store, &eval.script).await,
        false => Ok(Some(store.scripts.remember(&eval.script))),
    }
}

async fn find(store: &Store, digest: &[u8]) -> Result<Option<Script>, Reply> {
    let digest = digest.to_ascii_lowercase();
    let cached = store.scripts.cached(&digest);
    if cached.is_some() || digest.len() != DIGEST_BYTES {
        return Ok(cached);
    }
    match store.run_one(Part::get(key(&digest))).await {
        error @ Reply::Error(_) => Err(error),
        // Check that the stored source really has this digest. Any caller who may run scripts can
        // overwrite the stored source, and could otherwise make other callers run different code.
        Reply::Bulk(source) => {
            Ok(Some(store.scripts.remember(&source)).filter(|it| it.sha().as_bytes() == digest))
        }
        _ => Ok(None),
    }
}

/// Runs a subcommand of `SCRIPT`.
pub async fn command(
    store: &Store,
    permit: &Permit,
    command: ScriptCommand,
) -> Result<Reply, Reply> {
    match command {
        ScriptCommand::Load(source) => {
            let script = Script::new(source.clone());
            let digest = script.sha().to_owned();
            let compile = move |worker: &mut Worker<'_>| {
                let (reply, _lost) =
                    worker.run(|lua| lua.compile(&script).err().unwrap_or(Reply::OK));
                if reply.is_error() { Err(reply) } else { Ok(()) }
            };
            let compiled = store.scripts.workers.run(permit.owner(), compile);
            deadline::within(Instant::now(), compiled).await.ok_or(errors::OVERDUE)???;
            store.scripts.remember(&source);
            let stored = store.run_one(Part::set(key(digest.as_bytes()), source)).await;
            if stored.is_error() { Err(stored) } else { Ok(Reply::bulk(digest)) }
        }
        ScriptCommand::Exists(digests) => {
            let mut found = Vec::new();
            for digest in digests {
                found.push(Reply::Integer(find(store, &digest).await?.is_some().into()));
            }
            Ok(Reply::Array(found))
        }
        ScriptCommand::Flush => {
            let flushed = keyspace::delete(store, SCRIPTS, |_| true).await;
            *lock(&store.scripts.cache) = Cache::new(&store.pool);
            store.scripts.flushes.fetch_add(1, SeqCst);
            flushed
        }
    }
}

/// One call of a script.
pub struct Call<'a> {
    pub script: &'a Script,
    pub eval: &'a Eval,
    pub permit: &'a Permit,
}

impl Call<'_> {
    /// Runs the script in Lua. If it exceeds a sandbox limit, its changes to the overlay are
    /// undone.
    pub fn run(&self, sandbox: &mut Sandbox, overlay: &mut Overlay) -> Reply {
        let (before, Eval { keys, args, .. }) = (overlay.clone(), self.eval);
        match self
            .with_host(overlay, |host| sandbox.run(self.script, keys, args, Protocol::Resp3, host))
        {
            Outcome::Finished(reply) => reply,
            Outcome::Aborted(reply) => {
                overlay.roll_back(before);
                reply
            }
        }
    }

    /// Runs a simple script on this thread. After `None`, the caller must undo its changes, and use
    /// [`Call::run`].
    pub fn run_simple(&self, overlay: &mut Overlay) -> Option<Reply> {
        let program = self.script.simple()?;
        self.with_host(overlay, |host| program.run(&self.eval.keys, &self.eval.args, host))
    }

    fn with_host<T>(&self, overlay: &mut Overlay, run: impl FnOnce(&mut dyn lua::Host) -> T) -> T {
        let (eval, context) = (self.eval, super::context(self.eval.database, self.eval.layout));
        let is_read_only = eval.is_read_only || self.script.is_read_only();
        let permit = &|part: &Part| self.permit.part(part);
        run(&mut Host(ScriptHost { eval, context, is_read_only, overlay, permit }))
    }
}

struct Host<'a>(ScriptHost<'a>);

impl lua::Host for Host<'_> {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        self.0.call(command)
    }
}

fn key(digest: &[u8]) -> Bytes {
    [SCRIPTS, digest].concat().into()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
