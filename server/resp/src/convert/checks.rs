//! The reasons to refuse a conversion. Each is a message for the operator, with its remedy.

use super::Conversion;
use crate::{Fault, Shards, databases, errors};
use wire::auth::{Policy, Verb};
use wire::cache::Row;
use wire::cache::redis::{self, DATABASES, KeyLayout, Usage};
use wire::cache::steps::results::Description;
use wire::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX};
use wire::text::Readable;

impl<S: Shards> Conversion<'_, S> {
    /// Returns the reason why the databases cannot get the wanted layout, if there is one.
    pub(super) async fn objection(&self) -> Result<Option<String>, Fault> {
        let mut objection = None;
        let mut growth = [0; DATABASES as usize];
        let mut has_keys = false;
        self.list(async |rows| {
            if self.has_collections && objection.is_none() {
                objection = self.first_collection(&rows).await?;
            }
            for (database, row) in rows {
                has_keys = true;
                objection = objection.take().or_else(|| unmovable(database, &row, self.wanted));
                let length = row.key.len() + row.value_bytes as usize;
                let added = self
                    .wanted
                    .prefix(database)
                    .len()
                    .saturating_sub(redis::prefix(database).len());
                growth[usize::from(database)] +=
                    (self.entry_cost)(length + added) - (self.entry_cost)(length);
            }
            Ok(())
        })
        .await?;
        let objection = changed_permission(self.policy, self.wanted, has_keys).or(objection);

        let usage = self.shards.usage(self.layout.count(), u16::MAX).await?;
        let databases = Vec::from_iter((0..DATABASES).map(|number| Database {
            number,
            by_shard: usage.iter().map(|(_, it)| it[usize::from(number)]).collect(),
            home: self.layout.shard(KeyLayout::Single.prefix(number)) as usize,
            growth: growth[usize::from(number)],
        }));
        Ok(objection.or_else(|| lack_of_room(&databases, self.wanted)))
    }

    /// Objects to the first of a shard's keys that has a collection, because only strings are
    /// moved.
    async fn first_collection(&self, rows: &[(u8, Row<'_>)]) -> Result<Option<String>, Fault> {
        let names = Vec::from_iter(rows.iter().map(|(_, row)| row.key));
        let mut objection = None;
        databases::describe_each(self.shards, self.epoch, &names, |at, description| {
            if let Some(Description { type_name, .. }) = description
                && type_name != Description::STRING
                && objection.is_none()
            {
                let name = errors::quote(names[at]).as_bytes().readable().to_string();
                objection = Some(format!(
                    "the key \"{name}\" is a {type_name}, and a conversion moves only strings. Delete all lists, hashes, sets, sorted sets and streams first"
                ));
            }
        })
        .await?;
        Ok(objection)
    }
}

/// A database before its conversion.
struct Database {
    number: u8,
    by_shard: Vec<Usage>,
    /// Its shard in the single layout.
    home: usize,
    /// The bytes by which the new names are longer.
    growth: u64,
}

impl Database {
    fn total(&self) -> Usage {
        self.by_shard.iter().fold(Usage::default(), |sum, it| sum + *it)
    }

    /// The size after the conversion, in bytes.
    fn needs(&self) -> u64 {
        self.total().bytes + self.growth
    }
}

/// Objects if a database would not fit into its budget, or those without one into the cache.
fn lack_of_room(databases: &[Database], to: KeyLayout) -> Option<String> {
    let used = databases.iter().filter(|it| it.needs() > 0);
    let (budgeted, others): (Vec<_>, Vec<_>) = used.partition(|it| it.total().budget > 0);

    let over_budget = budgeted.iter().filter(|_| to == KeyLayout::Single).find_map(|it| {
        let number = it.number;
        let room = it.by_shard[it.home].capacity;
        let remedy = format!(
            "raise its budget, which is per shard, with tercet cache namespace set redis{number} --budget"
        );
        lacks(&format!("database {number} needs"), it.needs(), room, &remedy)
    });
    over_budget.or_else(|| lack_of_shared_room(&others))
}

/// Objects if these databases, which have no budget, would not fit into the cache together.
fn lack_of_shared_room(databases: &[&Database]) -> Option<String> {
    let shards = 0..databases.first()?.by_shard.len();

    // A database's capacity is 7/8 of what the others leave in its shard.
    let joint_capacity = |shard: usize| {
        let all: u64 = databases.iter().map(|it| it.by_shard[shard].bytes).sum();
        let with_others = |it: &Usage| it.capacity + (all - it.bytes) / 8 * 7;
        databases.iter().map(|it| with_others(&it.by_shard[shard])).min().unwrap_or(0)
    };

    // A shard may get all keys of its own databases before any others leave it.
    let peak = |shard: usize| -> u64 {
        let held =
            |it: &&Database| if it.home == shard { it.needs() } else { it.by_shard[shard].bytes };
        databases.iter().map(held).sum()
    };
    if shards.clone().all(|shard| peak(shard) <= joint_capacity(shard)) {
        return None;
    }

    // The shards lend their room to each other, but each keeps a margin above what it holds.
    let capacities = shards.map(joint_capacity);
    let room = (capacities.clone().sum::<u64>() / 3 * 2).max(capacities.min().unwrap_or(0));
    let who = match databases {
        [only] => format!("database {} needs", only.number),
        _ => format!("the {} databases without a budget need", databases.len()),
    };
    let needs = databases.iter().map(|it| it.needs()).sum();
    lacks(&who, needs, room, "raise the cache with tercet cluster config set cache-total")
}

fn lacks(who_needs: &str, bytes: u64, room: u64, remedy: &str) -> Option<String> {
    let [needs, room] = [bytes, room].map(|it| it.div_ceil(1 << 10));
    (needs > room).then(|| {
        format!(
            "{who_needs} {needs} KiB in the new layout, and there is room for {room} KiB. Delete keys, or {remedy}"
        )
    })
}

/// Objects to a key whose name could be mistaken for one of the other layout, or whose entry would
/// become too large.
fn unmovable(database: u8, row: &Row<'_>, to: KeyLayout) -> Option<String> {
    let (name, tag) = (errors::quote(row.key).as_bytes().readable().to_string(), tag_of(database));
    let Some(key) = row.key.strip_prefix(to.other().prefix(database)) else {
        return Some(format!(
            "the cache key \"{name}\" is no Redis key now, and could collide with one afterwards. Delete or rename it with tercet cache"
        ));
    };
    if key.starts_with(tag) {
        let tag = tag.readable();
        return Some(format!(
            "the Redis key that is stored as \"{name}\" starts with {tag}, so its name could collide with another key's. Delete or rename it"
        ));
    }
    let is_abbreviated = to.prefix(database).len() + key.len() > NAME_BYTES_MAX;
    (is_abbreviated && size_of::<u16>() + key.len() + row.value_bytes as usize > VALUE_BYTES_MAX)
        .then(|| format!("the key \"{name}\" and its value would exceed 1 MiB together. Delete it, or shorten either"))
}

/// Objects if a principal would gain or lose access to some Redis keys, because permissions apply
/// to stored names. Unless a database `has_keys`, a permission may name the single layout in
/// advance, as those of a new cluster do.
fn changed_permission(policy: &Policy, to: KeyLayout, has_keys: bool) -> Option<String> {
    policy.principals.iter().find_map(|principal| {
        let rights = policy.rights(principal.id);
        policy.grants(principal).find_map(|(role, permission)| {
            let database = redis::database_of(&permission.prefix)?;
            let is_in_advance = to == KeyLayout::Single && permission.prefix.starts_with(to.prefix(database));
            if is_in_advance && !has_keys {
                return None;
            }

            let starts = KeyLayout::ALL.into_iter().filter_map(|it| permission.prefix.strip_prefix(it.prefix(database)));
            let starts = starts.chain([&b""[..]]).filter(|it| !it.starts_with(tag_of(database)));
            starts.flat_map(|start| [Verb::CacheRead, Verb::CacheWrite].map(|verb| (start, verb))).find_map(|(start, verb)| {
                let [old, new] = [to.other(), to].map(|it| [it.prefix(database), start].concat());
                let (name, verb_name, prefix) = (&principal.name, verb.slug(), new.readable());
                match (rights.allows(verb, &old), rights.allows(verb, &new)) {
                    (true, false) => Some(format!("principal {name:?} would lose access to keys, because permissions apply to stored names. First add {verb_name}={prefix} to role {:?}", role.name)),
                    (false, true) => Some(format!("principal {name:?} would gain {verb_name} on the keys under {prefix}, because permissions apply to stored names. First remove that from role {:?}", role.name)),
                    _ => None,
                }
            })
        })
    })
}

/// The hash tag that the single layout puts before each key, with its braces.
fn tag_of(database: u8) -> &'static [u8] {
    &KeyLayout::Single.prefix(database)[redis::prefix(database).len()..]
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::auth::Permission;

    #[test]
    fn permissions_must_cover_the_same_redis_keys_in_both_layouts() {
        let objection_with = |prefixes: &[&str], to, has_keys| {
            let mut policy = Policy::default();
            policy.set_role(
                "shop",
                prefixes.iter().map(|it| Permission::new(Verb::CacheRead, it)).collect(),
            );
            policy.add_principal("shop").unwrap().roles = vec!["shop".into()];
            changed_permission(&policy, to, has_keys).unwrap_or_default()
        };
        let objection = |prefixes: &[&str], to| objection_with(prefixes, to, true);
        assert_eq!(objection_with(&["redis1/{db1}pages/"], KeyLayout::Single, false), "");
        assert_ne!(objection_with(&["redis1/pages/"], KeyLayout::Single, false), "");
        assert_ne!(objection(&["redis1/{db1}pages/"], KeyLayout::Single), "");

        for to in KeyLayout::ALL {
            for same in [
                &["redis0/"][..],
                &["redis"],
                &["other/a"],
                &["redis1/pages/", "redis1/{db1}pages/"],
            ] {
                assert_eq!(objection(same, to), "");
            }
        }
        assert!(
            objection(&["redis1/pages/"], KeyLayout::Single)
                .contains("add cache:read=redis1/{db1}pages/")
        );
        assert!(
            objection(&["redis1/{db1}"], KeyLayout::Spread).contains("add cache:read=redis1/ ")
        );
        assert!(objection(&["redis1/{d"], KeyLayout::Single).contains("would gain cache:read"));
    }

    /// Spreads `count` databases of `kib` each over three shards, which have 7,168 KiB for them.
    fn spread(count: u8, kib: u64) -> Vec<Database> {
        let mut usage = Usage::default();
        usage.bytes = (kib << 10) / 3;
        usage.capacity = ((7 << 20) - u64::from(count - 1) * usage.bytes) / 8 * 7;

        let database = |number| Database {
            number,
            by_shard: vec![usage; 3],
            home: usize::from(number % 3),
            growth: 0,
        };
        (0..count).map(database).collect()
    }

    #[test]
    fn databases_without_a_budget_must_fit_together() {
        let objection = |count, kib| lack_of_room(&spread(count, kib), KeyLayout::Single);

        assert_eq!([objection(1, 12_000), objection(8, 1_500)], [None, None]);
        assert!(objection(1, 13_000).unwrap().starts_with("database 0 needs 13000 KiB"));
        assert!(objection(8, 2_300).unwrap().starts_with("the 8 databases without a budget need"));
    }

    #[test]
    fn a_name_must_belong_to_the_old_layout_alone() {
        let objects = |key: &str, value_bytes, to| {
            unmovable(0, &Row { key: key.as_bytes(), version: 1, left_ms: 0, value_bytes }, to)
                .is_some()
        };
        let cases = [
            ("redis0/a", [true, false]),
            ("redis0/{db0}a", [false, true]),
            ("redis0/{db0}{db0}a", [true, true]),
            ("redis0/{db1}a", [true, false]),
        ];
        for (key, expected) in cases {
            assert_eq!(KeyLayout::ALL.map(|to| objects(key, 1, to)), expected, "{key}");
        }
        let long = format!("redis0/{}", "k".repeat(503));
        assert_eq!(
            [1 << 19, 1 << 20].map(|bytes| objects(&long, bytes, KeyLayout::Single)),
            [false, true]
        );
    }
}
