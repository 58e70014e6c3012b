//! Drills in which replicas lose or change what they stored.
//!
//! - *A reverted majority*: the intact node must keep its committed entries. No fence may repeat
//!   unless it reports them.
//! - *A sole voter* loses the last batch of its WAL. No fence may repeat.
//! - *A diverged replica* must stop leading and serving, and be rebuilt only while the others form
//!   a majority.

use super::rig::{GROUP, Rig};
use crate::workload::coverage::Coverage;
use engine::ids::{Index, NodeId};
use engine::time::{Duration, Time};
use wire::Call;
use wire::message::{Done, LockAcquire, LockMode};

/// A time in which a cluster elects a leader, and its followers learn the commit index.
const SETTLES: Duration = Duration::from_secs(6);

/// Acquires up to `most` new locks, and at least one. Returns their fences.
fn acquire(rig: &mut Rig, most: u32) -> Result<Vec<u64>, String> {
    let mut fences = Vec::new();
    for _ in 0..rig.rng.u32(1..=most) {
        let name = rig.rng.u64(..).to_string().into_bytes();
        let mode = LockMode::Exclusive;
        let request = LockAcquire { call: Call::NONE, wait_ms: 0, lease_ms: 0, mode, name: &name };
        let reply = rig.call(request)?.map_err(|code| code.slug())?;
        fences.push(Done::decode(&reply).map_err(|why| why.to_string())?.token);
    }
    Ok(fences)
}

/// Restarts the leader in half of the runs, which begins a new term.
fn maybe_restart_leader(rig: &mut Rig) -> Result<(), String> {
    match rig.leader() {
        Some(leader) if rig.rng.bool() => rig.open(leader),
        _ => Ok(()),
    }
}

/// A replica's last committed entry.
fn last_committed(rig: &Rig, at: usize) -> (Index, Option<Vec<u8>>) {
    let commit = rig.shard(at).raft().commit();
    (commit, entry_at(rig, at, commit))
}

fn entry_at(rig: &Rig, at: usize, index: Index) -> Option<Vec<u8>> {
    Some(rig.shard(at).raft().log().entry(index)?.bytes.to_vec())
}

pub(super) fn revert_majority(mut rig: Rig, cells: &mut Coverage) -> Result<(), String> {
    let intact = rig.rng.usize(..3);
    let reverted = [(intact + 1) % 3, (intact + 2) % 3];
    acquire(&mut rig, 5)?;
    rig.pass(SETTLES)?;
    let images = reverted.map(|at| rig.members[at].disk.clone());

    maybe_restart_leader(&mut rig)?;
    let before = acquire(&mut rig, 10)?;
    rig.pass(SETTLES)?;
    let (commit, entry) = last_committed(&rig, intact);

    // Histories with equal terms differ only in the one entry that a leader repeats, so that must
    // not be lost.
    rig.is_lossy = false;
    // The intact node either takes part in the next election, or returns when the others have
    // written on.
    let is_away = rig.rng.bool();
    rig.members[intact].is_cut_off = is_away;
    for (at, image) in reverted.into_iter().zip(images) {
        rig.members[at].disk = image;
        rig.open(at)?;
    }
    let mut after = acquire(&mut rig, 30)?;
    let length = |at| rig.replica(at).map_or(0, |it| it.raft().last_index().0);
    let are_equally_long = reverted.iter().any(|at| length(*at).abs_diff(length(intact)) <= 3);
    if is_away {
        rig.reconnect(intact);
    }
    rig.pass(SETTLES)?;
    after.extend(acquire(&mut rig, 5)?);
    rig.pass(SETTLES)?;

    // In a repeated term, a leader's append can continue the intact log exactly. Then only the
    // state check notices.
    if is_away && are_equally_long && rig.members[intact].set_aside > 0 {
        return Ok(());
    }
    if entry_at(&rig, intact, commit).is_some_and(|now| Some(now) != entry) {
        return Err(format!("the intact node has replaced its committed entry {commit}"));
    }
    let leader = rig.leader().ok_or("the shard has no leader")?;
    if entry_at(&rig, leader, commit) == entry {
        cells.add("a reverted majority", "is refilled");
        // The intact node may have won an election after the others had written. Then one of those
        // has the lost writes.
        let is_reported = reverted.iter().any(|at| rig.shard(*at).raft().conflict().is_some());
        hold!(
            is_reported || after.iter().min() > before.iter().max(),
            "a fence repeats in silence"
        );
        return Ok(());
    }
    cells.add("a reverted majority", "is reported");
    check_conflict_lasts(&mut rig, intact)
}

/// Checks that the intact node reports a conflict, and keeps its state although the others can only
/// send it a snapshot.
fn check_conflict_lasts(rig: &mut Rig, intact: usize) -> Result<(), String> {
    let is_reported = |rig: &Rig| rig.shard(intact).status(rig.now).conflict.is_some();
    hold!(is_reported(rig), "acknowledged writes are lost, and the intact node is silent");
    let last = rig.shard(intact).raft().last_index();

    rig.members[intact].engine = None;
    let others = [(intact + 1) % 3, (intact + 2) % 3];
    while others.iter().any(|at| rig.shard(*at).snapshot_index() <= last) {
        acquire(rig, 10)?;
        others.iter().for_each(|at| rig.members[*at].make_snapshot(GROUP));
    }
    (0..3).try_for_each(|at| rig.open(at))?;
    rig.pass(SETTLES)?;

    hold!(rig.shard(intact).snapshot_index() <= last, "a snapshot has replaced the intact state");
    hold!(is_reported(rig), "the conflict is forgotten in a restart");
    Ok(())
}

pub(super) fn lose_last_batch(mut rig: Rig, cells: &mut Coverage) -> Result<(), String> {
    let mut highest = 0;
    for _ in 0..rig.rng.u32(2..5) {
        let fences = acquire(&mut rig, 3)?;
        hold!(fences[0] > highest, "the fence {} follows {highest}", fences[0]);
        highest = fences[fences.len() - 1];

        if rig.members[0].disk.lose_last_batch() {
            cells.add("a sole voter", "loses its last batch");
        }
        rig.open(0)?;
    }
    Ok(())
}

pub(super) fn diverge(mut rig: Rig, cells: &mut Coverage) -> Result<(), String> {
    acquire(&mut rig, 5)?;
    let victim = rig.rng.usize(..3);
    let incarnation = rig.shard(victim).raft().incarnation();
    let is_old =
        |rig: &Rig| rig.replica(victim).is_some_and(|it| it.raft().incarnation() == incarnation);
    rig.members[victim].engine.as_mut().expect("the node is up").corrupt_state(GROUP);
    let node = NodeId(victim as u32 + 1);
    while !rig.shard(victim).status(rig.now).diverged.contains(&node) {
        rig.step()?;
    }

    // Without one of the others, the diverged replica is needed for a majority.
    let away = (victim + 1) % 3;
    let until = if rig.rng.bool() { rig.now + SETTLES } else { Time::ZERO };
    rig.members[away].is_cut_off = true;
    while is_old(&rig) && rig.now < until {
        rig.step()?;
        hold!(!rig.shard(victim).raft().is_leader(), "a diverged replica leads");
        hold!(!rig.serves_stale_read(victim), "a diverged replica serves a read");
        cells.add("a diverged replica", "waits for a majority");
    }
    rig.members[away].is_cut_off = false;

    while is_old(&rig) || rig.leader().is_none_or(|at| !rig.shard(at).is_placed()) {
        rig.step()?;
    }
    hold!(rig.members[victim].set_aside == 1, "the diverged replica's files are not kept");
    acquire(&mut rig, 5)?;
    rig.pass(SETTLES)?;
    let status = rig.shard(victim).status(rig.now);
    hold!(status.diverged.is_empty(), "the rebuilt replica differs too");
    cells.add("a diverged replica", "is rebuilt");
    Ok(())
}
