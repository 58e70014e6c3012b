//! Rebuilds one shard of a lost cluster from several surviving nodes: the newest state, with
//! message bodies from any node that has them.
//!
//! A *survivor* is one node's copy of the shard. The bodies of its queue messages are stored in
//! numbered page files. Its state may include entries that were never committed, so two survivors
//! can have different pages with the same number:
//!
//! 1. Node 1 leads, is partitioned away, and accepts pushes that fill page 7. No other node
//!    receives them.
//! 2. Node 2 is elected, and fills page 7 with other messages.
//! 3. Node 2's file of page 7 is damaged. Node 1's copy is intact, but has the wrong bodies.
//!
//! A body is therefore taken from another survivor only if the entry that wrote it is certain to be
//! in both logs.
//!
//! A shard that a split created (the child) continues the log of the shard that was split (the
//! parent). So a copy of the parent that still has the child's data counts as a survivor too. It
//! may even be the newest, because the child's replica on the same node can lag behind it.

use crate::ids::{GroupId, Index, Term};
use crate::level::Level;
use crate::machine::meta::Meta;
use crate::machine::{BodyAt, BodyPage, Corrupt, LostMessages, Machine, MachineConfig};
use crate::raft::Configuration;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::queues::Body;

/// A group's state as recovered from one surviving node.
#[derive(Clone, Copy, Debug)]
pub struct SurvivorState<'a> {
    /// The group to which this state's page files belong: the shard being rebuilt, or a shard from
    /// which it was split.
    pub group: GroupId,
    /// The term and the index of the state's last entry.
    pub last: (Term, Index),
    /// The encoded snapshot: the Raft configuration, followed by the state machine.
    pub snapshot: &'a [u8],
}

/// The result of [`merge`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Merged {
    /// The index in `survivors` of the survivor whose state was chosen.
    pub newest: usize,
    /// The feature level of the chosen state.
    pub level: Level,
    /// The number of message bodies that came from other survivors.
    pub borrowed: u64,
    /// The numbers of the pages with a message body that no survivor has.
    pub incomplete: Vec<u64>,
    /// The messages that are lost because no survivor has their bodies.
    pub lost: Vec<LostMessages>,
}

/// Reads a page file of message bodies, given the survivor's index and the page number. Returns
/// `None` if the file is missing or unreadable.
pub type LoadPage<'a> = dyn FnMut(usize, u64) -> Option<Vec<u8>> + 'a;

/// A survivor with an older state, which may supply message bodies that the newest survivor lacks.
struct Donor {
    position: usize,
    machine: Machine,
    /// True if this donor's last entry has the same term as the newest survivor's, so that its log
    /// is a prefix of the newest log.
    is_prefix: bool,
    shared: Option<BodyAt>,
}

impl Donor {
    /// True if this donor's message body in `slot` of `page` is certain to equal the newest
    /// survivor's. That holds in two cases:
    /// - The donor's log is a prefix of the newest log, and the donor has sealed the page. An open
    ///   page does not qualify, because it is emptied and refilled when its last message is
    ///   removed.
    /// - The slot is at or before `shared`, the last body that both states have in common.
    fn agrees(&self, page: u64, slot: usize) -> bool {
        (self.is_prefix && page < self.machine.bodies().open_page())
            || self.shared.is_some_and(|at| (page, slot) <= (at.page(), at.slot()))
    }
}

/// Chooses the newest of a group's surviving states (the first, on a tie), and passes its page
/// files of message bodies to `write_page`, one at a time. Bodies that it lacks are taken from the
/// other survivors where that is safe.
///
/// # Errors
/// [`Corrupt`] when a snapshot can't be read.
///
/// # Panics
/// When there is no survivor.
pub fn merge(
    group: GroupId,
    config: MachineConfig,
    survivors: &[SurvivorState<'_>],
    load: &mut LoadPage<'_>,
    write_page: &mut dyn FnMut(&[u8]),
) -> Result<Merged, Corrupt> {
    let newest = newest_of(group, config, survivors)?;

    // The meta group has no message bodies, so there is nothing to merge.
    if group == GroupId::META {
        let level = Meta::restore(state_of(&survivors[newest])?)?.level();
        return Ok(Merged { newest, level, ..Merged::default() });
    }

    let machine = Machine::of_survivor(config, state_of(&survivors[newest])?)?;
    let mut merged = Merged { newest, level: machine.level(), ..Merged::default() };
    let files = PageFiles { survivors, load };
    let mut merger = PageMerger { group, config, newest, machine: &machine, files, donors: None };

    // For each page, the slots whose bodies no survivor has, in ascending order.
    let mut missing = BTreeMap::<u64, Vec<usize>>::new();
    for page in machine.pages() {
        let merged_page = merger.merge_page(page)?;
        merged.borrowed += merged_page.borrowed;
        if !merged_page.missing.is_empty() {
            missing.insert(page, merged_page.missing);
        }
        if let Some(file) = &merged_page.file {
            write_page(file);
        }
    }

    // Report the messages whose bodies are in those slots as lost.
    let has_body = |at: BodyAt| match missing.get(&at.page()) {
        Some(missing_slots) => missing_slots.binary_search(&at.slot()).is_err(),
        None => true,
    };
    merged.lost = machine.messages_without_body(has_body);
    merged.incomplete = missing.into_keys().collect();
    Ok(merged)
}

/// The survivors' page files.
struct PageFiles<'a, 'load> {
    survivors: &'a [SurvivorState<'a>],
    load: &'a mut LoadPage<'load>,
}

impl PageFiles<'_, '_> {
    /// Returns a survivor's copy of `page`, or `None` if its file is missing or unreadable.
    fn read(&mut self, survivor: usize, page: u64) -> Option<BodyPage> {
        let file = (self.load)(survivor, page)?;
        BodyPage::from_file_of((self.survivors[survivor].group, page), &file).ok()
    }
}

/// Rebuilds the page files that the newest survivor's state refers to.
struct PageMerger<'a, 'load> {
    /// The shard being rebuilt.
    group: GroupId,
    config: MachineConfig,
    /// The index of the newest survivor.
    newest: usize,
    /// The newest survivor's state.
    machine: &'a Machine,
    files: PageFiles<'a, 'load>,
    /// The other survivors. `None` until a page lacks a body.
    donors: Option<Vec<Donor>>,
}

/// The result of [`PageMerger::merge_page`].
#[derive(Default)]
struct MergedPage {
    /// The new page file, or `None` if none of its bodies was found.
    file: Option<Vec<u8>>,
    /// The number of bodies that came from donors.
    borrowed: u64,
    /// The slots whose bodies no survivor has, in ascending order.
    missing: Vec<usize>,
}

impl PageMerger<'_, '_> {
    /// Rebuilds one page of message bodies. The body in each used slot comes from the newest
    /// survivor's copy of the page, or else from the copy of an older survivor (a *donor*).
    fn merge_page(&mut self, page: u64) -> Result<MergedPage, Corrupt> {
        let PageMerger { group, machine, .. } = *self;
        let usage = machine.bodies().usage(page).expect("it is in use");

        // An unreadable file counts as a page without bodies.
        let newest_copy = self.files.read(self.newest, page).unwrap_or_default();
        let lacks_a_body = usage.slots().any(|slot| newest_copy.body(slot).is_none());
        let donor_copies = if lacks_a_body { self.read_donor_copies(page)? } else { Vec::new() };

        let mut merged = MergedPage::default();
        let mut bodies = Vec::new();
        for slot in usage.slots() {
            if let Some(body) = newest_copy.body(slot) {
                bodies.push((slot, body));
            } else if let Some(body) = body_from_donor(&donor_copies, page, slot) {
                merged.borrowed += 1;
                bodies.push((slot, body));
            } else {
                merged.missing.push(slot);
            }
        }

        if !bodies.is_empty() {
            let bodies = bodies.into_iter();
            let file = BodyPage::write_file(Vec::new(), (group, page), machine.level(), bodies);
            merged.file = Some(file);
        }
        Ok(merged)
    }

    /// Returns each donor with its copy of `page`, if that is readable. The first call loads the
    /// donors' states.
    fn read_donor_copies(&mut self, page: u64) -> Result<Vec<(&Donor, Option<BodyPage>)>, Corrupt> {
        if self.donors.is_none() {
            let donors = open_donors(self.config, self.files.survivors, self.newest, self.machine)?;
            self.donors = Some(donors);
        }

        let donors = self.donors.iter().flatten();
        Ok(donors.map(|donor| (donor, self.files.read(donor.position, page))).collect())
    }
}

/// Returns the index of the survivor with the newest state, or of the first one on a tie.
fn newest_of(
    group: GroupId,
    config: MachineConfig,
    survivors: &[SurvivorState<'_>],
) -> Result<usize, Corrupt> {
    // Rank the survivors by the number of splits that they have applied, and only then by their
    // last entry. The last entry alone would mislead: a parent shard's log keeps growing while the
    // parent is frozen for a split, so a state from before the split can have a longer log than one
    // from after it.
    let halvings = |survivor: &SurvivorState<'_>| match group {
        GroupId::META => Ok(0),
        _ => Machine::of_head(config, state_of(survivor)?).map(|head| head.halvings()),
    };
    let halvings = survivors.iter().map(halvings).collect::<Result<Vec<_>, _>>()?;

    let newest = (0..survivors.len()).rev().max_by_key(|at| (halvings[*at], survivors[*at].last));
    Ok(newest.expect("there is a survivor"))
}

/// Returns the body at `slot` from the first donor that has it, and is certain to agree
/// with the newest survivor. `copies` has each donor's file of `page`, if that is readable.
fn body_from_donor<'a>(
    copies: &'a [(&Donor, Option<BodyPage>)],
    page: u64,
    slot: usize,
) -> Option<Body<'a>> {
    let mut agreeing = copies.iter().filter(|(donor, _)| donor.agrees(page, slot));
    agreeing.find_map(|(donor, copy)| match donor.machine.bodies() {
        bodies if bodies.open_page() == page => bodies.open_bodies().body(slot),
        _ => copy.as_ref()?.body(slot),
    })
}

/// Loads the states of all survivors except the newest. Called only once a message body is found to
/// be missing.
fn open_donors(
    config: MachineConfig,
    survivors: &[SurvivorState<'_>],
    newest: usize,
    chosen: &Machine,
) -> Result<Vec<Donor>, Corrupt> {
    let newest_group = survivors[newest].group;
    let (newest_term, _) = survivors[newest].last;
    let open = |(position, survivor): (usize, &SurvivorState<'_>)| {
        let machine = Machine::of_survivor(config, state_of(survivor)?)?;
        let (term, _) = survivor.last;
        let is_prefix = survivor.group == newest_group && term == newest_term;
        Ok(Donor { position, is_prefix, shared: chosen.last_shared_body(&machine), machine })
    };

    let others = survivors.iter().enumerate().filter(|(at, _)| *at != newest);
    others.map(open).collect()
}

fn state_of<'a>(survivor: &SurvivorState<'a>) -> Result<&'a [u8], Corrupt> {
    let (_, state) = Configuration::split(survivor.snapshot).ok_or(Corrupt::NoSnapshot)?;
    Ok(state)
}
