//! Which lines go when room runs out: those that nobody reads.
//!
//! # How it works
//!
//! - Reads are in no log, so replicas can't agree on them. The leader chooses, and names the lines that are to go in an entry
//!   ([`kind::EVICT`](crate::entry::kind::EVICT)). If none comes in time, each replica evicts what was written longest ago.
//! - It is S3-FIFO on the one list that there is, that of versions. The last tenth of the budget is *young*. A line that nobody read
//!   while it was young goes. A *hand* walks round the old ones, and takes those that were not read since it last came by.
//! - A key whose line went young is remembered for a while. If it is written again, that counts as a read.
//! - A lap of the hand ends at the line that was the last old one when the lap began. What became old meanwhile waits for its turn.
//! - Under [`Eviction::Lru`] nobody goes young, and a line counts as read once at most. That is the clock algorithm.
//! - Each pool has all of this for itself.
//!
//! None of this is state: no snapshot has it, and a leader who knows nothing of reads takes what is old.
//!
//! # Invariants
//!
//! - Lines up to the version `grown` are old, and those behind it are young: the list is in the order of versions.
//! - A line that was written since it was chosen stays.
//!
//! # Sources
//!
//! Yang, Zhang, Qiu, Yue, Rashmi: FIFO queues are all you need for cache eviction, 2023.

use super::shadow::Shadow;
use super::{Became, Cache, Line, LineOrder, LineTable, Pool};
use crate::limits::{LINES_EVICTED_BYTES_MAX, LINES_LOOKED_MAX};
use crate::machine::ledger::Ledger;
use crate::machine::table::{Probe, Row as _};
use crate::mutant::{self, Mutant};
use crate::status::ShadowStatus;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::RefCell;
use wire::bytes::{Put, Reader, Short};
use wire::message::Eviction;

/// Room is made once less than this part of the budget is left: one in so many.
const CROWDED: u64 = 32;
/// Until this part is left.
const ROOMY: u64 = 16;
/// The young lines' part.
pub(super) const YOUNG: u64 = 10;
/// More reads of a line count as so many.
pub(super) const READS_MAX: u8 = 3;
/// Places that remember keys of lines that went young, at least and at most: powers of two.
const GHOSTS_MIN: usize = 1 << 10;
const GHOSTS_MAX: usize = 1 << 20;

/// What the leader goes by. Nothing is noted before room first ran out.
#[derive(Default)]
pub(super) struct Replacement {
    /// Nobody goes young.
    is_lru: bool,
    /// Lines up to this version are old.
    grown: u64,
    /// The first young line.
    young: Option<u32>,
    young_bytes: u64,
    /// The old line at which the hand looks next.
    hand: Option<u32>,
    /// The last version of its lap.
    lap: u64,
    /// By place: a part of the hash of a key whose line went young; 0 = none. Empty: nothing is noted yet.
    ghosts: Vec<u32>,
    /// Reads feed it, and they change no state.
    shadow: Option<Box<RefCell<Shadow>>>,
}

impl Replacement {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        !self.ghosts.is_empty()
    }

    /// From now on it is noted what is young: nothing is yet.
    fn begin(&mut self, lines: usize, newest: u64, bytes_max: u64) {
        let places = lines.next_power_of_two().clamp(GHOSTS_MIN, GHOSTS_MAX);
        self.forget();
        (self.grown, self.ghosts) = (newest, alloc::vec![0; places]);
        let other = if self.is_lru { Eviction::S3Fifo } else { Eviction::Lru };
        let shadow = Shadow::new(other, lines, bytes_max - bytes_max / ROOMY);
        self.shadow = Some(Box::new(RefCell::new(shadow)));
    }

    /// Tells the shadow something, once there is one.
    #[inline]
    pub(super) fn in_shadow(&self, tell: impl FnOnce(&mut Shadow)) {
        if let Some(shadow) = &self.shadow {
            tell(&mut shadow.borrow_mut());
        }
    }

    /// Nothing is noted any more.
    fn forget(&mut self) {
        *self = Replacement { is_lru: self.is_lru, ..Replacement::default() };
    }

    /// Lines are chosen so from now on.
    pub(super) fn go_by(&mut self, eviction: Eviction) {
        self.is_lru = eviction == Eviction::Lru;
        self.forget();
    }

    /// A line became the newest one.
    pub(super) fn on_linked(&mut self, slot: u32, cost: u64) {
        self.young.get_or_insert(slot);
        self.young_bytes += cost;
    }

    /// A line leaves the order in which it stands.
    pub(super) fn on_unlinked(&mut self, slot: u32, line: &Line, order: &LineOrder) {
        if line.version > self.grown {
            assert!(self.young_bytes >= line.cost(), "young lines are counted");
            self.young_bytes -= line.cost();
        }
        for at in [&mut self.young, &mut self.hand] {
            if *at == Some(slot) {
                *at = order.after(line.rank);
            }
        }
    }

    fn ghost(&self, key: &Probe) -> (usize, u32) {
        let number = key.number();
        let place = usize::try_from(number >> 12).expect("a key's number has few bits");
        let part = u32::try_from(number & 0xffff_ffff).expect("32 bits are a u32");
        (place & (self.ghosts.len() - 1), part | 1)
    }

    /// Whether the line of a key went young a while ago.
    pub(super) fn takes_back(&mut self, key: &Probe) -> bool {
        let (place, part) = self.ghost(key);
        let is_known = self.ghosts[place] == part;
        if is_known {
            self.ghosts[place] = 0;
        }
        is_known
    }
}

impl Line {
    /// Somebody read the line, or wrote it again.
    #[inline]
    pub(super) fn note_read(&self) {
        self.reads.set((self.reads.get() + 1).min(READS_MAX));
    }
}

impl Pool {
    /// Whether little room is left.
    #[inline]
    fn is_crowded(&self) -> bool {
        self.bytes > self.bytes_max - self.bytes_max / CROWDED
    }

    /// Names lines that are to go, so that there is room again, or as many as may go at a time. Whoever has a copy of a line reads it where nobody sees that.
    fn choose(
        &mut self,
        lines: &LineTable,
        looked_max: usize,
        is_copied: impl Fn(&[u8]) -> bool,
        victims: &mut Vec<u8>,
    ) {
        let wanted = self.bytes.saturating_sub(self.bytes_max - self.bytes_max / ROOMY);
        if !self.replacement.is_on() {
            let newest = self.by_version.last().map_or(0, |slot| lines[slot].version);
            self.replacement.begin(self.by_version.len(), newest, self.bytes_max);
        }
        let (mut freed, mut looked) = (0, 0);
        while freed < wanted
            && looked < looked_max
            && victims.len() < LINES_EVICTED_BYTES_MAX
            && let Some((slot, is_young)) = self.next_looked_at(lines)
        {
            looked += 1;
            let line = &lines[slot];
            let is_lru = self.replacement.is_lru;
            if is_young && is_lru {
                continue;
            }
            let reads = line.reads.get();
            // Whoever grows up begins anew.
            line.reads.set(if is_young || is_lru { 0 } else { reads.saturating_sub(1) });
            if reads > 0 || is_copied(line.key()) {
                continue;
            }
            freed += line.cost();
            victims.put_u64(line.version);
            victims.put_u16(u16::try_from(line.key().len()).expect("a name has its limit"));
            victims.put(line.key());
            if is_young {
                let (place, part) = self.replacement.ghost(&lines.probe(line.key()));
                self.replacement.ghosts[place] = part;
            }
        }
    }

    /// The next line that may have to go, and whether it was young until now.
    fn next_looked_at(&mut self, lines: &LineTable) -> Option<(u32, bool)> {
        let it = &mut self.replacement;
        let old = self.by_version.first().filter(|slot| lines[*slot].version <= it.grown);
        let young_bytes_max = if it.is_lru { 0 } else { self.bytes_max / YOUNG };
        if it.young_bytes > young_bytes_max || old.is_none() {
            let slot = it.young?;
            let line = &lines[slot];
            assert!(line.version > it.grown, "it is young");
            (it.grown, it.young) = (line.version, self.by_version.after(line.rank));
            it.young_bytes -= line.cost();
            return Some((slot, true));
        }
        if it.hand.is_none_or(|slot| lines[slot].version > it.lap) {
            (it.hand, it.lap) = (old, it.grown);
        }
        let slot = it.hand?;
        it.hand = self.by_version.after(lines[slot].rank);
        Some((slot, false))
    }

    /// Looks at what is noted.
    ///
    /// # Panics
    /// When an invariant does not hold.
    #[cfg(any(test, feature = "simulator"))]
    pub(super) fn verify_replacement(&self, lines: &LineTable) {
        let it = &self.replacement;
        if !it.is_on() {
            return;
        }
        let young = || self.slots(lines).filter(|slot| lines[*slot].version > it.grown);
        assert_eq!(young().next(), it.young, "the first young line is known");
        assert_eq!(young().map(|slot| lines[slot].cost()).sum::<u64>(), it.young_bytes);
        assert!(it.lap <= it.grown, "the hand walks among the old");
    }
}

impl Cache {
    /// Whether little room is left in some pool.
    #[inline]
    pub(in crate::machine) fn is_crowded(&self) -> bool {
        self.pools.iter().any(Pool::is_crowded)
    }

    /// What the other policy would have served, over all pools.
    pub(in crate::machine) fn shadows(&self) -> ShadowStatus {
        let mut all = ShadowStatus::default();
        for pool in &self.pools {
            pool.replacement.in_shadow(|shadow| shadow.add_to(&mut all));
        }
        all
    }

    /// Begins anew: nothing is young.
    pub(in crate::machine) fn forget_reads(&mut self) {
        self.pools.iter_mut().for_each(|pool| pool.replacement.forget());
    }

    /// Names lines that are to go, of each pool in which little room is left.
    pub(in crate::machine) fn choose(
        &mut self,
        is_copied: impl Fn(&[u8]) -> bool,
        victims: &mut Vec<u8>,
    ) {
        let crowded = self.pools.iter().filter(|pool| pool.is_crowded()).count();
        for pool in self.pools.iter_mut().filter(|pool| pool.is_crowded()) {
            pool.choose(&self.lines, LINES_LOOKED_MAX / crowded, &is_copied, victims);
        }
    }

    /// Evicts what the leader named, unless it was written since.
    pub(in crate::machine) fn evict_chosen(&mut self, ledger: &mut Ledger, victims: &[u8]) {
        for (version, key) in read_victims(victims) {
            let found = self.live_line(ledger, &self.lines.probe(key), key);
            // What was written since stays.
            let found = found.filter(|slot| self.lines[*slot].version == version);
            if let Some(slot) = found.filter(|slot| !spares(&self.lines[*slot])) {
                self.remove_line(ledger, slot, Became::Evicted);
                self.evictions += 1;
            }
        }
    }
}

/// The lines that an entry names: version and key of each.
pub fn read_victims(victims: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    fn next<'a>(from: &mut Reader<'a>) -> Result<(u64, &'a [u8]), Short> {
        let (version, length) = (from.u64()?, from.u16()?);
        Ok((version, from.take(length.into())?))
    }
    let mut rest = Reader::new(victims);
    core::iter::from_fn(move || next(&mut rest).ok())
}

/// Who was read is no state: all replicas evict the same.
fn spares(line: &Line) -> bool {
    mutant::on(Mutant::ChosenStay) && line.reads.get() > 0
}
