//! A near cache in the model: the production cache, its fills in flight, and the keys that it owns.

use super::owner::{self, Owner};
use super::{Effects, KEYS, LINES, Letter, News, Seat, Tick, agent_id};
use client::core::{Copies, FillId, Moment};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use wire::lines::read_keys;
use wire::message::{CacheFollow, CacheNews};

/// The one shard.
const SHARD: u32 = 0;
/// A lease that is told, in milliseconds.
const LEASE_MS: u32 = crate::limits::COPIES_LEASE_MS;

/// What happens to an agent.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// It asks to follow its copies.
    Follow,
    /// It asks for a line.
    Fill(u8),
    /// A letter comes.
    Hear(u16),
    Own(owner::Input),
}

#[derive(Clone)]
pub struct Agent {
    seat: Seat,
    copies: Copies<[u8; 0]>,
    /// Fills on their way, by number.
    fills: BTreeMap<u8, (FillId, u8)>,
    pub filled: u8,
    pub followed: u8,
    pub owner: Owner,
}

impl Agent {
    pub fn new(seat: Seat) -> Agent {
        let (copies, fills) = (Copies::new(agent_id(seat), usize::MAX), BTreeMap::new());
        Agent { seat, copies, fills, filled: 0, followed: 0, owner: Owner::new(seat) }
    }

    /// `moment` gives the agent's clock at a tick.
    pub fn step(
        &mut self,
        now: Tick,
        moment: impl Fn(Tick) -> Moment,
        (input, letter): (Input, Option<&Letter>),
        effects: &mut Effects,
    ) {
        let from = self.seat;
        match input {
            Input::Follow => {
                self.followed += 1;
                let CacheFollow { epoch, dropped, wait_ms, .. } =
                    self.copies.follow(moment(now), SHARD);
                let (epoch, dropped, waits) = (epoch as u8, dropped as u8, wait_ms > 0);
                effects.sent.push(Letter::Follow { from, epoch, dropped, sent: now, waits });
            }
            Input::Fill(line) => {
                self.filled += 1;
                let fill = self.filled;
                let key = KEYS[usize::from(line)];
                let (id, ask) = self.copies.begin_fill(moment(now), SHARD, key);
                self.fills.insert(fill, (id, line));
                effects.sent.push(Letter::Fill { from, fill, epoch: ask.epoch as u8, line });
            }
            Input::Own(input) => self.owner.step(moment(now), input, effects),
            Input::Hear(_) => match letter.expect("a letter comes") {
                Letter::Answer { sequence, answer, .. } => {
                    self.owner.on_answer(moment(now), *sequence, *answer, effects);
                }
                Letter::Copy { fill, version, .. } => {
                    if let Some((id, _)) = self.fills.remove(fill) {
                        self.copies.on_filled(id, (*version).into(), u64::MAX, []);
                    }
                }
                Letter::News { epoch, asked, news, .. } => {
                    let News { tenure, last, keys } = news;
                    let (tenure, last) = ((*tenure).into(), (*last).into());
                    let news = CacheNews { tenure, lease_ms: LEASE_MS, last, keys };
                    let asked = (SHARD, (*epoch).into(), moment(*asked));
                    for key in read_keys(keys).expect("it can be read") {
                        self.owner.owned.on_recalled(moment(now), key);
                    }
                    self.copies.on_news(moment(now), asked, &news).expect("it can be read");
                    // The first leader calls no roll.
                    if let Some(it) =
                        self.copies.take_announcement(SHARD).filter(|it| it.tenure > 1)
                    {
                        effects.sent.push(Letter::Announce { from, tenure: it.tenure as u8 });
                    }
                }
                _ => unreachable!("an agent hears leaders"),
            },
        }
        // No thread looks for them here.
        drop(self.copies.drain_changes());
    }

    /// The version of each line's copy that it may use at a moment; 0 = none. At the first all that it keeps are good.
    pub fn usable(&self, now: Moment) -> [u8; LINES] {
        KEYS.map(|key| self.copies.get(now, key).map_or(0, |(version, _)| version as u8))
    }

    /// Whether a letter to it can do nothing any more: its fill is over, its call, or its epoch.
    pub fn is_done_with(&self, letter: &Letter) -> bool {
        match letter {
            Letter::Copy { fill, .. } | Letter::Fill { fill, .. } => !self.fills.contains_key(fill),
            Letter::News { epoch, .. } | Letter::Follow { epoch, .. } => *epoch < self.said().0,
            Letter::Call(write) => self.owner.is_answered(write.sequence),
            Letter::Answer { sequence, .. } => !self.owner.awaits(*sequence),
            Letter::Announce { .. } => false,
        }
    }

    /// What it would say at the beginning of time, when no lease was over: its epoch, and what it dropped.
    fn said(&self) -> (u8, u8) {
        let CacheFollow { epoch, dropped, .. } = self.copies.clone().follow(Moment(0), SHARD);
        (epoch as u8, dropped as u8)
    }

    /// All that its future depends on, as far as it shows: what it would do with each input that can tell two agents apart.
    pub fn key(&self, moment: impl Fn(Tick) -> Moment, ticks: Tick, terms: u8) -> u64 {
        let mut key = DefaultHasher::new();
        let said = self.said();
        self.owner.hash(&mut key);
        (self.seat, said, self.filled, self.followed, self.usable(Moment(0))).hash(&mut key);
        (0..=ticks).find(|at| !self.copies.has_lease(moment(*at), SHARD)).hash(&mut key);
        for (fill, (id, line)) in &self.fills {
            // A copy that is void is not kept when it comes.
            let mut copies = self.copies.clone();
            copies.on_filled(*id, u64::MAX, u64::MAX, []);
            let kept = copies.get(Moment(0), KEYS[usize::from(*line)]);
            (fill, line, kept.is_some_and(|(version, _)| version == u64::MAX)).hash(&mut key);
        }
        // Whose news would void all.
        for tenure in 1..=terms {
            let mut copies = self.copies.clone();
            let news = CacheNews { tenure: tenure.into(), lease_ms: 1, last: 0, keys: b"" };
            let asked = (SHARD, said.0.into(), Moment(0));
            copies.on_news(Moment(0), asked, &news).expect("it can be read");
            (copies.follow(Moment(0), SHARD).epoch == u64::from(said.0)).hash(&mut key);
        }
        key.finish()
    }
}
