//! The connections of a front, and the lists of those that need attention.

use super::Connection;
use crate::driver::{Guest, Id};
use crate::tenant::{Member, Recipients};
use client_core::core::Moment;
use resp::Reply;
use std::collections::VecDeque;

pub(crate) struct Connections<G> {
    slots: Vec<Slot<G>>,
    free: Vec<u32>,
    /// The connections that may be able to go on.
    ready: VecDeque<u32>,
    /// The connections that the driver must look at.
    changed: Vec<u32>,
}

struct Slot<G> {
    generation: u32,
    /// Whether the slot is in the lists of these names.
    is_ready: bool,
    is_changed: bool,
    connection: Option<Box<Connection<G>>>,
}

impl<G> Default for Connections<G> {
    fn default() -> Self {
        Connections {
            slots: Vec::new(),
            free: Vec::new(),
            ready: VecDeque::new(),
            changed: Vec::new(),
        }
    }
}

impl<G> Connections<G> {
    pub fn insert(&mut self, connection: Connection<G>) -> Id {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot {
                generation: 0,
                is_ready: false,
                is_changed: false,
                connection: None,
            });
            self.slots.len() as u32 - 1
        });

        let slot = &mut self.slots[index as usize];
        slot.generation = slot.generation.wrapping_add(1);
        slot.connection = Some(Box::new(connection));

        let id = Id { index, generation: slot.generation };
        self.wake(id);
        id
    }

    pub fn remove(&mut self, id: Id) -> Option<Connection<G>> {
        let connection = self.slot(id)?.connection.take()?;
        self.free.push(id.index);
        Some(*connection)
    }

    #[inline]
    pub fn get(&mut self, id: Id) -> Option<&mut Connection<G>> {
        self.slot(id)?.connection.as_deref_mut()
    }

    /// Returns a connection, and has the next turn look at it.
    #[inline]
    pub fn wake(&mut self, id: Id) -> Option<&mut Connection<G>> {
        let was_ready = std::mem::replace(&mut self.slot(id)?.is_ready, true);
        if !was_ready {
            self.ready.push_back(id.index);
        }
        self.get(id)
    }

    /// Has the driver look at a connection.
    #[inline]
    fn note_change(&mut self, id: Id) {
        let was_changed = std::mem::replace(&mut self.slots[id.index as usize].is_changed, true);
        if !was_changed {
            self.changed.push(id.index);
        }
    }

    pub fn ids(&self) -> Vec<Id> {
        (0..self.slots.len() as u32).filter_map(|index| self.id_at(index)).collect()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    #[inline]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the next connection that was woken. It counts as changed.
    #[inline]
    pub fn next_ready(&mut self) -> Option<(Id, &mut Connection<G>)> {
        let id = loop {
            let index = self.ready.pop_front()?;
            self.slots[index as usize].is_ready = false;
            if let Some(id) = self.id_at(index) {
                break id;
            }
        };
        self.note_change(id);
        Some((id, self.get(id)?))
    }

    #[inline]
    pub fn next_changed(&mut self) -> Option<Id> {
        loop {
            let index = self.changed.pop()?;
            self.slots[index as usize].is_changed = false;
            if let Some(id) = self.id_at(index) {
                return Some(id);
            }
        }
    }

    #[inline]
    fn id_at(&self, index: u32) -> Option<Id> {
        let Slot { generation, connection, .. } = &self.slots[index as usize];
        connection.as_ref().map(|_| Id { index, generation: *generation })
    }

    #[inline]
    fn slot(&mut self, id: Id) -> Option<&mut Slot<G>> {
        self.slots.get_mut(id.index as usize).filter(|slot| slot.generation == id.generation)
    }
}

impl<G: Guest> Recipients for Connections<G> {
    fn resume(&mut self, id: Id) {
        self.wake(id);
    }

    #[inline(always)]
    fn on_result(
        &mut self,
        now: Moment,
        target: usize,
        member: &Member,
        (bytes, steps): (usize, &[u8]),
        result: Result<&[u8], Reply>,
    ) {
        let id = member.connection;
        let Some(connection) = self.get(id) else { return };
        connection.release_steps(bytes);
        connection.on_result(now, target, member, steps, result);

        if connection.has_work() {
            self.wake(id);
        }
        self.note_change(id);
    }

    fn should_repeat(&mut self, now: Moment, member: &Member, error: &Reply) -> bool {
        let connection = self.get(member.connection);
        connection.is_some_and(|it| it.extend_deadline(now, &member.part, error))
    }

    fn on_returned(&mut self, target: usize, member: Member, steps: &[u8]) {
        if let Some(connection) = self.wake(member.connection) {
            connection.on_returned(target, member, steps);
        }
    }

    fn on_wait_ended(&mut self, id: Id, is_ready: Result<bool, Reply>) {
        if let Some(connection) = self.wake(id) {
            connection.on_wait_ended(is_ready);
        }
    }

    fn on_caught_up(&mut self, id: Id, result: Result<(), Reply>) {
        if let Some(connection) = self.wake(id) {
            connection.on_caught_up(result);
        }
    }

    fn on_message(&mut self, id: Id, words: &[&[u8]]) {
        let Some(connection) = self.get(id) else { return };
        let is_sent = connection.on_message(words);
        if !is_sent {
            self.wake(id);
        }
        self.note_change(id);
    }

    fn on_feed_ended(&mut self, id: Id, error: Option<&Reply>) {
        if let Some(connection) = self.wake(id) {
            connection.on_feed_ended(error);
        }
    }

    fn on_tenant_lost(&mut self, now: Moment, id: Id, error: &Reply) {
        if let Some(connection) = self.wake(id) {
            connection.on_tenant_lost(now, error);
        }
    }
}
