//! The model's cache entries, kept in write order, which is also the eviction order.

use super::changes::Written;
use super::{
    Answer, CacheEntry, DETAILS, ENTRY_OVERHEAD_BYTES, ErrorDetail, Id, Model, Span, Token,
    WATCHED, number,
};
use crate::workload::calls::Expect;
use engine::machine::read_victims;
use wire::cache::namespaces::Policy;
use wire::cache::{ChangeKind, steps};
use wire::message::{CacheIncrement, CacheRequest};
use wire::{Code, Request};

/// The first feature level at which only leaders evict, and at which a cache entry is charged for
/// the memory that it uses.
pub(super) const EVICTION: u32 = 14;

impl CacheEntry {
    /// Returns the number of bytes that the entry counts against the cache's memory budget.
    pub fn cost(&self) -> usize {
        let timer = if self.block.is_some() && self.span.lasts_ms > 0 { 48 } else { 0 };
        cost(self.block, self.key.len() + self.bytes.len()) + timer
    }
}

/// Returns the size of the memory block for a new cache entry. `length` is the combined length of
/// its key and value.
fn block_for(length: usize) -> usize {
    [64, 128, 192, 256].into_iter().find(|block| 42 + length <= *block).unwrap_or(64)
}

/// Returns the memory charged for a cache entry, in bytes, excluding any expiry timer.
fn cost(block: Option<usize>, length: usize) -> usize {
    let Some(block) = block else { return length + ENTRY_OVERHEAD_BYTES };
    let step = (length.next_power_of_two() / 8).clamp(16, 64 << 10);
    48 + block + if 42 + length <= block { 0 } else { length.next_multiple_of(step) }
}

impl Model {
    /// Executes a cache call, and returns its reply.
    pub(super) fn answer_cache(&mut self, by: (Id, u64), request: CacheRequest<'_>) -> Answer {
        let may_grow =
            !matches!(request, CacheRequest::CacheDelete(_) | CacheRequest::CacheCheck(_));
        if let Some(code) = self.lack_of_room().filter(|_| may_grow) {
            return Answer::NoRoom(code);
        }

        let key = Request::Cache(request).name();
        match request {
            CacheRequest::CacheWriteBack(m) => self.write_back(&m),
            CacheRequest::CacheApply(m) => self.apply_list(by, m.ops, false),
            // Only the Redis port uses these fully. The fuzzer follows no real call, applies no
            // condition, and holds no Redis database.
            CacheRequest::CacheExecute(m) if m.after != 0 => Answer::Refused(Code::Busy, None),
            CacheRequest::CacheExecute(m) => {
                let is_valid = m.conditions.is_empty() || m.conditions.starts_with(&[0, 0]);
                self.apply_list(by, if is_valid { m.ops } else { &[] }, m.epoch > 0)
            }
            // Their steps are invalid, or for an epoch that never comes.
            CacheRequest::CacheCommands(m) => {
                let is_valid = !m.steps.is_empty() && steps::each(m.steps).all(|it| it.is_ok());
                let is_refused = m.after == 0 && self.lists.has_range && !is_valid;
                Answer::Refused(if is_refused { Code::BadMessage } else { Code::Busy }, None)
            }
            CacheRequest::CacheHold(_) => Answer::Refused(Code::BadMessage, None),
            _ if key.is_some_and(|key| self.is_owned(key)) => Answer::Refused(Code::Busy, None),
            CacheRequest::CachePut(m) => {
                self.put(m.key, m.value, m.ttl_ms, Expect::of(m.expect, m.version))
            }
            CacheRequest::CacheDelete(m) => self.delete(m.key, Expect::of(m.expect, m.version)),
            CacheRequest::CacheTouch(m) => self.touch(m.key, m.ttl_ms),
            CacheRequest::CacheIncrement(m) => self.increment(&m),
            CacheRequest::CacheCheck(m) => {
                match self.meets(m.key, Expect::of(m.expect, m.version)) {
                    Ok(at) => Answer::Done(at.map(|at| self.entries[at].version)),
                    Err(refused) => refused,
                }
            }
            CacheRequest::CacheBatch(m) => self.write_together(by, &m),
            CacheRequest::CacheAppend(m) => self.append(m.key, m.value),
            CacheRequest::CacheOwn(m) => self.own(&m),
            CacheRequest::CacheUpdate(m) => self.update(&m),
            CacheRequest::CacheConfigure(m) => self.configure(m.namespace, Policy::of(&m), None),
            CacheRequest::CacheSetPolicy(m) => {
                self.configure(m.namespace, Policy::set_by(&m), Some(m.on_full))
            }
            CacheRequest::CacheSetAutoEviction(m) => {
                self.configure_auto(m.namespace, Policy::set_by_auto(&m))
            }
            // Reads never reach the log. A new kind of write must be added to this match before
            // clients use it.
            other => unreachable!("the model does not know how to {}", Request::Cache(other)),
        }
    }

    /// Checks the condition of a write. Returns the entry's position, if the key exists.
    pub(super) fn meets(&self, key: &[u8], expect: Expect) -> Result<Option<usize>, Answer> {
        let at = self.entries.iter().position(|entry| entry.key == key);
        let other = |at: usize| {
            let detail =
                (self.level >= DETAILS).then(|| ErrorDetail::Version(self.entries[at].version));
            Err(Answer::Refused(Code::VersionMismatch, detail))
        };
        match (expect, at) {
            (Expect::Any, _) | (Expect::Absent, None) => Ok(at),
            (Expect::Absent, Some(at)) => other(at),
            (Expect::Version(_), None) => Err(Answer::Refused(Code::KeyUnknown, None)),
            (Expect::Version(version), Some(at)) => {
                match self.is(self.entries[at].version, version) {
                    true => Ok(Some(at)),
                    false => other(at),
                }
            }
        }
    }

    pub(super) fn put(&mut self, key: &[u8], bytes: &[u8], ttl_ms: u32, expect: Expect) -> Answer {
        self.put_until(key, bytes, ttl_ms, None, expect)
    }

    /// Writes a key. The entry's expiry is `kept` if that is given, and is otherwise computed from
    /// `ttl_ms`.
    pub(super) fn put_until(
        &mut self,
        key: &[u8],
        bytes: &[u8],
        ttl_ms: u32,
        kept: Option<Span>,
        expect: Expect,
    ) -> Answer {
        if self.exceeds_budget_alone(key, bytes) {
            return Answer::Refused(Code::OverBudget, None);
        }
        if let Err(refused) = self.meets(key, expect) {
            return refused;
        }
        if self.is_full(key, bytes) {
            return Answer::Refused(Code::StateFull, None);
        }
        let fresh = self.span(self.effective_ttl_ms(key, ttl_ms));
        // `kept` is the key's old lifetime, if this write keeps the TTL. Reuse its deadline, but
        // with a new `Span::number`. Items with equal deadlines expire in the order of that number,
        // so this key now expires after the others with its deadline.
        let span = kept.map_or(fresh, |kept| Span { number: fresh.number, ..kept });
        Answer::Done(Some(self.write(key, bytes, span)))
    }

    pub(super) fn entry_of(&self, key: &[u8]) -> Option<&CacheEntry> {
        self.entries.iter().find(|entry| entry.key == key)
    }

    pub(super) fn exceeds_budget_alone(&self, key: &[u8], bytes: &[u8]) -> bool {
        !self.is_room_shared()
            && cost(None, key.len() + bytes.len()) > self.budget(self.pool_of(key).as_deref())
    }

    /// Returns true if the key's namespace has eviction disabled, and the write would exceed that
    /// namespace's budget.
    fn is_full(&self, key: &[u8], bytes: &[u8]) -> bool {
        if self.is_room_shared() {
            return false;
        }

        let (pool, grown) = (self.pool_of(key), self.growth_by(key, bytes));
        let pool = pool.as_deref();
        self.never_evicts(key)
            && grown > 0
            && self.taken_of(pool) + grown > self.pinned_max(pool, 0)
    }

    /// Returns the number of bytes by which writing `bytes` would increase the memory charged for
    /// `key`.
    pub(super) fn growth_by(&self, key: &[u8], bytes: &[u8]) -> usize {
        let length = key.len() + bytes.len();
        let after = cost(self.block_after(key, length), length);
        match self.entry_of(key) {
            None => after,
            Some(entry) if bytes.len() <= entry.bytes.len() => 0,
            Some(entry) => after.saturating_sub(cost(entry.block, key.len() + entry.bytes.len())),
        }
    }

    /// Returns the size of the memory block that a key's entry has after a write. An existing entry
    /// keeps its block.
    fn block_after(&self, key: &[u8], length: usize) -> Option<usize> {
        let kept = self.entry_of(key).and_then(|entry| entry.block);
        kept.or((self.level >= EVICTION).then(|| block_for(length)))
    }

    /// Creates or replaces a cache entry, and returns its version.
    pub(super) fn write(&mut self, key: &[u8], bytes: &[u8], span: Span) -> Token {
        let (version, block) = (self.token(), self.block_after(key, key.len() + bytes.len()));
        let count = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= 20);
        let count = count.and_then(|text| text.parse().ok());
        let (value, bytes, pool) = (number(bytes), bytes.to_vec(), self.pool_of(key));
        self.entries.retain(|entry| entry.key != key);
        self.entries.push(CacheEntry {
            key: key.to_vec(),
            version,
            value,
            bytes,
            pool,
            count,
            block,
            span,
        });
        self.written_keys.push(key.to_vec());
        self.note_written(key);
        self.lists.note_written(key);
        self.make_room();
        version
    }

    /// Evicts the least recently written entries until all budgets are met. Applies only at feature
    /// levels below [`EVICTION`].
    pub(super) fn make_room(&mut self) {
        let is_over = |model: &Model, entry: &CacheEntry| {
            model.taken_of(entry.pool.as_deref()) > model.budget(entry.pool.as_deref())
        };
        while !self.is_batch
            && self.level < EVICTION
            && let Some(at) = self.entries.iter().position(|entry| is_over(self, entry))
        {
            self.expired.insert("the room for a line");
            self.evict(at);
        }
    }

    fn evict(&mut self, at: usize) {
        let entry = self.entries.remove(at);
        self.expired.extend(entry.pool.is_some().then_some("a namespace's budget"));
        self.evicted.insert(entry.key.clone(), (self.now, entry.value));
        self.evicted_values.insert(entry.value);
        self.gone.remove(&entry.key);
        self.note_end(&entry.key, ChangeKind::Evicted);
    }

    /// Evicts the keys that the leader chose. `payload` starts with the log index at which the
    /// leader chose them. A key that was written after that index is kept.
    pub(super) fn evict_chosen(&mut self, payload: &[u8]) {
        let (seen, victims) = payload.split_first_chunk().expect("a leader names that entry");
        let seen = u64::from_le_bytes(*seen);
        for (_, key) in read_victims(victims) {
            let is_same = |entry: &CacheEntry| entry.key == key && entry.version.index <= seen;
            if let Some(at) =
                self.entries.iter().position(is_same).filter(|_| !self.never_evicts(key))
            {
                self.expired.insert("the room that a leader keeps");
                self.evict(at);
            }
        }
    }

    pub(super) fn touch(&mut self, key: &[u8], ttl_ms: u32) -> Answer {
        let Some(bytes) = self.entry_of(key).map(|entry| entry.bytes.clone()) else {
            return Answer::Refused(Code::KeyUnknown, None);
        };
        if self.exceeds_budget_alone(key, &bytes) {
            return Answer::Refused(Code::OverBudget, None);
        }
        let span = self.span(ttl_ms);
        Answer::Done(Some(self.write(key, &bytes, span)))
    }

    pub(super) fn increment(&mut self, m: &CacheIncrement<'_>) -> Answer {
        let at = self.entries.iter().position(|entry| entry.key == m.key);
        let before = at.map_or(Some(0), |at| self.entries[at].count);
        let Some(sum) = before.and_then(|before| before.checked_add(m.by.cast_signed())) else {
            return Answer::Refused(Code::NotANumber, None);
        };
        match self.rewrite(m.key, sum.to_string().as_bytes(), m.ttl_ms) {
            Answer::Done(_) => Answer::Sum(sum),
            refused => refused,
        }
    }

    fn append(&mut self, key: &[u8], more: &[u8]) -> Answer {
        let before = self.entries.iter().find(|entry| entry.key == key);
        self.rewrite(key, &[before.map_or(&[][..], |entry| &entry.bytes), more].concat(), 0)
    }

    /// Writes a key. An existing key keeps its expiry, and a new key gets `ttl_ms`.
    fn rewrite(&mut self, key: &[u8], bytes: &[u8], ttl_ms: u32) -> Answer {
        let kept = self.entry_of(key).map(|entry| entry.span);
        self.put_until(key, bytes, ttl_ms, kept, Expect::Any)
    }

    pub(super) fn delete(&mut self, key: &[u8], expect: Expect) -> Answer {
        let found = self.meets(key, expect);
        if found.is_ok() {
            self.written_keys.push(key.to_vec());
        }

        match found {
            Err(refused) => refused,
            Ok(None) => Answer::Refused(Code::KeyUnknown, None),
            Ok(Some(at)) => {
                let entry = self.entries.remove(at);
                self.note_end(key, ChangeKind::Deleted);
                Answer::Done(Some(entry.version))
            }
        }
    }

    /// Records a write in the key's history and in the log of changes.
    fn note_written(&mut self, key: &[u8]) {
        let entry =
            self.entries.iter().find(|entry| entry.key == key).expect("it was just written");
        let (version, value, lasts_ms) = (entry.version, entry.value, entry.span.lasts_ms);
        let is = Written { value, count: entry.count, lasts_ms };
        self.history.entry(key.to_vec()).or_default().push((self.now, Some((version, value))));
        self.note_change(key, ChangeKind::Written, Some(version), Some(is));
    }

    /// Records a removal in the key's history and in the log of changes.
    pub(super) fn note_end(&mut self, key: &[u8], became: ChangeKind) {
        self.history.entry(key.to_vec()).or_default().push((self.now, None));
        let number = (self.level >= WATCHED).then(|| self.token());
        self.note_change(key, became, number, None);
    }
}
