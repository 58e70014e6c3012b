use super::*;
use crate::engine::InitialMember;
use crate::entry::{self, EntryHeader, kind};
use crate::ids::{ClusterId, GroupId, Incarnation, Index, NodeId, Term};
use crate::time::Elapsed;
use crate::wal::high_water_mark::{self, Copies};
use crate::wal::{Record, Replay, Wal, WalConfig, WalError, Write};
use std::collections::BTreeMap;
use wire::random::Random;
use wire::topology::engine_of_group;

const SHAPE: WalShape = WalShape { segment_bytes: 64 << 10, segments_max: 12, seed: 5 };

/// Builds the record of a node that is the only member of a cluster with 4 shards.
fn record(engines: u32, level: Level) -> NodeRecord {
    let (node, incarnation) = (NodeId(1), Incarnation([1; 16]));
    let mut record = NodeRecord {
        cluster: ClusterId([7; 16]),
        node,
        incarnation,
        engines,
        shards: 4,
        cache_bytes_max: 1 << 20,
        initial_members: vec![InitialMember { node, incarnation, address: "a:1".into() }],
        nodes: vec![],
        renewed: vec![],
    };
    let mut members = record.members();
    members.apply(kind::LEVEL, &level.encode());
    members.snapshot(&mut record.nodes);
    record
}

#[derive(Clone, Default)]
struct Files {
    segments: BTreeMap<u32, Vec<u8>>,
    high_water_mark: Option<Vec<u8>>,
}

impl Files {
    /// Generates a WAL with up to `entries` entries per group. Some groups' logs start after a
    /// snapshot, and each log's last two entries are uncommitted.
    fn random(rng: &mut Random, groups: impl Iterator<Item = u32>, entries: u64) -> Files {
        let mut files = Files::default();
        let (mut wal, _) = files.recover().unwrap();
        for group in groups.map(GroupId) {
            let (term, snapshot) = (Term(rng.u64(1..9)), rng.u64(..3) * 50);
            wal.append(Record::Replica { group, replica: Some(Incarnation(rng.id())) });
            wal.append(Record::Vote { group, term, vote: rng.bool().then_some(NodeId(2)) });
            wal.append(Record::Snapshot { group, index: Index(snapshot), term });
            files.sync(&mut wal);
            for index in (snapshot + 1..=snapshot + rng.u64(entries / 2..=entries)).map(Index) {
                let (kind, time, mut bytes) = (kind::LEVEL, Elapsed::ZERO, Vec::new());
                let header = EntryHeader { group, kind, term, index, time, principal: 0 };
                entry::write(&header, &vec![index.0 as u8; rng.usize(3_000..3_900)], &mut bytes);
                let (first, last, commit) = (index, index, Index(index.0.saturating_sub(2)));
                let bytes = &bytes;
                wal.append(Record::Entries { group, first, last, last_term: term, commit, bytes });
                files.sync(&mut wal);
            }
        }
        files.high_water_mark = Some(wal.high_water_mark().to_bytes().into());
        files
    }

    fn sync(&mut self, wal: &mut Wal) {
        let mut slots = Vec::new();
        wal.take_wanted_segments(&mut |slot| slots.push(slot));
        slots.into_iter().for_each(|slot| wal.on_segment_ready(slot));
        let write = wal.seal().unwrap();
        self.write(write, wal.in_flight());
        wal.on_synced(write.position);
    }

    fn write(&mut self, at: Write, bytes: &[u8]) {
        let segment = self.segments.entry(at.slot).or_insert_with(|| vec![0; 64 << 10]);
        segment[at.offset as usize..][..bytes.len()].copy_from_slice(bytes);
    }

    fn slots(&self) -> Vec<(u32, &[u8])> {
        self.segments.iter().map(|(slot, bytes)| (*slot, &bytes[..])).collect()
    }

    fn copies(&self) -> Copies<'_> {
        [self.high_water_mark.as_deref(); 2]
    }

    fn recover(&self) -> Result<(Wal, Vec<String>), WalError> {
        let WalShape { segment_bytes, segments_max, .. } = SHAPE;
        let (config, mut found) =
            (WalConfig { segment_bytes, segments_max, groups: vec![] }, Vec::new());
        let mut visit = |it: Replay<'_>| match it {
            Replay::Entry(it) => {
                found.push(format!("{:?} {}", it.header, wire::crc::sum(it.bytes)))
            }
            other => found.push(format!("{other:?}")),
        };
        let high_water_mark = high_water_mark::read(self.copies())?;
        let wal = Wal::recover(config, 1, &self.slots(), high_water_mark, &mut visit)?;
        Ok((wal, found))
    }
}

fn node(rng: &mut Random, engines: u32, groups: u32, entries: u64) -> Vec<Files> {
    let of = |engine| (0..groups).filter(move |group| engine_of_group(*group, engines) == engine);
    (0..engines).map(|engine| Files::random(rng, of(engine), entries)).collect()
}

fn rewrite(record: &NodeRecord, old: &[Files], engines: u32) -> Result<Vec<Files>, RegroupError> {
    let slots = Vec::from_iter(old.iter().map(Files::slots));
    let old = old
        .iter()
        .zip(&slots)
        .map(|(it, segments)| OldWal { segments, high_water_mark: it.copies() });
    let mut new = vec![Files::default(); engines as usize];
    let mut write = |engine: u32, at, bytes: &[u8]| new[engine as usize].write(at, bytes);
    let wals = rewrite_wals(record, &Vec::from_iter(old), engines, SHAPE, &mut write)?;
    for (files, wal) in new.iter_mut().zip(wals) {
        assert_eq!(files.segments.len(), wal.segments as usize);
        files.high_water_mark = Some(wal.high_water_mark.to_bytes().into());
    }
    Ok(new)
}

fn contents(node: &[Files]) -> Vec<String> {
    let mut all = Vec::from_iter(node.iter().flat_map(|files| files.recover().unwrap().1));
    all.sort();
    all
}

#[test]
fn every_record_arrives_at_the_engine_of_its_group() {
    for seed in 0..40 {
        let mut rng = Random::new(seed);
        let (from, to) = (rng.u32(1..=4), rng.u32(1..=6));
        // Generate WALs with 9 groups, although the `NodeRecord` implies 5 (the meta shard and 4
        // shards). This simulates a node whose shards have split.
        let old = node(&mut rng, from, 9, 10);
        let new = rewrite(&record(from, Level::SCALING), &old, to).unwrap();
        assert_eq!(contents(&new), contents(&old), "seed {seed}");
        // Regroup back to check the placement: `rewrite` fails if it finds a replica in the wrong
        // engine's WAL.
        let back = rewrite(&record(to, Level::SCALING), &new, from).unwrap();
        assert_eq!(contents(&back), contents(&old), "seed {seed}");
    }
}

#[test]
fn an_engine_without_replicas_gets_a_wal_that_founds_nothing() {
    let new = rewrite(&record(1, Level::SCALING), &node(&mut Random::new(1), 1, 2, 4), 2).unwrap();
    let (wal, found) = new[1].recover().unwrap();
    assert!(found.is_empty() && !wal.is_fresh());
}

#[test]
fn a_damaged_lost_or_misplaced_wal_is_refused_unless_its_repair_has_begun() {
    let (mut record, intact) = (record(2, Level::SCALING), node(&mut Random::new(1), 2, 5, 10));
    let changed = |record: &NodeRecord, change: fn(&mut [Files])| {
        let mut old = intact.clone();
        change(&mut old);
        rewrite(record, &old, 3).map(|new| contents(&new))
    };
    let damages: [fn(&mut [Files]); 3] = [
        |old| old[0].segments.get_mut(&0).unwrap()[4_200] ^= 1,
        |old| old[0].segments.clear(),
        |old| old.swap(0, 1),
    ];
    for damage in damages {
        let refusal = changed(&record, damage).unwrap_err();
        assert!(matches!(refusal, RegroupError::Unreadable { engine: 0, .. }), "{refusal}");
    }
    let lose: fn(&mut [Files]) = |old| old[1] = Files::default();
    assert_eq!(changed(&record, lose), Err(RegroupError::Empty { engine: 1 }));
    record.renewed = vec![1];
    assert_eq!(changed(&record, lose), Ok(contents(&intact[..1])));
}

#[test]
fn logs_that_exceed_one_wal_are_refused() {
    let old = node(&mut Random::new(1), 4, 5, 70);
    let refusal = rewrite(&record(4, Level::SCALING), &old, 1).map(drop);
    assert_eq!(refusal, Err(RegroupError::TooLong { engine: 0 }));
}

#[test]
fn the_count_follows_more_cores_and_any_explicit_value_up_to_the_shards() {
    let older = Level(Level::SCALING.0 - 1);
    for (level, wanted, engines, limit) in [
        (Level::SCALING, Wanted::Cores(3), Some(3), None),
        (Level::SCALING, Wanted::Cores(1), None, None),
        (Level::SCALING, Wanted::Exactly(1), Some(1), None),
        (Level::SCALING, Wanted::Exactly(2), None, None),
        (Level::SCALING, Wanted::Cores(9), Some(4), Some(Limit::Shards(4))),
        (older, Wanted::Cores(3), None, Some(Limit::Level(older))),
        (older, Wanted::Cores(1), None, None),
    ] {
        let decision = decide(&NodeRecord { renewed: vec![1], ..record(2, level) }, wanted);
        let expected = engines.map(|engines| NodeRecord { engines, ..record(2, level) });
        assert_eq!(decision, Decision { record: expected, limit }, "{wanted:?}");
    }
    let new = NodeRecord { nodes: vec![], ..record(2, Level::SCALING) };
    assert_eq!(decide(&new, Wanted::Cores(3)).limit, Some(Limit::Bootstrap));
}
