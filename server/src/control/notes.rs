//! Logs and counts the events that the engines report.

use super::State;
use super::headroom::{log_shortage, log_split_waits};
use engine::effects::{FileCheck, Note};
use engine::health::Ailment;
use engine::ids::{GroupId, Index, NodeId};
use engine::raft::{ChangeError, MemberChange};
use node::net::Throttle;
use std::time::{Duration, Instant};
use tracing::{debug, error, info, warn};

/// The minimum interval between warnings that a peer's round-trip time is too long.
const ROUND_TRIP_WARN_EVERY: Duration = Duration::from_secs(60);

const PAGE_DAMAGED: &str = "a page of messages cannot be read; fetching it from another replica. Check the disk. If every copy is missing or has a wrong checksum, its messages are removed and logged as lost (from feature level 14 on)";
const MESSAGES_LOST: &str = "are LOST and were removed: no replica can read their page. Check the disks, then push the messages again or take them from a backup";
const QUEUES_FULL: &str = "the shard's queues are near their memory limit, and the largest will refuse pushes. Consume messages, or raise --queue-memory";
const QUEUES_FILL_DISK: &str = "the shard's queues are near their disk limit, and the largest will refuse pushes. Consume messages, or raise --queue-disk";
const WAL_FULL: &str = "the WAL has no free segment, so no write is acknowledged until one is available. If this persists, use a faster disk or raise --segments-max";
const DIVERGED: &str = "a replica's state differs from that of the others; see \"A replica has diverged\" in the troubleshooting guide";
const CONFLICT: &str = "this replica has committed writes that its leader lacks. It keeps its data, and ignores that leader. Some nodes were reverted to older copies, and `tercet status` names them. Keep all data directories; see \"Reverted nodes\" in the manual";
const SECOND_LEADER: &str = "a second node claims to lead, and is ignored. A copy of a node is running, or nodes were reverted; see \"Copies of a cluster\" in the manual";
const DEADLOCK: &str = "broke a deadlock by refusing one of its waits. `tercet lock history --deadlocks` shows the cycle";
const CLOCK_SKEW: &str = "this node's wall clock differs from the majority's. Schedules follow the majority, but certificates and tokens expire by this clock. Check its time synchronization";
const HALTED: &str = "some partitions have stopped delivering: a circuit breaker is open, or the dead-letter limit is reached. Run `tercet queue ls` to see which";

fn reverted(is_replaced: bool) -> String {
    let action = match is_replaced {
        true => "Its replica is removed and rebuilt",
        false => "It gets them again, because the other voters form no majority without it",
    };
    format!(
        "a follower lacks writes that it acknowledged, so its data directory is an older copy or its disk loses synced writes. {action}"
    )
}

fn describe_file(file: FileCheck) -> String {
    match file {
        FileCheck::HighWaterMark => String::from("the WAL's high-water mark"),
        FileCheck::Segment(segment) => format!("WAL segment {}", segment.slot),
        FileCheck::Snapshot { group, .. } => format!("the snapshot of {}", group.shard_name()),
    }
}

/// Logs a note about damaged, diverged or reverted data.
fn log_damage(engine: u32, note: Note) {
    match note {
        Note::StateDiffers { group, node, index } => {
            error!(%group, shard = %group.label(), %node, %index, "{DIVERGED}");
        }
        Note::FollowerReverted { group, node, acknowledged, kept, is_replaced } => {
            error!(%group, shard = %group.label(), %node, %acknowledged, %kept, "{}", reverted(is_replaced));
        }
        Note::Conflict { group, leader: Some(leader) } => {
            error!(%group, shard = %group.label(), %leader, "{CONFLICT}");
        }
        Note::Conflict { group, leader: None } => {
            info!(%group, shard = %group.label(), "the leader now has this replica's committed writes");
        }
        Note::SecondLeader { group, node, term } => {
            error!(%group, shard = %group.label(), %node, %term, "{SECOND_LEADER}");
        }
        Note::FileDamaged { file } => {
            error!(
                engine,
                "{} is damaged, and is being replaced from memory. Check the disk",
                describe_file(file)
            );
        }
        Note::PageDamaged { group, page } => {
            error!(%group, shard = %group.label(), page, engine, "{PAGE_DAMAGED}")
        }
        Note::MessagesLost { group, page, messages } => {
            error!(%group, shard = %group.label(), page, engine, "{messages} {MESSAGES_LOST}");
        }
        other => unreachable!("{other:?} is not about damage"),
    }
}

/// Logs a broken deadlock, unless too many have been logged lately.
fn log_deadlock(group: GroupId) {
    static THROTTLE: Throttle = Throttle::new();
    if let Some(suppressed) = THROTTLE.admit() {
        let suppressed = (suppressed > 0).then_some(suppressed);
        info!(%group, shard = %group.label(), suppressed, "{DEADLOCK}");
    }
}

fn log_change(
    engine: u32,
    group: GroupId,
    change: MemberChange,
    answer: Result<Index, ChangeError>,
) {
    let shard = group.label();
    match answer {
        Ok(index) => info!(%group, %shard, ?change, %index, engine, "proposed a membership change"),
        Err(why) => info!(%group, %shard, ?change, %why, engine, "refused a membership change"),
    }
}

impl State {
    /// Logs an event that an engine has reported.
    pub(super) fn log_note(&self, engine: u32, note: Note) {
        match note {
            Note::Leader { group, term, leader } => {
                self.leaders.borrow_mut().on_change(group, term, leader);
            }
            Note::Campaign { group, term } => {
                debug!(%group, shard = %group.label(), %term, engine, "campaigning");
            }
            Note::SnapshotMade { group, index, bytes } => {
                info!(%group, shard = %group.label(), %index, bytes, engine, "created a snapshot");
            }
            Note::SnapshotInstalled { group, index, bytes } => {
                info!(%group, shard = %group.label(), %index, bytes, engine, "installed the leader's snapshot");
            }
            Note::SnapshotSent { group, to } => {
                info!(%group, shard = %group.label(), %to, engine, "sending a snapshot to a lagging follower");
            }
            Note::BackupMade { group, index, bytes } => {
                info!(%group, shard = %group.label(), %index, bytes, engine, "created a snapshot for a backup");
            }
            Note::Outage { group, lasted } => {
                info!(%group, shard = %group.label(), "the shard was down; counting an outage of {lasted:.1?} toward TTLs and delays");
            }
            Note::SessionsExpired { group, sessions } => {
                debug!(%group, shard = %group.label(), sessions, engine, "sessions expired");
            }
            Note::Deadlocks { group } => log_deadlock(group),
            Note::Members { group, index } => {
                info!(%group, shard = %group.label(), %index, engine, "applied a membership change");
            }
            Note::ChangeAnswered { group, change, answer } => {
                log_change(engine, group, change, answer)
            }
            Note::ClockDrift { node, ppm } => {
                warn!(%node, ppm, engine, "a peer's clock runs at a different rate, so reads are confirmed by a majority for at least 1 minute. Check the clocks of both hosts")
            }
            Note::SlowLink { node, round_trip, timeout_min } => {
                self.warn_of_round_trip(node, round_trip, timeout_min);
            }
            Note::Health { ailment } => self.log_health(engine, ailment),
            Note::ClockSkew { ahead_ms } => warn!(ahead_ms, "{CLOCK_SKEW}"),
            Note::ReplicaMade { group } => {
                info!(%group, shard = %group.label(), engine, "created a replica on this node")
            }
            Note::ReplicaRemoved { group } => {
                self.leaders.borrow_mut().forget(group);
                info!(%group, shard = %group.label(), engine, "removed a replica from this node")
            }
            Note::QueuesFull { group, bytes } => {
                warn!(%group, shard = %group.label(), bytes, "{QUEUES_FULL}")
            }
            Note::QueuesFillDisk { group, bytes } => {
                warn!(%group, shard = %group.label(), bytes, "{QUEUES_FILL_DISK}")
            }
            Note::QueuesHalted { group, partitions } => {
                warn!(%group, shard = %group.label(), partitions, "{HALTED}")
            }
            Note::StateDiffers { .. }
            | Note::FollowerReverted { .. }
            | Note::Conflict { .. }
            | Note::SecondLeader { .. }
            | Note::FileDamaged { .. }
            | Note::PageDamaged { .. }
            | Note::MessagesLost { .. } => log_damage(engine, note),
            Note::Shortage { shortage, disk_lacking } => log_shortage(shortage, disk_lacking),
            Note::SplitWaits { group, lacking } => log_split_waits(group, lacking),
            Note::WalFull { segments } => warn!(segments, engine, "{WAL_FULL}"),
        }
    }

    pub(super) fn count_note(&self, note: &Note) {
        let mut counts = self.notes.get();
        match note {
            Note::Leader { .. } => counts.leader_changes += 1,
            Note::Campaign { .. } => counts.campaigns += 1,
            Note::SnapshotMade { .. } => counts.snapshots_made += 1,
            Note::SnapshotInstalled { .. } => counts.snapshots_installed += 1,
            Note::SnapshotSent { .. } => counts.snapshots_sent += 1,
            Note::BackupMade { .. } => counts.snapshots_backed_up += 1,
            Note::SessionsExpired { sessions, .. } => counts.sessions_expired += sessions,
            Note::StateDiffers { node, .. } if *node == self.facts.node => {
                counts.replicas_diverged += 1;
            }
            Note::WalFull { .. } => counts.journal_full += 1,
            _ => {}
        }

        self.notes.set(counts);
    }

    /// Records an engine's ailment, and logs it if that changes the node's.
    fn log_health(&self, engine: u32, ailment: Option<Ailment>) {
        let mut ailments = self.ailments.borrow_mut();
        let before = ailments.values().flatten().min().copied();
        ailments.insert(engine, ailment);

        match ailments.values().flatten().min().copied() {
            unchanged if unchanged == before => {}
            Some(ailment) => warn!(cause = ailment.name(), "{}", ailment.explain()),
            None => info!("healthy again"),
        }
    }

    /// Warns about a long round-trip time. The warning is rate-limited, because every engine
    /// reports the same condition.
    fn warn_of_round_trip(&self, node: NodeId, round_trip: Duration, timeout_min: Duration) {
        let warned_at = self.round_trip_warned_at.get();
        if warned_at.is_some_and(|at: Instant| at.elapsed() < ROUND_TRIP_WARN_EVERY) {
            return;
        }
        self.round_trip_warned_at.set(Some(Instant::now()));

        let ms = |d: Duration| d.as_millis();
        // Recommend an election timeout of ten round trips, rounded up to 100 ms. That has proved
        // sufficient.
        let min = ms(round_trip * 10).div_ceil(100) * 100;
        let max = 2 * min;
        warn!(
            "the round-trip time to node {node} is {} ms, too long for --election-timeout-min-ms {}: followers time out on healthy leaders and start needless elections. Start every node with --election-timeout-min-ms {min} --election-timeout-max-ms {max}",
            ms(round_trip),
            ms(timeout_min)
        );
    }
}
