//! Keeps the pages that a restart rebuilds from the WAL within their memory budget.

use super::{NOT_USED_YET, PageStore};
use crate::ids::GroupId;
use crate::level::Level;
use crate::machine::{BodyPage, PageEvent};
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::time::Time;
use alloc::vec::Vec;

/// Blocking access to an engine's page files while it opens. After a failure, the running engine
/// does the work instead.
pub trait PageFiles {
    /// Reads a file, if it can.
    fn load(&mut self, group: GroupId, page: u64) -> Option<Vec<u8>>;
    /// Writes a file, and returns true if it has. The file must be durable before any effect is
    /// carried out.
    fn save(&mut self, group: GroupId, page: u64, file: Vec<u8>) -> bool;
    /// Removes a file, and returns true if it has.
    fn remove(&mut self, group: GroupId, page: u64) -> bool;
}

/// The pages that replayed entries have sealed, and that are still in use.
#[derive(Default)]
pub struct ReplayedPages(PageStore);

impl ReplayedPages {
    /// The size of the pages in memory.
    pub fn memory_bytes(&self) -> u64 {
        self.0.resident_bytes
    }

    /// Takes the page events of a replayed entry. A page that does not fit in `budget` bytes goes
    /// to its file, or stays in memory if the file cannot be written.
    pub fn update(
        &mut self,
        group: GroupId,
        state: &mut State,
        budget: u64,
        mut files: Option<&mut (dyn PageFiles + '_)>,
    ) {
        let level = state.level();
        let store = &mut self.0;
        let State::Data(machine) = state else { return };

        for event in core::mem::take(machine.page_updates()) {
            match event {
                PageEvent::Sealed(page, bodies) => {
                    let is_over_budget = store.resident_bytes + bodies.memory() > budget;
                    if is_over_budget
                        && let Some(files) = files.as_deref_mut()
                        && let Some(file_size) = spill(files, (group, page), level, &bodies)
                    {
                        store.files.insert(page, file_size);
                    } else {
                        // The page fits, or there are no page files, or the write failed.
                        let last_used_at = NOT_USED_YET;
                        store.keep_in_memory(page, bodies, last_used_at);
                    }
                }
                // None of the page's bodies is in use any more.
                PageEvent::Shrunk(page) if machine.bodies().is_spent(page) => {
                    store.evict(page);
                    if let Some(files) = files.as_deref_mut() {
                        remove_file(store, files, group, page);
                    }
                }
                PageEvent::Shrunk(_) => {}
            }
        }
    }
}

/// Removes a page's file, if `store` lists one. A file that cannot be removed stays listed, so that
/// the running engine deletes it.
fn remove_file(store: &mut PageStore, files: &mut dyn PageFiles, group: GroupId, page: u64) {
    if !store.files.contains_key(&page) {
        return;
    }

    let is_removed = files.remove(group, page);
    if is_removed {
        store.files.remove(&page);
    }
}

/// Makes sure that a page has an intact file, and returns the file's size. An existing file is
/// preferred, because it may omit bodies that later entries remove.
fn spill(
    files: &mut dyn PageFiles,
    name @ (group, page): (GroupId, u64),
    level: Level,
    bodies: &BodyPage,
) -> Option<u32> {
    if let Some(file) = files.load(group, page)
        && BodyPage::from_file_of(name, &file).is_ok()
    {
        return Some(file.len() as u32);
    }

    let file = bodies.to_file(name, level, None);
    let bytes = file.len() as u32;
    files.save(group, page, file).then_some(bytes)
}

impl Replica {
    /// Gives a newly opened replica its pages. `files` has the number and size of each file from
    /// before the replay.
    pub fn open_pages(
        &mut self,
        now: Time,
        replayed: ReplayedPages,
        files: impl Iterator<Item = (u64, u32)>,
    ) {
        self.pages = replayed.0;
        for (page, bytes) in files {
            self.pages.files.entry(page).or_insert(bytes);
        }
        if let Some(bodies) = self.state.bodies() {
            self.pages.reconcile(bodies, now);
        }
    }
}
