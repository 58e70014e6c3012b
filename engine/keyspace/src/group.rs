//! The run of one group of steps.

use crate::draft::{Draft, Editor};
use crate::opened::{Mention, Opened};
use crate::operations::{self, Output, Stop};
use crate::{Budget, Entries, Stored};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use hashbrown::HashTable;
use wire::cache::ops::When;
use wire::cache::steps::collections::{Access, Call, Op};
use wire::cache::steps::results::{Failure, Status, Value};
use wire::cache::steps::{Action, Key, Seen, Step};

/// The number of drafts above which they are found by a hash table, and not by a search.
const SEARCHED_MAX: usize = 8;

/// The drafts of a group's keys. One value can run several groups in turn, which reuses its memory.
pub struct Group<'a, H> {
    drafts: Vec<Draft<'a, H>>,
    /// The hashes and positions of the drafts, once there are more than [`SEARCHED_MAX`].
    index: HashTable<(u64, usize)>,
    /// The keys of the running operation on collections.
    mentions: Vec<Mention<'a>>,
}

/// The reason why a group has no effect. Its drafts and results must be discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Halt<E> {
    /// A watched key has changed.
    Changed,
    /// A watched key is absent, as it was, but may have existed meanwhile.
    Unsure,
    /// A key is no longer as a script saw it.
    Stale,
    /// The group exceeds its budget.
    Exceeded,
    /// The group has malformed operands, or a step that the caller must run itself, such as a
    /// script.
    Unsupported,
    /// A key cannot be used now.
    Unavailable(E),
}

impl<H> Default for Group<'_, H> {
    fn default() -> Self {
        Group { drafts: Vec::new(), index: HashTable::new(), mentions: Vec::new() }
    }
}

impl<'a, H: Copy> Group<'a, H> {
    /// The state in which the last run left each key that it used, in the order of first use.
    #[inline]
    pub fn drafts(&self) -> &[Draft<'a, H>] {
        &self.drafts
    }

    /// Runs steps, and appends their results to `results`. Returns the group's status, which only
    /// an [`Action::Answer`] changes from [`Status::Done`].
    ///
    /// # Errors
    /// The reason why the group cannot take effect.
    #[inline]
    pub fn run<E: Entries<Handle = H>>(
        &mut self,
        entries: &mut E,
        steps: &[Step<'a>],
        budget: &mut Budget,
        results: &mut Vec<u8>,
    ) -> Result<Status, Halt<E::Error>> {
        self.drafts.clear();
        self.index.clear();

        let mut status = Status::Done;
        let mut was_true = true;
        let mut answered_bytes = None;
        for step in steps {
            if step.is_conditional && !was_true {
                skip(entries, step, results)?;
                continue;
            }

            was_true = match step.action {
                Action::Answer(answered, encoded) => {
                    entries.find(step.key.name, true).map_err(Halt::Unavailable)?;
                    results.extend_from_slice(encoded);
                    answered_bytes = Some(results.len());
                    status = answered;
                    true
                }
                Action::Rename(to, when) => {
                    let moved = self.rename(entries, step.key, to, when, budget)?;
                    write_outcome(moved.map(|it| Value::Number(it.into())), results)
                }
                Action::Collection(call) => {
                    let results = answered_bytes.is_none().then_some(&mut *results);
                    self.run_call(entries, step.key, call, Output { results, budget })?
                }
                _ => self.run_on_one_key(entries, step, budget, results)?,
            };

            if let Some(length) = answered_bytes {
                results.truncate(length);
            }
            if results.len() > budget.results_bytes {
                return Err(Halt::Exceeded);
            }
        }
        Ok(status)
    }

    /// Runs an operation on collections, and appends its result. Returns false if it failed.
    #[inline(never)]
    fn run_call<E: Entries<Handle = H>>(
        &mut self,
        entries: &mut E,
        first: Key<'a>,
        call: Call<'a>,
        mut out: Output<'_>,
    ) -> Result<bool, Halt<E::Error>> {
        self.mentions.clear();
        for key in [first].into_iter().chain(call.other_keys()) {
            let at = self.open(entries, key.name, false)?;
            if call.op.access() == Access::Read && call.op != Op::IsReady {
                entries.on_read(self.drafts[at].handle, key.name);
            }

            let editor = self.editor(entries, at, key);
            let is_foreign = editor.draft.exists() && !editor.exists();
            self.mentions.push(Mention::new(key, at, is_foreign));
        }

        let start = out.results.as_ref().map_or(0, |it| it.len());
        let mut keys = Opened { drafts: &mut self.drafts, mentions: &mut self.mentions };
        let ran = operations::run(call, &mut keys, &mut out);
        keys.close();

        match (ran, out.results) {
            (Err(Stop::Exceeded), _) => return Err(Halt::Exceeded),
            (Err(Stop::Malformed), _) => return Err(Halt::Unsupported),
            (Err(Stop::Failed(failure)), Some(results)) => {
                results.truncate(start);
                Value::Failed(failure).write(results);
            }
            _ => {}
        }
        Ok(ran.is_ok())
    }

    /// Runs a step, and appends its result. Returns false if it failed, or is a test that is false.
    #[inline(always)]
    fn run_on_one_key<E: Entries<Handle = H>>(
        &mut self,
        entries: &mut E,
        step: &Step<'a>,
        budget: &mut Budget,
        results: &mut Vec<u8>,
    ) -> Result<bool, Halt<E::Error>> {
        let at = self.open(entries, step.key.name, step.is_blind())?;
        let handle = self.drafts[at].handle;

        match step.action {
            Action::Script(_) | Action::Flush | Action::Staged(_) => return Err(Halt::Unsupported),
            Action::Declare => return Ok(true),
            Action::Publish { .. } => return Ok(write_outcome(Ok(Value::Number(0)), results)),
            Action::Expect(seen) => return check_seen(entries, handle, seen),
            Action::Watch { mark, existed } => {
                return check_watch(entries, handle, step.key.name, mark, existed);
            }
            Action::Mark => {
                Value::Number(entries.mark().cast_signed()).write(results);
                return Ok(true);
            }
            Action::Get | Action::Range(..) => entries.on_read(handle, step.key.name),
            _ => {}
        }

        let mut editor = self.editor(entries, at, step.key);
        let is_true = apply(&mut editor, step.action, results);
        spend(budget, editor.work_bytes)?;
        Ok(is_true)
    }

    /// Moves a value and its deadline. The result is true if it did.
    fn rename<E: Entries<Handle = H>>(
        &mut self,
        entries: &mut E,
        from: Key<'a>,
        to: Key<'a>,
        when: When,
        budget: &mut Budget,
    ) -> Result<Result<bool, Failure>, Halt<E::Error>> {
        let source_at = self.open(entries, from.name, false)?;
        let target_at = self.open(entries, to.name, false)?;

        let mut source = self.editor(entries, source_at, from);
        let collection = source.collection().cloned().map(Box::new);
        let value = if collection.is_some() { Some(&[][..]) } else { source.value() };
        let Some(value) = value.map(<[u8]>::to_vec) else { return Ok(Err(Failure::Absent)) };
        let deadline = source.draft.deadline;
        spend(budget, source.work_bytes + value.len())?;

        let mut target = self.editor(entries, target_at, to);
        if source_at == target_at || !target.meets(when) {
            return Ok(Ok(false));
        }
        if let Err(failure) = target.check_length(value.len()) {
            return Ok(Err(failure));
        }

        target.replace(Cow::Owned(value), deadline);
        target.draft.collection = collection;
        self.editor(entries, source_at, from).delete();
        Ok(Ok(true))
    }

    #[inline(always)]
    fn editor<'d, E: Entries<Handle = H>>(
        &'d mut self,
        entries: &'d E,
        at: usize,
        key: Key<'a>,
    ) -> Editor<'d, 'a, H> {
        let draft = &mut self.drafts[at];
        let stored = entries.get(draft.handle).map_or(&[][..], |it| it.value);
        Editor { draft, stored, header: key.header, now: entries.now(), work_bytes: 0 }
    }

    /// Returns the position of a key's draft, which is added if there is none.
    #[inline(always)]
    fn open<E: Entries<Handle = H>>(
        &mut self,
        entries: &mut E,
        name: &'a [u8],
        is_blind: bool,
    ) -> Result<usize, Halt<E::Error>> {
        let handle = entries.find(name, is_blind).map_err(Halt::Unavailable)?;
        let known = if self.drafts.len() <= SEARCHED_MAX {
            self.drafts.iter().position(|it| it.name == name)
        } else {
            self.find_by_hash::<E>(E::hash(handle), name)
        };
        if let Some(at) = known {
            return Ok(at);
        }

        let stored = entries.get(handle).map(|it| (it.deadline, it.value.len()));
        let draft = self.drafts.push_mut(Draft::new(name, handle, stored));
        if let Some(collection) = entries.collection(handle) {
            draft.collection = Some(Box::new(collection.clone()));
        }
        Ok(self.drafts.len() - 1)
    }

    fn find_by_hash<E: Entries<Handle = H>>(&mut self, hash: u64, name: &[u8]) -> Option<usize> {
        for at in self.index.len()..self.drafts.len() {
            let hash = E::hash(self.drafts[at].handle);
            self.index.insert_unique(hash, (hash, at), |(hash, _)| *hash);
        }

        let found = self.index.find(hash, |(_, at)| self.drafts[*at].name == name);
        found.map(|(_, at)| *at)
    }
}

/// Runs an action that needs only its key's draft, and appends its result. Returns false if it
/// failed, or is a test that is false.
#[inline(always)]
fn apply<'a, H>(key: &mut Editor<'_, 'a, H>, action: Action<'a>, results: &mut Vec<u8>) -> bool {
    let flag = |is_set: bool| Value::Number(is_set.into());
    let length = |bytes: usize| Value::Number(bytes as i64);

    if key.collection().is_some() && needs_string(&action) {
        return write_outcome(Err(Failure::WrongType), results);
    }

    let outcome = match action {
        Action::Get => Ok(key.value().map_or(Value::Nil, Value::Bytes)),
        Action::Range(from, to) => Ok(Value::Bytes(range(key.value().unwrap_or(&[]), from, to))),
        Action::Length => Ok(key.length().map_or(Value::Nil, length)),
        Action::Ttl => Ok(key.ttl_ms().map_or(Value::Nil, Value::Number)),

        Action::Describe => {
            key.describe(results);
            return true;
        }

        Action::Equals(expected) => {
            return write_test(key.value().map(|it| it == expected), results);
        }
        Action::Differs(other) => return write_test(Some(key.value() != Some(other)), results),
        Action::IsAbsent => return write_test(Some(!key.exists()), results),

        Action::Put(value, ttl, when) => key.put(value, ttl, when).map(flag),
        Action::Delete => Ok(flag(key.delete())),
        Action::Add(by) => key.add(by).map(Value::Number),
        Action::AddFloat(operand) => match key.add_float(operand) {
            Ok(()) => Ok(key.value().map_or(Value::Nil, Value::Bytes)),
            Err(failure) => Err(failure),
        },
        Action::Append(more) => key.append(more).map(length),
        Action::Overwrite(offset, bytes) => key.overwrite(offset, bytes).map(length),
        Action::Expire(ttl_ms, when) => Ok(flag(key.expire(ttl_ms, when))),
        Action::Persist => Ok(flag(key.persist())),

        Action::Store(value, deadline) => return key.store(value, deadline).is_ok(),
        Action::Remove => {
            key.delete();
            return true;
        }

        Action::Mark
        | Action::Rename(..)
        | Action::Collection(_)
        | Action::Publish { .. }
        | Action::Staged(_)
        | Action::Flush
        | Action::Watch { .. }
        | Action::Declare
        | Action::Script(_)
        | Action::Expect(_)
        | Action::Answer(..) => unreachable!("the group runs these itself"),
    };
    write_outcome(outcome, results)
}

/// True if an action fails on a collection.
#[cold]
fn needs_string(action: &Action<'_>) -> bool {
    use Action::{Add, AddFloat, Append, Differs, Equals, Get, Length, Overwrite, Range};
    match action {
        Get | Range(..) | Length | Equals(_) | Differs(_) => true,
        other => matches!(other, Add(_) | AddFloat(_) | Append(_) | Overwrite(..)),
    }
}

/// Appends a result, and returns false if it is a failure.
#[inline(always)]
fn write_outcome(outcome: Result<Value<'_>, Failure>, results: &mut Vec<u8>) -> bool {
    outcome.unwrap_or_else(Value::Failed).write(results);
    outcome.is_ok()
}

/// Appends the result of a test, and returns whether it is true.
#[inline]
fn write_test(is_true: Option<bool>, results: &mut Vec<u8>) -> bool {
    is_true.map_or(Value::Nil, |it| Value::Number(it.into())).write(results);
    is_true == Some(true)
}

/// Passes over a step whose condition is not met.
fn skip<E: Entries>(
    entries: &mut E,
    step: &Step<'_>,
    results: &mut Vec<u8>,
) -> Result<(), Halt<E::Error>> {
    for name in step.names() {
        entries.find(name, true).map_err(Halt::Unavailable)?;
    }
    if step.action.has_result() {
        Value::Nil.write(results);
    }
    Ok(())
}

#[inline(always)]
fn spend<E>(budget: &mut Budget, bytes: usize) -> Result<(), Halt<E>> {
    budget.work_bytes = budget.work_bytes.checked_sub(bytes).ok_or(Halt::Exceeded)?;
    Ok(())
}

fn check_seen<E: Entries>(
    entries: &E,
    handle: E::Handle,
    seen: Seen,
) -> Result<bool, Halt<E::Error>> {
    let version = entries.get(handle).map(|it| it.version);
    let is_unchanged = match seen {
        Seen::Absent => version.is_none(),
        Seen::Version(seen) => version == Some(seen),
        // That call has written the key, and any later write would have a higher version.
        Seen::WrittenBy { session, sequence } => {
            let mark = entries.mark_after(session, sequence);
            version.zip(mark).is_some_and(|(version, mark)| version <= mark)
        }
    };
    if is_unchanged { Ok(true) } else { Err(Halt::Stale) }
}

fn check_watch<E: Entries>(
    entries: &mut E,
    handle: E::Handle,
    name: &[u8],
    mark: u64,
    existed: bool,
) -> Result<bool, Halt<E::Error>> {
    match entries.get(handle) {
        Some(Stored { version, .. }) if version <= mark => Ok(true),
        Some(_) => Err(Halt::Changed),
        None if existed => Err(Halt::Changed),
        None => entries.has_stayed_absent(name, mark).then_some(true).ok_or(Halt::Unsure),
    }
}

/// The part of a value that `GETRANGE` returns.
fn range(value: &[u8], from: i64, to: i64) -> &[u8] {
    let length = value.len() as i64;
    let offset = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    let start = offset(from);
    let end = offset(to).min(length - 1);

    let is_empty = start > end || (from < 0 && to < from);
    if is_empty { &[] } else { &value[start as usize..=end as usize] }
}
