//! A replica's store of sealed pages of message bodies: in memory within a budget, and in files.
//!
//! # How it works
//!
//! - A page is written when memory runs short, or when a snapshot refers to it. Until then its bodies are in the WAL. A
//!   page whose messages are consumed soon enough is never written.
//! - A page is loaded when a reply needs it (`leader/queues/deliveries.rs`), and the following pages are read ahead.
//! - A page's file is deleted as soon as the applied state uses none of its bodies. A file of which less than half is
//!   in use is rewritten.
//! - All files are *scrubbed*: read slowly, one after the other, so that corruption is found while other replicas still
//!   have good copies.
//! - A page that is missing or damaged, or that an installed snapshot refers to, is fetched from another replica
//!   ([`fetch`]).
//! - If a page is [`unreadable`] on every replica, the leader removes its messages (`leader/queues/lost_pages.rs`).
//!
//! A restart returns to a snapshot that may refer to deleted files. That is harmless: applying an entry never reads a
//! body, and a replica answers only once it has applied all committed entries.
//!
//! # Invariants
//!
//! - A copy of a page lacks only bodies that committed entries have removed.
//! - A snapshot is recorded only once those of its pages that are still in use are on disk.
//! - At most one operation on a page's file is in progress.
//! - While a backup is in progress, none of its pages is deleted or loses a body.

mod fetch;
mod unreadable;

pub(in crate::shard) use fetch::ASK_AGAIN;

use super::Replica;
use super::state::State;
use crate::effects::{Note, PageJob};
use crate::ids::{GroupId, NodeId};
use crate::limits::{ANSWER_PAGES_MAX, PAGES_AT_ONCE_MAX, PAGES_UNSAVED_BYTES_MAX};
use crate::machine::{Bodies, BodyPage, Corrupt, PageNews};
use crate::mutant::{self, Mutant};
use crate::shard::step::Step;
use crate::status::PagesStatus;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use fetch::Fetches;

/// How long a file stays as it is of which little is in use: mostly the rest goes too.
const THIN_AFTER: Duration = Duration::from_secs(3);
/// From one file that is scrubbed to the next.
const SCRUB_EVERY: Duration = Duration::from_secs(1);
/// From the last one to the first one again.
const SCRUB_REST: Duration = Duration::from_secs(3_600);
/// Pages that are read ahead of one that is needed.
const PAGES_AHEAD: usize = 2;
/// Files that are made in one turn: each is a copy and a checksum.
const SAVES_TURN_MAX: usize = 2;
/// Pages that are looked at in one turn for whether they can go.
const REVIEWS_TURN_MAX: usize = 256;

/// A replica's sealed pages.
#[derive(Default)]
pub(in crate::shard) struct PageStore {
    /// Whether there is anything to be looked after.
    pub(in crate::shard) is_used: bool,
    /// Whether the last turn left something to do.
    has_more: bool,
    /// Those in memory, with when each was needed last.
    resident: BTreeMap<u64, (BodyPage, Time)>,
    resident_bytes: u64,
    /// Those of them that have no file.
    unsaved: BTreeSet<u64>,
    unsaved_bytes: u64,
    /// Pages below this number are to have one.
    save_below: u64,
    /// Pages below this number are the last backup's.
    pub(in crate::shard) backup_below: u64,
    /// The size of each file.
    files: BTreeMap<u64, u32>,
    busy: BTreeMap<u64, FileWork>,
    /// Those that may be needed no more, or much less.
    shrunk: BTreeSet<u64>,
    /// Files that are to be written anew, and when.
    sparse: VecDeque<(Time, u64)>,
    fetches: Fetches,
    /// How many reads in a row found each file damaged.
    bad_reads: BTreeMap<u64, u8>,
    /// Who waits for a file to be read.
    borrowers: BTreeSet<(u64, NodeId)>,
    loads: u64,
    /// When a file is scrubbed, and below which page it is looked for; none while there are no files.
    scrub: Option<(Time, u64)>,
}

/// What is being done with a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum FileWork {
    /// It is written, with so many bytes.
    Save(u32),
    /// It is read, to stay in memory.
    Load,
    /// It is read, for another replica, a backup, or only to be checked.
    Lend,
    /// It is read, to be written anew.
    Thin,
}

impl PageStore {
    /// Takes what the machine says became of pages.
    #[inline]
    fn hear(&mut self, news: &mut Vec<PageNews>) {
        while let Some(it) = news.pop() {
            self.is_used = true;
            match it {
                PageNews::Sealed(page, bodies) => {
                    self.hold(page, bodies, Time::ZERO);
                    // A file from before a restart was never read: the journal's copy is the better one.
                    self.note_unsaved(page);
                }
                PageNews::Shrunk(page) => _ = self.shrunk.insert(page),
            }
        }
    }

    /// A page, if it is in memory.
    pub(in crate::shard) fn get(&self, page: u64) -> Option<&BodyPage> {
        self.resident.get(&page).map(|(bodies, _)| bodies)
    }

    /// The size of a page's file, if it has one that is neither being written nor known to be damaged.
    pub(in crate::shard) fn file_bytes(&self, page: u64) -> Option<u32> {
        self.files
            .get(&page)
            .copied()
            .filter(|_| !self.unsaved.contains(&page) && !self.lacks(page))
            .filter(|_| !matches!(self.busy.get(&page), Some(FileWork::Save(_))))
    }

    /// Whether a page is in memory or in a file.
    pub(in crate::shard) fn has(&self, page: u64) -> bool {
        self.resident.contains_key(&page) || self.files.contains_key(&page)
    }

    fn hold(&mut self, page: u64, bodies: BodyPage, needed_at: Time) {
        // Its file may be damaged.
        let is_unsaved =
            self.lacks(page) || self.unsaved.contains(&page) || !self.files.contains_key(&page);
        self.evict(page);
        self.fetches.end(page);
        self.bad_reads.remove(&page);
        self.resident_bytes += bodies.memory();
        self.resident.insert(page, (bodies, needed_at));
        if is_unsaved {
            self.note_unsaved(page);
        }
    }

    fn note_unsaved(&mut self, page: u64) {
        if self.unsaved.insert(page) {
            self.unsaved_bytes += self.resident[&page].0.memory();
        }
        assert!(self.unsaved_bytes <= self.resident_bytes, "what has no file is in memory");
    }

    fn evict(&mut self, page: u64) {
        self.note_saved(page);
        self.resident_bytes -= self.resident.remove(&page).map_or(0, |(it, _)| it.memory());
    }

    fn note_saved(&mut self, page: u64) {
        if self.unsaved.remove(&page) {
            self.unsaved_bytes -= self.resident[&page].0.memory();
        }
    }

    /// The pages below a number are to have files.
    pub(in crate::shard) fn save_below(&mut self, page: u64) {
        self.save_below = self.save_below.max(page);
        self.has_more = self.is_used;
    }

    /// There is something to do at once.
    pub(in crate::shard) fn wake(&mut self) {
        (self.is_used, self.has_more) = (true, true);
    }

    /// Whether they have, as far as they are here.
    pub(in crate::shard) fn is_saved(&self) -> bool {
        self.unsaved.range(..self.save_below).next().is_none()
            || mutant::on(Mutant::SnapshotBeforePages)
    }

    /// Whether the disk still has something to report.
    pub(in crate::shard) fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Whether the disk is so far behind that no more messages are to be taken.
    #[inline]
    pub(in crate::shard) fn is_swamped(&self, budget: u64) -> bool {
        self.unsaved_bytes > budget.saturating_add(PAGES_UNSAVED_BYTES_MAX)
    }

    /// When there is something to do.
    #[inline]
    pub(in crate::shard) fn wake_at(&self) -> Time {
        match (self.is_used, self.has_more) {
            (false, _) => Time::MAX,
            (true, true) => Time::ZERO,
            (true, false) => {
                let sparse = self.sparse.front().filter(|_| self.busy.is_empty());
                sparse
                    .map_or(Time::MAX, |(at, _)| *at)
                    .min(self.fetches.wake_at())
                    .min(self.scrub.map_or(Time::MAX, |(at, _)| at))
            }
        }
    }

    /// The state is another one than pages were kept for: looks at each of them anew.
    pub(in crate::shard) fn take_stock(&mut self, bodies: &Bodies, now: Time) {
        self.shrunk.extend(self.files.keys().chain(self.resident.keys()));
        let lacking = bodies.pages_from(0).filter(|page| !self.has(*page) || self.lacks(*page));
        self.fetches = Fetches::of(lacking.collect(), now);
        self.wake();
    }

    /// Has a page's file read, unless enough is being read. Whoever needs it asks again.
    pub(in crate::shard) fn read(
        &mut self,
        step: &mut Step<'_>,
        group: GroupId,
        page: u64,
        work: FileWork,
    ) {
        assert!(!matches!(work, FileWork::Save(_)), "it is to be read");
        let has_room = self.busy.len() - self.saving() < PAGES_AT_ONCE_MAX;
        if has_room && self.files.contains_key(&page) && !self.busy.contains_key(&page) {
            self.busy.insert(page, work);
            self.loads += 1;
            step.effects.pages.push(PageJob::Load { group, page });
        }
    }

    /// Has the next file checked when that is due, unless the disk has enough to do. The newest is first: so a pass ends however many come.
    fn scrub(&mut self, step: &mut Step<'_>, group: GroupId) {
        let soon = step.now + SCRUB_EVERY;
        self.scrub = match self.scrub {
            _ if self.files.is_empty() => None,
            None => Some((soon, u64::MAX)),
            Some((at, _)) if at > step.now => return,
            Some((_, below)) if self.busy.len() >= PAGES_AT_ONCE_MAX => Some((soon, below)),
            Some((_, below)) => match self.files.range(..below).next_back() {
                None => Some((step.now + SCRUB_REST, u64::MAX)),
                Some((&page, _)) => {
                    self.read(step, group, page, FileWork::Lend);
                    assert!(self.busy.contains_key(&page), "it is being read, or written anew");
                    Some((soon, page))
                }
            },
        };
    }

    fn write(&mut self, step: &mut Step<'_>, group: GroupId, page: u64, file: Vec<u8>) {
        let before = self.busy.insert(page, FileWork::Save(file.len() as u32));
        assert!(before.is_none(), "one thing at a time is done with a file");
        step.effects.pages.push(PageJob::Save { group, page, file });
    }

    fn saving(&self) -> usize {
        self.busy.values().filter(|work| matches!(work, FileWork::Save(_))).count()
    }

    /// The page that is to be written next: one that a snapshot names, or the newest, which is needed last.
    fn next_to_save(&self, budget: u64) -> Option<u64> {
        let is_idle = |page: &&u64| !self.busy.contains_key(page);
        let newest =
            || self.unsaved.iter().rfind(is_idle).filter(|_| self.unsaved_bytes > budget / 2);
        let next = self.unsaved.range(..self.save_below).find(is_idle).or_else(newest);
        next.copied().filter(|_| self.saving() < PAGES_AT_ONCE_MAX)
    }

    /// Whether less than half of a page's file is in use.
    fn is_sparse(&self, page: u64, bodies: &Bodies) -> bool {
        let used = bodies.usage(page).map(|usage| usage.bytes() + usage.bytes() / 8 + 32);
        used.zip(self.files.get(&page)).is_some_and(|(used, file)| 2 * used <= *file)
    }

    /// Drops pages that have files and were not needed for longest, until the rest fits.
    fn fit(&mut self, budget: u64, pinned: &[u64]) {
        while self.resident_bytes > budget && self.resident.len() > self.unsaved.len() {
            let free = self
                .resident
                .iter()
                .filter(|(page, _)| !self.unsaved.contains(page) && !pinned.contains(page));
            let Some((_, Reverse(page))) = free.map(|(page, (_, at))| (*at, Reverse(*page))).min()
            else {
                return;
            };
            assert!(self.files.contains_key(&page), "it can be read again");
            self.evict(page);
        }
    }

    /// Those that have a file.
    pub(in crate::shard) fn filed(&self) -> Vec<u64> {
        self.files.keys().copied().collect()
    }

    pub(in crate::shard) fn status(&self, bodies: Option<&Bodies>) -> PagesStatus {
        let file_bytes = self.files.values().copied().map(u64::from).sum();
        PagesStatus {
            memory_bytes: self.resident_bytes,
            file_bytes,
            lacking: self.fetches.len() as u64,
            messages_lost: bodies.map_or(0, Bodies::lost),
            loads: self.loads,
        }
    }
}

impl Replica {
    /// The files that the disk has of this replica's pages when it is opened: numbers and sizes.
    pub fn find_pages(&mut self, now: Time, files: impl Iterator<Item = (u64, u32)>) {
        assert!(self.pages.files.is_empty(), "it was just opened");
        self.pages.files.extend(files);
        if let Some(bodies) = self.state.bodies() {
            self.pages.take_stock(bodies, now);
        }
    }

    /// Takes the pages that entries have sealed.
    #[inline]
    pub(in crate::shard) fn hear_of_pages(&mut self) {
        if let State::Data(machine) = &mut self.state {
            self.pages.hear(machine.page_news());
        }
    }

    /// Whether its pages wait for the disk so much that it takes no more messages.
    #[inline]
    pub fn is_swamped(&self, budget: u64) -> bool {
        self.pages.is_swamped(budget)
    }

    /// Saves, evicts, scrubs and fetches pages. The `pinned` ones stay in memory, because replies wait for them.
    pub(in crate::shard) fn tend_pages(&mut self, step: &mut Step<'_>, pinned: &[u64]) {
        assert!(pinned.is_sorted(), "each page is pinned once, in order");
        let budget = step.shared.queue_share.pages_bytes;
        self.review_pages(step);
        for _ in 0..SAVES_TURN_MAX {
            let Some(page) = self.pages.next_to_save(budget) else { break };
            let file = self.file_of(page, &self.pages.resident[&page].0);
            self.pages.write(step, self.group, page, file);
        }
        self.pages.fit(budget, pinned);
        self.pages.scrub(step, self.group);
        self.fetch_pages(step);
        self.keep_saved(step);
        self.keep_backup_pages(step);
        let reviews = self.pages.shrunk.range(self.kept_below()..).next().is_some();
        let pages = &mut self.pages;
        pages.has_more = reviews || pages.next_to_save(budget).is_some();
        let is_idle =
            pages.resident.is_empty() && pages.files.is_empty() && pages.fetches.len() == 0;
        pages.is_used = !is_idle || pages.is_busy();
    }

    /// A backup needs bodies that are not in use any more: those of the pages below this number.
    fn kept_below(&self) -> u64 {
        if self.has_backup() { self.pages.backup_below } else { 0 }
    }

    /// The file of a page, with the bodies that anybody needs.
    fn file_of(&self, page: u64, bodies: &BodyPage) -> Vec<u8> {
        let thins = page >= self.kept_below();
        let usage = self.state.lines().bodies().usage(page).filter(|_| thins);
        bodies.to_file((self.group, page), self.state.level(), usage)
    }

    /// Removes what is needed no more, and has sparse files written anew, one at a time.
    fn review_pages(&mut self, step: &mut Step<'_>) {
        let (kept, bodies, group) = (self.kept_below(), self.state.lines().bodies(), self.group);
        let pages = &mut self.pages;

        for _ in 0..REVIEWS_TURN_MAX {
            let Some(&page) = pages.shrunk.range(kept..).next() else { break };
            pages.shrunk.remove(&page);
            if pages.busy.contains_key(&page) {
                // It is looked at when the disk reports.
            } else if is_spent(bodies, page, pages.is_sparse(page, bodies)) {
                let job = match pages.is_unreadable(page) {
                    true => PageJob::SetAside { group, page },
                    false => PageJob::Remove { group, page },
                };
                pages.evict(page);
                pages.fetches.end(page);
                pages.bad_reads.remove(&page);
                step.effects.pages.extend(pages.files.remove(&page).map(|_| job));
            } else if pages.is_sparse(page, bodies) {
                pages.sparse.push_back((step.now + THIN_AFTER, page));
            }
        }
        while pages.busy.len() < PAGES_AT_ONCE_MAX / 2
            && let Some(&(_, page)) = pages.sparse.front().filter(|it| it.0 <= step.now)
        {
            pages.sparse.pop_front();
            if page < kept {
                pages.shrunk.insert(page);
            } else if pages.is_sparse(page, bodies) {
                pages.read(step, group, page, FileWork::Thin);
            }
        }
    }

    /// An answer has bodies of this page: it is to be in memory, and so are the next ones, where there is room for that.
    pub(in crate::shard) fn need_page(&mut self, step: &mut Step<'_>, page: u64) {
        let (machine, pages) = (self.state.lines(), &mut self.pages);
        pages.is_used = true;
        if pages.resident.get(&page).is_some_and(|(_, at)| *at == step.now) {
            return;
        }
        let fit =
            step.shared.queue_share.pages_bytes / u64::from(machine.queue_room().1.page_bytes);
        let ahead = machine.bodies().pages_from(page + 1).take(if fit >= ANSWER_PAGES_MAX as u64 {
            PAGES_AHEAD
        } else {
            0
        });
        if let Some((_, needed_at)) = pages.resident.get_mut(&page) {
            *needed_at = step.now;
        }
        for page in [page].into_iter().chain(ahead) {
            if !pages.resident.contains_key(&page) {
                pages.read(step, self.group, page, FileWork::Load);
            }
        }
    }

    /// A page's file is on the disk.
    pub fn on_page_saved(&mut self, page: u64) {
        let Some(FileWork::Save(bytes)) = self.pages.busy.remove(&page) else {
            panic!("page {page} was being written")
        };
        assert!(bytes > 0, "a file has a head");
        self.pages.files.insert(page, bytes);
        self.pages.bad_reads.remove(&page);
        self.pages.note_saved(page);
        self.pages.shrunk.insert(page);
    }

    /// A page's file was read. None: the read failed for a reason that says nothing about the file's content.
    pub fn on_page_loaded(&mut self, step: &mut Step<'_>, page: u64, file: Option<&[u8]>) {
        let (group, work) = (self.group, self.pages.busy.remove(&page));
        assert!(!matches!(work, None | Some(FileWork::Save(_))), "the page was being read");
        self.pages.shrunk.insert(page);
        let (file, bodies) = match file.map(|it| (it, BodyPage::from_file_of((group, page), it))) {
            Some((file, Ok(bodies))) => (file, bodies),
            None | Some((_, Err(Corrupt::Version { .. }))) => {
                return self.on_page_damaged(step, page);
            }
            Some((_, Err(_))) => {
                self.pages.note_bad_read(page);
                return self.on_page_damaged(step, page);
            }
        };
        self.pages.bad_reads.remove(&page);
        self.lend_file(step, page, file);
        self.back_up_file(page, file);
        self.pages.fetches.end(page);
        if work == Some(FileWork::Load) {
            self.pages.hold(page, bodies, step.now);
        } else if work == Some(FileWork::Thin) && page >= self.kept_below() {
            let file = self.file_of(page, &bodies);
            self.pages.write(step, group, page, file);
        }
    }

    /// A file is not what was written. It stays until a good copy takes its place: the disk may do better next time.
    fn on_page_damaged(&mut self, step: &mut Step<'_>, page: u64) {
        self.pages.borrowers.retain(|(lent, _)| *lent != page);
        self.end_backup(step);
        let is_resident = self.pages.resident.contains_key(&page);
        if is_resident {
            self.pages.note_unsaved(page);
            self.pages.save_below(page + 1);
        }
        if is_resident || self.pages.fetches.begin(page) {
            step.effects.notes.push(Note::PageDamaged { group: self.group, page });
        }
    }
}

/// A page goes only when nothing of it is in use.
fn is_spent(bodies: &Bodies, page: u64, is_sparse: bool) -> bool {
    bodies.is_spent(page) || (is_sparse && mutant::on(Mutant::PageFreedEarly))
}
