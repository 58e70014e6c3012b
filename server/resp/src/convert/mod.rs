//! Converts all databases to another layout.
//!
//! Each call of [`Conversion::step`] does the work of the present epoch, and returns the change
//! that leads to the next:
//!
//! | phase | work |
//! |---|---|
//! | serving | checks room, names and permissions, while clients are still served |
//! | checking | waits until every shard refuses commands, and repeats the checks |
//! | moving | copies each key to its new name with its TTL, and then deletes the old one |
//!
//! # Invariants
//!
//! - A step can be repeated, interrupted, or run by several servers at once. Its requests carry its
//!   epoch, so it has no effect in a later one.
//! - No key moves before every shard has stopped serving, and none is served before all have moved.
//! - After the checks, a name shows which layout it has. So a move can resume, or turn back,
//!   without any record of its progress.

mod checks;

use crate::shards::{Stored, apply_each, fetch_each};
use crate::{Fault, Key, Shards, key};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use wire::auth::Policy;
use wire::cache::ops::{Op, Outcome, When};
use wire::cache::redis::{self, Epoch, KeyLayout, Phase};
use wire::cache::{Row, read_rows};
use wire::cluster::Change;
use wire::layout::Layout;
use wire::limits::{APPLY_OPS_MAX, CACHE_ROWS_MAX};
use wire::message::{CacheExecute, CacheList, CacheRequest};
use wire::{Call, Code};

/// The size of the values after which a batch of moved keys ends, in bytes.
const BATCH_BYTES: usize = 4 << 20;
/// The pause between two looks at the shards' epochs, and the number of looks.
const POLL: (Duration, usize) = (Duration::from_millis(10), 100);

/// The cluster's state, as one step of a conversion sees it.
pub struct Conversion<'a, S> {
    /// A client with all rights.
    pub shards: &'a S,
    /// The cluster's shards. None splits while a conversion is wanted.
    pub layout: Layout,
    /// The present epoch.
    pub epoch: Epoch,
    /// The layout that the operator wants.
    pub wanted: KeyLayout,
    /// True if the cluster's feature level has collections.
    pub has_collections: bool,
    /// The access policy.
    pub policy: &'a Policy,
    /// The memory of a cache entry, given the total length of its key and value.
    pub entry_cost: fn(usize) -> u64,
}

impl<S: Shards> Conversion<'_, S> {
    /// Does the work of the present epoch. Returns the changes that the meta shard must then make
    /// together.
    ///
    /// # Errors
    /// The reason why the step must be repeated.
    pub async fn step(&self) -> Result<Vec<Change>, Fault> {
        let (epoch, wanted) = (self.epoch, self.wanted);
        let enter = |phase, layout| Change::RespEpoch(epoch.next(phase, layout));
        Ok(match (epoch.phase(), epoch.layout() == wanted) {
            (Phase::Serving, true) => Vec::new(),
            (Phase::Serving, false) => vec![
                self.objection().await?.map_or(enter(Phase::Checking, wanted), Change::RespRefusal),
            ],
            (Phase::Checking, false) => vec![enter(Phase::Serving, wanted)],
            (Phase::Checking, true) => {
                self.await_shards().await?;
                match self.objection().await? {
                    None => vec![enter(Phase::Moving, wanted)],
                    Some(why) => {
                        vec![enter(Phase::Serving, wanted.other()), Change::RespRefusal(why)]
                    }
                }
            }
            (Phase::Moving, false) => vec![enter(Phase::Moving, wanted)],
            (Phase::Moving, true) => {
                self.await_shards().await?;
                while self.move_all().await? > 0 {}
                vec![enter(Phase::Serving, wanted)]
            }
        })
    }

    /// Waits until every shard has entered the epoch.
    async fn await_shards(&self) -> Result<(), Fault> {
        for _ in 0..POLL.1 {
            if self
                .shards
                .usage(self.layout.count(), 1)
                .await?
                .iter()
                .all(|(epoch, _)| *epoch == self.epoch)
            {
                return Ok(());
            }
            self.shards.pause(POLL.0).await;
        }
        Err(Fault { code: Code::Busy, text: "a shard has not reached the present step".into() })
    }

    /// Lists the keys of all databases, and passes each page to `each`, with each key's database.
    async fn list(
        &self,
        mut each: impl AsyncFnMut(Vec<(u8, Row<'_>)>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for shard in 0..self.layout.count() {
            let mut cursor = 0;
            loop {
                let list = CacheList { cursor, rows_max: CACHE_ROWS_MAX, prefix: b"redis" };
                let (next, page) =
                    self.shards.request(Some(shard), CacheRequest::CacheList(list)).await?;
                let rows = read_rows(&page).map_err(|_| Fault::unreadable())?.into_iter();
                each(rows.filter_map(|row| Some((redis::database_of(row.key)?, row))).collect())
                    .await?;
                cursor = next;
                if cursor == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Moves the keys that one listing finds under old names, and returns their number. It
    /// continues past keys for which there is no room, because moving the others may free some.
    async fn move_all(&self) -> Result<usize, Fault> {
        let (mut found, mut moved) = (0, 0);
        self.list(async |mut rows| {
            rows.retain(|(database, row)| KeyLayout::of_key(*database, row.key) != self.wanted);
            let mut rest = &rows[..];
            while !rest.is_empty() {
                let mut bytes = 0;
                let fits = |(_, row): &&(u8, Row<'_>)| {
                    bytes += row.value_bytes as usize;
                    bytes <= BATCH_BYTES
                };
                let count = rest.iter().take(APPLY_OPS_MAX).take_while(fits).count().max(1);
                moved += self.move_keys(rest.split_off(..count).expect("it has that many")).await?;
            }
            found += rows.len();
            Ok(())
        })
        .await?;
        if found > 0 && moved == 0 {
            return Err(Fault {
                code: Code::StateFull,
                text: format!("there is no room for {found} keys under their new names"),
            });
        }
        Ok(found)
    }

    /// Moves keys of one shard. Returns the number of those that no longer have their old names.
    async fn move_keys(&self, rows: &[(u8, Row<'_>)]) -> Result<usize, Fault> {
        let (names, mut by_shard) =
            (Vec::from_iter(rows.iter().map(|(_, row)| row.key)), BTreeMap::<_, Vec<_>>::new());
        let mut gone = 0;
        fetch_each(self.shards, Some(self.epoch), 0, &names, |at, _, entry| {
            gone += usize::from(!entry.exists());
            if entry.exists() {
                let (name, entry) = renamed(rows[at].0, self.wanted, names[at], entry);
                by_shard
                    .entry(self.layout.shard(&name))
                    .or_default()
                    .push((names[at], name, entry));
            }
            Ok::<_, Fault>(())
        })
        .await?;
        let mut copied = Vec::new();
        for moves in by_shard.values() {
            // An earlier attempt may have made the copy, with a more exact TTL.
            let puts = moves.iter().map(|(_, name, entry)| {
                (&name[..], Op::Put(&entry.value[..], entry.ttl(), When::Absent))
            });
            let results = self.apply(puts).await?;
            copied.extend(
                moves.iter().zip(results).filter(|(_, result)| result.is_ok()).map(|(it, _)| it.0),
            );
        }
        self.apply(copied.iter().map(|name| (*name, Op::Delete))).await?;
        Ok(gone + copied.len())
    }

    async fn apply<'o>(
        &self,
        ops: impl Iterator<Item = (&'o [u8], Op<&'o [u8]>)>,
    ) -> Result<Vec<Outcome>, Fault> {
        apply_each(ops, |name, ops| {
            let request = CacheExecute {
                call: Call::NONE,
                epoch: self.epoch.0,
                after: 0,
                name,
                ops,
                conditions: &[],
            };
            self.shards.request(None, CacheRequest::CacheExecute(request))
        })
        .await
    }
}

/// Returns the name and the entry that a key has in layout `to`.
fn renamed(database: u8, to: KeyLayout, name: &[u8], entry: Stored) -> (Bytes, Stored) {
    let from = to.other().prefix(database);
    let key = key::of_entry(from, name, &entry.value);
    let [old, new] = [from, to.prefix(database)]
        .map(|prefix| Key::new(prefix, key).expect("a stored key is valid"));
    let value = match (old.header(), new.header()) {
        ([], []) => entry.value.clone(),
        (old, new) => [new, &entry.value[old.len()..]].concat().into(),
    };
    (new.name().clone(), Stored { value, ..entry })
}

#[test]
fn a_key_of_any_length_is_found_under_its_new_name() {
    for (length, to) in [0, 1, 500, 501, 505, 506, 4096]
        .into_iter()
        .flat_map(|it| KeyLayout::ALL.map(|to| (it, to)))
    {
        let [old, new] =
            [to.other(), to].map(|it| Key::new(it.prefix(3), &vec![b'k'; length]).unwrap());
        let entry = |key: &Key| Stored {
            version: 1,
            left_ms: 9,
            value: [key.header(), b"value"].concat().into(),
        };
        assert_eq!(renamed(3, to, &old, entry(&old)), (new.name().clone(), entry(&new)));
    }
}
