use super::*;
use alloc::format;
use alloc::string::String;
use wire::random::Random;

/// A change log and its reference model, a list of every changed key. Change number `n` has the key
/// `keys[n - 1]`.
#[derive(Default)]
struct Modelled {
    changes: Changes,
    keys: Vec<String>,
}

impl Modelled {
    fn write(&mut self, key: String) -> u64 {
        let number = self.keys.len() as u64 + 1;
        self.changes.note(number, ChangeKind::Written, key.as_bytes());
        self.keys.push(key);
        number
    }

    /// True if the log still has all changes to keys with `prefix` from change number `since` on.
    /// If so, asserts that they match the model.
    fn knows(&self, since: u64, prefix: &str) -> bool {
        let Some(reported) = self.changes.since(since, prefix.as_bytes()) else { return false };
        let reported = reported.filter(|change| change.key.starts_with(prefix.as_bytes()));
        let all = (since..).zip(&self.keys[since as usize - 1..]);
        let all = all.filter(|(_, key)| key.starts_with(prefix));
        let same =
            reported.map(|it| (it.number, it.key)).eq(all.map(|(n, key)| (n, key.as_bytes())));
        assert!(same, "{prefix:?} from {since} on");
        true
    }
}

#[test]
fn a_megabyte_of_changes_is_known_from_any_number_on_and_memory_is_bounded() {
    let mut it = Modelled::default();
    for _ in 0..10_000 {
        it.write("k".repeat(500));
    }
    assert!(!it.knows(1, "") && !it.knows(5_000, "k"), "more was noted than is remembered");
    assert!((7_900..=10_001).step_by(37).chain([10_000, 10_001]).all(|since| it.knows(since, "")));
    let Changes { older, newer, archive, .. } = &it.changes;
    let recent: usize = older.iter().chain([newer]).map(|piece| piece.bytes.len()).sum();
    assert!(recent + archive.bytes() <= CACHE_CHANGES_BYTES_MAX);
}

#[test]
fn a_replica_that_was_restored_knows_nothing_of_before() {
    let mut changes = Changes::default();
    let count = |changes: &Changes, since| changes.since(since, b"").map(Iterator::count);
    changes.begin(8);
    assert_eq!((count(&changes, 7), count(&changes, 8)), (None, Some(0)));
    changes.note(9, ChangeKind::Deleted, b"k");
    assert_eq!(count(&changes, 8), Some(1));
}

#[test]
fn a_quiet_prefix_outlasts_the_traffic_of_other_keys() {
    type Busy = fn(u64, &mut Random) -> String;
    let traffic: [(&str, Busy); 6] = [
        ("config/", |n, _| format!("cart/{n}")),
        ("app/config/", |_, random| format!("app/cart/{:x}", random.u64(..))),
        ("w/quiet", |_, random| format!("w/{}", random.u32(..))),
        ("{t}:quiet:", |n, _| format!("{{t}}:noise:{n:012}")),
        ("config", |_, _| String::from("counter")),
        ("config/", |n, random| format!("c{}/{:x}", n % 20, random.u64(..))),
    ];
    for (quiet, busy) in traffic {
        let (mut it, mut random) = (Modelled::default(), Random::new(1));
        for n in 0..120_000 {
            it.write(busy(n, &mut random));
            if n % 5_000 == 2_500 {
                it.write(format!("{quiet}{n}"));
            }
        }
        assert!(!it.knows(1, ""), "{quiet}: the busy keys are forgotten");
        assert!(it.knows(1, quiet) && it.knows(10_000, quiet), "{quiet}");
        assert!(it.knows(1, "never/"), "{quiet}: a prefix without changes");
    }
}

#[test]
fn no_change_is_left_out_whatever_the_keys_are() {
    for seed in 0..2 {
        let (mut it, mut random) = (Modelled::default(), Random::new(seed));
        // Generates a random key. Some characters are rare, so that some prefixes seldom change.
        // Some keys differ only after the leading bytes that the archive compares.
        let key = |random: &mut Random| -> String {
            let mut character =
                || b"a/1b:\0c2"[random.u32(1..).leading_zeros() as usize % 8] as char;
            let head: String = (0..6).map(|_| character()).collect();
            let tail: String = (0..4).map(|_| character()).collect();
            format!("{}{}{tail}", &head[..=random.usize(..6)], "x".repeat(random.usize(..3) * 20))
        };
        for _ in 0..120_000 {
            it.write(key(&mut random));
        }
        let (mut known, mut refused) = (0, 0);
        for _ in 0..150 {
            let (whole, since) = (key(&mut random), random.u64(1..=it.changes.archived));
            let since =
                it.changes.archived - (it.changes.archived - since) / (1 << random.u32(..10));
            let prefix = &whole[..random.usize(..=whole.len())];
            *(if it.knows(since, prefix) { &mut known } else { &mut refused }) += 1;
        }
        assert!(known > 10 && refused > 10, "seed {seed}: {known} known, {refused} refused");
    }
}
