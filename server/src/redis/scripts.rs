//! Stores Lua scripts, and looks them up by SHA-1 digest.
//!
//! `SCRIPT LOAD` stores a script in the cluster, so that every node finds it. A node also caches
//! the scripts that it has seen.

use super::keyspace;
use super::login::Permit;
use super::store::{Store, WAIT_FOR};
use super::workers::{Worker, Workers};
use crate::http::within;
use crate::pool::{Pool, Share, Use};
use bytes::Bytes;
use lua::Script;
use resp::{Reply, ScriptCommand, errors};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use wire::auth::PrincipalId;
use wire::cache::redis::SCRIPTS;
use wire::cache::steps::DIGEST_BYTES;

/// The maximum size of the node's script cache, in bytes. It also takes at most 1/8 of the pool's
/// room for shares. When the cache is full, all scripts are evicted.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The overhead charged for each cached script, in bytes, in addition to the size of its source.
const ENTRY_BYTES: usize = 256;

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
        self.bytes += script.source().len() + ENTRY_BYTES;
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

/// Looks for a script on this node, and then in the cluster.
pub async fn find(store: &Store, digest: &[u8]) -> Result<Option<Script>, Reply> {
    let digest = digest.to_ascii_lowercase();
    let cached = store.scripts.cached(&digest);
    if cached.is_some() || digest.len() != DIGEST_BYTES {
        return Ok(cached);
    }

    // Check that the stored source really has this digest. Any caller who may run scripts can
    // overwrite the stored source, and could otherwise make other callers run different code.
    let stored = store.get(&key(&digest)).await?.map(|source| store.scripts.remember(&source));
    Ok(stored.filter(|script| script.digest() == &digest[..]))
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
            within(WAIT_FOR, compiled).await.ok_or(errors::OVERDUE)???;
            store.scripts.remember(&source);
            store.put(&key(digest.as_bytes()), &source).await?;
            Ok(Reply::bulk(digest))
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
            *lock(&store.scripts.cache) = Cache::new(&store.scripts.pool);
            store.scripts.flushes.fetch_add(1, SeqCst);
            flushed
        }
    }
}

fn key(digest: &[u8]) -> Vec<u8> {
    [SCRIPTS, digest].concat()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
