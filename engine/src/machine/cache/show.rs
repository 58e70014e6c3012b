//! What reads show of many lines: which there are, what they were at one moment, and what changed.
//!
//! A page, and what is told of changes at a time, costs no more than its limits say, however many lines there are.

use super::changes::Noted;
use super::{Became, Cache};
use crate::limits::{LINES_LOOKED_MAX, LINES_TOLD_BYTES_MAX};
use crate::machine::collections::table::Row as _;
use crate::machine::pagination::{ListPage, PageLimits};
use crate::machine::sessions::{Ledger, left_ms};
use crate::machine::{ReadAsk, ReadAt, View};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::limits::{NAME_BYTES_MAX, READ_LINES_MAX, VALUE_BYTES_MAX};
use wire::lines::{Change, Row, agent_number, read_keys};
use wire::message::{
    CacheChanges, CacheList, CacheRead, CacheRequest, CacheRows, CacheState, CacheWatch, OnFull,
};
use wire::{Code, Request, name};

impl Cache {
    /// What a read of many lines shows.
    // Reads of one line share its caller, and are quick.
    #[inline(never)]
    pub(in crate::machine) fn look(
        &self,
        ledger: &Ledger,
        ask: ReadAsk<'_>,
        at: ReadAt,
    ) -> View<'_> {
        match Request::read(ask.kind, ask.body) {
            Ok(Request::Cache(CacheRequest::CacheList(it))) => self.list(ledger, &it, at),
            Ok(Request::Cache(CacheRequest::CacheWatch(it))) => self.watch(ledger, &it),
            Ok(Request::Cache(CacheRequest::CacheRead(it))) => self.read_together(ledger, &it, at),
            Ok(Request::Cache(CacheRequest::CacheNamespaces(_))) => self.list_namespaces(None),
            Ok(Request::Cache(CacheRequest::CacheNeverEvicting(_))) => {
                self.list_namespaces(Some(OnFull::Refuse))
            }
            _ => View::Refused(Code::UnknownKind),
        }
    }

    /// The number of the last change; 0 = none is known.
    pub(in crate::machine) fn last_change(&self) -> u64 {
        self.changes.last()
    }

    /// How things stand with a line, but for its copies.
    pub(in crate::machine) fn show(&self, ledger: &Ledger, key: &[u8], at: Elapsed) -> CacheState {
        let now = ledger.expiry_time(at);
        let line = self.lines.find(key).map(|slot| &self.lines[slot]);
        let line = line.filter(|line| line.deadline > now);
        let owner = self.owners.find(key).filter(|_| shows_owners()).map(|slot| &self.owners[slot]);
        CacheState {
            version: line.map_or(0, |line| line.version),
            left_ms: line.map_or(0, |line| left_ms(line.deadline, now)),
            owned_ms: owner.map_or(0, |owner| left_ms(owner.deadline, at).max(1)),
            agent: owner.map_or(0, |owner| agent_number(owner.agent.0)),
            sharing: self.sharing(key).0,
            waited_ms: 0,
            closed_ms: 0,
            copies: 0,
            restless: 0,
        }
    }

    /// Several lines. Whatever keeps one of them from being shown keeps all.
    fn read_together(&self, ledger: &Ledger, read: &CacheRead<'_>, at: ReadAt) -> View<'_> {
        let keys = match keys_of(read) {
            Ok(keys) => keys,
            Err(code) => return View::Refused(code),
        };
        assert!(keys.len() <= READ_LINES_MAX, "a read is bounded");
        let mut lines = Vec::with_capacity(keys.len());
        for key in keys {
            lines.push(match self.view(ledger, self.probe(key), key, at.clock) {
                View::Line { version, value } => (version, value),
                View::Refused(Code::KeyUnknown) => (0, &[][..]),
                other => return other,
            });
        }
        if lines.iter().map(|(_, value)| value.len()).sum::<usize>() > VALUE_BYTES_MAX {
            return View::Refused(Code::TooLarge);
        }
        View::Lines { mark: ledger.issued(), lines: lines.into() }
    }

    /// A page of what is there.
    fn list(&self, ledger: &Ledger, list: &CacheList<'_>, at: ReadAt) -> View<'static> {
        let now = ledger.expiry_time(at.clock);
        let slots = u32::try_from(LINES_LOOKED_MAX).expect("it is a small number");
        let limits = PageLimits { slots, rows: list.rows_max, bytes: LINES_TOLD_BYTES_MAX };
        let from = (list.cursor, at.tenure);
        let ListPage { cursor, anew, rows } =
            ListPage::read(from, self.lines.slots(), &limits, |slot, rows| {
                let line = self.lines.get(slot).filter(|line| line.deadline > now);
                if let Some(line) = line.filter(|line| line.key().starts_with(list.prefix))
                    && !ledger.is_foreign_row(line.key())
                {
                    let value_bytes =
                        u32::try_from(line.value().len()).expect("a value has its limit");
                    let (version, left_ms) = (line.version, left_ms(line.deadline, now));
                    Row { key: line.key(), version, left_ms, value_bytes }.write(rows);
                }
            });
        let mut body = Vec::new();
        CacheRows { cursor, anew, rows: &rows }.encode(&mut body);
        View::Answer { kind: CacheRows::KIND, body }
    }

    /// What changed since a cursor.
    fn watch(&self, ledger: &Ledger, watch: &CacheWatch<'_>) -> View<'static> {
        // All that is known now comes before that.
        let end = ledger.issued() + 1;
        let (mut cursor, mut rows) = (end, Vec::new());
        if watch.cursor > 0 {
            // Another history may have come further than this one.
            let known =
                self.changes.since(watch.cursor, watch.prefix).filter(|_| watch.cursor <= end);
            let Some(changes) = known else { return View::Refused(Code::ChangesForgotten) };
            for (looked, noted) in changes.enumerate() {
                let is_full = looked >= LINES_LOOKED_MAX || rows.len() >= LINES_TOLD_BYTES_MAX;
                let is_watched = noted.key.starts_with(watch.prefix) && is_own(ledger, noted.key);
                if is_full || (is_watched && !self.tell(&noted, &mut rows)) {
                    cursor = noted.number;
                    break;
                }
            }
            if rows.is_empty() && cursor == end && watch.wait_ms > 0 {
                return View::Quiet;
            }
        }
        assert!(cursor <= end, "what is told comes before what is to come");
        if !rows.is_empty() && tells_last_again() {
            cursor -= 1;
        }
        let mut body = Vec::new();
        CacheChanges { cursor, rows: &rows }.encode(&mut body);
        View::Answer { kind: CacheChanges::KIND, body }
    }

    /// Appends what became of a line. False: there is no room for its value beside others.
    fn tell(&self, noted: &Noted<'_>, rows: &mut Vec<u8>) -> bool {
        let &Noted { number, became, key } = noted;
        let (mut became, mut value) = (became, &[][..]);
        if became == Became::Written {
            let line = self.lines.find(key).map(|slot| &self.lines[slot]);
            match line.filter(|line| line.version == number) {
                Some(line) => value = line.value(),
                None => became = Became::Passed,
            }
        }
        if !rows.is_empty() && rows.len() + value.len() > LINES_TOLD_BYTES_MAX {
            return false;
        }
        Change { number, became, key, value }.write(rows);
        true
    }
}

/// The keys of lines that are read together, or why they can't be.
pub(in crate::machine) fn keys_of<'a>(read: &CacheRead<'a>) -> Result<Vec<&'a [u8]>, Code> {
    if read.more.len() > READ_LINES_MAX * NAME_BYTES_MAX {
        return Err(Code::BadMessage);
    }
    let mut keys = read_keys(read.more).map_err(|_| Code::BadMessage)?;
    keys.insert(0, read.key);
    if keys.len() > READ_LINES_MAX || !keys.iter().all(|key| name::is_valid(key)) {
        return Err(Code::BadMessage);
    }
    let are_together = keys.iter().all(|key| name::tag(key) == name::tag(read.key));
    if are_together { Ok(keys) } else { Err(Code::BatchApart) }
}

/// Whoever looks at a line sees who owns it.
fn shows_owners() -> bool {
    !mutant::on(Mutant::OwnerUnshown)
}

/// Both halves of a split have the changes from before it. Each reports those of its own keys.
fn is_own(ledger: &Ledger, key: &[u8]) -> bool {
    ledger.owns(key) || mutant::on(Mutant::SplitWatchesForeign)
}

/// Each change is told once.
fn tells_last_again() -> bool {
    mutant::on(Mutant::ChangeToldAgain)
}
