use super::*;
use std::collections::BTreeMap;
use wire::bytes::Reader;
use wire::cache::ops::{Ttl, TtlWhen, When};
use wire::cache::steps::results::{Failure, Value};
use wire::cache::steps::{Action, Key, NEVER, Seen, Step};

const NOW: u64 = 5 * MILLISECOND;
const A: Key<'static> = Key::named(b"a");
const B: Key<'static> = Key::named(b"b");

/// Entries whose hashes all collide.
#[derive(Default)]
struct Map(Vec<(Vec<u8>, Stored<Vec<u8>>)>);

impl Entries for Map {
    type Handle = Option<usize>;
    type Error = !;

    fn now(&self) -> u64 {
        NOW
    }
    fn mark(&self) -> u64 {
        9
    }
    fn find(&mut self, name: &[u8], _: bool) -> Result<Option<usize>, !> {
        Ok(self.0.iter().position(|it| it.0 == name))
    }
    fn hash(_: Option<usize>) -> u64 {
        0
    }
    fn get(&self, handle: Option<usize>) -> Option<Stored<&[u8]>> {
        let Stored { version, deadline, ref value } = self.0[handle?].1;
        Some(Stored { version, deadline, value })
    }
    fn collection(&self, _: Option<usize>) -> Option<&Collection> {
        None
    }
    fn on_read(&self, _: Option<usize>, _: &[u8]) {}
    fn has_stayed_absent(&mut self, _: &[u8], mark: u64) -> bool {
        mark >= 8
    }
    fn mark_after(&self, _: [u8; 16], sequence: u64) -> Option<u64> {
        (sequence > 0).then_some(sequence)
    }
}

/// The results of a group as text, and the deadline and value of each key that it left.
type Ran = (String, BTreeMap<Vec<u8>, (u64, Vec<u8>)>);

/// Runs steps while `a` has version 7, and `value` until `deadline`.
fn run(value: &[u8], deadline: u64, steps: &[Step<'_>], budget: Budget) -> Result<Ran, Halt<!>> {
    let mut map = Map(vec![(b"a".into(), Stored { version: 7, deadline, value: value.into() })]);
    let mut group = Group::default();
    let mut results = Vec::new();
    group.run(&mut map, steps, &mut { budget }, &mut results)?;

    let mut from = Reader::new(&results);
    let texts = std::iter::from_fn(|| Value::read(&mut from).ok()).map(|it| match it {
        Value::Nil => "nil".into(),
        Value::Number(number) => number.to_string(),
        Value::Bytes(bytes) => format!("'{}'", bytes.escape_ascii()),
        Value::Failed(failure) => format!("{failure:?}"),
        other => format!("{other:?}"),
    });

    let existing = group.drafts().iter().filter(|it| it.exists());
    let left =
        existing.map(|it| (it.name.into(), (it.deadline, [&value[..it.kept], &it.tail].concat())));
    Ok((Vec::from_iter(texts).join(" "), left.collect()))
}

fn on_a(value: &[u8], deadline: u64, actions: &[Action<'_>]) -> Ran {
    let steps = Vec::from_iter(actions.iter().map(|it| Step::joined(A, *it)));
    run(value, deadline, &steps, Budget::UNLIMITED).unwrap()
}

#[test]
fn a_step_sees_the_earlier_ones_of_its_group() {
    use Action::*;
    let actions = [Append(b"2"), Get, Add(3), Overwrite(3, b"x"), Range(-2, -1), Add(1), Length];
    assert_eq!(on_a(b"1", NEVER, &actions).0, r"2 '12' 15 4 '\x00x' NotInteger 4");
    assert_eq!(
        on_a(b"1", NEVER, &[Delete, Delete, Ttl, AddFloat(b"0.1"), AddFloat(b"0.2")]).0,
        "1 0 nil '0.1' '0.3'"
    );
}

#[test]
fn a_write_that_keeps_a_ttl_keeps_its_exact_deadline() {
    use Action::{Add, AddFloat, Append, Overwrite, Put, Rename, Store};
    let deadline = NOW + 1_234_567;
    let keep = Put(b"7", Ttl::Keep, When::Always);
    let moved = Rename(B, When::Always);

    for action in [Add(1), AddFloat(b"1"), Append(b"1"), Overwrite(0, b"2"), keep, moved] {
        let (_, left) = on_a(b"1", deadline, &[action]);
        assert_eq!(Vec::from_iter(left.values().map(|it| it.0)), [deadline], "{action:?}");
    }
    assert_eq!(on_a(b"1", deadline, &[Store(Some(b"2"), deadline)]).1[&b"a"[..]].0, deadline);
    assert!(on_a(b"1", deadline, &[Store(None, NOW)]).1.is_empty());
}

#[test]
fn a_new_ttl_is_compared_with_the_remaining_one() {
    let expire = |ttl_ms, when| Action::Expire(ttl_ms, TtlWhen(when));
    let actions = [
        expire(9, TtlWhen::LONGER),
        expire(9, TtlWhen::UNSET),
        expire(8, TtlWhen::LONGER),
        expire(8, TtlWhen::SHORTER),
        Action::Ttl,
        Action::Persist,
        Action::Ttl,
    ];
    assert_eq!(on_a(b"1", NEVER, &actions).0, "0 1 0 1 8 1 -1");
}

#[test]
fn conditional_steps_run_until_a_test_is_false() {
    let then = |key, action| Step { is_conditional: true, ..Step::joined(key, action) };
    let put = Action::Put(b"new", Ttl::None, When::Always);
    let steps = [
        Step::joined(A, Action::Equals(b"1")),
        then(B, Action::IsAbsent),
        then(B, put),
        then(A, put),
    ];

    assert_eq!(run(b"1", NEVER, &steps, Budget::UNLIMITED).unwrap().0, "1 1 1 1");
    let (results, left) = run(b"2", NEVER, &steps, Budget::UNLIMITED).unwrap();
    assert_eq!((&*results, left.len()), ("0 nil nil nil", 1));
}

#[test]
fn an_entry_without_its_keys_header_counts_as_absent() {
    let long = Key { name: b"a", header: b"head" };
    let steps = [Action::Get, Action::Add(1), Action::Rename(B, When::Always)];
    let steps = steps.map(|it| Step::joined(long, it));

    let (results, left) = run(b"head41", NEVER, &steps, Budget::UNLIMITED).unwrap();
    assert_eq!((&*results, &left[&b"b"[..]].1[..]), ("'41' 42 1", &b"42"[..]));
    let (results, left) = run(b"other", NEVER, &steps[..2], Budget::UNLIMITED).unwrap();
    assert_eq!((&*results, &left[&b"a"[..]].1[..]), ("nil 1", &b"head1"[..]));

    let largest = vec![0; wire::limits::VALUE_BYTES_MAX];
    let put = [Step::joined(long, Action::Put(&largest, Ttl::None, When::Always))];
    let failure = format!("{:?}", Failure::TooLargeWithHeader);
    assert_eq!(run(b"", NEVER, &put, Budget::UNLIMITED).unwrap().0, failure);
}

#[test]
fn each_of_many_keys_has_one_draft() {
    let names = Vec::from_iter((0..40).map(|at| [b'k', at % 20]));
    let steps = Vec::from_iter(names.iter().map(|it| Step::joined(Key::named(it), Action::Add(1))));
    let (_, left) = run(b"", NEVER, &steps, Budget::UNLIMITED).unwrap();
    assert_eq!(Vec::from_iter(left.into_values().map(|it| it.1)), vec![b"2"; 20]);
}

#[test]
fn checks_halt_a_group() {
    let halt =
        |key, action| run(b"1", NEVER, &[Step::joined(key, action)], Budget::UNLIMITED).err();
    let watch = |mark, existed| Action::Watch { mark, existed };
    let written_by = |sequence| Action::Expect(Seen::WrittenBy { session: [0; 16], sequence });

    assert_eq!([halt(A, watch(7, true)), halt(B, watch(8, false))], [None; 2]);
    assert_eq!([halt(A, watch(6, true)), halt(B, watch(8, true))], [Some(Halt::Changed); 2]);
    assert_eq!(halt(B, watch(7, false)), Some(Halt::Unsure));

    for holds in [Action::Expect(Seen::Version(7)), written_by(7)] {
        assert_eq!([halt(A, holds), halt(B, holds)], [None, Some(Halt::Stale)]);
    }
    for fails in [Action::Expect(Seen::Absent), written_by(6), written_by(0)] {
        assert_eq!(halt(A, fails), Some(Halt::Stale));
    }
}

#[test]
fn a_group_stops_at_its_budget() {
    let halt = |action, budget| run(&[0; 100], NEVER, &[Step::joined(A, action); 3], budget).err();
    let few_results = Budget { results_bytes: 250, ..Budget::UNLIMITED };
    let little_work = Budget { work_bytes: 250, ..Budget::UNLIMITED };

    assert_eq!(
        [halt(Action::Get, few_results), halt(Action::Get, little_work)],
        [Some(Halt::Exceeded), None]
    );
    assert_eq!(halt(Action::Overwrite(0, b"x"), little_work), Some(Halt::Exceeded));
}
