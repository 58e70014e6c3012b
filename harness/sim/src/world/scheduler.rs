//! The event loop. It advances virtual time to the next event, engine iteration or client step.
//!
//! Events are kept in a heap, ordered by time and then by the order in which they were scheduled.

use super::World;
use super::events::{Event, Incoming};
use super::trace::{CLIENT_STEP, TURN, number_of};
use crate::Failure;
use crate::layout::EngineId;
use engine::ids::{ConnId, GroupId, Index};
use engine::time::{Duration, Time};
use std::cmp::Reverse;

/// In one of this many seeds, requests arrive in bursts, so that many share a log entry.
const BURSTS_ONE_IN: u64 = 7;
const BURST_EVERY_NANOS: u64 = 8_000_000;

impl World {
    pub(super) fn schedule(&mut self, after: Duration, event: Event) {
        self.number += 1;
        let place = self.vacant.pop().unwrap_or_else(|| {
            self.bodies.push(None);
            self.bodies.len() - 1
        });
        let mut at = self.now + after;
        if matches!(event, Event::Request { .. })
            && self.options.seed % BURSTS_ONE_IN == 3
            && self.is_faulty()
        {
            at = Time(at.0.next_multiple_of(BURST_EVERY_NANOS));
        }
        self.bodies[place] = Some(event);
        self.events.push(Reverse((at, self.number, place)));
    }

    /// Runs the simulation up to `end`. At equal times, events come first, then engines, then
    /// clients.
    pub(super) fn until(&mut self, end: Time) -> Result<(), Failure> {
        loop {
            let event = self.events.peek().map_or(Time::MAX, |Reverse((at, ..))| *at);
            let (turn, engine_id) = self.next_turn();
            let (step, workload) = self.next_step();
            let at = event.min(turn).min(step);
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
                self.dispatch(event)?;
            } else if at == turn {
                self.trace.add(at, TURN, u64::from(number_of(engine_id)));
                self.turn(engine_id)?;
            } else {
                self.trace.add(at, CLIENT_STEP, workload as u64);
                self.poll_overdue()?;
                self.with_workload(workload, |it, world| it.step(world))
                    .map_err(Failure::Safety)?;
            }
        }
        self.now = end;
        Ok(())
    }

    fn dispatch(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Peer { from, to, incarnation, frame } => {
                self.on_peer_frame(from, to, incarnation, frame)
            }
            Event::Request { to, conn, incarnation, frame } => {
                self.on_request_frame(to, conn, incarnation, frame)
            }
            Event::Reply { from, conn, bytes } => self.on_reply(from, conn, &bytes)?,
            Event::JournalWritten { node, incarnation } => {
                self.on_journal_written(node, incarnation)
            }
            Event::Written { engine_id, incarnation, position } => {
                self.on_written(engine_id, incarnation, position)
            }
            Event::Segment { engine_id, incarnation, slot } => {
                self.on_segment_made(engine_id, incarnation, slot)
            }
            Event::Saved { engine_id, incarnation, group, index } => {
                self.on_snapshot_saved(engine_id, incarnation, group, index)
            }
            Event::Update { to, incarnation, update } => {
                self.arrive(to, incarnation, Incoming::Update(update))
            }
            Event::Across { to, incarnation, frame } => {
                self.arrive(to, incarnation, Incoming::Across(frame))
            }
            Event::Pause { node, until } => self.pause_node(node, until),
            Event::Stall { engine_id, until } => self.slot_mut(engine_id).paused_until = until,
            Event::Relink { engine, nodes } => self.relink(engine, nodes),
            Event::SlowReaders { kind, lasts } => self.stop_reading(kind, lasts),
            Event::ReadersResume { to, incarnation, input }
            | Event::Script { to, incarnation, input } => self.arrive(to, incarnation, *input),
            Event::Crash { node } => self.crash(node),
            Event::Start { node } => self.start(node)?,
            Event::Cut { blocked, buffers } => self.set_links(blocked, buffers),
            Event::ChangeMembers => self.step_membership(),
            Event::LoseDisk { node } => self.lose_disk(node),
            Event::Resign { node } => self.resign(node),
            Event::SyncFails { node } => self.nodes[node as usize].sync_fails = true,
            Event::Full { node, until } => self.nodes[node as usize].full_until = until,
            Event::Sicken { node, symptom, until } => self.sicken(node, symptom, until),
            Event::Steer => self.steer_leaders(),
            Event::Flood { shard } => self.flood(shard),
            Event::BackUp => self.back_up(),
            Event::BackedUp { generation, bytes } => {
                self.on_backup(generation, &bytes).map_err(Failure::Safety)?;
            }
            Event::Misdirect => self.misdirect(),
            Event::Subscribe => self.subscribe(),
            Event::Pushed { generation, bytes } => self.on_pushed(generation, &bytes)?,
            Event::Fuzz => self.step_fuzzer(),
            Event::ShardMessages => self.send_shard_messages(),
            Event::PollHosts => self.poll_hosts(),
            Event::SnapshotRead { engine_id, incarnation, read } => {
                self.read_snapshot(engine_id, incarnation, read)
            }
            Event::Checked { engine_id, incarnation, file } => {
                self.check_file(engine_id, incarnation, *file)
            }
            Event::Grow => self.grow(),
            Event::PageWritten { engine_id, incarnation } => {
                self.on_page_written(engine_id, incarnation)
            }
            Event::PageRead { engine_id, incarnation, group, page } => {
                self.read_page(engine_id, incarnation, group, page)
            }
        }
        Ok(())
    }

    fn pause_node(&mut self, node: u32, until: Time) {
        for engine_id in self.layout.engine_ids(node) {
            self.slot_mut(engine_id).paused_until = until;
        }
    }

    fn on_snapshot_saved(&mut self, at: EngineId, incarnation: u64, group: GroupId, index: Index) {
        if self.finishes_write(at.node, incarnation) {
            self.slot_mut(at).disk.finish_snapshot(group, index);
            self.deliver(at, Incoming::Saved(group, index));
        }
    }

    fn on_segment_made(&mut self, at: EngineId, incarnation: u64, slot: u32) {
        if self.finishes_write(at.node, incarnation) {
            self.slot_mut(at).disk.finish_segment(slot);
            self.deliver(at, Incoming::Segment(slot));
        }
    }

    fn on_reply(&mut self, from: EngineId, conn: ConnId, bytes: &[u8]) -> Result<(), Failure> {
        let position = self.workload_of(conn.index).expect("a workload opened the connection");
        let handled =
            self.with_workload(position, |it, world| it.on_reply(world, from, conn, bytes));
        handled.map_err(Failure::Safety)
    }

    fn on_peer_frame(&mut self, from: u32, to: EngineId, incarnation: u64, frame: Vec<u8>) {
        // Drop the frame if its receiver has crashed or restarted since it was sent. A crash of the
        // sender does not affect the frame.
        if self.nodes[to.node as usize].incarnation != incarnation {
        } else if !self.blocked.contains(&(from, to.node)) {
            self.aim_at_unloaded(from, to, &frame);
            self.deliver(to, Incoming::Peer(from, frame));
        } else if self.buffers {
            self.buffered.push(Event::Peer { from, to, incarnation, frame });
        }
    }

    fn on_request_frame(&mut self, to: EngineId, conn: ConnId, incarnation: u64, frame: Vec<u8>) {
        // Drop a workload's frame if its connection broke while the frame was in flight. The other
        // actors, such as the fuzzer, keep track of their own connections.
        if let Some(sender) = self.sender_of(conn.index) {
            if self.connected(to, conn.index) != Some(conn) {
                return;
            }
            self.invariants.activity.on_request(sender, &frame);
        }
        self.arrive(to, incarnation, Incoming::Request(conn, frame));
    }

    /// True if a file write succeeds: the node has not restarted since the write began, and its
    /// disk has space.
    fn finishes_write(&mut self, node: u32, incarnation: u64) -> bool {
        self.nodes[node as usize].incarnation == incarnation && self.has_space(node)
    }
}
