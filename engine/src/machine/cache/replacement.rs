//! Which lines go when room runs out: those that nobody reads.
//!
//! # How it works
//!
//! - Reads are in no log, so replicas can't agree on them. The leader chooses, and names the lines that are to go in an entry
//!   ([`kind::EVICT`](crate::entry::kind::EVICT)). When to do so is decided in [`room`](super::budget).
//! - It is S3-FIFO on the one list that there is, that of versions. The last tenth of the budget is *young*. A line that nobody read
//!   while it was young goes. A *hand* walks round the old ones, and takes those that were not read since it last came by.
//! - A key whose line went young is remembered for a while. If it is written again, that counts as a read.
//! - A lap of the hand ends at the line that was the last old one when the lap began. What became old meanwhile waits for its turn.
//! - Under [`Eviction::Lru`] nobody goes young, and a line counts as read once at most. That is the clock algorithm.
//! - The hand spares [recent](super::recency) lines, and lines of which a near cache has a copy: the leader does not see those reads.
//! - Where copies pin a quarter of a pool, the next lap is a *probe*: it has all copies dropped. The hand then rests, so that near
//!   caches fetch again what they still read. A new leader's hand rests too. Meanwhile young lines make room.
//! - After laps that found nothing to evict, the hand stops sparing copies, and then recent lines. So it always finds a line.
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

use super::budget::{CROWDED, ROOMY};
use super::recency::READS_MAX;
use super::shadow::Shadow;
use super::{Became, COMMON, Cache, Line, LineOrder, LineTable, Pool};
use crate::limits::{LINES_EVICTED_BYTES_MAX, LINES_LOOKED_MAX};
use crate::machine::collections::table::{Probe, Row as _};
use crate::machine::sessions::Ledger;
use crate::mutant::{self, Mutant};
use crate::status::ShadowStatus;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::RefCell;
use wire::bytes::{Put, Reader, Short};
use wire::lines::put_key;
use wire::message::Eviction;

/// The young lines' part of the budget: one in so many.
pub(super) const YOUNG: u64 = 10;
/// Lines that one round inspects, at most.
const LOOKED_MAX: usize = 4 * LINES_LOOKED_MAX;
/// A probe follows a lap in which more than one byte in so many had a copy.
const COPIED: u64 = 4;
/// After so many laps without a victim all counts have run down, also those of what a probe had fetched again: copies are spared no more.
const COPIES_SPARED_LAPS: u8 = READS_MAX + 3;
/// After so many, recent lines are not spared either.
const RECENT_SPARED_LAPS: u8 = COPIES_SPARED_LAPS + 1;
/// Places that remember keys of lines that went young, at least and at most: powers of two.
const GHOSTS_MIN: usize = 1 << 10;
const GHOSTS_MAX: usize = 1 << 20;

/// One round of the leader's choice: what it knows beside the state, and what comes of it.
#[derive(Default)]
pub struct EvictionRound {
    /// Readers have not had time to show what they want, since the leader began or had copies dropped.
    pub awaits_readers: bool,
    /// The lines that are to go are appended here: see [`read_victims`].
    pub victims: Vec<u8>,
    /// The keys whose copies are to be dropped.
    pub probed: Vec<Box<[u8]>>,
    /// The round ended at its limit of work, so the next one need not wait.
    pub is_cut_short: bool,
}

/// One lap of the hand.
#[derive(Clone, Copy, Default)]
struct Lap {
    /// Its last version.
    end: u64,
    /// The laps without a victim since the last one, this lap included.
    fruitless: u8,
    /// The cost of the lines that it passed with a copy.
    copied_bytes: u64,
    spares_copies: bool,
    spares_recent: bool,
    /// It has copies dropped, and the hand rests at its end.
    probes: bool,
}

impl Lap {
    /// The lap after this one, up to the version `end`, in a pool that holds so many bytes.
    fn next(self, end: u64, bytes: u64) -> Lap {
        // One probe is enough until there is a victim again: what was fetched since then is in use.
        let probes = !self.probes && self.fruitless <= 1 && self.copied_bytes > bytes / COPIED;
        let fruitless = self.fruitless.saturating_add(1);
        let spares_copies = fruitless <= COPIES_SPARED_LAPS;
        let spares_recent = fruitless <= RECENT_SPARED_LAPS;
        Lap { end, fruitless, copied_bytes: 0, spares_copies, spares_recent, probes }
    }
}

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
    lap: Lap,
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
        // A leader that has just begun knows as little of readers as one that had all copies dropped.
        self.lap.probes = true;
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

    fn is_lap_over(&self, lines: &LineTable) -> bool {
        self.hand.is_none_or(|slot| lines[slot].version > self.lap.end)
    }

    /// Whether the hand stands at the end of a probe.
    fn rests(&self, lines: &LineTable) -> bool {
        self.lap.probes && self.is_lap_over(lines)
    }

    fn ghost(&self, key: &Probe) -> (usize, u32) {
        let number = key.number();
        let place = usize::try_from(number >> 12).expect("a key's number has few bits");
        let part = u32::try_from(number & 0xffff_ffff).expect("32 bits are a u32");
        (place & (self.ghosts.len() - 1), part | 1)
    }

    /// Whether the line of a key went young a while ago.
    fn takes_back(&mut self, key: &Probe) -> bool {
        let (place, part) = self.ghost(key);
        let is_known = self.ghosts[place] == part;
        if is_known {
            self.ghosts[place] = 0;
        }
        is_known
    }
}

impl Pool {
    /// A line is new in this pool.
    #[inline]
    pub(super) fn note_added(&mut self, key: &Probe, line: &Line) {
        if !self.replacement.is_on() {
            return;
        }
        match self.replacement.takes_back(key) {
            true => self.note_read(line),
            false => self.recency.on_used(self.by_version.len()),
        }
    }

    /// Names lines that cost `wanted` bytes together, or as many as one round may.
    fn choose(
        &mut self,
        lines: &LineTable,
        (wanted, looked_max): (u64, usize),
        (is_copied, is_protected): (impl Fn(&[u8]) -> bool, impl Fn(&[u8]) -> bool),
        choice: &mut EvictionRound,
    ) {
        if !self.replacement.is_on() {
            let newest = self.by_version.last().map_or(0, |slot| lines[slot].version);
            self.replacement.begin(self.by_version.len(), newest, self.bytes_max);
        }
        let (mut freed, mut looked) = (0, 0);
        while freed < wanted {
            if looked >= looked_max || choice.victims.len() >= LINES_EVICTED_BYTES_MAX {
                choice.is_cut_short = true;
                return;
            }
            looked += 1;
            let awaits_readers = choice.awaits_readers || !choice.probed.is_empty();
            let rests = awaits_readers && self.replacement.rests(lines);
            // In a new lap the hand would meet the victims of this round again.
            let Some((slot, is_young)) = self.next_looked_at(lines, rests, freed == 0) else {
                return;
            };
            let line = &lines[slot];
            let stays = match is_young {
                // The hand goes by its count later.
                true if self.replacement.is_lru && !rests => true,
                // Whoever grows up begins anew.
                true => self.recency.pass(line, READS_MAX).0 > 0 || is_copied(line.key()),
                false => self.hand_spares(line, is_copied(line.key()), choice),
            };
            if stays || is_protected(line.key()) {
                continue;
            }
            freed += line.cost();
            put_victim(&mut choice.victims, line);
            if is_young {
                let (place, part) = self.replacement.ghost(&lines.probe(line.key()));
                self.replacement.ghosts[place] = part;
            } else {
                self.replacement.lap.fruitless = 0;
            }
        }
    }

    /// The hand passes an old line. Whether it stays.
    fn hand_spares(&mut self, line: &Line, is_copied: bool, choice: &mut EvictionRound) -> bool {
        let Replacement { is_lru, lap, .. } = &mut self.replacement;
        let (reads, is_recent) = self.recency.pass(line, if *is_lru { READS_MAX } else { 1 });
        if is_copied {
            lap.copied_bytes += line.cost();
            choice.probed.extend(lap.probes.then(|| line.key().into()));
        }
        reads > 0 || (is_copied && lap.spares_copies) || (is_recent && lap.spares_recent)
    }

    /// The next line that may have to go, and whether it was young until now.
    fn next_looked_at(
        &mut self,
        lines: &LineTable,
        rests: bool,
        may_begin_lap: bool,
    ) -> Option<(u32, bool)> {
        let it = &mut self.replacement;
        let old = self.by_version.first().filter(|slot| lines[*slot].version <= it.grown);
        let young_bytes_max = match (rests, it.is_lru) {
            (true, _) => self.bytes_max / CROWDED,
            (false, true) => 0,
            (false, false) => self.bytes_max / YOUNG,
        };
        if it.young_bytes > young_bytes_max || old.is_none() {
            let slot = it.young?;
            let line = &lines[slot];
            assert!(line.version > it.grown, "it is young");
            (it.grown, it.young) = (line.version, self.by_version.after(line.rank));
            it.young_bytes -= line.cost();
            return Some((slot, true));
        }
        if it.is_lap_over(lines) {
            if rests || !may_begin_lap {
                return None;
            }
            (it.hand, it.lap) = (old, it.lap.next(it.grown, self.bytes));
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
        assert!(it.lap.end <= it.grown, "the hand walks among the old");
    }
}

impl Cache {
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
        self.adoption = None;
        for pool in &mut self.pools {
            pool.replacement.forget();
            pool.tolerated = pool.bytes;
        }
    }

    /// Names lines that are to go, of each pool in which little room is left.
    pub(in crate::machine) fn choose(
        &mut self,
        is_copied: impl Fn(&[u8]) -> bool,
        choice: &mut EvictionRound,
    ) {
        self.pools.iter_mut().for_each(|pool| pool.tolerated = pool.tolerated.min(pool.bytes));
        let surpluses = self.surpluses().enumerate().filter(|(_, wanted)| *wanted > 0);
        let surpluses: Vec<(usize, u64)> = surpluses.collect();
        let looked_max = LOOKED_MAX / surpluses.len().max(1);
        for (pool, wanted) in surpluses {
            let is_protected = |key: &[u8]| pool == COMMON && self.namespaces.protects(key);
            let asks = (&is_copied, is_protected);
            self.pools[pool].choose(&self.lines, (wanted, looked_max), asks, choice);
        }
    }

    /// Evicts what the leader named, unless it was written since.
    pub(in crate::machine) fn evict_chosen(&mut self, ledger: &mut Ledger, victims: &[u8]) {
        for (version, key) in read_victims(victims) {
            let found = self.live_line(ledger, &self.lines.probe(key), key);
            // What was written since stays.
            let found = found.filter(|slot| self.lines[*slot].version == version);
            // Its namespace may have forbidden it since.
            let found = found.filter(|_| !self.namespaces.protects(key));
            if let Some(slot) = found.filter(|slot| !spares(&self.lines[*slot])) {
                self.remove_line(ledger, slot, Became::Evicted);
                self.evictions += 1;
            }
        }
    }
}

/// Appends a line to those that an entry names.
pub(super) fn put_victim(out: &mut Vec<u8>, line: &Line) {
    out.put_u64(line.version);
    put_key(out, line.key());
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
    mutant::on(Mutant::ChosenStay) && line.reads.get() & READS_MAX > 0
}
