//! The users of a front. Each sends a pipeline, and checks its replies.

use super::Shared;
use super::bank::COUNTER;
use super::users::{Answer, User, Way, encode};
use engine::time::{Duration, Time};
use std::collections::VecDeque;
use wire::cache::redis::Epoch;

/// The TTL of a lock, in milliseconds. It outlasts a run.
const LOCK_MS: i64 = 600_000;
/// The number of accounts between which callers transfer. Their sum is always zero.
const ACCOUNTS: usize = 3;

/// A script that has a shortcut.
const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
/// Scripts that read and then write, so that a missed conflict loses an update. They use the keys
/// in `ARGV` without declaring them.
const ADD: &str = "local sum = (redis.call('get', KEYS[1]) or 0) + ARGV[1]
    redis.call('set', KEYS[1], sum)
    return sum";
const TRANSFER: &str = "redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) - ARGV[2])
    redis.call('set', ARGV[1], (redis.call('get', ARGV[1]) or 0) + ARGV[2])
    return 0";
/// A script that only reads if it runs a second time.
const REPLACE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return 0 end
    redis.call('set', KEYS[1], ARGV[1])
    return 1";
const SUM: &str = "local sum = redis.call('get', KEYS[1]) or 0
    for _, key in ipairs(ARGV) do sum = sum + (redis.call('get', key) or 0) end
    return sum + 0";

#[derive(Clone, Copy, Debug)]
enum Command {
    /// A command that must be accepted.
    Multi,
    Queued(usize, i64),

    Set(usize, i64),
    Add(usize, i64, Way),
    /// Sets a key in a script, unless it has that value.
    Replace(usize, i64),
    Get(usize),
    Delete(usize),
    SetAll(i64),
    GetAll,

    /// Increments or reads the bank's counter, whose floor was this.
    Count(i64, Way),
    ReadCount(i64, Way),
    /// Moves an amount from an account to the next one, in a script.
    Transfer(usize, i64),
    Exec,
    Audit(Way),

    Take,
    /// Releases the lock, with the caller's token or with another.
    Release(bool),
    Ttl,
}

pub(super) struct Caller {
    id: usize,
    /// True if it uses a lock. Otherwise it uses keys of its own, and the counter.
    locks: bool,
    /// The suffix of its keys, or of the lock. After an unknown outcome, they are not used again.
    generation: u64,
    values: [Option<i64>; 3],
    /// The epoch in which it took the lock, and the time until which it keeps it.
    held: Option<(Epoch, Time)>,
    pending: VecDeque<Command>,
    is_unsure: bool,
    next_at: Time,
    /// The time of its last reply that was not an error.
    answered_at: Time,
}

impl Caller {
    pub fn new(id: usize, locks: bool) -> Caller {
        let (generation, values, held, pending, is_unsure) = Default::default();
        Caller {
            id,
            locks,
            generation,
            values,
            held,
            pending,
            is_unsure,
            next_at: Time::ZERO,
            answered_at: Time::ZERO,
        }
    }

    fn draw_for_lock(&mut self, now: Time, shared: &mut Shared) -> Command {
        if self.generation != shared.lock {
            (self.generation, self.held) = (shared.lock, None);
        }
        match self.held {
            None => Command::Take,
            Some((_, until)) if until <= now => {
                shared.holder = None;
                Command::Release(true)
            }
            Some(_) => [Command::Ttl, Command::Release(false)][shared.rng.usize(..2)],
        }
    }

    fn words(&self, command: Command) -> Vec<String> {
        let Caller { id, generation, .. } = self;
        // In the spread layout, the third key may be in another shard.
        let key =
            |at: usize| format!("{{{}}}{id}.{generation}.{at}", ["bank", "bank", "other"][at]);
        let account = |at: usize| format!("{{bank}}account{}", at % ACCOUNTS);
        let accounts = Vec::from_iter((0..ACCOUNTS).map(account)).join(" ");

        let (script, line) = match command {
            Command::Multi => (None, "MULTI".into()),
            Command::Queued(at, amount) => (None, format!("INCRBY {} {amount}", account(at))),
            Command::Exec => (None, "EXEC".into()),

            Command::Set(at, value) => (None, format!("SET {} {value}", key(at))),
            Command::Add(at, amount, Way::Plain) => (None, format!("INCRBY {} {amount}", key(at))),
            Command::Add(at, amount, Way::Script) => (Some(ADD), format!("{} {amount}", key(at))),
            Command::Replace(at, value) => (Some(REPLACE), format!("{} {value}", key(at))),
            Command::Get(at) => (None, format!("GET {}", key(at))),
            Command::Delete(at) => (None, format!("DEL {}", key(at))),
            Command::SetAll(it) => {
                (None, format!("MSET {} {it} {} {it} {} {it}", key(0), key(2), key(1)))
            }
            Command::GetAll => (None, format!("MGET {} {} {}", key(0), key(1), key(2))),

            Command::Count(_, Way::Plain) => (None, format!("INCR {COUNTER}")),
            Command::Count(_, Way::Script) => (Some(ADD), format!("{COUNTER} 1")),
            Command::ReadCount(_, Way::Plain) => (None, format!("GET {COUNTER}")),
            Command::ReadCount(_, Way::Script) => (Some(SUM), COUNTER.into()),
            Command::Transfer(at, amount) => {
                (Some(TRANSFER), format!("{} {} {amount}", account(at), account(at + 1)))
            }
            Command::Audit(Way::Plain) => (None, format!("MGET {accounts}")),
            Command::Audit(Way::Script) => (Some(SUM), accounts),

            Command::Take => (None, format!("SET lock{generation} {id} NX PX {LOCK_MS}")),
            Command::Release(is_own) => {
                (Some(RELEASE), format!("lock{generation} {}", if is_own { *id } else { 99 }))
            }
            Command::Ttl => (None, format!("PTTL lock{generation}")),
        };

        let call = script.into_iter().flat_map(|source| ["EVAL", source, "1"]);
        call.chain(line.split(' ')).map(String::from).collect()
    }

    /// Applies a command to the caller's copy of its keys, and returns the reply that it must get.
    fn expect(&mut self, command: Command) -> String {
        match command {
            Command::Set(at, value) => {
                self.values[at] = Some(value);
                "OK".into()
            }
            Command::Replace(at, value) => {
                u8::from(self.values[at].replace(value) != Some(value)).to_string()
            }
            Command::SetAll(value) => {
                self.values.fill(Some(value));
                "OK".into()
            }
            Command::GetAll => [0, 1, 2].map(|at| self.expect(Command::Get(at))).join(" "),
            Command::Add(at, amount, _) => {
                let sum = self.values[at].unwrap_or(0) + amount;
                self.values[at].insert(sum).to_string()
            }
            Command::Get(at) => self.values[at].map_or("nil".into(), |it| it.to_string()),
            Command::Delete(at) => u8::from(self.values[at].take().is_some()).to_string(),
            other => unreachable!("{other:?} is not on its keys"),
        }
    }

    fn check_lock(
        &mut self,
        now: Time,
        epoch: Epoch,
        command: Command,
        text: &str,
        shared: &mut Shared,
    ) -> bool {
        if self.held.is_some_and(|(taken_in, _)| taken_in.layout() != epoch.layout()) {
            shared.cells.add("lock", "held across a conversion");
        }
        let (cell, is_right) = match command {
            Command::Take if text == "nil" => ("refused", true),
            Command::Take => {
                self.held = Some((epoch, now + Duration::from_millis(shared.rng.u64(..3_000))));
                ("taken", shared.holder.replace(self.id).is_none())
            }
            Command::Release(true) => ("released", self.held.take().is_some() && text == "1"),
            Command::Release(false) => ("kept from another token", text == "0"),
            _ => {
                return text.parse().is_ok_and(|left: i64| (LOCK_MS / 2..=LOCK_MS).contains(&left));
            }
        };
        shared.cells.add("lock", cell);
        is_right
    }
}

impl User for Caller {
    /// A caller with its own keys does not wait for earlier replies.
    fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8> {
        if self.is_unsure && self.pending.is_empty() {
            (self.generation, self.values, self.is_unsure) =
                (self.generation + 1, [None; 3], false);
        }
        if now < self.next_at
            || self.is_unsure
            || shared.rests
            || self.pending.len() > if self.locks { 0 } else { 40 }
        {
            return Vec::new();
        }
        self.next_at =
            now + Duration::from_millis(shared.rng.u64(..if self.locks { 200 } else { 15 }));

        let mut commands = Vec::new();
        if self.locks {
            commands.push(self.draw_for_lock(now, shared));
        } else {
            (0..shared.rng.usize(1..5)).for_each(|_| draw(shared, &mut commands));
        }

        let mut out = Vec::new();
        for command in commands {
            out.extend(encode(self.words(command)));
            self.pending.push_back(command);
        }
        out
    }

    fn on_answer(
        &mut self,
        now: Time,
        epoch: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String> {
        let command = self.pending.pop_front().ok_or("a reply has no command")?;
        let text = match answer {
            Answer::Done(text) => text,
            Answer::NotApplied => {
                shared.cells.add("pipeline", "not applied");
                return Ok(());
            }
            Answer::Unknown => {
                shared.cells.add("pipeline", "timed out");
                if self.locks && self.generation == shared.lock {
                    (shared.lock, shared.holder) = (shared.lock + 1, None);
                }
                self.is_unsure = !self.locks;
                return Ok(());
            }
        };
        if !matches!(command, Command::Multi | Command::Queued(..)) {
            self.answered_at = now;
            shared.operations += 1;
        }

        let sum = || text.split(' ').filter_map(|it| it.parse::<i64>().ok()).sum::<i64>();
        let is_right = match command {
            Command::Multi | Command::Queued(..) => true,
            Command::Count(floor, way) => {
                shared.cells.add("counter", &format!("incremented: {way:?}"));
                return shared.counter.on_increment(floor, sum());
            }
            Command::ReadCount(floor, way) => {
                shared.cells.add("counter", &format!("read: {way:?}"));
                sum() >= floor
            }
            Command::Transfer(..) | Command::Exec => true,
            Command::Audit(way) => {
                shared.cells.add("transfers", &format!("audited: {way:?}"));
                sum() == 0
            }
            _ if self.locks => {
                self.generation != shared.lock
                    || self.check_lock(now, epoch, command, &text, shared)
            }
            _ => {
                shared.cells.add("pipeline", &format!("answered in {}", epoch.layout()));
                self.is_unsure || text == self.expect(command)
            }
        };
        hold!(
            is_right,
            "`{}` was answered with {text} in {epoch:?}; values {:?}, holder {:?}",
            self.words(command).join(" "),
            self.values,
            shared.holder
        );
        Ok(())
    }

    fn is_served(&self, since: Time) -> bool {
        self.answered_at > since
    }
}

/// Appends a random command, or a transaction.
fn draw(shared: &mut Shared, commands: &mut Vec<Command>) {
    let at = shared.rng.usize(..7) / 3;
    let number = i64::from(shared.rng.u32(1..1_000));
    let way = Way::draw(shared);

    let command = match shared.rng.u32(..64) {
        0..9 => Command::Set(at, number),
        9..12 => Command::Replace(at, number),
        12..40 => Command::Add(at, number, Way::Plain),
        40..43 => Command::Add(at, number, Way::Script),
        43..47 => Command::Delete(at),
        47..50 => Command::Get(at),
        50 => Command::SetAll(number),
        51 => Command::GetAll,
        52..57 => Command::Count(shared.counter.floor(), way),
        57 | 58 => Command::ReadCount(shared.counter.floor(), way),
        59 | 60 => Command::Transfer(at, number),
        61 | 62 => Command::Audit(way),
        _ => {
            commands.extend([
                Command::Multi,
                Command::Queued(at, number),
                Command::Queued(at + 1, -number),
            ]);
            Command::Exec
        }
    };
    commands.push(command);
}
