//! Measures the latency of writing a key that a thousand near caches hold. The write waits until
//! all of them have dropped the key.
//!
//! Each near cache is the client's real [`CachedEntries`], with its own lease and requests. One
//! thread drives them all over one connection, so the result excludes the time to wake a thousand
//! threads. The load scenario `invalidation` includes that time, because it gives each near cache a
//! thread.

use super::{ANSWER_MAX, CrowdError, Figure, ms_since, name_in, percentile, to_leader};
use crate::cluster::Cluster;
use crate::cluster::ask::Ask;
use client::Client;
use client::core::{CachedEntries, FillId, Moment, Reply};
use std::collections::HashMap;
use std::time::Instant;
use wire::Request;
use wire::message::CacheCopy;
use wire::random::Random;

/// The number of timed writes.
const WRITES: usize = 200;
/// The shard of the key that this measurement writes.
const SHARD: u32 = 0;
/// The capacity of each near cache, in bytes.
const COPIES_BYTES: usize = 4 << 10;

/// Writes a key repeatedly, each time after all `count` near caches have cached it.
///
/// # Errors
/// [`CrowdError`].
pub fn run(cluster: &mut Cluster, count: usize) -> Result<Vec<Figure>, CrowdError> {
    let key = &name_in(SHARD, cluster.wait_leaders()?.shards, "crowd/line");
    let writer = Client::connect(cluster.addresses().iter().map(ToString::to_string))?;
    let write = || {
        let since = Instant::now();
        writer.cache().put(key, "written").wait().map(|_| ms_since(since))
    };
    write()?;
    // Wait until the new cluster reaches the feature level that near caches need. This library call
    // retries until then, whereas the raw requests below would fail.
    writer.cache().show(key).wait()?;
    let mut holders = LeaseHolders::connect(cluster, count, key.as_bytes())?;
    let mut took = Vec::new();
    for _ in 0..WRITES {
        holders.copy_to_all()?;
        took.push(std::thread::scope(|scope| -> Result<f64, CrowdError> {
            let written = scope.spawn(write);
            while !written.is_finished() {
                holders.handle_next_reply()?;
            }
            Ok(written.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
        })?);
    }
    Ok(vec![
        Figure::at_most(
            &format!("a write of a key that {count} near caches have: p50, ms"),
            percentile(&mut took, 50.0),
            5.0,
        ),
        Figure::of("  p99, ms", percentile(&mut took, 99.0)),
    ])
}

/// Near caches that all read one key. Each one always has a pending poll for invalidations.
struct LeaseHolders<'k> {
    key: &'k [u8],
    all: Vec<CachedEntries<Vec<u8>>>,
    ask: Ask,
    unsent: Vec<Request<'k>>,
    /// Maps the id of each pending request to the index of its near cache and the request's kind.
    open: HashMap<u64, (usize, Asked)>,
    begun: Instant,
}

enum Asked {
    Follow { epoch: u64, sent: Moment },
    Fill(FillId),
}

impl<'k> LeaseHolders<'k> {
    fn connect(cluster: &mut Cluster, count: usize, key: &'k [u8]) -> Result<Self, CrowdError> {
        let mut random = Random::new(1);
        let ask = to_leader(cluster, SHARD, &mut random)?;
        let all = (0..count).map(|_| CachedEntries::new(random.id(), COPIES_BYTES)).collect();
        let (unsent, open, begun) = (Vec::new(), HashMap::new(), Instant::now());
        let mut holders = LeaseHolders { key, all, ask, unsent, open, begun };
        (0..count).for_each(|holder| holders.follow(holder));
        Ok(holders)
    }

    fn now(&self) -> Moment {
        Moment(0) + self.begun.elapsed()
    }

    fn without_copy(&self) -> Vec<usize> {
        (0..self.all.len())
            .filter(|holder| self.all[*holder].get(self.now(), self.key).is_none())
            .collect()
    }

    fn copy_to_all(&mut self) -> Result<(), CrowdError> {
        let until = self.now() + ANSWER_MAX;
        while self.now() < until {
            let (without, now) = (self.without_copy(), self.now());
            if without.is_empty() {
                return Ok(());
            }
            for holder in without.into_iter().take(super::PIPELINE_DEPTH as usize) {
                let (id, fill) = self.all[holder].begin_fill(now, SHARD, self.key);
                self.enqueue(holder, fill.into(), Asked::Fill(id));
            }
            while self.open.len() > self.all.len() {
                self.handle_next_reply()?;
            }
        }
        Err(CrowdError::Broken(format!(
            "{} near caches were given no copy",
            self.without_copy().len()
        )))
    }

    fn follow(&mut self, holder: usize) {
        let sent = self.now();
        let follow = self.all[holder].follow(sent, SHARD);
        self.enqueue(holder, follow.into(), Asked::Follow { epoch: follow.epoch, sent });
    }

    fn enqueue(&mut self, holder: usize, request: Request<'k>, asked: Asked) {
        self.unsent.push(request);
        self.open.insert(self.ask.last_request() + self.unsent.len() as u64, (holder, asked));
    }

    /// Handles the next reply. If none has arrived yet, first sends the queued requests.
    fn handle_next_reply(&mut self) -> Result<(), CrowdError> {
        if !self.ask.has_frame() {
            self.ask.send_all(SHARD, self.unsent.drain(..))?;
        }
        let (header, body) = self.ask.receive_with_header()?;
        let nonsense = || CrowdError::Broken(format!("no near cache asked for {header:?}"));
        let (holder, asked) = self.open.remove(&header.request).ok_or_else(nonsense)?;
        let (now, copies) = (self.now(), &mut self.all[holder]);
        copies.drain_changes();
        match (asked, Reply::read(header.kind, &body)) {
            (Asked::Fill(id), Some(Reply::Copy(CacheCopy { version, keep_ms, value }))) => {
                copies.on_filled(id, version, keep_ms, value.to_vec());
            }
            (Asked::Follow { epoch, sent }, Some(Reply::News(updates))) => {
                copies
                    .on_invalidations(now, (SHARD, epoch, sent), &updates)
                    .map_err(|_| nonsense())?;
                self.follow(holder);
            }
            _ => return Err(nonsense()),
        }
        Ok(())
    }
}
