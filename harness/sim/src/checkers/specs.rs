//! The sequential specifications of a cache entry and of a lock, and the code that extracts the
//! calls on each key or lock from a run's history.

use super::linearizability::{Call, Spec, linearize};
use crate::workload::calls::{Action, Claim, Expect, PERMITS_MAX, POLICY_KEYS, Record, Seen};
use crate::workload::lists::SHARED_KEYS;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use wire::Code;

/// The size of the cache, relative to the workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room<'a> {
    /// No key is evicted.
    Enough,
    /// The cache is large, but other features fill it. The entries with these values were evicted.
    Shared(&'a BTreeSet<u64>),
    /// Any key may be evicted at any time after it is written.
    Scarce,
}

impl Room<'_> {
    fn may_evict(self, value: u64) -> bool {
        match self {
            Room::Enough => false,
            Room::Shared(evicted) => evicted.contains(&value),
            Room::Scarce => true,
        }
    }
}

/// Checks that each key is linearizable, including conditional writes, and that its versions
/// increase.
///
/// A key may vanish once its TTL has passed on a clock that runs fast by `off_millionths` parts per
/// million. With `Room::Scarce`, it may be evicted at any time.
///
/// # Errors
/// If no valid linearization exists, returns a description of the call that cannot be placed.
pub fn keys(records: &[Record], off_millionths: u32, room: Room<'_>) -> Result<(), String> {
    let mut by_key: BTreeMap<u8, Vec<Call<KeyOp>>> = BTreeMap::new();
    for record in records {
        let (key, what) = match (&record.action, record.seen) {
            (Action::Put { key, value, expect, .. }, Seen::Done { token, .. }) => {
                (key, KeyOp::Put { value: *value, version: Some(token), expect: *expect })
            }
            (Action::Put { key, value, expect, .. }, Seen::Unknown) => {
                (key, KeyOp::Put { value: *value, version: None, expect: *expect })
            }
            (Action::Get { key } | Action::Fill { key, .. }, Seen::Value { version, value }) => {
                (key, KeyOp::Read { version, value })
            }
            (Action::Touch { key, .. }, Seen::Done { token, .. }) => {
                (key, KeyOp::Touch { version: Some(token) })
            }
            (Action::Touch { key, .. }, Seen::Unknown) => (key, KeyOp::Touch { version: None }),
            (Action::Delete { key, expect }, Seen::Done { token, .. }) => {
                (key, KeyOp::Delete { version: Some(token), expect: *expect })
            }
            (Action::Delete { key, expect }, Seen::Unknown) => {
                (key, KeyOp::Delete { version: None, expect: *expect })
            }
            (
                Action::Get { key }
                | Action::Fill { key, .. }
                | Action::Put { key, .. }
                | Action::Touch { key, .. }
                | Action::Delete { key, .. },
                Seen::Refused(Code::KeyUnknown),
            ) => (key, KeyOp::Miss),
            (
                Action::Put { key, expect, .. } | Action::Delete { key, expect },
                Seen::Refused(Code::VersionMismatch),
            ) => (key, KeyOp::Mismatch { than: *expect }),
            _ => continue,
        };
        if let Action::Put { value, ttl_ms, .. } = record.action
            && matches!(record.seen, Seen::Done { .. } | Seen::Unknown)
            && (ttl_ms > 0 || room.may_evict(value))
        {
            let invoked = match room.may_evict(value) {
                true => record.invoked.0,
                false => earliest_expiry(record, off_millionths),
            };
            let what = KeyOp::Expire { value: Some(value) };
            by_key.entry(*key).or_default().push(Call { invoked, replied: None, what });
        }
        if let Action::Touch { ttl_ms: 1.., .. } = record.action
            && matches!(record.seen, Seen::Done { .. } | Seen::Unknown)
        {
            let (invoked, what) =
                (earliest_expiry(record, off_millionths), KeyOp::Expire { value: None });
            by_key.entry(*key).or_default().push(Call { invoked, replied: None, what });
        }
        by_key.entry(*key).or_default().push(call(record, what));
    }
    // Do not check `POLICY_KEYS` here. Such a key can also expire under its namespace's policy, or
    // when the key's owner ends. Only the reference model knows when either happens.
    by_key.retain(|key, _| !POLICY_KEYS.contains(key));
    forget_listed(&mut by_key, records);
    by_key.values_mut().for_each(|calls| number_unseen_puts(calls, room));
    linearize_each("key", by_key, || (KeyState { value: None, newest: 0 }, 0))
}

/// Excludes the keys that `Action::Apply` may write. The specification does not cover operation
/// lists, so only the reference model checks those keys.
fn forget_listed(by_key: &mut BTreeMap<u8, Vec<Call<KeyOp>>>, records: &[Record]) {
    if records.iter().any(|record| matches!(record.action, Action::Apply { .. })) {
        by_key.retain(|key, _| *key >= SHARED_KEYS);
    }
}

/// Turns each unconditional put that got no reply, and whose value nobody read, into an
/// `UnseenPut`, numbered in order of invocation.
///
/// Such puts are interchangeable: an earlier one can take effect wherever a later one can. So the
/// search applies them in numbered order instead of trying every subset.
fn number_unseen_puts(calls: &mut [Call<KeyOp>], room: Room<'_>) {
    let distinct = calls.iter().filter_map(|call| match call.what {
        KeyOp::Read { value, .. } => Some(value),
        // A put with a TTL is not interchangeable with other puts, because its value may vanish.
        // With `Room::Scarce` any value may vanish, so the TTL makes no difference.
        KeyOp::Expire { value } if room != Room::Scarce => value,
        _ => None,
    });
    let distinct: Vec<u64> = distinct.collect();
    calls.sort_by_key(|call| call.invoked);
    let mut nth = 0;
    for call in calls {
        if let KeyOp::Put { value, version: None, expect: Expect::Any } = call.what
            && !distinct.contains(&value)
        {
            call.what = KeyOp::UnseenPut { value, nth };
            nth += 1;
        }
    }
}

/// Returns the earliest time at which the TTL set by `write` may expire.
fn earliest_expiry(write: &Record, off_millionths: u32) -> u64 {
    let (Action::Put { ttl_ms, .. } | Action::Touch { ttl_ms, .. }) = write.action else {
        unreachable!("only puts and touches set a TTL")
    };
    let shortest =
        u64::from(ttl_ms) * 1_000_000 * 1_000_000 / u64::from(1_000_000 + off_millionths);
    write.invoked.0 + shortest
}

/// Checks that each lock is linearizable in all lock modes, and that its fencing tokens increase.
///
/// # Errors
/// If no valid linearization exists, returns a description of the call that cannot be placed.
pub fn locks(records: &[Record]) -> Result<(), String> {
    let mut released: BTreeMap<(u8, u64), &Record> = BTreeMap::new();
    // The grants, by (lock, fencing token). Reentrant acquires return the same token, and their
    // replies may arrive in any order, so all acquires with one token are merged into one grant.
    let mut granted: BTreeMap<(u8, u64), Grant> = BTreeMap::new();
    let mut shared: Vec<(u8, Call<LockOp>)> = Vec::new();
    let unknown_acquires = unknown_acquires(records);
    for record in records {
        match (&record.action, record.seen) {
            (
                Action::Release { lock, fence, .. } | Action::HandOver { lock, fence, .. },
                Seen::Done { .. },
            ) => {
                released.insert((*lock, *fence), record);
            }
            (
                Action::Acquire { lock, claim, .. } | Action::Resume { lock, claim, .. },
                Seen::Done { token, .. },
            ) => {
                let (invoked, replied) = (record.invoked.0, record.replied.0);
                let unknown_since = unknown_acquires.get(&(record.client, *lock)).copied();
                let invoked = invoked.min(unknown_since.unwrap_or(invoked));
                let Claim { exclusive, weight, .. } = *claim;
                let first = Grant { invoked, replied, exclusive: false, weight, times: 0 };
                let grant = granted.entry((*lock, token)).or_insert(first);
                grant.invoked = grant.invoked.min(invoked);
                grant.replied = grant.replied.min(replied);
                grant.exclusive |= exclusive;
                grant.times += 1;
            }
            // An upgrade gets a new fencing token, so it counts as a release and an exclusive
            // acquire.
            (Action::Convert { lock, fence, exclusive: true, .. }, Seen::Done { token, .. })
                if token != *fence =>
            {
                released.insert((*lock, *fence), record);
                let (invoked, replied) = (record.invoked.0, record.replied.0);
                let times = granted.get(&(*lock, *fence)).map_or(0, |grant| grant.times);
                let grant = Grant { invoked, replied, exclusive: true, weight: 0, times };
                granted.insert((*lock, token), grant);
            }
            (
                Action::Convert { lock, fence, exclusive: false, .. },
                Seen::Done { .. } | Seen::Unknown,
            ) => shared.push((*lock, call(record, LockOp::Share { fence: *fence }))),
            _ => {}
        }
    }
    let mut locks: BTreeMap<u8, Vec<Call<LockOp>>> = BTreeMap::new();
    let mut newest: BTreeMap<u8, u64> = BTreeMap::new();
    for ((lock, fence), grant) in granted {
        let Grant { invoked, replied, exclusive, weight, times } = grant;
        let of_lock = locks.entry(lock).or_default();
        let after = newest.insert(lock, fence).unwrap_or(0);
        let what = LockOp::Acquire { mode: Mode { exclusive, weight }, fence, after };
        of_lock.push(Call { invoked, replied: Some(replied), what });
        let what = LockOp::Release { fence };
        of_lock.push(match released.get(&(lock, fence)) {
            Some(record) if times == 1 => call(record, what),
            // It is unknown when this grant ended. Either no release was confirmed, or the lock was
            // acquired reentrantly and may have stayed held after the release. Add the release
            // without a reply, so that the search may end the grant at any time, as a session
            // expiry would.
            _ => Call { invoked, replied: None, what },
        });
    }
    for (lock, shares) in shared {
        locks.entry(lock).or_default().push(shares);
    }
    linearize_each("lock", locks, || Lock { holders: Vec::new(), newest: 0 })
}

/// Returns, for each client and lock, the invocation time of the first acquire with an unknown
/// outcome. That acquire may have been granted, and a later reentrant acquire then returns the same
/// grant. The grant may therefore begin as early as the returned time.
fn unknown_acquires(records: &[Record]) -> BTreeMap<(u32, u8), u64> {
    let mut unknown_acquires = BTreeMap::new();
    for record in records {
        if let (Action::Acquire { lock, .. } | Action::Resume { lock, .. }, Seen::Unknown) =
            (&record.action, record.seen)
        {
            let first = unknown_acquires.entry((record.client, *lock)).or_insert(u64::MAX);
            *first = record.invoked.0.min(*first);
        }
    }
    unknown_acquires
}

fn call<C>(record: &Record, what: C) -> Call<C> {
    let replied = (record.seen != Seen::Unknown).then_some(record.replied.0);
    Call { invoked: record.invoked.0, replied, what }
}

fn linearize_each<M: Spec>(
    name: &str,
    things: BTreeMap<u8, Vec<Call<M::Call>>>,
    start: impl Fn() -> M,
) -> Result<(), String> {
    for (thing, calls) in things {
        linearize(start(), &calls).map_err(|why| format!("{name} {thing}: {why}"))?;
    }
    Ok(())
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct KeyState {
    /// The version and the value, if the key exists. The version is `None` if its writer got no
    /// reply.
    value: Option<(Option<u64>, u64)>,
    /// The highest version that the key is known to have had.
    newest: u64,
}

/// An operation on a key. A version is `None` if the caller got no reply.
#[derive(Clone, Copy, Debug)]
enum KeyOp {
    Put {
        value: u64,
        version: Option<u64>,
        expect: Expect,
    },
    /// A put that got no reply and whose value nobody read. Such puts take effect in order, and
    /// `nth` is the number of them that precede this one.
    UnseenPut {
        value: u64,
        nth: u32,
    },
    Read {
        version: u64,
        value: u64,
    },
    Miss,
    /// A conditional write failed, because the key existed and did not match the condition.
    Mismatch {
        than: Expect,
    },
    Delete {
        version: Option<u64>,
        expect: Expect,
    },
    /// A touch, which sets a new TTL and a new version.
    Touch {
        version: Option<u64>,
    },
    /// An expiry or an eviction. It can happen only while the key has `value`, or with any value if
    /// that is `None`.
    Expire {
        value: Option<u64>,
    },
}

impl KeyState {
    /// True if the key may currently have this version.
    fn may_have_version(&self, version: u64) -> bool {
        match self.value {
            Some((Some(known), _)) => known == version,
            Some((None, _)) => version > self.newest,
            None => false,
        }
    }
}

impl KeyState {
    /// True if the key's current state may satisfy `expect`, the condition of a conditional write.
    fn may_meet(&self, expect: Expect) -> bool {
        match expect {
            Expect::Any => true,
            Expect::Absent => self.value.is_none(),
            Expect::Version(version) => self.may_have_version(version),
        }
    }
}

/// The specification's state is that of the key, plus the number of `UnseenPut`s that have taken
/// effect.
impl Spec for (KeyState, u32) {
    type Call = KeyOp;

    fn step(&self, call: &KeyOp) -> Option<(KeyState, u32)> {
        let (state, unseen) = self;
        let unseen = match *call {
            KeyOp::UnseenPut { nth, .. } => (nth == *unseen).then_some(nth + 1)?,
            _ => *unseen,
        };
        Some((state.after(call)?, unseen))
    }

    fn is_read(call: &KeyOp) -> bool {
        matches!(call, KeyOp::Read { .. } | KeyOp::Miss | KeyOp::Mismatch { .. })
    }
}

impl KeyState {
    fn after(&self, call: &KeyOp) -> Option<KeyState> {
        let newest = self.newest;
        match *call {
            KeyOp::Put { expect, .. } | KeyOp::Delete { expect, .. } if !self.may_meet(expect) => {
                None
            }
            KeyOp::Put { value, version: Some(version), .. } => {
                let next = KeyState { value: Some((Some(version), value)), newest: version };
                (version > newest).then_some(next)
            }
            KeyOp::Put { value, version: None, .. } | KeyOp::UnseenPut { value, .. } => {
                Some(KeyState { value: Some((None, value)), newest })
            }
            KeyOp::Expire { value } => {
                let (_, current) = self.value?;
                value
                    .is_none_or(|value| value == current)
                    .then_some(KeyState { value: None, newest })
            }
            KeyOp::Touch { version } => {
                let (_, value) = self.value?;
                let newer = version.is_none_or(|version| version > newest);
                let value = Some((version, value));
                newer.then_some(KeyState { value, newest: version.unwrap_or(newest) })
            }
            KeyOp::Mismatch { than } => {
                let (version, _) = self.value?;
                let differs = match than {
                    Expect::Any => false,
                    Expect::Absent => true,
                    Expect::Version(expected) => version != Some(expected),
                };
                differs.then(|| self.clone())
            }
            KeyOp::Read { version, value } => {
                let same = self.value.is_some_and(|(_, current)| current == value);
                let next = KeyState { value: Some((Some(version), value)), newest: version };
                (same && self.may_have_version(version)).then_some(next)
            }
            KeyOp::Miss => self.value.is_none().then(|| self.clone()),
            KeyOp::Delete { version: Some(version), .. } => {
                self.may_have_version(version).then_some(KeyState { value: None, newest: version })
            }
            KeyOp::Delete { version: None, .. } => Some(KeyState { value: None, newest }),
        }
    }
}

/// A lock grant as clients observed it. `times` counts the acquire calls that returned this grant.
struct Grant {
    invoked: u64,
    replied: u64,
    exclusive: bool,
    weight: u32,
    times: u32,
}

/// The mode of a grant: exclusive, shared, or a number of permits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Mode {
    exclusive: bool,
    weight: u32,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Lock {
    /// The fencing token and the mode of each holder.
    holders: Vec<(u64, Mode)>,
    newest: u64,
}

#[derive(Clone, Copy, Debug)]
enum LockOp {
    Acquire {
        mode: Mode,
        fence: u64,
        /// The fencing token of the lock's previous grant, or 0. Tokens must increase, so the
        /// search tries the grants only in that order.
        after: u64,
    },
    Release {
        fence: u64,
    },
    /// A downgrade from exclusive to shared.
    Share {
        fence: u64,
    },
}

impl Spec for Lock {
    type Call = LockOp;

    fn step(&self, call: &LockOp) -> Option<Lock> {
        let mut holders = self.holders.clone();
        match *call {
            LockOp::Acquire { mode, fence, after } => {
                let counted = |mode: &Mode| mode.weight > 0;
                let alike = |of: &Mode| !of.exclusive && counted(of) == counted(&mode);
                let taken: u32 = holders.iter().map(|(_, of)| of.weight).sum();
                let free = holders.is_empty()
                    || !mode.exclusive
                        && holders.iter().all(|(_, of)| alike(of))
                        && taken + mode.weight <= PERMITS_MAX;
                holders.push((fence, mode));
                (free && after == self.newest).then_some(Lock { holders, newest: fence })
            }
            LockOp::Release { fence } => {
                let held = holders.iter().position(|(held, _)| *held == fence)?;
                holders.remove(held);
                Some(Lock { holders, newest: self.newest })
            }
            LockOp::Share { fence } => {
                let held = holders.iter_mut().find(|(held, _)| *held == fence)?;
                held.1.exclusive = false;
                Some(Lock { holders, newest: self.newest })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::calls::Transaction;
    use engine::time::Time;

    fn record(action: Action, invoked: u64, replied: u64, seen: Seen) -> Record {
        Record { client: 0, action, invoked: Time(invoked), replied: Time(replied), seen }
    }

    fn put(value: u64, invoked: u64, replied: u64, token: u64) -> Record {
        record(Action::put(0, value), invoked, replied, Seen::Done { token, index: token })
    }

    fn get(invoked: u64, replied: u64, version: u64, value: u64) -> Record {
        record(Action::Get { key: 0 }, invoked, replied, Seen::Value { version, value })
    }

    fn missing(invoked: u64, replied: u64) -> Record {
        record(Action::Get { key: 0 }, invoked, replied, Seen::Refused(Code::KeyUnknown))
    }

    fn keys(records: &[Record]) -> Result<(), String> {
        super::keys(records, 0, Room::Enough)
    }

    fn put_for(ms: u32, expect: Expect, invoked: u64, replied: u64, seen: Seen) -> Record {
        record(Action::Put { key: 0, value: invoked, ttl_ms: ms, expect }, invoked, replied, seen)
    }

    #[test]
    fn an_early_expiry_is_caught_and_a_timely_one_is_not() {
        let first = put_for(1, Expect::Any, 0, 10, Seen::Done { token: 5, index: 5 });
        assert!(keys(&[first.clone(), missing(999_990, 999_999)]).is_err());
        assert_eq!(keys(&[first, missing(1_000_001, 1_000_002)]), Ok(()));
    }

    #[test]
    fn a_key_without_a_ttl_may_vanish_only_from_a_full_cache() {
        let records = [put(1, 0, 10, 5), missing(40, 50), get(60, 70, 5, 1)];
        assert!(keys(&records[..2]).is_err());
        assert_eq!(super::keys(&records[..2], 0, Room::Scarce), Ok(()));
        assert!(super::keys(&records, 0, Room::Scarce).is_err(), "and stays gone");
    }

    #[test]
    fn a_write_over_another_version_than_expected_is_caught() {
        let done = |token| Seen::Done { token, index: token };
        let over = |expect, seen| [put(1, 0, 10, 5), put_for(0, expect, 20, 30, seen)];
        assert_eq!(keys(&over(Expect::Version(5), done(6))), Ok(()));
        assert!(keys(&over(Expect::Version(4), done(6))).is_err());
        assert!(keys(&over(Expect::Absent, done(6))).is_err());
        let mismatch = Seen::Refused(Code::VersionMismatch);
        assert_eq!(keys(&over(Expect::Absent, mismatch)), Ok(()));
        assert!(keys(&over(Expect::Version(5), mismatch)).is_err());
    }

    #[test]
    fn a_stale_read_is_caught() {
        let fine = [put(1, 0, 10, 5), put(2, 20, 30, 6), get(25, 28, 5, 1), get(40, 50, 6, 2)];
        assert_eq!(keys(&fine), Ok(()));
        let stale = [put(1, 0, 10, 5), put(2, 20, 30, 6), get(40, 50, 5, 1)];
        assert!(keys(&stale).unwrap_err().starts_with("key 0: no order explains"));
    }

    #[test]
    fn a_lost_key_is_caught_and_a_deleted_one_is_not() {
        assert!(keys(&[put(1, 0, 10, 5), missing(40, 50)]).is_err());
        let action = Action::Delete { key: 0, expect: Expect::Any };
        let delete = |seen| record(action.clone(), 20, 30, seen);
        let done = delete(Seen::Done { token: 5, index: 9 });
        assert_eq!(keys(&[put(1, 0, 10, 5), done, missing(40, 50)]), Ok(()));
        assert_eq!(keys(&[put(1, 0, 10, 5), delete(Seen::Unknown), missing(40, 50)]), Ok(()));
    }

    #[test]
    fn a_write_that_nobody_confirmed_takes_effect_once_or_never() {
        let unknown = record(Action::put(0, 2), 0, 5, Seen::Unknown);
        let seen = [put(1, 0, 10, 5), unknown.clone(), get(20, 30, 6, 2), get(40, 50, 6, 2)];
        assert_eq!(keys(&seen), Ok(()));
        assert_eq!(keys(&[put(1, 0, 10, 5), unknown.clone(), get(20, 30, 5, 1)]), Ok(()));
        let back = [put(1, 0, 10, 5), unknown, get(20, 30, 6, 2), get(40, 50, 5, 1)];
        assert!(keys(&back).is_err());
    }

    #[test]
    fn many_unconfirmed_writes_that_nobody_read_are_searched_quickly() {
        let unknown = (10..50).map(|value| record(Action::put(0, value), value, 99, Seen::Unknown));
        let records = [put(1, 0, 5, 5), put(2, 100, 130, 6), get(110, 120, 5, 1)];
        assert_eq!(keys(&unknown.chain(records).collect::<Vec<_>>()), Ok(()));
    }

    #[test]
    fn a_version_that_changes_or_falls_is_caught() {
        assert!(keys(&[put(1, 0, 10, 5), get(20, 30, 6, 1)]).is_err());
        assert!(keys(&[put(1, 0, 10, 5), put(2, 20, 30, 4)]).is_err());
    }

    fn acquire(invoked: u64, replied: u64, exclusive: bool, token: u64) -> Record {
        let by = Transaction::default();
        let claim = Claim { exclusive, ..Claim::default() };
        let action = Action::Acquire { lock: 0, by, wait_ms: 0, claim };
        record(action, invoked, replied, Seen::Done { token, index: token })
    }

    fn release(invoked: u64, replied: u64, fence: u64) -> Record {
        record(
            Action::Release { lock: 0, fence, leaves: false },
            invoked,
            replied,
            Seen::Done { token: 0, index: 9 },
        )
    }

    #[test]
    fn a_lock_granted_twice_is_caught_and_a_shared_one_is_not() {
        let twice = |exclusive| {
            let (a, b) = (acquire(0, 1, exclusive, 5), acquire(2, 3, exclusive, 6));
            [a, b, release(10, 11, 5), release(12, 13, 6)]
        };
        assert_eq!(locks(&twice(false)), Ok(()));
        assert!(locks(&twice(true)).is_err());
        // Without the releases, the two exclusive grants are valid: the first holder's session may
        // have expired before the second grant.
        assert_eq!(locks(&twice(true)[..2]), Ok(()));
    }

    #[test]
    fn an_upgrade_while_others_share_the_lock_is_caught() {
        let convert = |exclusive, token| {
            let action = Action::Convert { lock: 0, fence: 5, exclusive, wait_ms: 0 };
            record(action, 4, 5, Seen::Done { token, index: token })
        };
        let shared = [acquire(0, 1, false, 5), acquire(2, 3, false, 6)];
        let after = [release(10, 11, 6), release(12, 13, 7)];
        let upgraded = [&shared[..], &[convert(true, 7)], &after].concat();
        assert!(locks(&upgraded).is_err());
        let back = [release(3, 4, 6), convert(true, 7), release(12, 13, 7)];
        assert_eq!(locks(&[&shared[..], &back].concat()), Ok(()));
        // A shared grant during an exclusive one is a violation, unless the exclusive holder has
        // downgraded first.
        let one = [acquire(0, 1, true, 5), acquire(6, 7, false, 6), release(8, 9, 5)];
        assert!(locks(&one).is_err());
        assert_eq!(locks(&[&one[..], &[convert(false, 5)]].concat()), Ok(()));
    }

    #[test]
    fn many_grants_at_once_are_ordered_by_their_fences() {
        // The fencing tokens of these 64 concurrent acquires are in reverse order of invocation.
        // The search must follow the tokens, because there are too many orders to try.
        let grants: Vec<_> = (0..64).map(|n| acquire(n, 100, false, 100 - n)).collect();
        assert_eq!(locks(&grants), Ok(()));
    }

    #[test]
    fn a_fence_used_again_is_caught() {
        let again = |token| [acquire(0, 1, true, 5), release(2, 3, 5), acquire(4, 5, true, token)];
        assert_eq!(locks(&again(6)), Ok(()));
        assert!(locks(&again(4)).is_err());
    }
}
