//! A replica's store for the bodies of queue messages. The state machine packs bodies into numbered
//! *pages*, and hands each full (*sealed*) page to this store. The store keeps pages in memory, up
//! to a budget, and in one file each.
//!
//! # How it works
//!
//! - A page is written when memory runs short, or when a snapshot refers to it. Until then its
//!   bodies are in the WAL. A page whose messages are consumed soon enough is never written.
//! - A page is loaded when a reply needs it (`leader/queues/deliveries.rs`), and the following
//!   pages are read ahead.
//! - A page's file is deleted as soon as the applied state uses none of its bodies. A file of which
//!   less than half is in use is rewritten.
//! - All files are *scrubbed*: read slowly, one after the other, so that corruption is found while
//!   other replicas still have good copies.
//! - A page that is missing or damaged, or that an installed snapshot refers to, is fetched from
//!   another replica ([`fetch`]).
//! - If a page is [`unreadable`] on every replica, the leader removes its messages
//!   (`leader/queues/lost_pages.rs`).
//!
//! A restart returns to a snapshot that may refer to deleted files. That is harmless: applying an
//! entry never reads a body, and a replica answers only once it has applied all committed entries.
//! Those include the entries that removed the deleted files' messages.
//!
//! # Invariants
//!
//! - A copy of a page lacks only bodies that committed entries have removed.
//! - A snapshot is recorded only once those of its pages that are still in use are on disk. A voter
//!   does without those that no replica supplies, and that its leader cannot read.
//! - At most one operation on a page's file is in progress.
//! - While a backup is in progress, none of its pages is deleted or loses a body.

mod fetch;
mod replayed;
mod unreadable;

pub(in crate::shard) use fetch::ASK_AGAIN;
pub use replayed::{PageFiles, ReplayedPages};

use super::Replica;
use super::state::State;
use crate::effects::{Note, PageJob};
use crate::ids::{GroupId, NodeId};
use crate::limits::{ANSWER_PAGES_MAX, PAGES_AT_ONCE_MAX, PAGES_UNSAVED_BYTES_MAX};
use crate::machine::{Bodies, BodyPage, Corrupt, PageEvent};
use crate::shard::step::Step;
use crate::status::PagesStatus;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use fetch::Fetches;

/// The delay before a mostly unused page file is rewritten. Usually its remaining messages are
/// consumed by then.
const REWRITE_AFTER: Duration = Duration::from_secs(3);
/// The interval between the corruption checks of two page files.
const SCRUB_EVERY: Duration = Duration::from_secs(1);
/// That interval once the data directory was deleted, when a backup waits for all missing files to
/// be found.
const SCRUB_LOST_EVERY: Duration = Duration::from_millis(1);
/// The pause between two passes that check all page files for corruption.
const SCRUB_REST: Duration = Duration::from_secs(3_600);
/// The number of pages by which a growing backlog may exceed the most memory that unsaved pages
/// have needed.
const PAGES_SPARE: u64 = 8;
/// The number of pages that are read ahead after a needed page.
const PAGES_AHEAD: usize = 2;
/// The maximum number of page files encoded per loop iteration. Encoding a file copies and
/// checksums its data.
const SAVES_TURN_MAX: usize = 2;
/// The maximum number of pages checked for deletion per loop iteration.
const REVIEWS_TURN_MAX: usize = 256;
/// The time of last use of a page in memory that no reply has needed yet.
const NOT_USED_YET: Time = Time::ZERO;

/// A replica's sealed pages.
#[derive(Default)]
pub(in crate::shard) struct PageStore {
    /// True if the store may have pages or pending work. While it is false, `maintain_pages` is
    /// skipped.
    pub(in crate::shard) is_used: bool,
    /// True if the last loop iteration left work to do.
    has_more: bool,
    /// The pages in memory.
    resident: BTreeMap<u64, Resident>,
    resident_bytes: u64,
    /// The pages in memory that have not been written to a file yet.
    unsaved: BTreeSet<u64>,
    unsaved_bytes: u64,
    /// The highest value that `unsaved_bytes` has had.
    unsaved_peak: u64,
    /// Pages below this number must be written to disk.
    save_below: u64,
    /// The latest backup may refer to any page below this number. While that backup is in progress,
    /// those pages are not deleted and keep all their bodies.
    pub(in crate::shard) backup_below: u64,
    /// Maps a page number to the size of its file, in bytes.
    files: BTreeMap<u64, u32>,
    busy: BTreeMap<u64, FileWork>,
    /// The pages whose live data may have shrunk. Each is checked later to see whether it can be
    /// deleted or rewritten.
    shrunk: BTreeSet<u64>,
    /// The files to rewrite, each with its due time.
    sparse: VecDeque<(Time, u64)>,
    fetches: Fetches,
    /// Maps a page number to the number of consecutive reads that found its file damaged.
    bad_reads: BTreeMap<u64, u8>,
    /// The pages of an abandoned snapshot that the leader has since reported as unreadable.
    unreadable_at_leader: BTreeSet<u64>,
    /// The peers that are waiting for this replica to read a page's file, as (page, node) pairs.
    borrowers: BTreeSet<(u64, NodeId)>,
    loads: u64,
    /// The time of the next corruption check, and a page number: the check reads the newest file
    /// below that number. `None` while there are no files.
    scrub: Option<(Time, u64)>,
    /// True if the files may have been deleted with the WAL, and no other replica has copies.
    may_be_deleted: bool,
}

/// A page in memory.
struct Resident {
    bodies: BodyPage,
    /// The time of the page's last use, or [`NOT_USED_YET`] if it has not been used.
    needed_at: Time,
}

/// The operation in progress on a page's file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) enum FileWork {
    /// A write of the page's file. The value is the file's size in bytes.
    Save(u32),
    /// A read of the page's file, after which the page stays in memory.
    Load,
    /// A read of the page's file for another replica, a backup or a corruption check.
    Lend,
    /// A read of a mostly unused file, so that it can be rewritten without the unused message
    /// bodies.
    Rewrite,
}

impl PageStore {
    /// Drains the state machine's page events. Keeps each newly sealed (full) page in memory. A
    /// page that now has fewer bodies in use is added to `shrunk`, to be checked later for deletion
    /// or rewriting.
    #[inline]
    fn take_updates(&mut self, updates: &mut Vec<PageEvent>) {
        while let Some(event) = updates.pop() {
            self.is_used = true;
            match event {
                PageEvent::Sealed(page, bodies) => {
                    self.recycle(bodies.memory());
                    self.keep_in_memory(page, bodies, NOT_USED_YET);
                    // Mark the page as unsaved even if it has a file from before a restart. That
                    // file has not been verified, so replace it with this copy, which was rebuilt
                    // from the WAL.
                    self.note_unsaved(page);
                }
                PageEvent::Shrunk(page) => _ = self.shrunk.insert(page),
            }
        }
    }

    /// Makes room for a new page of `bytes` by freeing the saved page that consumers will need
    /// last. The allocator reuses its buffer, which is much faster than faulting in new memory.
    #[cold]
    fn recycle(&mut self, bytes: u64) {
        if self.resident_bytes < self.unsaved_peak + PAGES_SPARE * bytes {
            return;
        }

        let unused = self.resident.iter().filter(|(_, it)| it.needed_at == NOT_USED_YET);
        if let Some(page) = unused.map(|(page, _)| *page).rfind(|it| !self.unsaved.contains(it)) {
            self.evict(page);
        }
    }

    /// A page, if it is in memory.
    pub(in crate::shard) fn get(&self, page: u64) -> Option<&BodyPage> {
        self.resident.get(&page).map(|it| &it.bodies)
    }

    /// Returns the size of a page's file. Returns `None` if the file is missing, not fully written
    /// yet, or known to be damaged.
    pub(in crate::shard) fn file_bytes(&self, page: u64) -> Option<u32> {
        let bytes = *self.files.get(&page)?;
        let is_unusable = self.unsaved.contains(&page)
            || self.lacks(page)
            || matches!(self.busy.get(&page), Some(FileWork::Save(_)));
        (!is_unusable).then_some(bytes)
    }

    /// True if this replica has a copy of the page, either in memory or in a file.
    pub(in crate::shard) fn has(&self, page: u64) -> bool {
        self.resident.contains_key(&page) || self.files.contains_key(&page)
    }

    /// Keeps a page in memory, in place of any earlier copy. `needed_at` is the time of its last
    /// use, which decides when it is evicted.
    fn keep_in_memory(&mut self, page: u64, bodies: BodyPage, needed_at: Time) {
        // If the page was being fetched from a peer, write it even if its file exists: the file may
        // be damaged.
        let is_unsaved =
            self.lacks(page) || self.unsaved.contains(&page) || !self.files.contains_key(&page);

        self.evict(page);
        self.fetches.end(page);
        self.bad_reads.remove(&page);

        self.resident_bytes += bodies.memory();
        self.resident.insert(page, Resident { bodies, needed_at });
        if is_unsaved {
            self.note_unsaved(page);
        }
    }

    fn note_unsaved(&mut self, page: u64) {
        let is_newly_unsaved = self.unsaved.insert(page);
        if is_newly_unsaved {
            self.unsaved_bytes += self.resident[&page].bodies.memory();
            self.unsaved_peak = self.unsaved_peak.max(self.unsaved_bytes);
        }
        assert!(self.unsaved_bytes <= self.resident_bytes, "what has no file is in memory");
    }

    fn evict(&mut self, page: u64) {
        self.note_saved(page);
        if let Some(evicted) = self.resident.remove(&page) {
            self.resident_bytes -= evicted.bodies.memory();
        }
    }

    fn note_saved(&mut self, page: u64) {
        let was_unsaved = self.unsaved.remove(&page);
        if was_unsaved {
            self.unsaved_bytes -= self.resident[&page].bodies.memory();
        }
    }

    /// Requests that all pages numbered below `page` be written to files.
    pub(in crate::shard) fn save_below(&mut self, page: u64) {
        self.save_below = self.save_below.max(page);
        self.has_more = self.is_used;
    }

    /// Requests that page maintenance run as soon as possible.
    pub(in crate::shard) fn wake(&mut self) {
        self.is_used = true;
        self.has_more = true;
    }

    /// True if every in-memory page numbered below `save_below` has been written to a file.
    pub(in crate::shard) fn is_saved(&self) -> bool {
        self.unsaved.range(..self.save_below).next().is_none()
    }

    /// The size of the pages in memory, and of those among them that have no file yet, in bytes.
    pub(in crate::shard) fn memory(&self) -> (u64, u64) {
        (self.resident_bytes, self.unsaved_bytes)
    }

    /// The memory for the pages that are being written, read or fetched, in bytes. A fetched page
    /// is assumed to have `page_bytes`.
    pub(in crate::shard) fn bytes_in_flight(&self, page_bytes: u32) -> u64 {
        let of_files = self.busy.iter().map(|(page, work)| match work {
            FileWork::Save(bytes) => u64::from(*bytes),
            _ => self.files.get(page).copied().map_or(0, u64::from),
        });
        of_files.sum::<u64>() + self.fetches.in_flight() * u64::from(page_bytes)
    }

    /// True if a file operation is in progress.
    pub(in crate::shard) fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// True if so many bytes of pages are waiting to be written to disk that new messages must be
    /// refused.
    #[inline]
    pub(in crate::shard) fn is_backlogged(&self, budget: u64) -> bool {
        self.unsaved_bytes > budget.saturating_add(PAGES_UNSAVED_BYTES_MAX)
    }

    /// Returns the time at which the store next has work to do, if no input arrives first.
    #[inline]
    pub(in crate::shard) fn wake_at(&self) -> Time {
        if !self.is_used {
            return Time::MAX;
        }
        if self.has_more {
            return Time::ZERO;
        }

        let sparse = self.sparse.front().filter(|_| self.busy.is_empty());
        let rewrite_at = sparse.map_or(Time::MAX, |(at, _)| *at);
        let scrub_at = self.scrub.map_or(Time::MAX, |(at, _)| at);
        rewrite_at.min(self.fetches.wake_at()).min(scrub_at)
    }

    /// Adapts the store to a different state machine state, such as one restored from a snapshot.
    /// `bodies` lists the pages that this state uses. Starts to fetch those that the store lacks,
    /// and queues every stored page to be checked for deletion or rewriting.
    pub(in crate::shard) fn reconcile(&mut self, bodies: &Bodies, now: Time) {
        self.shrunk.extend(self.files.keys().chain(self.resident.keys()));
        let lacking = bodies.pages_from(0).filter(|page| !self.has(*page) || self.lacks(*page));
        self.fetches = Fetches::of(lacking.collect(), now);
        self.wake();
    }

    /// Starts reading a page's file. If too many reads are in progress, nothing starts and the
    /// caller must retry.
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

    /// Reads the next page file to check it for corruption, if a check is due and the disk is not
    /// busy. Each pass goes from the newest file to the oldest, so new files cannot prevent it from
    /// finishing.
    fn scrub(&mut self, step: &mut Step<'_>, group: GroupId) {
        let pause = if self.may_be_deleted { SCRUB_LOST_EVERY } else { SCRUB_EVERY };
        let soon = step.now + pause;

        self.scrub = match self.scrub {
            _ if self.files.is_empty() => None,
            None => Some((soon, u64::MAX)),
            Some((at, _)) if at > step.now => return,
            Some((_, below)) if self.busy.len() >= PAGES_AT_ONCE_MAX => Some((soon, below)),
            Some((_, below)) => match self.files.range(..below).next_back() {
                None => Some((step.now + SCRUB_REST, u64::MAX)),
                Some((&page, _)) => {
                    self.read(step, group, page, FileWork::Lend);
                    assert!(self.busy.contains_key(&page), "the file is being read or rewritten");
                    Some((soon, page))
                }
            },
        };
    }

    /// Makes the next corruption check due at once if the data directory may have been deleted
    /// under the running node. Such a deletion takes time, so a file that was intact when it was
    /// last checked may be gone by now. The check must not wait for [`SCRUB_REST`] to find that.
    fn hasten_scrub_if_deleted(&mut self, now: Time) {
        if self.may_be_deleted {
            self.scrub = self.scrub.map(|(_, below)| (now, below));
        }
    }

    fn write(&mut self, step: &mut Step<'_>, group: GroupId, page: u64, file: Vec<u8>) {
        let before = self.busy.insert(page, FileWork::Save(file.len() as u32));
        assert!(before.is_none(), "one thing at a time is done with a file");
        step.shared.rooms.written_bytes += file.len() as u64;
        step.effects.pages.push(PageJob::Save { group, page, file });
    }

    /// Forgets a page that is no longer in use, and deletes its file. An unreadable file is set
    /// aside instead.
    fn delete(&mut self, step: &mut Step<'_>, group: GroupId, page: u64) {
        let job = match self.is_unreadable(page) {
            true => PageJob::SetAside { group, page },
            false => PageJob::Remove { group, page },
        };

        self.evict(page);
        self.fetches.end(page);
        self.bad_reads.remove(&page);

        let had_file = self.files.remove(&page).is_some();
        if had_file {
            step.effects.pages.push(job);
        }
    }

    fn saving(&self) -> usize {
        self.busy.values().filter(|work| matches!(work, FileWork::Save(_))).count()
    }

    /// Chooses the next page to write to disk. Pages that a snapshot refers to come first. After
    /// those, if unwritten pages exceed half of `budget`, it chooses the newest page, which
    /// consumers will need last.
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

    /// Starts the rewrites that are due, while fewer than half of the allowed file operations are
    /// in progress. A backup needs the pages below `kept_below`, so those are reviewed again later.
    #[inline]
    fn start_due_rewrites(
        &mut self,
        step: &mut Step<'_>,
        group: GroupId,
        bodies: &Bodies,
        kept_below: u64,
    ) {
        while self.busy.len() < PAGES_AT_ONCE_MAX / 2
            && let Some(&(due_at, page)) = self.sparse.front()
            && due_at <= step.now
        {
            self.sparse.pop_front();
            if page < kept_below {
                self.shrunk.insert(page);
            } else if self.is_sparse(page, bodies) {
                self.read(step, group, page, FileWork::Rewrite);
            }
        }
    }

    /// Evicts pages from memory, least recently used first, until memory use fits `budget`. Only
    /// pages saved to a file can be evicted.
    fn evict_to_fit(&mut self, budget: u64, pinned: &[u64]) {
        while self.resident_bytes > budget && self.resident.len() > self.unsaved.len() {
            let free = self
                .resident
                .iter()
                .filter(|(page, _)| !self.unsaved.contains(page) && !pinned.contains(page));
            // Among equally old pages, evict the newest, which consumers will need last.
            let oldest = free.map(|(page, it)| (it.needed_at, Reverse(*page))).min();
            let Some((_, Reverse(page))) = oldest else { return };

            assert!(self.files.contains_key(&page), "it can be read again");
            self.evict(page);
        }
    }

    /// Returns the numbers of the pages that have a file on disk.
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
    /// Moves the pages that applied log entries have sealed from the state machine to the page
    /// store.
    #[inline]
    pub(in crate::shard) fn take_page_updates(&mut self) {
        if let State::Data(machine) = &mut self.state {
            self.pages.take_updates(machine.page_updates());
        }
    }

    /// True if so many pages are waiting to be written to disk that new messages must be refused.
    #[inline]
    pub fn is_backlogged(&self, budget: u64) -> bool {
        self.pages.is_backlogged(budget)
    }

    /// Does one loop iteration's work on the pages of message bodies: deletes or rewrites those
    /// whose bodies are no longer used, and then saves, evicts, scrubs and fetches pages. The
    /// `pinned` ones stay in memory, because replies wait for them.
    pub(in crate::shard) fn maintain_pages(&mut self, step: &mut Step<'_>, pinned: &[u64]) {
        assert!(pinned.is_sorted(), "each page is pinned once, in order");
        let budget = step.shared.queue_share.pages_bytes;
        self.reclaim_page_space(step);

        for _ in 0..SAVES_TURN_MAX {
            let Some(page) = self.pages.next_to_save(budget) else { break };
            let file = self.file_of(page, &self.pages.resident[&page].bodies);
            self.pages.write(step, self.group, page, file);
        }

        self.pages.evict_to_fit(budget, pinned);
        self.pages.scrub(step, self.group);
        self.fetch_pages(step);

        // A snapshot or a backup may be waiting for pages.
        self.record_if_saved(step);
        self.advance_backup_pages(step);

        // Note whether work remains for the next loop iteration. `shrunk` lists the pages that may
        // have space to reclaim, but a backup needs those below `kept_below` unchanged.
        let has_space_to_reclaim = self.pages.shrunk.range(self.kept_below()..).next().is_some();
        let pages = &mut self.pages;
        pages.has_more = has_space_to_reclaim || pages.next_to_save(budget).is_some();

        // An empty store without file operations is unused, and is no longer maintained.
        let is_empty =
            pages.resident.is_empty() && pages.files.is_empty() && pages.fetches.len() == 0;
        pages.is_used = !is_empty || pages.is_busy();
    }

    /// Returns the page number below which pages must keep their unused message bodies, because a
    /// backup needs them.
    fn kept_below(&self) -> u64 {
        if self.has_backup() { self.pages.backup_below } else { 0 }
    }

    /// Encodes a page's file, with only the bodies that are still needed.
    fn file_of(&self, page: u64, bodies: &BodyPage) -> Vec<u8> {
        let thins = page >= self.kept_below();
        let usage = self.state.machine().bodies().usage(page).filter(|_| thins);
        bodies.to_file((self.group, page), self.state.level(), usage)
    }

    /// Checks a limited number of the pages that may have shrunk. Deletes those that are unused,
    /// and schedules a rewrite of the files that are mostly unused. Then starts the due rewrites.
    fn reclaim_page_space(&mut self, step: &mut Step<'_>) {
        // A backup needs the pages below this number unchanged, so they stay queued.
        let kept_below = self.kept_below();
        let bodies = self.state.machine().bodies();
        let pages = &mut self.pages;

        // A snapshot that is arriving from the leader is committed. So a page whose messages are
        // all gone in that snapshot can be deleted already, which makes room for its own pages.
        let arriving = self.snapshots.arriving().and_then(State::bodies);
        for _ in 0..REVIEWS_TURN_MAX {
            let Some(&page) = pages.shrunk.range(kept_below..).next() else { break };
            pages.shrunk.remove(&page);
            if pages.busy.contains_key(&page) {
                // Skip the page for now. It is queued again when its file operation completes.
            } else if bodies.is_spent(page) || arriving.is_some_and(|it| it.is_spent(page)) {
                pages.delete(step, self.group, page);
            } else if pages.is_sparse(page, bodies) {
                pages.sparse.push_back((step.now + REWRITE_AFTER, page));
            }
        }

        pages.start_due_rewrites(step, self.group, bodies, kept_below);
    }

    /// Loads a page that a reply needs, or marks it as recently used.
    pub(in crate::shard) fn need_page(&mut self, step: &mut Step<'_>, page: u64) {
        let pages = &mut self.pages;
        pages.is_used = true;
        match pages.resident.get_mut(&page) {
            Some(resident) => resident.needed_at = step.now,
            None => pages.read(step, self.group, page, FileWork::Load),
        }
    }

    /// Like [`Replica::need_page`], and reads ahead if the memory budget allows.
    ///
    /// A reply that waits must not repeat this. The pages that it reads ahead may be evicted at
    /// once, and reading them again would take the place of the reads that the reply needs.
    pub(in crate::shard) fn need_page_and_next(&mut self, step: &mut Step<'_>, page: u64) {
        if self.pages.resident.get(&page).is_some_and(|it| it.needed_at == step.now) {
            return;
        }
        self.need_page(step, page);

        let machine = self.state.machine();
        let (_, limits) = machine.queue_room();
        let budget_pages = step.shared.queue_share.pages_bytes / u64::from(limits.page_bytes);
        let count = if budget_pages >= ANSWER_PAGES_MAX as u64 { PAGES_AHEAD } else { 0 };

        let pages = &mut self.pages;
        for page in machine.bodies().pages_from(page + 1).take(count) {
            if !pages.resident.contains_key(&page) {
                pages.read(step, self.group, page, FileWork::Load);
            }
        }
    }

    /// Handles the completed write of a page's file.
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

    /// Handles the completed read of a page's file. `file` is `None` if the read failed for a
    /// reason that does not imply damage.
    ///
    /// A file that cannot be used is replaced, whatever the reason. Only proven damage also counts
    /// towards giving up the page's messages as lost.
    pub fn on_page_loaded(&mut self, step: &mut Step<'_>, page: u64, file: Option<&[u8]>) {
        let work = self.pages.busy.remove(&page).expect("the page was being read");
        assert!(!matches!(work, FileWork::Save(_)), "the page was being read");

        // `reclaim_page_space` skips a page whose file is busy, so queue the page again.
        self.pages.shrunk.insert(page);

        let Some(file) = file else { return self.replace_unusable_file(step, page) };
        match BodyPage::from_file_of((self.group, page), file) {
            Ok(bodies) => {
                self.on_intact_file(step, page, file);
                self.finish_read(step, page, work, bodies);
            }
            // A file in an unknown format version may be intact, so it is not counted as damaged.
            Err(Corrupt::Version { .. }) => self.replace_unusable_file(step, page),
            Err(_) => {
                self.pages.note_bad_read(page);
                self.replace_unusable_file(step, page);
            }
        }
    }

    /// Forgets the earlier bad reads of a page whose file has proved intact, passes the file to any
    /// replica or backup that waits for it, and stops fetching the page.
    fn on_intact_file(&mut self, step: &mut Step<'_>, page: u64, file: &[u8]) {
        self.pages.bad_reads.remove(&page);
        self.lend_file(step, page, file);
        self.back_up_file(page, file);
        self.pages.fetches.end(page);
    }

    /// Does the `work` for which a page's `bodies` were read.
    fn finish_read(&mut self, step: &mut Step<'_>, page: u64, work: FileWork, bodies: BodyPage) {
        match work {
            FileWork::Load => self.pages.keep_in_memory(page, bodies, step.now),
            FileWork::Rewrite => self.rewrite_without_unused(step, page, &bodies),
            // The file was read only to be checked or passed on.
            FileWork::Lend => {}
            FileWork::Save(_) => unreachable!("the page was being read"),
        }
    }

    /// Rewrites a page's file without its unused bodies, unless a backup that began during the read
    /// may need all of them.
    fn rewrite_without_unused(&mut self, step: &mut Step<'_>, page: u64, bodies: &BodyPage) {
        let is_kept_for_backup = page < self.kept_below();
        if !is_kept_for_backup {
            let thinned_file = self.file_of(page, bodies);
            self.pages.write(step, self.group, page, thinned_file);
        }
    }

    /// Starts to replace a page file that could not be read or decoded. The file is rewritten if
    /// the page is in memory; otherwise the page is fetched from another replica. Until then the
    /// file is kept, because a later read may succeed.
    fn replace_unusable_file(&mut self, step: &mut Step<'_>, page: u64) {
        // The replicas that wait for this file get no answer, and will ask another. A backup may
        // need the file too, so it is aborted.
        self.pages.borrowers.retain(|(lent, _)| *lent != page);
        self.end_backup(step);

        if self.pages.resident.contains_key(&page) {
            self.pages.note_unsaved(page);
            self.pages.save_below(page + 1);
        } else {
            let is_new_fetch = self.pages.fetches.begin(page);
            if !is_new_fetch {
                // The page is known to be missing, so it is not reported again.
                return;
            }
            self.pages.hasten_scrub_if_deleted(step.now);
        }
        step.effects.notes.push(Note::PageDamaged { group: self.group, page });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::level::Level;
    use wire::queues::Draft;

    #[test]
    fn a_growing_backlog_keeps_only_its_oldest_saved_pages_in_memory() {
        let mut store = PageStore::default();
        for page in 1..=95 {
            let bodies = [(0, Draft::of(b"payload").body(0))].into_iter();
            let file = BodyPage::write_file(Vec::new(), (GroupId(1), page), Level::NEWEST, bodies);
            store.take_updates(&mut vec![PageEvent::Sealed(
                page,
                BodyPage::from_file(&file).unwrap().1,
            )]);
            // A snapshot saves all pages.
            for saved in (1..=page).filter(|_| page % 10 == 0) {
                store.files.insert(saved, 1);
                store.note_saved(saved);
            }
        }
        assert!(store.resident.into_keys().eq((1..=8).chain(81..=85).chain(91..=95)));
    }
}
