//! The event loop. It advances virtual time to the next event, engine iteration or client step.
//!
//! Events are kept in a heap, ordered by time and then by the order in which they were scheduled.

use super::World;
use super::events::{Event, Incoming};
use super::trace::{LOOK, TURN, number_of};
use crate::Failure;
use crate::clients::gateways::FIRST_GATEWAY;
use crate::clients::topics::FIRST_TOPIC_CLIENT;
use engine::time::{Duration, Time};
use std::cmp::Reverse;

impl World {
    pub(super) fn plan(&mut self, after: Duration, event: Event) {
        self.number += 1;
        let place = self.vacant.pop().unwrap_or_else(|| {
            self.bodies.push(None);
            self.bodies.len() - 1
        });
        self.bodies[place] = Some(event);
        self.events.push(Reverse((self.now + after, self.number, place)));
    }

    /// Lets everything happen that happens before `end`. At one moment events come first, then nodes, then clients.
    pub(super) fn until(&mut self, end: Time) -> Result<(), Failure> {
        loop {
            let event = self.events.peek().map_or(Time::MAX, |Reverse((at, ..))| *at);
            let (turn, seat) = self.next_turn();
            let (look, client) = earliest(self.client_at.iter().copied());
            let at = event.min(turn).min(look).min(self.gateways_at);
            if at >= end {
                break;
            }
            self.now = at;
            self.happened += 1;
            if at == event {
                let Some(Reverse((_, number, place))) = self.events.pop() else {
                    unreachable!("there was an event")
                };
                let event = self.bodies[place].take().expect("every planned event has a body");
                self.vacant.push(place);
                let (kind, who, size) = event.kind();
                self.trace.add(at, number << 8 | u64::from(kind), u64::from(who) << 32 | size);
                self.happen(event)?;
            } else if at == turn {
                self.trace.add(at, TURN, u64::from(number_of(seat)));
                self.turn(seat)?;
            } else if at == self.gateways_at {
                self.trace.add(at, LOOK, FIRST_GATEWAY.into());
                self.step_gateways()?;
            } else {
                self.trace.add(at, LOOK, u64::from(client));
                self.client_at[client as usize] = Time::MAX;
                self.look_for_late()?;
                self.clients.on_time(self.now, client).map_err(Failure::Safety)?;
                self.step_client(client);
            }
        }
        self.now = end;
        Ok(())
    }

    fn happen(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Peer { from, to, life, frame } => {
                // What was sent to an earlier life of a node is lost; what a node sent before it fell is
                // not.
                if self.nodes[to.node as usize].life != life {
                } else if !self.blocked.contains(&(from, to.node)) {
                    self.deliver(to, Incoming::Peer(from, frame));
                } else if self.stands {
                    self.standing.push(Event::Peer { from, to, life, frame });
                }
            }
            Event::Request { to, conn, life, frame } => {
                // What is on its way over a connection that breaks is lost.
                let has_core =
                    !(self.temper.load.clients..FIRST_TOPIC_CLIENT).contains(&conn.index);
                if !has_core || self.connected(conn.index, to) == Some(conn.generation) {
                    self.arrive(to, life, Incoming::Request(conn, frame));
                }
            }
            Event::Reply { client, generation, bytes } => {
                self.on_reply(client, generation, &bytes).map_err(Failure::Safety)?;
            }
            Event::Written { seat, life, position } => self.on_written(seat, life, position),
            Event::Segment { seat, life, slot } => {
                if self.nodes[seat.node as usize].life == life && self.has_space(seat.node) {
                    self.seat_mut(seat).disk.finish_segment(slot);
                    self.deliver(seat, Incoming::Segment(slot));
                }
            }
            Event::Saved { seat, life, group, index } => {
                if self.nodes[seat.node as usize].life == life && self.has_space(seat.node) {
                    self.seat_mut(seat).disk.finish_snapshot(group, index);
                    self.deliver(seat, Incoming::Saved(group, index));
                }
            }
            Event::News { to, life, news } => self.arrive(to, life, Incoming::News(news)),
            Event::Across { to, life, frame } => self.arrive(to, life, Incoming::Across(frame)),
            Event::Pause { node, until } => {
                let seats = self.layout.seats_of(node);
                seats.for_each(|seat| self.seat_mut(seat).paused_until = until);
            }
            Event::Stall { seat, until } => self.seat_mut(seat).paused_until = until,
            Event::Relink { engine, nodes } => self.relink(engine, nodes),
            Event::Crash { node } => self.crash(node),
            Event::Start { node } => self.start(node)?,
            Event::Cut { blocked, stands } => self.set_links(blocked, stands),
            Event::Move => self.move_one(),
            Event::Lose { node } => self.lose(node),
            Event::Resign { node } => self.resign(node),
            Event::SyncFails { node } => self.nodes[node as usize].sync_fails = true,
            Event::Full { node, until } => self.nodes[node as usize].full_until = until,
            Event::Flood { shard } => self.flood(shard),
            Event::BackUp => self.back_up(),
            Event::BackedUp { generation, bytes } => {
                self.on_backup(generation, &bytes).map_err(Failure::Safety)?;
            }
            Event::Misdirect => self.misdirect(),
            Event::Subscribe => self.subscribe(),
            Event::Pushed { generation, bytes } => self.on_pushed(generation, &bytes)?,
            Event::Stray => self.stray(),
            Event::Letters => self.write_letters(),
            Event::TopicClient { id } => self.on_hand(id),
            Event::Grow => self.grow(),
            Event::Tenants => self.step_tenants()?,
            Event::PageWritten { seat, life } => self.on_page_written(seat, life),
            Event::PageRead { seat, life, group, page } => self.read_page(seat, life, group, page),
        }
        Ok(())
    }
}

/// The earliest moment, and whose it is: the first one's of several.
fn earliest(moments: impl Iterator<Item = Time>) -> (Time, u32) {
    let none = (Time::MAX, u32::MAX);
    moments.zip(0..).fold(none, |first, other| if other.0 < first.0 { other } else { first })
}
