//! Tests of cache entries: versions, preconditions, TTLs and replacement.

mod collections;
mod databases;
pub mod eviction;
mod namespaces;
pub mod ops;
mod owners;
mod steps;

use self::eviction::kit_for;
use super::kit::*;
use crate::entry::kind;
use crate::level::Level;
use crate::limits::{CACHE_LIST_BYTES_MAX, CACHE_SCANNED_MAX};
use crate::machine::cache::ENTRY_OVERHEAD_BYTES;
use crate::machine::{Applied, EvictionRound, ReadAt, View, read_victims};
use wire::Code;
use wire::cache::{Change, ChangeKind, read_changes, read_rows};
use wire::command::Encoded;
use wire::message::{CacheChanges, CacheIncrement, CacheList, CacheRows, CacheTouch, CacheWatch};

#[test]
fn a_put_is_read_back_with_its_version() {
    let mut kit = Kit::open_to(1);
    let first = token(kit.put(1, "k", b"one"));
    assert_eq!(kit.get(b"k"), Some((first, b"one".to_vec())));
    let second = token(kit.put(1, "k", b"second"));
    assert!(second > first);
    assert_eq!(kit.get(b"k"), Some((second, b"second".to_vec())));
    assert_eq!(kit.get(b"other"), None);
}

#[test]
fn a_put_may_expect_a_version_or_nothing() {
    let mut kit = Kit::open_to(1);
    assert_eq!(kit.put_if(1, "k", b"v", 0, (2, 9)), refused(Code::KeyUnknown));
    let version = token(kit.put_if(1, "k", b"v", 0, (1, 0)));
    assert_eq!(refusal_code(kit.put_if(1, "k", b"w", 0, (1, 0))), Code::VersionMismatch);
    assert_eq!(refusal_code(kit.put_if(1, "k", b"w", 0, (2, version + 1))), Code::VersionMismatch);
    token(kit.put_if(1, "k", b"w", 0, (2, version)));
    assert_eq!(refusal_code(kit.delete(1, "k", (2, version))), Code::VersionMismatch);
}

#[test]
fn a_delete_names_the_version_that_it_deleted() {
    let mut kit = Kit::open_to(1);
    let version = token(kit.put(1, "k", b"v"));
    assert_eq!(kit.delete(1, "k", (0, 0)), done(version));
    assert_eq!(kit.delete(1, "k", (0, 0)), refused(Code::KeyUnknown));
    assert_eq!(kit.get(b"k"), None);
    assert_eq!(kit.machine.status().cache_bytes, 0);
}

#[test]
fn an_entry_expires_with_its_ttl() {
    let mut kit = Kit::open_to(1);
    token(kit.put_if(1, "k", b"v", 1_000, (0, 0)));
    kit.pass(999);
    assert!(kit.get(b"k").is_some());
    kit.pass(1);
    assert_eq!(kit.machine.get(b"k", kit.now), View::Due);
    kit.tick(0);
    assert_eq!(kit.machine.get(b"k", kit.now), View::Refused(Code::KeyUnknown));
}

#[test]
fn a_put_takes_the_old_time_to_live_away() {
    let mut kit = Kit::open_to(1);
    token(kit.put_if(1, "k", b"v", 1_000, (0, 0)));
    token(kit.put(1, "k", b"w"));
    kit.tick(5_000);
    assert!(kit.get(b"k").is_some());
}

#[test]
fn below_level_14_the_entries_written_longest_ago_make_room() {
    let (mut kit, entry_cost) = (kit_for(3, Level::OLDEST), ENTRY_OVERHEAD_BYTES + 16);
    for key in ["a", "b", "c", "a"] {
        token(kit.put(1, key, &[0; 10]));
    }
    token(kit.put(1, "d", &[0; 10]));
    assert_eq!(kit.get(b"b"), None);
    assert!([b"a", b"c", b"d"].iter().all(|key| kit.get(*key).is_some()));
    let largest = (3 * entry_cost - ENTRY_OVERHEAD_BYTES - 1) as usize;
    token(kit.put(1, "e", &vec![0; largest]));
    assert_eq!(kit.machine.status().cache_entries, 1);
    assert_eq!(kit.machine.status().evictions, 4);
    assert_eq!(kit.put(1, "e", &vec![0; largest + 1]), refused(Code::OverBudget));
}

/// Lets the leader choose entries to evict, and returns the payload of the `EVICT` entry. `copied`
/// is a key that a near cache holds.
fn choose(kit: &mut Kit, copied: &str) -> Vec<u8> {
    assert!(kit.machine.needs_eviction());
    let mut choice = EvictionRound { victims: alloc::vec![0; 8], ..EvictionRound::default() };
    kit.machine.choose_victims(|key| key == copied.as_bytes(), &mut choice);
    choice.victims
}

#[test]
fn the_leader_evicts_unread_entries() {
    let mut kit = kit_for(40, Level::NEWEST);
    let key = |number: u32| alloc::format!("{number:02}");
    for number in 0..40 {
        token(kit.put(1, &key(number), &[0; 10]));
    }
    for number in [0, 1, 2] {
        assert!(kit.get(key(number).as_bytes()).is_some());
    }
    // The leader must spare keys 0 to 2, which were read, and key 3, which a near cache holds. It
    // chooses key 4, but key 4 is overwritten before the eviction is applied, and so must survive
    // too.
    let payload = choose(&mut kit, "03");
    let chosen: Vec<&[u8]> = read_victims(&payload[8..]).map(|(_, key)| key).collect();
    assert_eq!(chosen, [b"04", b"05", b"06"]);
    token(kit.put(1, "04", &[1; 10]));
    assert_eq!(kit.apply(kind::EVICT, &payload), Applied::Nothing);
    kit.machine.verify();
    let there = |number| kit.machine.entry_deadline(key(number).as_bytes()).is_some();
    assert_eq!((0..40).filter(|number| !there(*number)).collect::<Vec<_>>(), [5, 6]);
    assert_eq!(kit.machine.status().evictions, 2);
}

#[test]
fn a_key_rewritten_soon_after_its_eviction_stays_longer() {
    let mut kit = kit_for(40, Level::NEWEST);
    let put = |kit: &mut Kit, number: u32| {
        token(kit.put(1, &alloc::format!("{number:02}"), &[0; 10]));
        if kit.machine.needs_eviction() {
            let payload = choose(kit, "");
            kit.apply(kind::EVICT, &payload);
            kit.machine.verify();
        }
    };
    (0..60).for_each(|number| put(&mut kit, number));
    let is_there = |kit: &Kit, key: &[u8]| kit.machine.entry_deadline(key).is_some();
    let gone =
        (40..60_u32).find(|number| !is_there(&kit, alloc::format!("{number:02}").as_bytes()));
    let gone = gone.expect("unread new entries are evicted first");
    (60..62).chain([gone]).chain(62..90).for_each(|number| put(&mut kit, number));
    assert!(is_there(&kit, alloc::format!("{gone:02}").as_bytes()));
    assert!(!is_there(&kit, b"62"), "it came with the others, for the first time");
}

fn touch(kit: &mut Kit, key: &str, ttl_ms: u32) -> Applied {
    kit.call(1, |call| {
        body(CacheTouch::KIND, |b| CacheTouch { call, ttl_ms, key: key.as_bytes() }.encode(b))
    })
}

fn increment(kit: &mut Kit, key: &str, by: i64, ttl_ms: u32) -> Applied {
    let (by, key) = (by.cast_unsigned(), key.as_bytes());
    kit.call(1, |call| {
        body(CacheIncrement::KIND, |b| CacheIncrement { call, by, ttl_ms, key }.encode(b))
    })
}

#[test]
fn a_touch_changes_the_version_and_ttl_but_not_the_value() {
    let mut kit = Kit::open_to(1);
    let first = token(kit.put_if(1, "k", b"v", 100, (0, 0)));
    kit.tick(60);
    let second = token(touch(&mut kit, "k", 100));
    assert!(second > first);
    kit.tick(60);
    assert_eq!(kit.get(b"k"), Some((second, b"v".to_vec())));
    kit.tick(60);
    assert_eq!(kit.get(b"k"), None);
    assert_eq!(touch(&mut kit, "k", 100), refused(Code::KeyUnknown));
}

#[test]
fn a_number_is_counted_up_and_keeps_its_time_to_live() {
    let mut kit = Kit::open_to(1);
    assert_eq!(increment(&mut kit, "k", 5, 100), done(5));
    kit.tick(60);
    assert_eq!(increment(&mut kit, "k", -7, 100), done((-2_i64).cast_unsigned()));
    assert_eq!(kit.get(b"k").map(|(_, value)| value), Some(b"-2".to_vec()));
    kit.tick(60);
    assert_eq!(increment(&mut kit, "k", 1, 0), done(1), "it began again");
}

#[test]
fn incrementing_a_non_number_changes_nothing() {
    let mut kit = Kit::open_to(1);
    token(kit.put(1, "k", b"one"));
    assert_eq!(increment(&mut kit, "k", 1, 0), refused(Code::NotANumber));
    token(kit.put(1, "k", i64::MAX.to_string().as_bytes()));
    assert_eq!(increment(&mut kit, "k", 1, 0), refused(Code::NotANumber));
    assert_eq!(kit.get(b"k").map(|(_, value)| value), Some(i64::MAX.to_string().into_bytes()));
    token(kit.put(1, "k", &[b'0'; 21]));
    assert_eq!(increment(&mut kit, "k", 1, 0), refused(Code::NotANumber), "it is not read through");
}

#[test]
fn a_watch_from_before_the_change_log_is_refused() {
    let mut kit = Kit::open_at(Level::OLDEST, 1);
    let version = token(kit.put(1, "k", b"one"));
    token(kit.put(1, "k", b"two"));
    kit.raise(Level::NEWEST);
    assert_eq!(changes(&kit, version, b""), Err(Code::ChangesForgotten));
}

#[test]
fn a_listing_has_each_entry_once_and_is_read_in_pages() {
    let mut kit = Kit::open_to(1);
    kit.verify = Verify::Never;
    for n in 0..CACHE_SCANNED_MAX + 10 {
        kit.answered_below = n as u64;
        token(kit.put(1, &format!("{}/{n}", if n % 2 == 0 { "even" } else { "odd" }), b"v"));
    }
    let (mut keys, mut cursor, mut pages) = (Vec::new(), 0, 0);
    loop {
        let list = CacheList { cursor, rows_max: 100, prefix: b"even/" };
        let (kind, asked) = body(CacheList::KIND, |b| list.encode(b));
        let at = ReadAt { clock: kit.now, tenure: 3 };
        let View::Answer { body, .. } =
            kit.machine.read(None, &Encoded { kind, body: &asked }.read(), at)
        else {
            panic!("a list is answered")
        };
        let page = CacheRows::decode(&body).expect("it is a page");
        let rows = read_rows(page.rows).expect("it has rows");
        keys.extend(rows.iter().map(|row| row.key.to_vec()));
        (cursor, pages) = (page.cursor, pages + 1);
        if cursor == 0 {
            break;
        }
    }
    assert!(pages > 5, "there were {pages} pages");
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), CACHE_SCANNED_MAX / 2 + 5);
}

/// The next cursor and the changes since `cursor`, or `None` if there are no changes yet.
fn changes(kit: &Kit, cursor: u64, prefix: &[u8]) -> Result<Option<(u64, Vec<u8>)>, Code> {
    let watch = CacheWatch { cursor, wait_ms: 1_000, prefix };
    let (kind, asked) = body(CacheWatch::KIND, |b| watch.encode(b));
    let at = ReadAt { clock: kit.now, tenure: 3 };
    match kit.machine.read(None, &Encoded { kind, body: &asked }.read(), at) {
        View::Answer { body, .. } => {
            let changes = CacheChanges::decode(&body).expect("they are changes");
            Ok(Some((changes.cursor, changes.rows.to_vec())))
        }
        View::Quiet => Ok(None),
        View::Refused(code) => Err(code),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_watch_reports_each_change_once_and_in_order() {
    let mut kit = Kit::open_to(1);
    let (begin, rows) = changes(&kit, 0, b"").unwrap().expect("it says where to begin");
    assert!(rows.is_empty());
    assert_eq!(changes(&kit, begin, b"a/"), Ok(None), "nothing changed yet");
    token(kit.put(1, "a/1", b"old"));
    token(kit.put(1, "b/1", b"other"));
    token(kit.put_if(1, "a/1", b"new", 100, (0, 0)));
    token(kit.put(1, "a/2", b"gone"));
    kit.delete(1, "a/2", (0, 0));
    kit.tick(100);
    token(kit.put(1, "a/3", b"there"));
    let (end, rows) = changes(&kit, begin, b"a/").unwrap().expect("there are some");
    let told = read_changes(&rows).expect("they are rows");
    let told: Vec<_> = told.iter().map(|it| (it.key, it.became, it.value)).collect();
    assert_eq!(
        told,
        [
            (&b"a/1"[..], ChangeKind::Passed, &b""[..]),
            (b"a/1", ChangeKind::Passed, b""),
            (b"a/2", ChangeKind::Passed, b""),
            (b"a/2", ChangeKind::Deleted, b""),
            (b"a/1", ChangeKind::Expired, b""),
            (b"a/3", ChangeKind::Written, b"there"),
        ]
    );
    assert_eq!(changes(&kit, end, b""), Ok(None));
    assert_eq!(changes(&kit, end + 1, b""), Err(Code::ChangesForgotten), "it is another history's");
}

#[test]
fn large_changes_are_split_over_several_replies() {
    let mut kit = Kit::open_to(1);
    let value = vec![7; CACHE_LIST_BYTES_MAX / 2];
    let (mut cursor, _) = changes(&kit, 0, b"").unwrap().expect("it says where to begin");
    for key in ["a", "b", "c"] {
        token(kit.put(1, key, &value));
    }
    let mut told = Vec::new();
    while let Some((next, rows)) = changes(&kit, cursor, b"").expect("nothing is forgotten") {
        assert!(rows.len() <= CACHE_LIST_BYTES_MAX + 100);
        let rows = read_changes(&rows).expect("they are rows");
        told.extend(rows.iter().map(|Change { key, .. }| key[0]));
        cursor = next;
    }
    assert_eq!(told, b"abc");
}
