//! The fake cluster's backups. Each group's snapshot is a distinct byte pattern.

use super::{Memory, refusal};
use std::collections::BTreeMap;
use wire::cache::redis::Epoch;
use wire::message::{BackupBegin, BackupPiece, BackupRead, BackupReady, CacheUsage, Value};
use wire::{Code, Kind};

/// The size of a snapshot piece, in bytes.
const PIECE: usize = 1000;

/// The backup id of each retained snapshot, by node and group.
pub type Kept = BTreeMap<(u32, u32), [u8; 16]>;

/// Returns a group's snapshot.
pub fn snapshot(group: u32) -> Vec<u8> {
    (0..2_500 + 700 * group).map(|at| (at * 7 + group) as u8).collect()
}

impl Memory {
    /// Answers a backup request, or returns `None` for any other kind.
    pub(super) fn on_backup(
        &mut self,
        node: u32,
        kind: Kind,
        body: &[u8],
    ) -> Option<(Kind, Vec<u8>)> {
        let mut out = Vec::new();
        match kind {
            BackupBegin::KIND => {
                let BackupBegin { backup, group } = BackupBegin::decode(body).unwrap();
                let leader = match group {
                    0 => self.nodes.meta_leader.max(1),
                    group => self.leaders[group as usize - 1],
                };
                if leader != node {
                    return Some(refusal(Code::NotLeader, 0, leader));
                }
                self.backups.insert((node, group), backup);
                let total = snapshot(group).len() as u64;
                let index = 10 + u64::from(group);
                BackupReady { index, term: 3, total, cache_bytes_max: 1 << 20 }.encode(&mut out);
                Some((BackupReady::KIND, out))
            }
            BackupRead::KIND => {
                let BackupRead { backup, group, offset } = BackupRead::decode(body).unwrap();
                if self.backups.get(&(node, group)) != Some(&backup) {
                    return Some(refusal(Code::BackupGone, 0, 0));
                }
                let (bytes, at) = (snapshot(group), offset as usize);
                let end = (at + PIECE).min(bytes.len());
                BackupPiece { offset, bytes: &bytes[at..end] }.encode(&mut out);
                if end == bytes.len() {
                    self.backups.remove(&(node, group));
                }
                Some((BackupPiece::KIND, out))
            }
            CacheUsage::KIND => {
                let Some(Epoch(version)) = self.resp_epoch else {
                    return Some(refusal(Code::UnknownKind, 0, 0));
                };
                Value { version, value: &[] }.encode(&mut out);
                Some((Value::KIND, out))
            }
            _ => None,
        }
    }
}
