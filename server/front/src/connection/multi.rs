//! `MULTI`, `EXEC` and `WATCH`.
//!
//! `EXEC` puts the steps of all queued commands on keys into one plan, after a check of each
//! watched key. Its other commands, such as `SELECT` or `SCAN`, run afterwards as its *tail*.

use super::answers::{Answer, Item};
use super::commands::Start;
use super::routing::Class;
use super::{Connection, Surroundings};
use crate::driver::Guest;
use lua::Script;
use resp::{
    Args, Blocking, Command, Key, Plan, Reply, ScriptCommand, Spec, WORD_BYTES, errors, next_result,
};
use std::collections::{BTreeMap, BTreeSet};
use wire::auth::{Need, Scope, Verb};
use wire::bytes::Reader;
use wire::cache::redis::{Epoch, KeyLayout};
use wire::cache::steps::results::Value;
use wire::cache::steps::{put_value, values};

/// The maximum memory of the commands that `MULTI` queues, in bytes.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The maximum number of watched keys.
const WATCHED_MAX: usize = 10_000;
const KEYSPACE_FIRST: &str = "EXECABORT KEYS, SCAN, DBSIZE and the flushes run after the rest of a transaction, so they must follow all commands on keys";
const NO_SUBSCRIPTIONS: &str = "ERR subscriptions cannot change inside a transaction";

/// The commands queued since `MULTI`.
#[derive(Default)]
pub(super) struct Multi {
    /// The words of all commands, each preceded by its length.
    words: Vec<u8>,
    /// Each command, and the offset at which its words end.
    commands: Vec<(&'static Spec, usize)>,
    /// The memory that they count as, in bytes.
    bytes: usize,
    /// True if a command was refused, so that `EXEC` must fail.
    pub is_spoiled: bool,
}

/// The conditions that `WATCH` has set for the next `EXEC`.
#[derive(Default)]
pub(super) struct Watches {
    /// The mark at which each key was first watched, and whether it existed then.
    keys: BTreeMap<Box<[u8]>, (u64, bool)>,
    bytes: usize,
    /// The epoch in which they were watched. A conversion rewrites every key.
    epoch: Epoch,
    /// True if a `WATCH` has failed, which aborts the next `EXEC`. A pipelining client sends `EXEC`
    /// before it sees the error, so its transaction would otherwise run unguarded.
    pub has_failed: bool,
}

/// A transaction whose steps are in a plan.
#[derive(Default)]
struct Planned {
    items: Vec<Item>,
    scripts: Vec<Script>,
    has_keyspace: bool,
    has_selection: bool,
}

impl Multi {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Watches {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds keys, given the results of their `WATCH`.
    pub fn add(&mut self, names: Vec<Box<[u8]>>, results: &mut Reader<'_>) {
        let Value::Number(mark) = next_result(results) else { unreachable!("a mark is a number") };
        for name in names {
            let existed = next_result(results) != Value::Nil;
            self.bytes += name.len() + WORD_BYTES;
            self.keys.insert(name, (mark.cast_unsigned(), existed));
        }
    }
}

impl<G: Guest> Connection<G> {
    /// Queues a command after `MULTI`.
    pub(super) fn queue<L>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        words: Args<'_>,
    ) -> Start {
        // `EXEC` cannot wait for a script that only the cluster has.
        if spec.name.starts_with("evalsha")
            && let Ok(Command::Eval(eval)) = spec.parse(words, plan)
            && self.find_script(eval, words).is_none()
            && let Some(start) = self.look_for_script(cx, eval, words)
        {
            return start;
        }

        let multi = self.multi.as_mut().expect("a transaction is open");
        let bytes: usize = words.iter().map(|word| word.len() + WORD_BYTES).sum();
        if multi.bytes + bytes > QUEUED_BYTES_MAX {
            let error = Reply::error("ERR the commands of a transaction exceed 64 MiB");
            return self.reject(cx.now, Some(spec), error);
        }

        words.iter().for_each(|word| put_value(&mut multi.words, word));
        multi.commands.push((spec, multi.words.len()));
        multi.bytes += bytes;
        self.answer(cx.now, Some(spec), Reply::status("QUEUED"));
        Start::Started
    }

    pub(super) fn exec<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
    ) -> Result<Start, Reply> {
        let multi = self.multi.take().ok_or(Reply::error("ERR EXEC without MULTI"))?;
        let started = self.start_transaction(cx, plan, spec, &multi);

        if started == Ok(Start::Waits) {
            self.multi = Some(multi);
        } else {
            self.watches = Watches::default();
        }
        started
    }

    fn start_transaction<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        multi: &Multi,
    ) -> Result<Start, Reply> {
        if multi.is_spoiled {
            return Err(Reply::error(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        let Watches { keys, epoch, has_failed, .. } = &self.watches;
        if *has_failed || (!keys.is_empty() && *epoch != cx.view.epoch) {
            return Err(cx.view.refusal.clone().unwrap_or(Reply::NullArray));
        }

        for (name, (mark, existed)) in keys {
            plan.add_watched(name, *mark, *existed);
        }
        let is_watched = !keys.is_empty();
        let Planned { items, scripts, has_selection, .. } = self.plan_queued(plan, multi)?;
        self.check_rights(plan).map_err(discarded)?;
        if plan.context.layout == KeyLayout::Spread {
            plan.keep_messages_with_keys();
        }

        let has_tail = items.iter().any(|item| matches!(item, Item::Due(..)));
        if plan.units().is_empty() {
            if !self.pending.is_empty() {
                return Ok(self.drain());
            }
            self.answer_without_parts(cx.now, spec, Answer::Exec(items));
            return Ok(Start::Started);
        }

        let may_divide = has_selection || plan.context.layout == KeyLayout::Spread;
        let class = Class::Transaction { is_divisible: may_divide && !is_watched };
        let started = self.start_plan(cx, plan, spec, class, Answer::Exec(items), scripts)?;
        self.is_draining |= has_tail;
        Ok(started)
    }

    /// Adds the steps of the queued commands to a plan.
    fn plan_queued(&mut self, plan: &mut Plan, multi: &Multi) -> Result<Planned, Reply> {
        let mut planned = Planned::default();
        planned.items.reserve_exact(multi.commands.len());

        let mut words = Vec::new();
        let mut start = 0;
        for &(spec, end) in &multi.commands {
            let encoded = &multi.words[std::mem::replace(&mut start, end)..end];
            words.clear();
            words.extend(values(encoded).flatten());

            // Its reply is thousands of times as large as its words.
            if spec.name == "command" {
                planned.items.push(Item::Due(spec, encoded.into()));
                continue;
            }

            let units_before = plan.units().len();
            let item = match spec.parse(&words, plan) {
                Ok(Command::Data(_) | Command::Blocking(_) | Command::Eval(_))
                    if planned.has_keyspace =>
                {
                    return Err(Reply::error(KEYSPACE_FIRST));
                }
                Ok(Command::Data(shape) | Command::Blocking(Blocking { shape, .. })) => {
                    Item::Shaped(shape)
                }
                Ok(Command::Publish) => Item::Shaped(self.shape_of_publish(&words)),
                Ok(Command::Subscription(_)) => Item::Ready(Reply::error(NO_SUBSCRIPTIONS)),
                Ok(Command::Eval(eval)) => {
                    self.check_may_run_scripts()?;
                    let script = self.find_script(eval, &words).ok_or(errors::NOSCRIPT);
                    let shape = script.and_then(|script| {
                        let shape = eval.plan(&words, script.digest(), self.protocol, plan);
                        planned.scripts.push(script);
                        shape
                    });
                    shape.map_or_else(Item::Ready, Item::Shaped)
                }
                Ok(Command::Reply(reply)) | Err(reply) => Item::Ready(reply),
                Ok(command) => {
                    self.anticipate(&command, plan, &mut planned)?;
                    Item::Due(spec, encoded.into())
                }
            };

            if !matches!(item, Item::Shaped(_)) {
                plan.truncate(units_before);
            }
            planned.items.push(item);
        }
        Ok(planned)
    }

    /// Does the part of a command of the tail on which later commands on keys depend.
    fn anticipate(
        &mut self,
        command: &Command,
        plan: &mut Plan,
        planned: &mut Planned,
    ) -> Result<(), Reply> {
        match command {
            Command::Keyspace(_) => planned.has_keyspace = true,
            Command::Select(database) => {
                plan.context.database = *database;
                planned.has_selection = true;
            }
            Command::Script(ScriptCommand::Load(source)) => {
                self.check_may_run_scripts()?;
                self.guest.learn(source);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_may_run_scripts(&mut self) -> Result<(), Reply> {
        let need = Need { verbs: Verb::ScriptRun.into(), scope: Scope::Cluster };
        self.check_need(need).map_err(discarded)
    }

    /// Starts `WATCH`. No command may be pending.
    pub(super) fn watch<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        keys: &[Key],
    ) -> Result<Start, Reply> {
        if self.multi.is_some() {
            return Err(Reply::error("ERR WATCH inside MULTI is not allowed"));
        }

        let started = self.start_watch(cx, plan, spec, keys);
        self.watches.has_failed |= started.is_err();
        self.is_draining = true;
        started
    }

    fn start_watch<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        keys: &[Key],
    ) -> Result<Start, Reply> {
        let watches = &mut self.watches;
        watches.has_failed |= !watches.keys.is_empty() && watches.epoch != cx.view.epoch;
        watches.epoch = cx.view.epoch;

        let new = keys.iter().map(|key| &key[..]).filter(|it| !watches.keys.contains_key(*it));
        let new = BTreeSet::from_iter(new);
        if watches.keys.len() + new.len() > WATCHED_MAX {
            return Err(Reply::error(format!("ERR at most {WATCHED_MAX} keys can be watched")));
        }

        // The plan also names an earlier key, so that it fails unless all are in one shard.
        let first = watches.keys.keys().next().map_or(&keys[0][..], |name| name);
        plan.add_watch(new.iter().copied(), first);
        self.check_rights(plan)?;

        let answer = Answer::Watch(new.into_iter().map(Box::from).collect());
        self.start_plan(cx, plan, spec, Class::Read, answer, Vec::new())
    }

    /// Answers the next element of a transaction's tail.
    pub(super) fn continue_tail<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
    ) {
        match self.tail.next() {
            Item::Ready(reply) => self.send_reply(cx.now, cx.now, None, &reply),
            Item::Due(spec, encoded) => {
                plan.reset(self.context(cx));
                let start = self.run(cx, plan, spec, &Vec::from_iter(values(&encoded).flatten()));
                assert!(start == Start::Started, "no command is pending");
            }
            Item::Shaped(_) => unreachable!("a tail has replies in place of results"),
        }
    }
}

/// The reply to `EXEC` if one of its commands is not permitted.
fn discarded(cause: Reply) -> Reply {
    let cause = cause.error_text().unwrap_or_default();
    Reply::error([b"EXECABORT Transaction discarded because of: ", cause].concat())
}
