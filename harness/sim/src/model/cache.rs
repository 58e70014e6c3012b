//! The model's cache entries, kept in write order, which is also the eviction order.

use super::changes::Is;
use super::{
    Answer, DETAILS, Id, LINE_OVERHEAD_BYTES, Line, Model, Span, Stood, Token, WATCHED, number,
};
use crate::workload::calls::Expect;
use engine::machine::read_victims;
use wire::cache::ChangeKind;
use wire::cache::namespaces::Policy;
use wire::message::{CacheIncrement, CacheRequest};
use wire::{Code, Request};

/// From this level on only leaders evict, and a line costs the memory that it takes.
pub(super) const EVICTION: u32 = 14;

impl Line {
    /// What it takes of its budget, in bytes.
    pub fn cost(&self) -> usize {
        let timer = if self.block.is_some() && self.span.lasts_ms > 0 { 48 } else { 0 };
        cost(self.block, self.key.len() + self.bytes.len()) + timer
    }
}

/// The block of a new line whose key and value have this length.
fn block_for(length: usize) -> usize {
    [64, 128, 192, 256].into_iter().find(|block| 42 + length <= *block).unwrap_or(64)
}

/// The cost of a line without a timer.
fn cost(block: Option<usize>, length: usize) -> usize {
    let Some(block) = block else { return length + LINE_OVERHEAD_BYTES };
    let step = (length.next_power_of_two() / 8).clamp(16, 64 << 10);
    48 + block + if 42 + length <= block { 0 } else { length.next_multiple_of(step) }
}

impl Model {
    /// What a call of the cache does, and what it is answered.
    pub(super) fn answer_of_lines(&mut self, by: (Id, u64), request: CacheRequest<'_>) -> Answer {
        let key = Request::Cache(request).name();
        match request {
            CacheRequest::CacheWriteBack(m) => self.write_back(&m),
            CacheRequest::CacheApply(m) => self.apply_list(by, m.ops),
            _ if key.is_some_and(|key| self.is_owned(key)) => Answer::Refused(Code::Busy, None),
            CacheRequest::CachePut(m) => {
                self.put(m.key, m.value, m.ttl_ms, Expect::of(m.expect, m.version))
            }
            CacheRequest::CacheDelete(m) => self.delete(m.key, Expect::of(m.expect, m.version)),
            CacheRequest::CacheTouch(m) => self.touch(m.key, m.ttl_ms),
            CacheRequest::CacheIncrement(m) => self.increment(&m),
            CacheRequest::CacheCheck(m) => {
                match self.meets(m.key, Expect::of(m.expect, m.version)) {
                    Ok(at) => Answer::Done(at.map(|at| self.lines[at].version)),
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
            // No call, or one that the model has to learn before the clients use it.
            other => unreachable!("the model does not know how to {}", Request::Cache(other)),
        }
    }

    /// Whether a line is as it is expected to be.
    pub(super) fn meets(&self, key: &[u8], expect: Expect) -> Result<Option<usize>, Answer> {
        let at = self.lines.iter().position(|line| line.key == key);
        let other = |at: usize| {
            let stood = (self.level >= DETAILS).then(|| Stood::Version(self.lines[at].version));
            Err(Answer::Refused(Code::VersionMismatch, stood))
        };
        match (expect, at) {
            (Expect::Any, _) | (Expect::Absent, None) => Ok(at),
            (Expect::Absent, Some(at)) => other(at),
            (Expect::Version(_), None) => Err(Answer::Refused(Code::KeyUnknown, None)),
            (Expect::Version(version), Some(at)) => {
                match self.is(self.lines[at].version, version) {
                    true => Ok(Some(at)),
                    false => other(at),
                }
            }
        }
    }

    pub(super) fn put(&mut self, key: &[u8], bytes: &[u8], ttl_ms: u32, expect: Expect) -> Answer {
        self.put_until(key, bytes, (ttl_ms, None), expect)
    }

    /// Writes a line that ends with a span that it had before, or else lives as `ttl_ms` says.
    pub(super) fn put_until(
        &mut self,
        key: &[u8],
        bytes: &[u8],
        (ttl_ms, kept): (u32, Option<Span>),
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
        let fresh = self.span(self.lives_ms(key, ttl_ms));
        // It is newer than what ends at the same moment, and ends when it would have.
        let span = kept.map_or(fresh, |kept| Span { number: fresh.number, ..kept });
        Answer::Done(Some(self.write(key, bytes, span)))
    }

    pub(super) fn line_of(&self, key: &[u8]) -> Option<&Line> {
        self.lines.iter().find(|line| line.key == key)
    }

    pub(super) fn exceeds_budget_alone(&self, key: &[u8], bytes: &[u8]) -> bool {
        cost(None, key.len() + bytes.len()) > self.budget(self.pool_of(key).as_deref())
    }

    /// Whether the write would grow a namespace that never evicts past its budget.
    fn is_full(&self, key: &[u8], bytes: &[u8]) -> bool {
        let (pool, grown) = (self.pool_of(key), self.growth_by(key, bytes));
        let pool = pool.as_deref();
        self.never_evicts(key) && grown > 0 && self.taken_of(pool) + grown > self.budget(pool)
    }

    /// The bytes that a write adds to the cost of its key.
    pub(super) fn growth_by(&self, key: &[u8], bytes: &[u8]) -> usize {
        let length = key.len() + bytes.len();
        let after = cost(self.block_after(key, length), length);
        match self.line_of(key) {
            None => after,
            Some(line) if bytes.len() <= line.bytes.len() => 0,
            Some(line) => after.saturating_sub(cost(line.block, key.len() + line.bytes.len())),
        }
    }

    /// The block of a key's line after a write: it keeps the one that it has.
    fn block_after(&self, key: &[u8], length: usize) -> Option<usize> {
        let kept = self.line_of(key).and_then(|line| line.block);
        kept.or((self.level >= EVICTION).then(|| block_for(length)))
    }

    /// Writes a line, or replaces it. Gives its version.
    pub(super) fn write(&mut self, key: &[u8], bytes: &[u8], span: Span) -> Token {
        let (version, block) = (self.token(), self.block_after(key, key.len() + bytes.len()));
        let count = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= 20);
        let count = count.and_then(|text| text.parse().ok());
        let (value, bytes, pool) = (number(bytes), bytes.to_vec(), self.pool_of(key));
        self.lines.retain(|line| line.key != key);
        self.lines.push(Line {
            key: key.to_vec(),
            version,
            value,
            bytes,
            pool,
            count,
            block,
            span,
        });
        self.note_written(key);
        self.lists.note_written(key);
        self.make_room();
        version
    }

    /// The lines that were written longest ago go until there is room for the others.
    pub(super) fn make_room(&mut self) {
        let is_over = |model: &Model, line: &Line| {
            model.taken_of(line.pool.as_deref()) > model.budget(line.pool.as_deref())
        };
        while !self.is_batch
            && self.level < EVICTION
            && let Some(at) = self.lines.iter().position(|line| is_over(self, line))
        {
            self.ran_out.insert("the room for a line");
            self.evict(at);
        }
    }

    fn evict(&mut self, at: usize) {
        let line = self.lines.remove(at);
        self.ran_out.extend(line.pool.is_some().then_some("a namespace's budget"));
        self.evicted.insert(line.key.clone(), (self.now, line.value));
        self.gone.remove(&line.key);
        self.note_end(&line.key, ChangeKind::Evicted);
    }

    /// The leader named lines that are to go, as they were after an entry.
    pub(super) fn evict_chosen(&mut self, payload: &[u8]) {
        let (seen, victims) = payload.split_first_chunk().expect("a leader names that entry");
        let seen = u64::from_le_bytes(*seen);
        for (_, key) in read_victims(victims) {
            let is_same = |line: &Line| line.key == key && line.version.index <= seen;
            if let Some(at) =
                self.lines.iter().position(is_same).filter(|_| !self.never_evicts(key))
            {
                self.ran_out.insert("the room that a leader keeps");
                self.evict(at);
            }
        }
    }

    pub(super) fn touch(&mut self, key: &[u8], ttl_ms: u32) -> Answer {
        let Some(bytes) = self.line_of(key).map(|line| line.bytes.clone()) else {
            return Answer::Refused(Code::KeyUnknown, None);
        };
        if self.exceeds_budget_alone(key, &bytes) {
            return Answer::Refused(Code::OverBudget, None);
        }
        let span = self.span(ttl_ms);
        Answer::Done(Some(self.write(key, &bytes, span)))
    }

    pub(super) fn increment(&mut self, m: &CacheIncrement<'_>) -> Answer {
        let at = self.lines.iter().position(|line| line.key == m.key);
        let before = at.map_or(Some(0), |at| self.lines[at].count);
        let Some(sum) = before.and_then(|before| before.checked_add(m.by.cast_signed())) else {
            return Answer::Refused(Code::NotANumber, None);
        };
        match self.rewrite(m.key, sum.to_string().as_bytes(), m.ttl_ms) {
            Answer::Done(_) => Answer::Sum(sum),
            refused => refused,
        }
    }

    fn append(&mut self, key: &[u8], more: &[u8]) -> Answer {
        let before = self.lines.iter().find(|line| line.key == key);
        self.rewrite(key, &[before.map_or(&[][..], |line| &line.bytes), more].concat(), 0)
    }

    /// Writes a line, which keeps its time to live if it is there.
    fn rewrite(&mut self, key: &[u8], bytes: &[u8], ttl_ms: u32) -> Answer {
        let kept = self.line_of(key).map(|line| line.span);
        self.put_until(key, bytes, (ttl_ms, kept), Expect::Any)
    }

    pub(super) fn delete(&mut self, key: &[u8], expect: Expect) -> Answer {
        match self.meets(key, expect) {
            Err(refused) => refused,
            Ok(None) => Answer::Refused(Code::KeyUnknown, None),
            Ok(Some(at)) => {
                let line = self.lines.remove(at);
                self.note_end(key, ChangeKind::Deleted);
                Answer::Done(Some(line.version))
            }
        }
    }

    /// A line was written.
    fn note_written(&mut self, key: &[u8]) {
        let line = self.lines.iter().find(|line| line.key == key).expect("it was just written");
        let (version, value, lasts_ms) = (line.version, line.value, line.span.lasts_ms);
        let is = Is { value, count: line.count, lasts_ms };
        self.past.entry(key.to_vec()).or_default().push((self.now, Some((version, value))));
        self.note_change(key, ChangeKind::Written, Some(version), Some(is));
    }

    /// A line ended.
    pub(super) fn note_end(&mut self, key: &[u8], became: ChangeKind) {
        self.past.entry(key.to_vec()).or_default().push((self.now, None));
        let number = (self.level >= WATCHED).then(|| self.token());
        self.note_change(key, became, number, None);
    }
}
