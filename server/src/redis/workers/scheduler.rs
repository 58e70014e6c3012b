//! The order in which the Lua threads take tasks.
//!
//! Scheduling is round-robin among principals, and among the sources of each principal. A source
//! runs one task at a time. A principal gets at most three quarters of the threads, so its slow
//! scripts cannot occupy all.

use engine::effects::RoundId;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use wire::auth::PrincipalId;

/// The principal for which a task runs, and its source.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Owner {
    pub principal: PrincipalId,
    pub source: Source,
}

/// The origin of a task.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Source {
    /// The Redis connection with this id.
    Connection(u64),
    /// A shard's leader.
    Round(RoundId),
}

/// A round-robin scheduler of the waiting and running Lua tasks.
pub struct Scheduler<T> {
    /// Maps each owner to its waiting tasks. An entry exists while the owner has a waiting or a
    /// running task.
    tasks: HashMap<Owner, VecDeque<T>>,
    /// The owners that have a waiting task and no running one, grouped by principal. No group is
    /// empty.
    ready: VecDeque<VecDeque<Owner>>,
    running: Vec<Owner>,
    /// The number of threads that one principal may use at once. Anonymous callers may use all.
    principal_threads: usize,
}

impl<T> Scheduler<T> {
    /// Creates a scheduler for at least two threads.
    pub fn new(threads: usize) -> Scheduler<T> {
        let (tasks, ready, running) = Default::default();
        Scheduler { tasks, ready, running, principal_threads: threads * 3 / 4 }
    }

    /// Adds a task. Returns true if the owner had no other task, so that one more thread can be put
    /// to work.
    pub fn push(&mut self, owner: Owner, task: T) -> bool {
        match self.tasks.entry(owner) {
            Entry::Occupied(mut tasks) => {
                tasks.get_mut().push_back(task);
                false
            }
            Entry::Vacant(place) => {
                place.insert([task].into());
                self.make_ready(owner);
                true
            }
        }
    }

    /// The number of owners that have a task.
    pub fn owners(&self) -> usize {
        self.tasks.len()
    }

    /// Starts the next task that may run. The caller must [`finish`](Self::finish) it.
    pub fn take(&mut self) -> Option<(Owner, T)> {
        let at = self.ready.iter().position(|group| self.has_room(group[0].principal))?;
        let mut group = self.ready.remove(at)?;
        let owner = group.pop_front().expect("no group is empty");
        self.ready.extend((!group.is_empty()).then_some(group));
        self.running.push(owner);
        let task = self.tasks.get_mut(&owner).and_then(VecDeque::pop_front);
        Some((owner, task.expect("a ready owner has a task")))
    }

    /// Ends an owner's running task.
    pub fn finish(&mut self, owner: Owner) {
        self.running.retain(|it| *it != owner);
        if self.tasks[&owner].is_empty() {
            self.tasks.remove(&owner);
        } else {
            self.make_ready(owner);
        }
    }

    fn make_ready(&mut self, owner: Owner) {
        match self.ready.iter_mut().find(|group| group[0].principal == owner.principal) {
            Some(group) => group.push_back(owner),
            None => self.ready.push_back([owner].into()),
        }
    }

    fn has_room(&self, principal: PrincipalId) -> bool {
        let running = self.running.iter().filter(|it| it.principal == principal);
        principal == PrincipalId::ANONYMOUS || running.count() < self.principal_threads
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREADS: usize = 8;

    fn owner(principal: u32, connection: u64) -> Owner {
        Owner { principal: PrincipalId(principal), source: Source::Connection(connection) }
    }

    fn start_all<T>(scheduler: &mut Scheduler<T>) -> Vec<T> {
        std::iter::from_fn(|| scheduler.take()).map(|(_, task)| task).collect()
    }

    #[test]
    fn a_connection_runs_its_tasks_one_at_a_time_in_order() {
        let (mut scheduler, [first, second]) =
            (Scheduler::new(THREADS), [owner(2, 1), owner(2, 2)]);
        let tasks = [(first, 'a'), (first, 'b'), (second, 'c')];
        assert_eq!(tasks.map(|(owner, task)| scheduler.push(owner, task)), [true, false, true]);
        assert_eq!(start_all(&mut scheduler), ['a', 'c']);
        scheduler.finish(second);
        assert_eq!(scheduler.take(), None);
        scheduler.finish(first);
        assert_eq!(start_all(&mut scheduler), ['b']);
        scheduler.finish(first);
        assert_eq!(scheduler.owners(), 0);
    }

    #[test]
    fn a_principal_leaves_threads_to_the_others() {
        let mut scheduler = Scheduler::new(THREADS);
        for connection in 0..100 {
            scheduler.push(owner(2, connection), connection);
        }
        assert_eq!(start_all(&mut scheduler), [0, 1, 2, 3, 4, 5]);
        scheduler.push(owner(3, 100), 100);
        assert_eq!(start_all(&mut scheduler), [100]);
        scheduler.finish(owner(2, 4));
        assert_eq!(start_all(&mut scheduler), [6]);
    }

    #[test]
    fn principals_take_turns_however_many_connections_they_have() {
        let mut scheduler = Scheduler::new(THREADS);
        for (connection, principal) in (0..).zip([2, 2, 2, 3, 3, 4]) {
            scheduler.push(owner(principal, connection), principal);
        }
        assert_eq!(start_all(&mut scheduler), [2, 3, 4, 2, 3, 2]);
    }

    #[test]
    fn anonymous_callers_may_use_every_thread() {
        let mut scheduler = Scheduler::new(THREADS);
        for connection in 0..THREADS as u64 {
            scheduler.push(owner(PrincipalId::ANONYMOUS.0, connection), ());
        }
        assert_eq!(start_all(&mut scheduler).len(), THREADS);
    }
}
