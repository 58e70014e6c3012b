//! Tests of the reads that show and list locks.

use crate::limits::{LOCK_LIST_SLOTS_MAX, LOCK_PARTIES_SHOWN_MAX};
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Outcome, ReadAt, View};
use std::collections::BTreeMap;
use wire::command::Encoded;
use wire::detail::owner;
use wire::locks::{read_parties, read_rows};
use wire::message::{
    LockAcquireFor, LockFilter, LockList, LockMode, LockReleaseWith, LockRows, LockShow, LockState,
};
use wire::random::Random;

const TENURE: u64 = 5;

/// Performs a read, and returns the reply's body. Returns `None` if a tick must be applied before
/// the read can be answered.
fn read(kit: &Kit, (kind, body): (wire::Kind, Vec<u8>), tenure: u64) -> Option<Vec<u8>> {
    let at = ReadAt { clock: kit.now, tenure };
    match kit.machine.read(None, &Encoded { kind, body: &body }.read(), at) {
        View::Answer { body, .. } => Some(body),
        View::Due => None,
        other => panic!("{other:?}"),
    }
}

/// A lock's holders as (owner, fence), and its waiters as (owner, ticket).
type Shown = (Vec<(u64, u64)>, Vec<(u64, u64)>);

fn show(kit: &Kit, name: &str) -> Option<Shown> {
    let show = LockShow { name: name.as_bytes() };
    let shown = read(kit, body(LockShow::KIND, |b| show.encode(b)), TENURE)?;
    let state = LockState::decode(&shown).unwrap();
    let parties = |rows| {
        let parties = read_parties(rows).unwrap();
        parties.iter().map(|it| (it.owner, it.number)).collect::<Vec<_>>()
    };
    let (held, queued) = (parties(state.held), parties(state.line));
    assert_eq!(held.len(), LOCK_PARTIES_SHOWN_MAX.min(state.holders as usize));
    assert_eq!(queued.len(), LOCK_PARTIES_SHOWN_MAX.min(state.waiters as usize));
    Some((held, queued))
}

/// Reads all pages of a lock list, and calls `between` between pages. Returns the listed names and
/// owners.
fn list(
    kit: &mut Kit,
    all: LockList<'_>,
    mut between: impl FnMut(&mut Kit),
) -> Vec<(Vec<u8>, u64)> {
    let (mut cursor, mut rows) = (0, Vec::new());
    loop {
        let list = LockList { cursor, ..all };
        let page = read(kit, body(LockList::KIND, |b| list.encode(b)), TENURE).unwrap();
        let page = LockRows::decode(&page).unwrap();
        assert_eq!(page.anew, 0);
        let read = read_rows(page.rows).unwrap();
        assert!(read.len() <= all.rows_max as usize);
        rows.extend(read.iter().map(|row| (row.name.to_vec(), row.party.owner)));
        cursor = page.cursor;
        if cursor == 0 {
            return rows;
        }
        between(kit);
    }
}

const ALL: LockList<'_> =
    LockList { cursor: 0, owner: 0, rows_max: 3, listed: LockFilter::Held, prefix: b"" };

fn shown_session(n: u8) -> u64 {
    owner(id(n).0)
}

#[test]
fn a_lock_shows_who_holds_it_and_who_waits_the_next_one_first() {
    let mut kit = Kit::open_to(5);
    assert_eq!(show(&kit, "l"), Some((vec![], vec![])));
    let one = token(kit.acquire(1, "l", SHARED, 0, 0));
    let two = token(kit.acquire(2, "l", SHARED, 0, 0));
    assert_eq!(kit.acquire(3, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(4, "l", SHARED, 9_000, 0), Applied::Waiting);
    let (held, queued) = show(&kit, "l").unwrap();
    assert_eq!(held, [(shown_session(1), one), (shown_session(2), two)]);
    assert!(
        matches!(queued[..], [(a, n), (b, m)] if (a, b) == (shown_session(3), shown_session(4)) && n < m)
    );
    kit.release(1, "l", one);
    kit.release(2, "l", two);
    let [(3, _, Outcome::Done { token: three })] = kit.wakes()[..] else { panic!("3 is next") };
    let (held, queued) = show(&kit, "l").unwrap();
    assert_eq!((held, queued.len()), (vec![(shown_session(3), three)], 1));
}

/// A template for an acquire request that does not wait and belongs to transaction 1.
const FOR: LockAcquireFor<'_> = LockAcquireFor {
    call: wire::Call::NONE,
    transaction: 1,
    begun_ms: 0,
    wait_ms: 0,
    lease_ms: 0,
    hold_min_ms: 0,
    ahead_max: 0,
    permits: 0,
    weight: 0,
    mode: LockMode::Exclusive,
    name: b"l",
    note: b"web-3 4711",
};

#[test]
fn permits_notes_a_value_and_a_closed_lock_are_shown() {
    let mut kit = Kit::open_to(2);
    let acquire = |kit: &mut Kit, n, all: LockAcquireFor<'_>| {
        let request =
            |call| body(LockAcquireFor::KIND, |b| LockAcquireFor { call, ..all }.encode(b));
        token(kit.call(n, request))
    };
    kit.pass(10);
    let (mode, permits) = (LockMode::Counted, 5);
    acquire(&mut kit, 1, LockAcquireFor { name: b"pool", mode, permits, weight: 2, ..FOR });
    kit.pass(300);
    let see = |kit: &Kit, name| {
        let shown = read(kit, body(LockShow::KIND, |b| LockShow { name }.encode(b)), TENURE);
        shown.expect("nothing is due")
    };
    let shown = see(&kit, b"pool");
    let pool = LockState::decode(&shown).unwrap();
    assert_eq!((pool.holders, pool.permits, pool.taken), (1, 5, 2));
    let holder = read_parties(pool.held).unwrap()[0];
    assert_eq!((holder.weight, holder.since_ms, holder.note), (2, 300, &b"web-3 4711"[..]));

    let fence = acquire(&mut kit, 1, LockAcquireFor { hold_min_ms: 1_000, ..FOR });
    kit.pass(100);
    let (name, value) = (&b"l"[..], &b"page 7"[..]);
    let release = |call| {
        body(LockReleaseWith::KIND, |b| LockReleaseWith { call, fence, name, value }.encode(b))
    };
    assert_eq!(kit.call(1, release), done(0));
    let shown = see(&kit, b"l");
    let closed = LockState::decode(&shown).unwrap();
    assert_eq!((closed.holders, closed.closed_ms, closed.value), (0, 900, value));
    let listed = list(&mut kit, LockList { prefix: b"l", ..ALL }, |_| ());
    assert_eq!(listed, [(b"l".to_vec(), 0)], "nobody holds it");
    kit.tick(900);
    let shown = see(&kit, b"l");
    assert_eq!(LockState::decode(&shown).unwrap().closed_ms, 0);
    assert_eq!(list(&mut kit, LockList { prefix: b"l", ..ALL }, |_| ()), [], "a value is no grant");
}

#[test]
fn an_overdue_lock_is_shown_only_after_a_tick() {
    let mut kit = Kit::open_to(2);
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 1_000));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 3_000, 0), Applied::Waiting);
    kit.pass(999);
    assert_eq!(show(&kit, "l").map(|(held, _)| held[0].0), Some(shown_session(1)));
    kit.pass(1);
    assert_eq!(show(&kit, "l"), None);
    kit.tick(0);
    assert_eq!(
        show(&kit, "l").map(|(held, queued)| (held[0].0, queued.len())),
        Some((shown_session(2), 0))
    );
    token(kit.acquire(1, "m", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire(2, "m", EXCLUSIVE, 1_000, 0), Applied::Waiting);
    kit.pass(1_000);
    assert_eq!(show(&kit, "m"), None, "its wait is over");
}

#[test]
fn a_crowd_is_counted_and_its_first_are_shown() {
    let mut kit = Kit::open_to(101);
    kit.verify = Verify::Never;
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    for n in 2..=101 {
        assert_eq!(kit.acquire(n, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    }
    let (_, queued) = show(&kit, "l").unwrap();
    let first: Vec<u64> = (2..).map(shown_session).take(LOCK_PARTIES_SHOWN_MAX).collect();
    assert_eq!(queued.iter().map(|it| it.0).collect::<Vec<_>>(), first);
}

#[test]
fn a_lock_held_throughout_a_list_is_listed_once() {
    for seed in 0..20 {
        let (mut kit, mut rng) = (Kit::open_to(1), Random::new(seed));
        kit.verify = Verify::Never;
        let mut others: BTreeMap<u32, u64> = BTreeMap::new();
        let mut churn = |kit: &mut Kit| {
            let n = rng.u32(..60);
            match others.remove(&n) {
                Some(fence) => assert_eq!(kit.release(1, &format!("b{n}"), fence), done(0)),
                None => {
                    let fence = token(kit.acquire(1, &format!("b{n}"), EXCLUSIVE, 0, 0));
                    others.insert(n, fence);
                }
            }
        };
        for n in 0..40 {
            (0..3).for_each(|_| churn(&mut kit));
            token(kit.acquire(1, &format!("a{n}"), EXCLUSIVE, 0, 0));
        }
        let mut seen: Vec<_> = list(&mut kit, LockList { prefix: b"a", ..ALL }, &mut churn);
        seen.sort();
        let mut all: Vec<Vec<u8>> = (0..40).map(|n| format!("a{n}").into_bytes()).collect();
        all.sort();
        assert_eq!(seen.into_iter().map(|row| row.0).collect::<Vec<_>>(), all, "seed {seed}");
    }
}

#[test]
fn a_list_restarts_under_another_leader() {
    let mut kit = Kit::open_to(1);
    (0..9).for_each(|n| _ = token(kit.acquire(1, &format!("l{n}"), EXCLUSIVE, 0, 0)));
    let page = |cursor, tenure| {
        let list = LockList { cursor, ..ALL };
        let page = read(&kit, body(LockList::KIND, |b| list.encode(b)), tenure).unwrap();
        let page = LockRows::decode(&page).unwrap();
        (page.cursor, page.anew, read_rows(page.rows).unwrap()[0].name.to_vec())
    };
    let (cursor, again, first) = page(0, TENURE);
    assert_eq!((again, &first[..]), (0, &b"l0"[..]));
    assert_eq!(page(cursor, TENURE).2, b"l3");
    let (_, again, first) = page(cursor, TENURE + 1);
    assert_eq!((again, &first[..]), (1, &b"l0"[..]));
}

#[test]
fn waits_are_listed_by_who_waits() {
    let mut kit = Kit::open_to(3);
    for name in ["a", "b", "c"] {
        token(kit.acquire(1, name, EXCLUSIVE, 0, 0));
    }
    for (n, name) in [(2, "a"), (3, "a"), (3, "b")] {
        assert_eq!(kit.acquire(n, name, EXCLUSIVE, 9_000, 0), Applied::Waiting);
    }
    assert_eq!(kit.pop(2, "a", 9_000, 1_000), Applied::Waiting, "for no lock");
    let names = |rows: Vec<(Vec<u8>, u64)>| {
        rows.into_iter().map(|row| String::from_utf8(row.0).unwrap()).collect::<Vec<_>>()
    };
    let awaited = list(&mut kit, LockList { listed: LockFilter::Awaited, ..ALL }, |_| ());
    assert_eq!(names(awaited), ["a", "b"]);
    let waits = list(&mut kit, LockList { listed: LockFilter::Waits, ..ALL }, |_| ());
    assert_eq!(
        waits.iter().map(|row| row.1).collect::<Vec<_>>(),
        [shown_session(2), shown_session(3), shown_session(3)]
    );
    let own = LockList { listed: LockFilter::Waits, owner: shown_session(3), ..ALL };
    assert_eq!(names(list(&mut kit, own, |_| ())), ["a", "b"]);
    let held = LockList { owner: shown_session(3), ..ALL };
    assert_eq!(names(list(&mut kit, held, |_| ())), Vec::<String>::new());
}

#[test]
fn a_page_inspects_a_bounded_number_of_slots() {
    let mut kit = Kit::open_to(1);
    kit.verify = Verify::Never;
    let locks = LOCK_LIST_SLOTS_MAX + 500;
    for n in 0..locks {
        kit.answered_below = u64::from(n) + 1;
        token(kit.acquire(1, &format!("l{n}"), EXCLUSIVE, 0, 0));
    }
    let mut pages = 1;
    let last = format!("l{}", locks - 1).into_bytes();
    let wanted = LockList { prefix: &last, ..ALL };
    assert_eq!(list(&mut kit, wanted, |_| pages += 1), [(last.clone(), shown_session(1))]);
    assert_eq!(pages, 2);
}
