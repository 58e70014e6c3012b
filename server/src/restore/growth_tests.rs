//! Tests of restores that change the number of shards.

use super::tests::{CACHE, OLD, blank, open};
use super::*;
use crate::manifest::CODEC;
use engine::engine::machine_config;
use engine::entry::kind;
use engine::ids::NodeId;
use engine::level::Level;
use engine::machine::meta::Meta;
use engine::machine::{BodyPage, Cut, Machine, PageEvent, QueueRoom, range_payload};
use engine::raft::Configuration;
use engine::time::Elapsed;
use node::testing::TempDir;
use std::collections::BTreeSet;
use wire::backup::Section;
use wire::layout::Range;
use wire::message::{QueuePush, SessionOpen};
use wire::{Call, Request};

const QUEUES: u64 = 60;

fn apply(machine: &mut Machine, kind: wire::Kind, payload: &[u8]) {
    machine.apply(Elapsed::ZERO, kind, payload, &mut Vec::new());
}

fn request<'a>(machine: &mut Machine, request: impl Into<Request<'a>>) {
    let (request, mut body) = (request.into(), Vec::new());
    request.encode(&mut body);
    apply(machine, request.facts().kind(), &body);
}

/// Builds one of a cluster's 2 initial shards. Each of its queues has one message, whose payload is
/// the queue's name.
pub(super) fn filled(shard: u32, cache_bytes: u64) -> Machine {
    let mut machine = Machine::new(machine_config(OLD, cache_bytes, random_secret()));
    apply(&mut machine, kind::LEVEL, &Level::NEWEST.encode());
    apply(&mut machine, kind::SHARD_RANGE, &range_payload(shard, 2));
    apply(
        &mut machine,
        kind::QUEUE_ROOM,
        &QueueRoom { page_bytes: 200, ..QueueRoom::UNLIMITED }.encode(),
    );
    request(&mut machine, SessionOpen { session: [1; 16], ttl_ms: 10_000 });
    for sequence in 1..=QUEUES {
        let (call, name) =
            (Call { session: [1; 16], sequence, answered_below: 1 }, format!("q{sequence}"));
        if wire::name::shard(name.as_bytes(), 2) == shard {
            request(
                &mut machine,
                QueuePush { call, priority: 0, name: name.as_bytes(), payload: name.as_bytes() },
            );
        }
    }
    machine
}

/// Applies the `SPLIT` entry, which freezes shard 0 for a split into two shards. If `half` gives
/// the number of one of the two, this also applies `SPLIT_TAKE`, after which the state machine has
/// only that shard's names.
pub(super) fn cut(mut machine: Machine, half: Option<u32>) -> Machine {
    let mut payload = Vec::new();
    Cut::encode(Range { shard: 0, modulus: 2 }, 1, &[], &mut payload);
    apply(&mut machine, kind::SPLIT, &payload);
    half.into_iter().for_each(|half| apply(&mut machine, kind::SPLIT_TAKE, &half.to_le_bytes()));
    machine
}

/// Encodes a state machine as it is stored on disk. Returns the files of its sealed pages, and its
/// snapshot.
pub(super) fn stored(group: GroupId, mut machine: Machine) -> (Vec<(u64, Vec<u8>)>, Vec<u8>) {
    let sealed = machine.page_updates().drain(..).filter_map(|event| match event {
        PageEvent::Sealed(page, bodies) => {
            Some((page, bodies.to_file((group, page), Level::NEWEST, None)))
        }
        PageEvent::Shrunk(_) => None,
    });
    let (pages, mut snapshot) = (sealed.collect(), members());
    machine.snapshot_whole(&mut snapshot);
    (pages, snapshot)
}

fn members() -> Vec<u8> {
    let mut out = Vec::new();
    Configuration::of_voters([(NodeId(1), Incarnation([1; 16]))].into_iter()).encode(&mut out);
    out
}

fn backup_of(dir: &Path, shards: Vec<Machine>) -> PathBuf {
    let head =
        Head { cluster: OLD.0, shards: shards.len() as u32, cache_bytes_max: CACHE, taken_us: 1 };
    let (mut out, mut meta) = (Vec::new(), members());
    Meta::with_initial_members(OLD, 2, std::iter::empty()).snapshot(&mut meta);
    let mut writer = wire::backup::Writer::begin(&head, &mut out);
    let sections = (1..).zip(shards).map(|(group, machine)| {
        let (pages, snapshot) = stored(GroupId(group), machine);
        pages.into_iter().flat_map(|(_, file)| file).chain(snapshot).collect()
    });
    for (group, bytes) in (0..).zip([meta].into_iter().chain(sections)) {
        writer.section(&Section { group, index: 9, term: 1, length: bytes.len() as u64 }, &mut out);
        writer.bytes(&bytes, &mut out);
        writer.end_section(&mut out);
    }
    writer.finish(&mut out);
    std::fs::write(dir.join("backup"), out).unwrap();
    dir.join("backup")
}

/// Restores a backup. Checks that each shard has exactly its own queues' messages, and that its
/// page files contain no other message bodies.
pub(super) fn check_restore(file: &Path, shards: u32) -> Result<(), RestoreError> {
    let temp = TempDir::new();
    let dir = DataDir::take(temp.path(), CODEC)?;
    dir.begin_restore()?;
    let blank = Manifest { shards, cache_bytes_max: 3 * CACHE, ..blank(2) };
    let made = Backup::open(file, &[])?.restore(&dir, blank, "a.example:7400".into())?;
    let (config, mut files) = (machine_config(made.cluster, 3 * CACHE, random_secret()), 0);
    for engine in 0..2 {
        let engine_dir = segments::engine_dir(temp.path(), engine);
        open(&made, temp.path(), engine).salvage(&mut |kept| {
            let Some(shard) = kept.group.shard() else { return };
            let machine =
                Machine::of_survivor(config, Restoration::state(&kept.snapshot).unwrap()).unwrap();
            let names = (1..=QUEUES).map(|n| format!("q{n}").into_bytes());
            let own: BTreeSet<_> =
                names.filter(|name| wire::name::shard(name, shards) == shard).collect();
            assert_eq!(machine.status().messages_ready, own.len() as u64);
            let payloads = |page: &BodyPage| {
                Vec::from_iter((0..99).filter_map(|at| Some(page.body(at)?.payload.to_vec())))
            };
            let mut found: BTreeSet<_> = payloads(machine.bodies().open_bodies())
                .into_iter()
                .filter(|it| own.contains(it))
                .collect();
            for page in machine.pages() {
                let file = pages::load(&engine_dir, kept.group, page).unwrap();
                found.extend(payloads(&BodyPage::from_file_of((kept.group, page), &file).unwrap()));
                files += 1;
            }
            assert_eq!((found, machine.cache_bytes_max()), (own, 3 * CACHE));
        });
        files -= pages::prepare(&engine_dir).unwrap().len();
    }
    assert_eq!((files, made.known_nodes().unwrap().layout().count()), (0, shards));
    Ok(())
}

#[test]
fn the_children_together_have_their_parents_messages_and_pages() {
    let temp = TempDir::new();
    assert!(filled(0, CACHE).pages().count() > 1);
    let file = backup_of(temp.path(), vec![filled(0, CACHE), filled(1, CACHE)]);
    [2, 6].into_iter().for_each(|shards| check_restore(&file, shards).unwrap());
    let source = *Backup::open(&file, &[]).unwrap().source();
    assert_eq!(
        [0, 1, 2, 3, 6, 4_096, 4_098].map(|it| source.can_become(it)),
        [false, false, true, false, true, true, false]
    );
}

#[test]
fn a_backup_from_the_middle_of_a_doubling_completes_it() {
    for (parent, child) in [(None, None), (None, Some(2)), (Some(0), Some(2))] {
        let temp = TempDir::new();
        let shards =
            vec![cut(filled(0, CACHE), parent), filled(1, CACHE), cut(filled(0, CACHE), child)];
        let file = backup_of(temp.path(), shards);
        let source = *Backup::open(&file, &[]).unwrap().source();
        assert_eq!(
            (source.shards_min(), source.can_become(6), source.cache_total_bytes),
            (4, false, 2 * CACHE)
        );
        check_restore(&file, 4).unwrap();
    }
}

#[test]
fn a_backup_that_lacks_a_child_is_refused() {
    let temp = TempDir::new();
    let file = backup_of(temp.path(), vec![cut(filled(0, CACHE), Some(0)), filled(1, CACHE)]);
    for shards in [2, 4] {
        let why = check_restore(&file, shards).unwrap_err().to_string();
        assert!(why.starts_with("E125 ") && why.contains("group 1: the shard was split"), "{why}");
    }
}

#[test]
fn the_shards_must_fit_in_memory_together() {
    let temp = TempDir::new();
    let shards = vec![filled(0, CACHE), filled(1, CACHE)];
    let [first, second] = [0, 1].map(|at| shards[at].footprint().queues);
    let backup = Backup::open(&backup_of(temp.path(), shards), &[]).unwrap();

    let alone = Share { shards: 2, node: NodeId(1), nodes: &[NodeId(1)] };
    let refused = backup.check_memory(first + second, &alone).unwrap_err();
    assert!(refused.to_string().starts_with("E156 "), "{refused}");
    backup.check_memory(1 << 20, &alone).unwrap();
}

/// Adds queues that take about 2 MiB of memory to one of two shards.
fn add_many_queues(machine: &mut Machine, shard: u32) {
    let names = (0..).map(|number| format!("many{number}"));
    let own = names.filter(|it| wire::name::shard(it.as_bytes(), 2) == shard);
    for (sequence, name) in (QUEUES + 1..).zip(own.take(3_000)) {
        let call = Call { session: [1; 16], sequence, answered_below: sequence };
        request(machine, QueuePush { call, priority: 0, name: name.as_bytes(), payload: b"" });
    }
}

#[test]
fn the_memory_that_a_refusal_advises_suffices_for_all_shards() {
    let temp = TempDir::new();
    let mut shards = vec![filled(0, CACHE), filled(1, CACHE)];
    shards.iter_mut().zip(0..).for_each(|(machine, shard)| add_many_queues(machine, shard));
    let backup = Backup::open(&backup_of(temp.path(), shards), &[]).unwrap();
    let alone = Share { shards: 2, node: NodeId(1), nodes: &[NodeId(1)] };

    let refusal = backup.check_memory(1 << 20, &alone).unwrap_err().to_string();

    let (_, advised) = refusal.rsplit_once("at least ").unwrap();
    let advised_mib: u64 = advised.strip_suffix("MiB").unwrap().parse().unwrap();
    backup.check_memory(advised_mib << 20, &alone).unwrap();
}
