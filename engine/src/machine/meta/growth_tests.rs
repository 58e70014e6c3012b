//! Tests of the meta shard's settings, node profiles and split progress.

use super::*;
use crate::ids::GroupId;
use crate::placement::{Blocked, place};
use wire::cluster::{Change, Profile};
use wire::layout::Layout;

const GIB: u64 = 1 << 30;

fn payload(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

fn row(id: u32) -> Node {
    let (incarnation, standing) = (Incarnation([7; 16]), Standing::In);
    Node { node: NodeId(id), incarnation, engines: 1, standing, address: "a:1".into() }
}

fn bootstrap_settings() -> Settings {
    Settings { cache_total_bytes: 24 << 20, replicas: 3, locks_max: 9, ..Settings::default() }
}

/// Creates the meta state of a 3-shard cluster that has just recorded its settings.
fn grown(nodes: u32) -> Meta {
    let mut meta = Meta::with_initial_members(ClusterId([1; 16]), 3, (1..=nodes).map(row));
    meta.apply(kind::LEVEL, &Level::SCALING.encode());
    meta.apply(kind::META_SETTINGS, &payload(|out| bootstrap_settings().encode(out)));
    meta
}

/// Applies an entry, and checks that a refusal changes nothing and that the state survives a
/// snapshot.
fn apply(meta: &mut Meta, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) -> Option<Code> {
    let before = meta.clone();
    let outcome = meta.apply(kind, &payload(write));
    assert_eq!(meta.epoch() == before.epoch(), *meta == before, "the epoch counts changes");
    assert_eq!(Meta::restore(&payload(|out| meta.snapshot(out))).as_ref(), Ok(&*meta));
    let Some(Outcome::Refused { code, .. }) = outcome else { return None };
    assert_eq!(*meta, before);
    Some(code)
}

fn announce(meta: &mut Meta, node: u32, profile: &Profile) {
    apply(meta, kind::META_PROFILE, |out| write_profile(NodeId(node), profile, out));
}

fn in_zone(zone: &str) -> Profile {
    Profile { zone: zone.into(), ..Profile::plain(1) }
}

fn set(meta: &mut Meta, changes: &[Change]) -> Option<Code> {
    let changes = &Change::encode_all(changes);
    apply(meta, ClusterConfigure::KIND, |out| ClusterConfigure { changes }.encode(out))
}

fn split(meta: &mut Meta, shards: u32) -> Option<Code> {
    apply(meta, ClusterSplit::KIND, |out| ClusterSplit { shards }.encode(out))
}

fn report(meta: &mut Meta, layout: Layout) {
    apply(meta, kind::META_SPLIT, |out| write_split(layout, out));
}

fn add(meta: &mut Meta, node: u32, engines: u32) -> Option<Code> {
    let add = NodeAdd { incarnation: [9; 16], node, engines, replaces: 1, address: b"b:1" };
    apply(meta, NodeAdd::KIND, |out| add.encode(out))
}

fn drain(meta: &mut Meta, node: u32) -> Option<Code> {
    apply(meta, NodeDrain::KIND, |out| NodeDrain { node }.encode(out))
}

fn is_placed(meta: &Meta, node: u32) -> bool {
    meta.placement().unwrap().iter().any(|group| group.nodes.contains(&NodeId(node)))
}

#[test]
fn reaching_the_level_with_equal_nodes_and_no_zones_moves_nothing() {
    for count in [1, 3, 4, 9] {
        let mut meta = grown(count);
        for node in 1..=count {
            announce(&mut meta, node, &Profile { memory_bytes: GIB, ..Profile::plain(1) });
        }
        let ring = place(4, &Vec::from_iter(meta.members()), 3, Level::PRINCIPALS);
        assert_eq!(meta.placement(), Some(&ring[..]));
    }
}

#[test]
fn below_the_level_nothing_is_recorded_and_the_snapshot_keeps_its_version() {
    let mut meta = Meta::with_initial_members(ClusterId([1; 16]), 3, (1..=3).map(row));
    meta.apply(kind::LEVEL, &Level::PRINCIPALS.encode());
    apply(&mut meta, kind::META_SETTINGS, |out| bootstrap_settings().encode(out));
    announce(&mut meta, 1, &in_zone("a"));
    assert_eq!(
        (split(&mut meta, 6), add(&mut meta, 4, 2)),
        (Some(Code::Busy), Some(Code::BadMessage))
    );
    assert_eq!((meta.epoch(), u32_at(&payload(|out| meta.snapshot(out)), 4)), (1, 4));
    assert_eq!(u32_at(&payload(|out| grown(3).snapshot(out)), 4), 5);
}

#[test]
fn a_new_node_is_placed_once_it_has_announced_a_valid_profile() {
    let mut meta = grown(1);
    assert_eq!((add(&mut meta, 2, 0), add(&mut meta, 2, 4)), (Some(Code::BadMessage), None));
    announce(&mut meta, 2, &in_zone("no zone"));
    announce(&mut meta, 2, &Profile::plain(0));
    assert!(!is_placed(&meta, 2));
    assert_eq!(drain(&mut meta, 1), Some(Code::Busy));
    assert_eq!(split(&mut meta, 6), Some(Code::ChangeInProgress));
    announce(&mut meta, 2, &Profile::plain(2));
    assert!(is_placed(&meta, 2));
    assert_eq!(meta.node(NodeId(2)).unwrap().engines, 2);
}

#[test]
fn a_drain_waits_for_a_new_node_only_if_a_group_would_shrink_without_it() {
    let code = |meta: &Meta, node| meta.check_drain(NodeId(node)).err().map(|it| it.code);
    let mut meta = grown(3);
    assert_eq!(code(&meta, 2), None, "a cluster may shrink");
    add(&mut meta, 4, 1);
    add(&mut meta, 5, 1);
    assert_eq!((code(&meta, 2), code(&meta, 4)), (Some(Code::Busy), None));
    announce(&mut meta, 4, &Profile::plain(1));
    assert_eq!(code(&meta, 2), None);
}

#[test]
fn the_last_voting_node_is_not_drained() {
    let mut meta = grown(2);
    announce(&mut meta, 2, &Profile { is_voting: false, ..in_zone("far") });
    assert_eq!((drain(&mut meta, 1), drain(&mut meta, 2)), (Some(Code::LastNode), None));
    apply(&mut meta, NodeForget::KIND, |out| NodeForget { node: 2 }.encode(out));
    assert_eq!(meta.profile(NodeId(2)), None);
}

#[test]
fn only_a_doubling_is_a_target_and_asking_again_changes_nothing() {
    let mut meta = grown(3);
    for shards in [0, 1, 4, 9, 18, 48, 6144, u32::MAX] {
        assert_eq!(split(&mut meta, shards), Some(Code::SettingInvalid), "{shards}");
    }
    assert!(meta.check_split(9).unwrap_err().text.contains("(6, 12, ..."));
    assert!(meta.check_split(48).unwrap_err().text.contains("cache-total"));
    assert_eq!(split(&mut meta, 12), None);
    let epoch = meta.epoch();
    assert_eq!((split(&mut meta, 12), meta.epoch(), meta.groups()), (None, epoch, 13));
    assert_eq!(split(&mut meta, 24), Some(Code::ChangeInProgress));
}

#[test]
fn splits_are_recorded_in_order_and_once_and_nothing_moves_before_the_last() {
    let mut meta = grown(5);
    split(&mut meta, 12);
    let during = meta.placement().unwrap().to_vec();
    while let Some(range) = meta.splitting() {
        assert_eq!(meta.placement().unwrap(), during);
        let next = range.layout_after_split();
        assert_eq!(during[next.count() as usize], during[range.shard as usize + 1]);
        for layout in [next.next(), next, next] {
            report(&mut meta, layout);
        }
        assert_eq!(meta.layout(), next);
    }
    assert_eq!((meta.layout(), meta.bootstrap_shards()), (Layout::even(12), 3));
    let loads = sum_by_node(meta.placement().unwrap(), |_| 1);
    assert!(loads.len() == 5 && loads.values().all(|load| (7..=8).contains(load)), "{loads:?}");
}

#[test]
fn during_a_split_the_replication_waits_and_a_drained_node_is_still_emptied() {
    let mut meta = grown(5);
    split(&mut meta, 6);
    assert_eq!(set(&mut meta, &[Change::Replicas(5)]), Some(Code::ChangeInProgress));
    assert_eq!(set(&mut meta, &[Change::CacheSize(8 << 20)]), None);
    assert_eq!(meta.settings().cache_total_bytes, 48 << 20);
    assert_eq!(drain(&mut meta, 2), None);
    assert!(!is_placed(&meta, 2));
}

#[test]
fn one_bad_value_refuses_all_changes_of_a_request() {
    use Change::*;
    let mut meta = grown(3);
    let zone = LeaderZone("a b".into());
    for bad in [Replicas(2), Replicas(1 << 32 | 3), LocksMax(0), QueuesMax(u64::MAX), zone] {
        assert_eq!(set(&mut meta, &[WaitersMax(7), bad]), Some(Code::SettingInvalid));
    }
    for bad in [CacheTotal(2 << 20), CacheSize(u64::MAX)] {
        assert_eq!(set(&mut meta, &[bad]), Some(Code::SettingInvalid));
    }
    let unknown = ClusterConfigure { changes: &[99] };
    assert_eq!(
        apply(&mut meta, ClusterConfigure::KIND, |out| unknown.encode(out)),
        Some(Code::BadMessage)
    );
    for _ in 0..2 {
        assert_eq!(set(&mut meta, &[WaitersMax(7), QueuesMax(8)]), None);
        assert_eq!(
            meta.settings(),
            &Settings { version: 3, waiters_max: 7, queues_max: 8, ..bootstrap_settings() }
        );
    }
}

#[test]
fn more_replicas_need_as_many_nodes_and_zones() {
    let why = |meta: &Meta, change| {
        meta.check_configure(&Change::encode_all(&[change])).unwrap_err().text
    };
    assert!(why(&grown(4), Change::Replicas(5)).contains("the cluster has 4"));
    let mut meta = grown(5);
    (1..=2).for_each(|node| announce(&mut meta, node, &in_zone("a")));
    assert_eq!(set(&mut meta, &[Change::Replicas(5)]), Some(Code::TooFewZones));
    assert!(why(&meta, Change::Replicas(5)).contains("are in 4"));
    assert!(why(&meta, Change::LeaderZone("b".into())).contains("no voting node is in zone b"));
    announce(&mut meta, 2, &in_zone("b"));
    assert_eq!(set(&mut meta, &[Change::Replicas(5), Change::LeaderZone("b".into())]), None);
    assert!(
        meta.placement().unwrap().iter().all(|it| it.nodes.len() == 5 && it.preferred == NodeId(2))
    );
}

/// Creates a cluster with one node for each character of `zones`. The character is that node's
/// zone.
fn zoned(zones: &str, level: Level) -> Meta {
    let mut meta = grown(zones.len() as u32);
    meta.apply(kind::LEVEL, &level.encode());
    for at in 0..zones.len() {
        announce(&mut meta, at as u32 + 1, &in_zone(&zones[at..=at]));
    }
    meta
}

#[test]
fn five_replicas_fit_in_three_zones_if_no_zone_gets_a_majority() {
    let five = [Change::Replicas(5)];
    assert_eq!(set(&mut zoned("aabbc", Level::REDIS), &five), Some(Code::TooFewZones));
    for zones in ["aaabc", "aaabbb"] {
        assert_eq!(set(&mut zoned(zones, Level::ZONE_SHARING), &five), Some(Code::TooFewZones));
    }
    for zones in ["aabbc", "aaaabbc", "aaabcd"] {
        let mut meta = zoned(zones, Level::ZONE_SHARING);
        assert_eq!(set(&mut meta, &five), None);
        for group in meta.placement().unwrap() {
            assert_eq!(group.nodes.len(), 5);
            for lost in ["a", "b", "c"] {
                let left = group.nodes.iter().filter(|it| meta.profile(**it).unwrap().zone != lost);
                assert!(left.count() >= 3, "{zones} without {lost}: {group:?}");
            }
        }
    }
}

/// Applies a `META_REDIRECT` entry for every shard, reporting that node `down` blocks its replica
/// move. The current voters are taken from `before`.
fn redirect_all(meta: &mut Meta, before: &Meta, down: u32) {
    for (group, had) in (0..).map(GroupId).zip(before.placement().unwrap()) {
        let blocked = Blocked { group, voters: had.nodes.clone(), down: [NodeId(down)].into() };
        apply(meta, kind::META_REDIRECT, |out| write_redirect(&blocked, out));
    }
}

#[test]
fn a_redirect_leaves_a_dead_node_no_new_replica_and_a_rebalance_restores_the_zones() {
    for (drained, down) in [(1, 2), (2, 1), (3, 4), (4, 3), (5, 6), (6, 5)] {
        let before = zoned("aabbcc", Level::ZONE_SHARING);
        let mut meta = before.clone();
        redirect_all(&mut meta, &before, down);
        assert_eq!(meta, before, "an outage alone moves nothing");
        drain(&mut meta, drained);
        redirect_all(&mut meta, &before, down);
        for (has, had) in meta.placement().unwrap().iter().zip(before.placement().unwrap()) {
            assert_eq!(has.nodes.contains(&NodeId(down)), had.nodes.contains(&NodeId(down)));
            assert!(has.nodes.len() >= 3 && !has.nodes.contains(&NodeId(drained)));
        }
        apply(&mut meta, kind::META_REBALANCE, |_| {});
        assert!(meta.placement().unwrap().iter().all(|it| it.nodes.contains(&NodeId(down))));
        assert_eq!(meta.rebalanced(), None);
    }
}

#[test]
fn a_redirect_needs_its_level_and_a_node_that_can_take_over() {
    for before in [zoned("aabbcc", Level::REDIS), zoned("aabc", Level::ZONE_SHARING)] {
        let mut meta = before.clone();
        drain(&mut meta, 1);
        let epoch = meta.epoch();
        redirect_all(&mut meta, &before, 2);
        for length in 0..20 {
            apply(&mut meta, kind::META_REDIRECT, |out| out.resize(length, 0xff));
        }
        assert_eq!(meta.epoch(), epoch);
    }
}

#[test]
fn a_cluster_without_a_redirect_stays_on_its_ring() {
    for count in [1, 3, 4, 9] {
        let mut meta = grown(count);
        meta.apply(kind::LEVEL, &Level::ZONE_SHARING.encode());
        assert_eq!(meta.rebalanced(), None);
    }
}

#[test]
fn a_cache_that_a_node_cannot_afford_is_refused_and_shrinking_never_is() {
    let mut meta = grown(3);
    assert_eq!(set(&mut meta, &[Change::CacheTotal(9 * GIB)]), None, "no memory is known");
    announce(&mut meta, 2, &Profile { memory_bytes: 2 * GIB, ..Profile::plain(1) });
    assert_eq!(set(&mut meta, &[Change::CacheTotal(6 * GIB)]), None);
    assert_eq!(set(&mut meta, &[Change::Replicas(1), Change::CacheTotal(3 * GIB)]), None);
    assert_eq!(set(&mut meta, &[Change::CacheTotal(6 * GIB)]), Some(Code::Unaffordable));
    let refusal = meta.check_configure(&Change::encode_all(&[Change::Replicas(3)])).unwrap_err();
    assert!(refusal.text.starts_with("node 2 would need 3072 MiB"), "{}", refusal.text);
}

#[test]
fn a_restored_cluster_keeps_its_limits_and_takes_the_cache_of_its_manifest() {
    let mut old = grown(3);
    set(&mut old, &[Change::LocksMax(5), Change::Replicas(1)]);
    split(&mut old, 6);
    let mut meta = old.for_restore(ClusterId([2; 16]), 18, &[row(1)]);
    let settings = meta.settings_or(&Settings { cache_total_bytes: GIB, ..bootstrap_settings() });
    apply(&mut meta, kind::META_SETTINGS, |out| settings.encode(out));
    assert_eq!(meta.settings(), &Settings { cache_total_bytes: GIB, ..old.settings().clone() });
    assert_eq!((meta.layout(), meta.splitting(), meta.groups()), (Layout::even(18), None, 19));
}

#[test]
fn a_snapshot_with_a_valid_checksum_and_wrong_content_never_panics() {
    let mut meta = grown(4);
    split(&mut meta, 6);
    let bytes = payload(|out| meta.snapshot(out));
    let content = &bytes[..bytes.len() - 4];
    let restore = |mut content: Vec<u8>| {
        content.put_u32(wire::crc::sum(&content));
        Meta::restore(&content)
    };
    for at in 0..content.len() {
        assert!(restore(content[..at].to_vec()).is_err(), "cut at {at}");
        let mut changed = content.to_vec();
        changed[at] ^= 1;
        assert_ne!(restore(changed).as_ref(), Ok(&meta), "byte {at}");
    }
}
