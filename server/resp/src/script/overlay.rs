//! A job's private copy of its keys. It records what the running group has read and written.
//!
//! A string's effect is its final state. A collection may be large, so its effects are the steps
//! that changed it, which the shard runs again. They are kept in the group's *journal*, with its
//! messages, and precede the final states.

use super::Fetch;
use keyspace::job::{Copy, Entry, Listing};
use keyspace::{Budget, Collection, Draft, Entries, Group, Halt, Stored};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wire::cache::read_keys;
use wire::cache::steps::{Action, Key, Seen, Step};

/// The memory that a key counts as besides its name and value, in bytes.
const SLOT_BYTES: usize = 128;

/// The keys that a job has used.
pub(super) struct Overlay<'f> {
    now: u64,
    mark: u64,
    fetch: &'f mut Fetch<'f>,
    slots: Vec<Slot>,
    index: BTreeMap<Rc<[u8]>, usize>,
    /// The calls of the requests so far, as a later request names them. The last one is running.
    requests: Vec<Seen>,
    /// The checks that the running group needs.
    reads: Vec<(usize, Seen)>,
    /// The earlier states of the keys that the running group has written, oldest first.
    undo: Vec<(usize, State)>,
    /// The length of `undo` at the last savepoint.
    saved: usize,
    journal: Journal,
    /// The number of the period since the last savepoint. A key's state is saved once in each.
    period: u32,
    /// The size of the keys and values that were loaded, and of those that the group has written.
    loaded_bytes: usize,
    loaded_before_group: usize,
    written_bytes: usize,
    /// The limit on what a group loads, and on what it writes.
    pub group_bytes_max: usize,
    /// True if the keys come from their shard's leader, which can supply collections.
    pub is_at_leader: bool,
}

/// Steps that the shard must run as they are.
#[derive(Default)]
struct Journal {
    encoded: Vec<u8>,
    steps: usize,
}

/// A point to which the running group's writes can be undone.
#[derive(Clone, Copy, Default)]
pub(super) struct Savepoint {
    undo: usize,
    journal_bytes: usize,
    journal_steps: usize,
}

struct Slot {
    name: Rc<[u8]>,
    state: State,
    /// The last request that has a check of the key, counted from 1.
    checked_by: usize,
    /// The last period in which `state` was saved.
    saved_in: u32,
}

#[derive(Clone, Default)]
struct State {
    /// The entry, or `None` if it has not been loaded.
    entry: Option<Option<Stored<Rc<Vec<u8>>>>>,
    collection: Option<Collection>,
    /// The request that has last written the key, counted from 1; 0 = none.
    writer: usize,
    /// True if the running group has written or deleted the key.
    is_changed: bool,
    /// True if it has replaced or deleted the value, or set the deadline, in a way that the journal
    /// does not show.
    has_new_value: bool,
    has_new_deadline: bool,
}

/// The reason why a group cannot go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    Cancelled,
    ReadTooMuch,
    WroteTooMuch,
    /// It uses a collection or a channel, and is not run by its shard's leader.
    NeedsShard,
}

impl<'f> Overlay<'f> {
    pub fn new(
        now: u64,
        mark: u64,
        keys: Vec<(Box<[u8]>, Copy)>,
        fetch: &'f mut Fetch<'f>,
    ) -> Self {
        let mut overlay = Overlay {
            now,
            mark,
            fetch,
            slots: Vec::with_capacity(keys.len()),
            index: BTreeMap::new(),
            requests: Vec::new(),
            reads: Vec::new(),
            undo: Vec::new(),
            saved: 0,
            journal: Journal::default(),
            is_at_leader: false,
            period: 1,
            loaded_bytes: 0,
            loaded_before_group: 0,
            written_bytes: 0,
            group_bytes_max: super::GROUP_BYTES_MAX,
        };

        for (name, copy) in keys {
            let at = overlay.position(&name);
            overlay.load(at, copy);
        }
        overlay.loaded_before_group = overlay.loaded_bytes;
        overlay
    }

    /// The size of the keys and values that were loaded, in bytes.
    pub fn loaded_bytes(&self) -> usize {
        self.loaded_bytes
    }

    pub fn begin_request(&mut self, session: [u8; 16], sequence: u64) {
        self.requests.push(Seen::WrittenBy { session, sequence });
    }

    /// Runs steps, and keeps their writes unless they halt.
    pub fn run(
        &mut self,
        steps: &[Step<'_>],
        budget: &mut Budget,
        results: &mut Vec<u8>,
    ) -> Result<(), Halt<Refusal>> {
        let needs_shard = steps.iter().any(|it| it.action.needs_shard());
        if needs_shard && !self.is_at_leader {
            return Err(Halt::Unavailable(Refusal::NeedsShard));
        }

        let mut group = Group::default();
        group.run(self, steps, budget, results)?;

        let drafts = group.drafts();
        let moves_collection = matches!(steps, [Step { action: Action::Rename(..), .. }])
            && drafts.iter().any(|it| it.is_changed && it.collection.is_some());
        if needs_shard || moves_collection {
            self.store_in_journal(steps, drafts);
        } else {
            for draft in drafts.iter().filter(|it| it.is_changed || (it.is_deleted && !it.exists()))
            {
                self.store_final_state(draft);
            }
        }

        if self.written_bytes + self.journal.encoded.len() > self.group_bytes_max {
            return Err(Halt::Unavailable(Refusal::WroteTooMuch));
        }
        Ok(())
    }

    /// Returns the names with a prefix, as the shard has them now and as the job has changed them.
    /// The group gets no check of them, so others may add or delete keys before it commits.
    pub fn list(&mut self, prefix: &[u8]) -> Result<BTreeSet<Vec<u8>>, Refusal> {
        if !self.is_at_leader {
            return Err(Refusal::NeedsShard);
        }

        let mut names = BTreeSet::new();
        let mut next = Some(0);
        while let Some(cursor) = next {
            let page = (self.fetch)(&Listing { cursor, prefix }.name()).flatten();
            let page = page.ok_or(Refusal::Cancelled)?;
            let keys = read_keys(&page.value).expect("the leader has encoded them");
            self.loaded_bytes += page.value.len() + SLOT_BYTES * keys.len();
            if self.loaded_bytes - self.loaded_before_group > self.group_bytes_max {
                return Err(Refusal::ReadTooMuch);
            }

            names.extend(keys.into_iter().map(<[u8]>::to_vec));
            next = u32::try_from(page.version).ok().filter(|it| *it > 0);
        }

        for Slot { name, state, .. } in self.slots.iter().filter(|it| it.name.starts_with(prefix)) {
            match state.entry {
                Some(Some(_)) => _ = names.insert(name.to_vec()),
                Some(None) => _ = names.remove(&name[..]),
                None => {}
            }
        }
        Ok(names)
    }

    /// Returns a point to which the running group's writes can be undone. It replaces the previous
    /// one, so that at most two earlier states of a key are kept.
    pub fn savepoint(&mut self) -> Savepoint {
        self.undo.extract_if(self.saved.., |(_, before)| before.is_changed).for_each(drop);
        self.saved = self.undo.len();
        self.period += 1;

        let Journal { ref encoded, steps } = self.journal;
        Savepoint { undo: self.saved, journal_bytes: encoded.len(), journal_steps: steps }
    }

    /// Undoes the writes since a savepoint. The keys that were read stay checked, because the
    /// reason for the undo may depend on them.
    pub fn roll_back(&mut self, savepoint: Savepoint) {
        self.period += 1;
        self.saved = savepoint.undo;
        self.journal.encoded.truncate(savepoint.journal_bytes);
        self.journal.steps = savepoint.journal_steps;

        for (at, state) in self.undo.drain(savepoint.undo..).rev() {
            let slot = &mut self.slots[at];
            self.written_bytes -= slot.written_bytes();
            slot.state = state;
            self.written_bytes += slot.written_bytes();
        }
    }

    /// Undoes all writes of the running group.
    pub fn discard_writes(&mut self) {
        self.roll_back(Savepoint::default());
    }

    /// Forgets the checks of the running group, which must be the last of its request.
    pub fn discard_reads(&mut self) {
        self.reads.clear();
    }

    /// Appends the running group's checks. Returns their number.
    pub fn write_checks(&self, out: &mut Vec<u8>) -> usize {
        for (at, seen) in &self.reads {
            Step::joined(Key::named(&self.slots[*at].name), Action::Expect(*seen)).write(out);
        }
        self.reads.len()
    }

    /// Appends the running group's writes. Returns their number.
    pub fn write_changes(&self, with_all_values: bool, out: &mut Vec<u8>) -> usize {
        out.extend_from_slice(&self.journal.encoded);
        let mut count = self.journal.steps;

        // Each key has one saved state that the group had not changed yet.
        for (at, _) in self.undo.iter().filter(|(_, before)| !before.is_changed) {
            let Slot { name, state, .. } = &self.slots[*at];
            let action = match state.entry.as_ref().expect("it was written") {
                _ if !state.has_new_value && !state.has_new_deadline => continue,
                Some(entry) if state.has_new_value || with_all_values => {
                    Action::Store(Some(&entry.value), entry.deadline)
                }
                Some(entry) => Action::Store(None, entry.deadline),
                None => Action::Remove,
            };
            Step::joined(Key::named(name), action).write(out);
            count += 1;
        }
        count
    }

    /// Ends the running group. Returns true if it wrote, or read what an earlier request wrote.
    pub fn end_group(&mut self) -> bool {
        let has_writer = |(at, _): &(usize, Seen)| self.slots[*at].state.writer != 0;
        let has_written = !self.undo.is_empty() || self.journal.steps > 0;
        let needs_log = has_written || self.reads.iter().any(has_writer);

        for (at, _) in self.undo.drain(..) {
            let state = &mut self.slots[at].state;
            state.is_changed = false;
            state.has_new_value = false;
            state.has_new_deadline = false;
        }
        self.loaded_bytes += self.journal.encoded.len();
        self.journal.encoded.clear();
        self.journal.steps = 0;
        self.reads.clear();
        self.saved = 0;
        self.period += 1;
        self.loaded_bytes += std::mem::take(&mut self.written_bytes);
        self.loaded_before_group = self.loaded_bytes;
        needs_log
    }

    /// Returns the position of a key, which is added if it is new.
    fn position(&mut self, name: &[u8]) -> usize {
        if let Some(at) = self.index.get(name) {
            return *at;
        }

        let name = Rc::<[u8]>::from(name);
        let state = State::default();
        self.index.insert(Rc::clone(&name), self.slots.len());
        self.slots.push(Slot { name, state, checked_by: 0, saved_in: 0 });
        self.slots.len() - 1
    }

    fn load(&mut self, at: usize, copy: Copy) {
        let slot = &mut self.slots[at];
        self.loaded_bytes += SLOT_BYTES + copy.as_ref().map_or(0, |it| it.value.len());
        slot.state.entry = Some(copy.map(|Entry { version, deadline, value, collection }| {
            slot.state.collection = collection;
            Stored { version, deadline, value: Rc::new(value) }
        }));
    }

    /// Records that the running request depends on a key, unless it has checked or written it.
    fn note_read(&mut self, at: usize) {
        let request = self.requests.len();
        let slot = &mut self.slots[at];
        if slot.checked_by == request || slot.state.writer == request {
            return;
        }

        let seen = match (slot.state.entry.as_ref().expect("it was loaded"), slot.state.writer) {
            (None, _) => Seen::Absent,
            (Some(entry), 0) => Seen::Version(entry.version),
            (Some(_), writer) => self.requests[writer - 1],
        };
        slot.checked_by = request;
        self.reads.push((at, seen));
    }

    /// Stores the drafts of a command that the shard must run again, unless it had no effect.
    fn store_in_journal(&mut self, steps: &[Step<'_>], drafts: &[Draft<'_, usize>]) {
        let publishes = matches!(steps, [Step { action: Action::Publish { .. }, .. }]);
        if !publishes && !drafts.iter().any(|it| it.is_changed) {
            return;
        }

        // The command must not find a collection that the group has deleted or overwritten. A
        // deadline is set only at the end, so that no key expires in the middle of the journal.
        let mut has_new_deadline = false;
        for draft in drafts.iter().filter(|_| !publishes) {
            let state = &self.slots[draft.handle].state;
            has_new_deadline |= state.has_new_deadline;
            if state.has_new_value {
                self.journal.add(Step::joined(Key::named(draft.name), Action::Remove));
            }
        }
        steps.iter().for_each(|step| self.journal.add(Step::joined(step.key, step.action)));

        for draft in drafts.iter().filter(|it| it.is_changed) {
            let state = self.store(draft);
            state.has_new_value = false;
            state.has_new_deadline = has_new_deadline;
        }
    }

    fn store_final_state(&mut self, draft: &Draft<'_, usize>) {
        let state = self.store(draft);
        state.has_new_value |=
            draft.collection.is_none() && (draft.kept == 0 || !draft.tail.is_empty());
        state.has_new_deadline = true;
    }

    fn store(&mut self, draft: &Draft<'_, usize>) -> &mut State {
        let slot = &mut self.slots[draft.handle];
        if std::mem::replace(&mut slot.saved_in, self.period) != self.period {
            self.undo.push((draft.handle, slot.state.clone()));
        }
        self.written_bytes -= slot.written_bytes();

        let state = &mut slot.state;
        state.collection = draft.collection.as_deref().cloned();
        let kept = state.entry.take().flatten().filter(|_| draft.kept > 0);
        let mut value = kept.map(|it| it.value).unwrap_or_default();
        if !draft.tail.is_empty() {
            Rc::make_mut(&mut value).extend_from_slice(&draft.tail);
        }

        // The version is unknown until the write is applied, but is above every mark so far.
        let entry = Stored { version: u64::MAX, deadline: draft.deadline, value };
        state.entry = Some(draft.exists().then_some(entry));
        state.writer = self.requests.len();
        state.is_changed = true;
        self.written_bytes += slot.written_bytes();
        &mut slot.state
    }
}

impl Journal {
    fn add(&mut self, step: Step<'_>) {
        step.write(&mut self.encoded);
        self.steps += 1;
    }
}

impl Slot {
    /// The size of the running group's write of this key.
    fn written_bytes(&self) -> usize {
        match &self.state.entry {
            _ if !self.state.is_changed => 0,
            Some(Some(entry)) => self.name.len() + entry.value.len(),
            _ => self.name.len(),
        }
    }
}

impl Entries for Overlay<'_> {
    type Handle = usize;
    type Error = Refusal;

    fn now(&self) -> u64 {
        self.now
    }

    fn mark(&self) -> u64 {
        self.mark
    }

    fn find(&mut self, name: &[u8], is_blind: bool) -> Result<usize, Refusal> {
        let at = self.position(name);
        if is_blind {
            return Ok(at);
        }

        if self.slots[at].state.entry.is_none() {
            if self.loaded_bytes - self.loaded_before_group > self.group_bytes_max {
                return Err(Refusal::ReadTooMuch);
            }
            let copy = (self.fetch)(name).ok_or(Refusal::Cancelled)?;
            self.load(at, copy);
        }
        self.note_read(at);
        Ok(at)
    }

    fn hash(at: usize) -> u64 {
        (at as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn get(&self, at: usize) -> Option<Stored<&[u8]>> {
        let Stored { version, deadline, value } = self.slots[at].state.entry.as_ref()?.as_ref()?;
        Some(Stored { version: *version, deadline: *deadline, value })
    }

    fn collection(&self, at: usize) -> Option<&Collection> {
        self.slots[at].state.collection.as_ref()
    }

    fn on_read(&self, _: usize, _: &[u8]) {}

    /// The shard decides this when it applies the effects.
    fn has_stayed_absent(&mut self, _: &[u8], _: u64) -> bool {
        true
    }

    fn mark_after(&self, _: [u8; 16], _: u64) -> Option<u64> {
        None
    }
}
