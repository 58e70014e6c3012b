//! A line is written of which a thousand agents have copies: what that takes of the cluster.
//!
//! Each agent is the client's own [`Copies`], with its own lease and its own requests. One thread drives all of them over one connection.
//! The scenario `invalidation` gives each a thread, and so measures also how long this machine takes to wake a thousand.

use super::{ANSWER_MAX, CrowdError, Figure, ms_since, name_in, percentile, to_leader};
use crate::cluster::Cluster;
use crate::cluster::ask::Ask;
use client::Client;
use client::core::{Copies, FillId, Moment, Reply};
use std::collections::HashMap;
use std::time::Instant;
use wire::Request;
use wire::message::CacheCopy;
use wire::random::Random;

/// Writes that are timed.
const WRITES: usize = 200;
/// Where the line lives.
const SHARD: u32 = 0;
/// What an agent's copies may take, in bytes.
const COPIES_BYTES: usize = 4 << 10;

/// Writes a line again and again, each time once all of so many agents have a copy.
///
/// # Errors
/// [`CrowdError`].
pub fn copies(cluster: &mut Cluster, count: usize) -> Result<Vec<Figure>, CrowdError> {
    let key = &name_in(SHARD, cluster.wait_leaders()?.shards, "crowd/line");
    let writer = Client::connect(cluster.addresses().iter().map(ToString::to_string))?;
    let write = || {
        let since = Instant::now();
        writer.cache().put(key, "written").wait().map(|_| ms_since(since))
    };
    write()?;
    // The client waits for a new cluster to reach the level of this. The agents here do not.
    writer.cache().show(key).wait()?;
    let mut agents = Agents::connect(cluster, count, key.as_bytes())?;
    let mut took = Vec::new();
    for _ in 0..WRITES {
        agents.copy_to_all()?;
        took.push(std::thread::scope(|scope| -> Result<f64, CrowdError> {
            let written = scope.spawn(write);
            while !written.is_finished() {
                agents.go_on()?;
            }
            Ok(written.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
        })?);
    }
    Ok(vec![
        Figure::at_most(
            &format!("a write of a line that {count} agents have: p50, ms"),
            percentile(&mut took, 50.0),
            5.0,
        ),
        Figure::of("  p99, ms", percentile(&mut took, 99.0)),
    ])
}

/// Agents that want one line. Each follows its copies all the time.
struct Agents<'k> {
    key: &'k [u8],
    all: Vec<Copies<Vec<u8>>>,
    ask: Ask,
    unsent: Vec<Request<'k>>,
    /// By request: who asked, and what.
    open: HashMap<u64, (usize, Asked)>,
    begun: Instant,
}

enum Asked {
    Follow { epoch: u64, sent: Moment },
    Fill(FillId),
}

impl<'k> Agents<'k> {
    fn connect(cluster: &mut Cluster, count: usize, key: &'k [u8]) -> Result<Self, CrowdError> {
        let mut chance = Random::new(1);
        let ask = to_leader(cluster, SHARD, &mut chance)?;
        let all = (0..count).map(|_| Copies::new(chance.id(), COPIES_BYTES)).collect();
        let (unsent, open, begun) = (Vec::new(), HashMap::new(), Instant::now());
        let mut agents = Agents { key, all, ask, unsent, open, begun };
        (0..count).for_each(|agent| agents.follow(agent));
        Ok(agents)
    }

    fn now(&self) -> Moment {
        Moment(0) + self.begun.elapsed()
    }

    fn without_copy(&self) -> Vec<usize> {
        (0..self.all.len())
            .filter(|agent| self.all[*agent].get(self.now(), self.key).is_none())
            .collect()
    }

    fn copy_to_all(&mut self) -> Result<(), CrowdError> {
        let until = self.now() + ANSWER_MAX;
        while self.now() < until {
            let (without, now) = (self.without_copy(), self.now());
            if without.is_empty() {
                return Ok(());
            }
            for agent in without.into_iter().take(super::TOGETHER as usize) {
                let (id, fill) = self.all[agent].begin_fill(now, SHARD, self.key);
                self.tell(agent, fill.into(), Asked::Fill(id));
            }
            while self.open.len() > self.all.len() {
                self.go_on()?;
            }
        }
        Err(CrowdError::Broken(format!("{} agents were given no copy", self.without_copy().len())))
    }

    fn follow(&mut self, agent: usize) {
        let sent = self.now();
        let follow = self.all[agent].follow(sent, SHARD);
        self.tell(agent, follow.into(), Asked::Follow { epoch: follow.epoch, sent });
    }

    fn tell(&mut self, agent: usize, request: Request<'k>, asked: Asked) {
        self.unsent.push(request);
        self.open.insert(self.ask.last_request() + self.unsent.len() as u64, (agent, asked));
    }

    /// Takes the next answer. Before it waits for one, it sends what there is to send.
    fn go_on(&mut self) -> Result<(), CrowdError> {
        if !self.ask.has_frame() {
            self.ask.tell_all(SHARD, self.unsent.drain(..))?;
        }
        let (header, body) = self.ask.hear_whole()?;
        let nonsense = || CrowdError::Broken(format!("no agent asked for {header:?}"));
        let (agent, asked) = self.open.remove(&header.request).ok_or_else(nonsense)?;
        let (now, copies) = (self.now(), &mut self.all[agent]);
        copies.drain_changes();
        match (asked, Reply::read(header.kind, &body)) {
            (Asked::Fill(id), Some(Reply::Copy(CacheCopy { version, keep_ms, value }))) => {
                copies.on_filled(id, version, keep_ms, value.to_vec());
            }
            (Asked::Follow { epoch, sent }, Some(Reply::News(news))) => {
                copies.on_news(now, (SHARD, epoch, sent), &news).map_err(|_| nonsense())?;
                self.follow(agent);
            }
            _ => return Err(nonsense()),
        }
        Ok(())
    }
}
