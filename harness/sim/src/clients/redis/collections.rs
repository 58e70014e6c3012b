//! A user with one collection of each type. It sends pipelines, and compares each reply with that
//! of a model.

use super::Shared;
use super::users::{Answer, User, Way};
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wire::cache::redis::Epoch;
use wire::random::Random;

/// The maximum number of commands that await their replies.
const PENDING_MAX: usize = 12;
const TYPES: [&str; 5] = ["hash", "set", "zset", "list", "stream"];

/// A command. Members, fields and values are numbers. A pair of a number and a count stands for
/// that many consecutive numbers.
#[derive(Clone, Copy, Debug)]
enum Command {
    HashSet(u32, u32, i64),
    HashAdd(u32, i64),
    HashRemove(u32),
    HashAll,
    SetAdd(u32, u32),
    SetPop,
    SetAll,
    SortedAdd(u32, u32, i64),
    SortedPop,
    SortedRank(u32),
    SortedRemoveBelow(i64),
    SortedAll,
    ListPush(u32, u32),
    ListPop,
    ListRotate,
    ListRemove(u32),
    ListTrim(u32),
    ListAll,
    StreamAdd(u32, u32),
    StreamAll,
    /// Deletes all keys of the present generation, or those of the previous one.
    DeleteAll,
    DeletePrevious,
}

#[derive(Default)]
struct Model {
    hash: BTreeMap<u32, i64>,
    set: BTreeSet<u32>,
    scores: BTreeMap<u32, i64>,
    list: VecDeque<u32>,
    /// Each entry's id and value.
    stream: VecDeque<((u64, u64), u32)>,
}

pub(super) struct Collector {
    id: usize,
    /// The bound on its numbers, and so on the sizes of its collections.
    size: u32,
    /// The suffix of its keys. After an unknown outcome, they are not used again.
    generation: u64,
    model: Model,
    pending: VecDeque<(Command, Way)>,
    is_unsure: bool,
    next_at: Time,
    answered_at: Time,
}

impl Collector {
    pub fn new(id: usize, size: u32) -> Collector {
        let (generation, model, pending, is_unsure) = Default::default();
        let [next_at, answered_at] = [Time::ZERO; 2];
        Collector { id, size, generation, model, pending, is_unsure, next_at, answered_at }
    }

    fn draw(&self, rng: &mut Random) -> Command {
        let number = rng.u32(..self.size);
        let count = if rng.u32(..4) == 0 { rng.u32(1..self.size / 2) } else { 1 };
        let amount = i64::from(rng.u32(..20));

        match rng.u32(..81) {
            0..6 => Command::HashSet(number, count, amount),
            6..10 => Command::HashAdd(number, amount),
            10..14 => Command::HashRemove(number),
            14..16 => Command::HashAll,
            16..22 => Command::SetAdd(number, count),
            22..28 => Command::SetPop,
            28..30 => Command::SetAll,
            30..38 => Command::SortedAdd(number, count, amount),
            38..42 => Command::SortedPop,
            42..46 => Command::SortedRank(number),
            46 => Command::SortedRemoveBelow(amount),
            47..50 => Command::SortedAll,
            50..56 => Command::ListPush(number, count),
            56..60 => Command::ListPop,
            60..64 => Command::ListRotate,
            64..67 => Command::ListRemove(number),
            67..69 => Command::ListTrim(number),
            69..72 => Command::ListAll,
            72..78 => Command::StreamAdd(number, self.size / 2),
            78..80 => Command::StreamAll,
            _ => Command::DeleteAll,
        }
    }

    fn line(&self, command: Command) -> String {
        let keys = |generation| TYPES.map(|name| format!("{{bank}}{name}{}.{generation}", self.id));
        let [hash, set, zset, list, stream] = keys(self.generation);
        let each =
            |first, count, text: &dyn Fn(u32) -> String| join((first..first + count).map(text));

        match command {
            Command::HashSet(first, count, value) => {
                format!("HSET {hash} {}", each(first, count, &|it| format!("{it} {value}")))
            }
            Command::HashAdd(field, amount) => format!("HINCRBY {hash} {field} {amount}"),
            Command::HashRemove(field) => format!("HDEL {hash} {field}"),
            Command::HashAll => format!("HGETALL {hash}"),
            Command::SetAdd(first, count) => {
                format!("SADD {set} {}", each(first, count, &|it| it.to_string()))
            }
            Command::SetPop => format!("SPOP {set}"),
            Command::SetAll => format!("SMEMBERS {set}"),
            Command::SortedAdd(first, count, score) => {
                format!("ZADD {zset} {}", each(first, count, &|it| format!("{score} {it}")))
            }
            Command::SortedPop => format!("ZPOPMIN {zset}"),
            Command::SortedRank(member) => format!("ZRANK {zset} {member}"),
            Command::SortedRemoveBelow(score) => format!("ZREMRANGEBYSCORE {zset} -inf ({score}"),
            Command::SortedAll => format!("ZRANGE {zset} 0 -1 WITHSCORES"),
            Command::ListPush(first, count) => {
                format!("RPUSH {list} {}", each(first, count, &|it| it.to_string()))
            }
            Command::ListPop => format!("LPOP {list}"),
            Command::ListRotate => format!("LMOVE {list} {list} RIGHT LEFT"),
            Command::ListRemove(value) => format!("LREM {list} 0 {value}"),
            Command::ListTrim(last) => format!("LTRIM {list} 0 {last}"),
            Command::ListAll => format!("LRANGE {list} 0 -1"),
            Command::StreamAdd(value, most) => format!("XADD {stream} MAXLEN {most} * n {value}"),
            Command::StreamAll => format!("XRANGE {stream} - +"),
            Command::DeleteAll => format!("DEL {}", join(keys(self.generation))),
            Command::DeletePrevious => format!("DEL {}", join(keys(self.generation - 1))),
        }
    }
}

impl User for Collector {
    fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8> {
        let mut commands = Vec::new();
        if self.is_unsure && self.pending.is_empty() {
            self.generation += 1;
            self.model = Model::default();
            self.is_unsure = false;
            commands.push((Command::DeletePrevious, Way::Plain));
        }

        let is_due = self.next_at <= now && self.pending.len() < PENDING_MAX;
        if is_due && !self.is_unsure && !shared.rests {
            self.next_at = now + Duration::from_millis(shared.rng.u64(..40));
            for _ in 0..shared.rng.usize(1..4) {
                commands.push((self.draw(&mut shared.rng), Way::draw(shared)));
            }
        }

        self.pending.extend(&commands);
        commands.into_iter().flat_map(|(command, way)| way.encode(&self.line(command))).collect()
    }

    fn on_answer(
        &mut self,
        now: Time,
        epoch: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String> {
        let (command, way) = self.pending.pop_front().ok_or("a reply has no command")?;
        self.is_unsure |= answer == Answer::Unknown;
        let Answer::Done(text) = answer else { return Ok(()) };

        self.answered_at = now;
        shared.operations += 1;
        if self.is_unsure {
            return Ok(());
        }

        shared.cells.add("collections", &format!("{way:?} in {}", epoch.layout()));
        if self.model.scores.len() > 128 {
            shared.cells.add("collections", "large");
        }
        hold!(
            self.model.accepts(command, &text),
            "`{}` ({way:?}) was answered with {text}",
            self.line(command)
        );
        Ok(())
    }

    fn is_served(&self, since: Time) -> bool {
        self.answered_at > since
    }
}

impl Model {
    /// Applies a command. Returns false if `text` cannot be its reply.
    fn accepts(&mut self, command: Command, text: &str) -> bool {
        let numbers = || Vec::from_iter(text.split(' ').filter_map(|it| it.parse::<u32>().ok()));
        match command {
            Command::HashAll => {
                let all = numbers();
                let pairs = all.as_chunks().0.iter().map(|&[field, value]| (field, value.into()));
                all.len() == 2 * self.hash.len() && BTreeMap::from_iter(pairs) == self.hash
            }
            Command::SetAll => {
                numbers().len() == self.set.len() && BTreeSet::from_iter(numbers()) == self.set
            }
            Command::SetPop => match numbers()[..] {
                [member] => self.set.remove(&member),
                _ => self.set.is_empty(),
            },
            Command::StreamAdd(value, most) => {
                let parse = |(ms, count): (&str, &str)| ms.parse().ok().zip(count.parse().ok());
                let Some(id) = text.split_once('-').and_then(parse) else { return false };
                let is_highest = self.stream.back().is_none_or(|(last, _)| id > *last);

                self.stream.push_back((id, value));
                self.stream.drain(..self.stream.len().saturating_sub(most as usize));
                is_highest
            }
            Command::DeletePrevious => true,
            other => text == self.reply_to(other),
        }
    }

    /// Applies a command that has only one right reply, and returns that.
    fn reply_to(&mut self, command: Command) -> String {
        match command {
            Command::HashSet(first, count, value) => {
                count_where(first, count, |field| self.hash.insert(field, value).is_none())
            }
            Command::HashAdd(field, amount) => {
                let value = self.hash.entry(field).or_default();
                *value += amount;
                value.to_string()
            }
            Command::HashRemove(field) => {
                count_where(field, 1, |it| self.hash.remove(&it).is_some())
            }
            Command::SetAdd(first, count) => count_where(first, count, |it| self.set.insert(it)),
            Command::SortedAdd(first, count, score) => {
                count_where(first, count, |member| self.scores.insert(member, score).is_none())
            }
            Command::SortedPop => {
                let first = self.ranking().first().copied();
                join(first.map(|it| format!("{it} {}", self.scores.remove(&it).unwrap_or(0))))
            }
            Command::SortedRank(member) => {
                or_nil(self.ranking().iter().position(|it| *it == member))
            }
            Command::SortedRemoveBelow(bound) => {
                self.scores.extract_if(.., |_, score| *score < bound).count().to_string()
            }
            Command::SortedAll => join(
                self.ranking().iter().map(|member| format!("{member} {}", self.scores[member])),
            ),
            Command::ListPush(first, count) => {
                self.list.extend(first..first + count);
                self.list.len().to_string()
            }
            Command::ListPop => or_nil(self.list.pop_front()),
            Command::ListRotate => {
                or_nil(self.list.pop_back().inspect(|last| self.list.push_front(*last)))
            }
            Command::ListRemove(value) => {
                let before = self.list.len();
                self.list.retain(|it| *it != value);
                (before - self.list.len()).to_string()
            }
            Command::ListTrim(last) => {
                self.list.truncate(last as usize + 1);
                "OK".into()
            }
            Command::ListAll => join(&self.list),
            Command::StreamAll => join(
                self.stream.iter().map(|((ms, count), value)| format!("{ms}-{count} n {value}")),
            ),
            Command::DeleteAll => {
                let Model { hash, set, scores, list, stream } = std::mem::take(self);
                let sizes = [hash.len(), set.len(), scores.len(), list.len(), stream.len()];
                sizes.iter().filter(|size| **size > 0).count().to_string()
            }
            other => unreachable!("{other:?} has several right replies"),
        }
    }

    /// The members of the sorted set, by score and then by their text.
    fn ranking(&self) -> Vec<u32> {
        let mut members = Vec::from_iter(self.scores.keys().copied());
        members.sort_by_cached_key(|member| (self.scores[member], member.to_string()));
        members
    }
}

fn count_where(first: u32, count: u32, mut holds: impl FnMut(u32) -> bool) -> String {
    (first..first + count).filter(|it| holds(*it)).count().to_string()
}

fn or_nil(value: Option<impl ToString>) -> String {
    value.map_or("nil".into(), |it| it.to_string())
}

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|it| it.to_string())).join(" ")
}
