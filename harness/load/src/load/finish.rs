//! Cleanup after a load: closes the sessions to release their locks, and drains the queues to check
//! that no message was lost.

use super::LoadError;
use super::SessionId;
use super::bulk::Bulk;
use super::core::Core;
use super::router::{leader, topology};
use crate::cluster::Servers;
use crate::cluster::ask::{Ask, AskError};
use crate::scenario::Scenario;
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::message::{Delivery, QueueAck, QueuePop, SessionClose, SessionOpen};
use wire::queues::Fill;
use wire::{Call, Code};

/// The maximum number of calls in flight on a connection.
const CALLS_AT_ONCE: usize = 128;
/// The number of receives in flight during a bulk drain.
const RECEIVES_AT_ONCE: usize = 16;
/// The time limit for the cleanup.
const FINISH_MAX: Duration = Duration::from_secs(20);
/// The pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Closes the sessions of a load that was cut short, which releases what they hold. A session that
/// cannot be closed now ends when its TTL expires.
pub(super) fn abandon(core: &mut Core, servers: &Servers) {
    for (lane, sessions) in sessions_by_lane(core) {
        let ask = leader_of(servers, lane, drainer(core));
        let _ = ask.and_then(|(mut ask, shard)| close(&mut ask, shard, &sessions));
    }
}

/// Closes all sessions and drains the queues. Returns the number of drained messages.
pub(super) fn finish(core: &mut Core, servers: &Servers) -> Result<u64, LoadError> {
    let until = Instant::now() + FINISH_MAX;
    let mut drained = 0;
    for (lane, mut sessions) in sessions_by_lane(core) {
        loop {
            // A failed drain may leave calls open in its session, so each attempt uses a new
            // session and closes the previous one.
            let drainer = drainer(core);
            let tried = leader_of(servers, lane, drainer).and_then(|(mut ask, shard)| {
                close(&mut ask, shard, &sessions)?;
                match core.scenario.pushes() {
                    true if core.scenario == Scenario::QueuePush || core.scenario.uses_topics() => {
                        drain_in_bulk(Bulk::new(servers, shard, drainer), core, lane)
                    }
                    true => drain(&mut ask, core, lane, shard, drainer),
                    false => Ok(0),
                }
            });
            match tried {
                Ok(count) => {
                    drained += count;
                    break;
                }
                Err(error) if Instant::now() > until => return Err(LoadError::Finish(error)),
                Err(_) => {
                    sessions.push(drainer);
                    sleep(RETRY_INTERVAL);
                }
            }
        }
    }
    if core.scenario.pushes() {
        let verdict = core.check_queue.drained();
        core.violations.take(verdict);
    }
    Ok(drained)
}

fn sessions_by_lane(core: &Core) -> BTreeMap<u32, Vec<SessionId>> {
    let mut all = BTreeMap::<u32, Vec<SessionId>>::new();
    for conn in &core.conns {
        let ids = conn.sessions.clone().map(|session| core.sessions[session as usize].id);
        all.entry(conn.lane).or_default().extend(ids);
    }
    for (lane, session) in &core.ended {
        all.entry(*lane).or_default().push(*session);
    }
    all
}

fn drainer(core: &mut Core) -> SessionId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&core.draw().to_le_bytes());
    id[8..].copy_from_slice(&core.draw().to_le_bytes());
    id
}

/// Connects to the leader of the shard that currently owns the names of `lane`. Returns the
/// connection and the shard.
fn leader_of(servers: &Servers, lane: u32, id: SessionId) -> Result<(Ask, u32), AskError> {
    let nobody =
        AskError::Unexpected { address: servers.addresses[0], what: "no node answers".into() };
    let topology = topology(servers).ok_or(nobody)?;
    let shard = topology.layout().shard_of_hash(lane.into());
    Ok((leader(&topology, &servers.credentials, shard, id)?.0, shard))
}

fn close(ask: &mut Ask, shard: u32, sessions: &[SessionId]) -> Result<(), AskError> {
    for some in sessions.chunks(CALLS_AT_ONCE) {
        for session in some {
            let close = SessionClose { session: *session };
            ask.send(SessionClose::KIND, shard, |out| close.encode(out))?;
        }
        for _ in some {
            match ask.receive() {
                // `SessionUnknown` means that an earlier attempt already closed the session.
                Err(AskError::Refused { code: Some(Code::SessionUnknown), .. }) | Ok(_) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn drain(
    ask: &mut Ask,
    core: &mut Core,
    lane: u32,
    shard: u32,
    session: SessionId,
) -> Result<u64, AskError> {
    let open = SessionOpen { session, ttl_ms: core.session_ttl_ms };
    ask.call(SessionOpen::KIND, shard, |out| open.encode(out))?;
    let mut sequence = 0;
    let mut drained = 0;
    loop {
        sequence += 1;
        let name = core.sources[lane as usize].clone();
        let pop = QueuePop {
            call: Call { session, sequence, answered_below: sequence },
            wait_ms: 0,
            visibility_ms: super::slot::VISIBILITY_MS,
            name: &name,
        };
        let (_, body) = match ask.call(QueuePop::KIND, shard, |out| pop.encode(out)) {
            Ok(delivery) => delivery,
            Err(AskError::Refused { code: Some(Code::QueueEmpty), .. }) => break,
            Err(error) => return Err(error),
        };
        let Ok(delivery) = Delivery::decode(&body) else { break };
        let marks =
            core.dataset.marks(delivery.payload).filter(|(_, run)| *run == core.dataset.run);
        let number = marks.map_or(u64::MAX, |(number, _)| number);
        let verdict = core.check_queue.delivered(number, delivery.delivery);
        core.violations.take(verdict);
        sequence += 1;
        let (id, delivery) = (delivery.id, delivery.delivery);
        let call = Call { session, sequence, answered_below: sequence };
        let ack = QueueAck { call, id, delivery, name: &name };
        ask.call(QueueAck::KIND, shard, |out| ack.encode(out))?;
        drained += 1;
    }
    close(ask, shard, &[session])?;
    Ok(drained)
}

/// Drains a queue that may hold millions of messages.
fn drain_in_bulk(mut bulk: Bulk, core: &mut Core, lane: u32) -> Result<u64, AskError> {
    let name = core.sources[lane as usize].clone();
    let fill = if core.scenario.has_groups() { Fill::Group } else { Fill::Spread };
    let mut drained = 0;
    loop {
        let count = bulk.consume(&name, RECEIVES_AT_ONCE, fill, |message| {
            let number = core.dataset.marks(message.body.payload).map_or(u64::MAX, |marks| marks.0);
            core.violations.take(core.check_queue.delivered(number, message.label.delivery));
        })?;
        if count == 0 {
            return Ok(drained);
        }
        drained += count;
    }
}
