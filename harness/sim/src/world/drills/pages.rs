//! Drills with permanent damage to page files, which store the bodies of queued messages.
//!
//! - *Bit rot*: a page is damaged on every node, or the only node with an intact copy is down.
//!   Consumers must get all messages of the other pages. A message may be lost only if no intact
//!   copy remains, and the loss must be logged and counted.
//! - *Catching up*: the leader's page is damaged, the node with the other copy is down, and the
//!   third needs a snapshot. The shard must accept writes again.
//! - *Recovery*: the cluster dies while its nodes' logs differ in length and contents. It is
//!   rebuilt from the data of two nodes, the *survivors*, whose pages are damaged. No recovered
//!   body may be wrong, every body that either survivor has intact must be kept, and lost bodies
//!   must be reported.

use super::rig::{GROUP, Rig};
use crate::workload::coverage::Coverage;
use engine::machine::{BodyPage, MachineConfig};
use engine::restore::merge::{Merged, SurvivorState, merge};
use engine::shard::salvage::Salvaged;
use engine::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use wire::message::{Delivery, Done, QueueAck, QueuePop, QueuePush};
use wire::random::Random;
use wire::{Call, Code};

const QUEUES: [&[u8]; 2] = [b"first", b"second"];
/// The maximum number of message bodies in a page in these tests.
const PLACES_MAX: usize = 64;

/// Payloads, by page and position within the page.
type Payloads = BTreeMap<(u64, usize), Vec<u8>>;

/// Builds a push with a unique payload. All payloads have the same size. If two nodes' logs
/// diverge, their page files then have different bodies at the same offsets, which recovery must
/// not mix up.
fn push_of<'a>(rig: &mut Rig, payload: &'a mut Vec<u8>) -> QueuePush<'a> {
    *payload = format!("{:040}", rig.rng.u64(..)).into_bytes();
    QueuePush { call: Call::NONE, priority: 0, name: QUEUES[rig.rng.usize(..2)], payload }
}

/// Pushes `count` messages. Returns their payloads by message id.
fn fill(rig: &mut Rig, count: u32) -> Result<BTreeMap<u64, Vec<u8>>, String> {
    let mut pushed = BTreeMap::new();
    for _ in 0..count {
        let mut payload = Vec::new();
        let push = push_of(rig, &mut payload);
        let done = rig.call(push)?.map_err(|code| code.slug())?;
        pushed.insert(Done::decode(&done).map_err(|why| why.to_string())?.token, payload);
    }
    Ok(pushed)
}

/// Pops and acks a message, and returns its id and payload. `None` if the queue was empty, or if
/// the delivery ended while its page was being loaded.
fn consume(rig: &mut Rig, name: &[u8]) -> Result<Option<(u64, Vec<u8>)>, String> {
    let body =
        match rig.call(QueuePop { call: Call::NONE, wait_ms: 0, visibility_ms: 1_500, name })? {
            Err(Code::QueueEmpty | Code::MessageUnknown) => return Ok(None),
            answer => answer.map_err(|code| code.slug())?,
        };
    let Delivery { id, delivery, payload, .. } =
        Delivery::decode(&body).map_err(|why| why.to_string())?;
    match rig.call(QueueAck { call: Call::NONE, id, delivery, name })? {
        Ok(_) | Err(Code::StaleDelivery | Code::MessageUnknown) => Ok(Some((id, payload.to_vec()))),
        Err(code) => Err(code.slug().into()),
    }
}

fn payloads_of(file: &[u8]) -> Result<Payloads, String> {
    let ((_, page), bodies) = BodyPage::from_file(file).map_err(|why| why.to_string())?;
    let payload = |place| Some(((page, place), bodies.body(place)?.payload.to_vec()));
    Ok((0..PLACES_MAX).filter_map(payload).collect())
}

/// Flips a bit of a file, or cuts it short.
fn damage(file: &mut Vec<u8>, rng: &mut Random) {
    let at = rng.usize(..file.len());
    if rng.bool() { file[at] ^= 1 << rng.u32(..8) } else { file.truncate(at) }
}

pub(super) fn rot(mut rig: Rig, cells: &mut Coverage) -> Result<(), String> {
    let (count, nodes) = (rig.rng.u32(20..70), rig.members.len());
    let pushed = fill(&mut rig, count)?;
    rig.pass(Duration::from_millis(500))?;
    let nth = rig.rng.usize(..3);
    let (name, file) = rig.files(0).iter().nth(nth).ok_or("no page has a file")?;
    let (name, in_page) = (*name, payloads_of(file)?);
    let spared = (nodes == 3 && rig.rng.bool()).then(|| rig.rng.usize(..nodes));
    for at in (0..nodes).filter(|at| Some(*at) != spared) {
        let mut file = rig.files(at).remove(&name).ok_or("a replica has no file of a page")?;
        if rig.rng.u32(..4) > 0 {
            damage(&mut file, &mut rig.rng);
            rig.files(at).insert(name, file);
        }
    }
    // If one node (`spared`) has an intact copy, keep it down for longer than the timeout for
    // declaring a page lost. The cluster must wait for that node instead of dropping the page's
    // messages. If no node was spared, restart a random one.
    let (away, after, lasts) = match spared {
        Some(spared) => (spared, 0, 8_000),
        None => (rig.rng.usize(..nodes), rig.rng.u64(..6_000), rig.rng.u64(20..1_500)),
    };
    rig.members[away].crash_at = rig.now + Duration::from_millis(after);
    rig.members[away].start_at = rig.now + Duration::from_millis(after + lasts);
    let mut left = pushed.clone();
    let lost = loop {
        for queue in QUEUES {
            let Some((id, payload)) = consume(&mut rig, queue)? else { continue };
            if pushed.get(&id) != Some(&payload) {
                return Err(format!("message {id} has another payload than was pushed"));
            }
            left.remove(&id);
        }
        let status = rig.leader().map(|leader| rig.shard(leader).status(rig.now));
        if let Some(it) = status.filter(|it| it.machine.message_bytes == 0) {
            break it.pages.messages_lost;
        }
    };
    for (id, payload) in &left {
        if spared.is_some() || !in_page.values().any(|it| it == payload) {
            return Err(format!("message {id} is lost, although a replica had it intact"));
        }
        if !rig.logged.iter().any(|it| (it.ids.0..=it.ids.1).contains(id)) {
            return Err(format!("message {id} is lost, and no leader logged that"));
        }
    }
    if lost != left.len() as u64 {
        return Err(format!("{} messages are lost, and {lost} are counted", left.len()));
    }
    if spared.is_some() {
        cells.add("a page that rots", "waits for a replica");
    } else if lost > 0 {
        cells.add("a page that rots", "loses its messages");
    }
    Ok(())
}

pub(super) fn catch_up(mut rig: Rig, cells: &mut Coverage) -> Result<(), String> {
    let push = QueuePush { call: Call::NONE, priority: 0, name: QUEUES[0], payload: &[7; 8_000] };
    let status = |rig: &Rig, at| rig.shard(at).status(rig.now);

    let behind = rig.rng.usize(..3);
    let last_index = status(&rig, behind).last_index;
    rig.members[behind].crash_at = rig.now;

    // Write until the leader's log no longer has what that node needs.
    let leader = loop {
        rig.call(push)?.map_err(|code| code.slug())?;
        if let Some(at) =
            rig.leader().filter(|at| status(&rig, *at).first_index > last_index.next())
        {
            break at;
        }
    };

    let mut rng = rig.rng.fork();
    damage(rig.files(leader).values_mut().next().ok_or("no page has a file")?, &mut rng);
    rig.members[3 - leader - behind].crash_at = rig.now;
    rig.members[behind].start_at = rig.now;

    rig.call(push)?.map_err(|code| code.slug())?;
    cells.add("a page that rots", "does not hold a voter back");
    Ok(())
}

/// The data salvaged from a surviving node: its state with all entries applied, and its page files
/// by number.
struct Survivor {
    state: Salvaged,
    files: BTreeMap<u64, Vec<u8>>,
}

/// Runs a workload, and returns the salvaged states of two of the three nodes, as if the cluster
/// had then died.
///
/// The first of the two is partitioned midway, so its log is outdated. If it was the leader, its
/// log also has pushes that no other node got.
fn survivors(mut rig: Rig) -> Result<Vec<Survivor>, String> {
    let count = rig.rng.u32(10..40);
    fill(&mut rig, count)?;
    let behind = rig.leader().filter(|_| rig.rng.bool()).unwrap_or(rig.rng.usize(..3));
    rig.members[behind].is_cut_off = true;
    for _ in 0..rig.rng.u32(..20) {
        let mut payload = Vec::new();
        let push = push_of(&mut rig, &mut payload);
        rig.post(behind, push);
    }
    // Consume no, few or many messages, which the partitioned node `behind` does not see. Consuming
    // many empties the page that is still being filled, so the pushes below reuse it. The two
    // returned nodes then have different bodies under the same page number.
    for _ in 0..[0, 4, 40][rig.rng.usize(..3)] {
        QUEUES.iter().try_for_each(|queue| consume(&mut rig, queue).map(drop))?;
    }
    let count = rig.rng.u32(1..25);
    fill(&mut rig, count)?;
    let mut all = Vec::new();
    for at in [behind, (behind + 1 + rig.rng.usize(..2)) % 3] {
        rig.open(at)?;
        let mut states = Vec::new();
        rig.members[at].engine.as_mut().expect("it was opened").salvage(&mut |it| states.push(it));
        let state = states.into_iter().find(|it| it.group == GROUP).ok_or("the shard is gone")?;
        let files = rig.files(at).iter().map(|((_, page), file)| (*page, file.clone()));
        let files = files.chain(state.sealed.clone()).collect();
        all.push(Survivor { state, files });
    }
    Ok(all)
}

fn merged(config: MachineConfig, all: &[Survivor]) -> Result<(Merged, Payloads), String> {
    let remnants = all.iter().map(|Survivor { state, .. }| SurvivorState {
        group: GROUP,
        last: (state.index_term, state.index),
        snapshot: &state.snapshot,
    });
    let (remnants, mut files) = (Vec::from_iter(remnants), Vec::new());
    let load = &mut |from: usize, page| all[from].files.get(&page).cloned();
    let merged = merge(GROUP, config, &remnants, load, &mut |file| files.push(payloads_of(file)));
    let payloads =
        files.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
    Ok((merged.map_err(|why| why.to_string())?, payloads))
}

pub(super) fn recover(
    mut rig: Rig,
    config: MachineConfig,
    cells: &mut Coverage,
) -> Result<(), String> {
    let mut rng = rig.rng.fork();
    let mut all = survivors(rig)?;
    if rng.bool() {
        all.reverse();
    }
    let (intact, truth) = merged(config, &all)?;
    if !intact.lost.is_empty() {
        return Err(format!("intact survivors lose {:?}", intact.lost));
    }
    let (newest, other) = (intact.newest, 1 - intact.newest);
    for (at, one_in) in [(newest, 2), (other, 4)] {
        for file in all[at].files.values_mut() {
            if rng.u32(..one_in) == 0 {
                damage(file, &mut rng);
            }
        }
    }
    let (both, got) = merged(config, &all)?;
    let only = |at: usize| merged(config, &all[at..=at]).map(|(_, payloads)| payloads);
    let (of_newest, of_other) = (only(newest)?, only(other)?);
    let readable: BTreeSet<&Vec<u8>> = of_newest.values().chain(of_other.values()).collect();
    for (at, payload) in &truth {
        match got.get(at) {
            Some(it) if it != payload => return Err(format!("body {at:?} is another message's")),
            None if readable.contains(payload) => {
                return Err(format!("body {at:?} is dropped, although a survivor has it intact"));
            }
            None if of_other.contains_key(at) => cells.add("a recovery", "meets other bodies"),
            _ => {}
        }
    }
    let named: u64 = both.lost.iter().map(|it| it.count).sum();
    if got.len() as u64 + named != truth.len() as u64 {
        return Err(format!(
            "of {} bodies {} are kept and {named} named as lost",
            truth.len(),
            got.len()
        ));
    }
    for (count, what) in [(both.borrowed, "borrows bodies"), (named, "names lost messages")] {
        if count > 0 {
            cells.add("a recovery", what);
        }
    }
    Ok(())
}
