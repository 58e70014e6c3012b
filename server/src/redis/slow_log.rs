//! The node's latest slow commands, and `SLOWLOG`. A caller sees and resets only its own
//! principal's entries, unless it is an administrator.

use super::clients::Entry as Client;
use super::login::Permit;
use bytes::Bytes;
use resp::{Reply, errors};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use wire::auth::PrincipalId;
use wire::cache::ops::parse_integer;
use wire::cache::redis::{self, KeyLayout};

/// The number of entries that are kept.
pub const ENTRIES_MAX: usize = 128;
/// The number of entries that `SLOWLOG GET` returns without a count.
const USUAL_COUNT: usize = 10;

/// The entries, newest first.
#[derive(Default)]
pub struct SlowLog(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    latest: VecDeque<(PrincipalId, Reply)>,
    recorded: i64,
}

/// A command that was slow.
pub struct SlowCommand<'a> {
    pub name: &'static str,
    /// The name under which its first key is stored; empty if that is not known.
    pub key: &'a [u8],
    pub took: Duration,
    pub principal: PrincipalId,
    pub client: &'a Client,
}

impl Entries {
    /// Adds an entry. At the limit, the principal with the most entries loses its oldest.
    fn add(&mut self, principal: PrincipalId, entry: Reply) {
        self.latest.push_front((principal, entry));
        if self.latest.len() <= ENTRIES_MAX {
            return;
        }

        let mut counts = BTreeMap::<_, usize>::new();
        for (owner, _) in &self.latest {
            *counts.entry(*owner).or_default() += 1;
        }

        // Of several equal elements, `max_by_key` returns the last.
        let oldest = (0..self.latest.len()).max_by_key(|at| counts[&self.latest[*at].0]);
        self.latest.remove(oldest.expect("there are entries"));
    }
}

impl SlowLog {
    #[cold]
    pub fn record(&self, command: &SlowCommand<'_>) {
        let key = without_prefix(command.key).map(|key| Reply::bulk(key.to_vec()));
        let words = [Reply::bulk(command.name)].into_iter().chain(key).collect();
        let (address, name) = command.client.address_and_name();
        let unix_seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();

        let mut entries = self.entries();
        let entry = Reply::Array(vec![
            Reply::Integer(entries.recorded),
            Reply::Integer(unix_seconds.cast_signed()),
            Reply::Integer(i64::try_from(command.took.as_micros()).unwrap_or(i64::MAX)),
            Reply::Array(words),
            Reply::bulk(address.to_string()),
            Reply::bulk(name),
        ]);
        entries.recorded += 1;
        entries.add(command.principal, entry);
    }

    /// Runs `SLOWLOG`.
    pub fn command(&self, permit: &Permit, args: &[Bytes]) -> Result<Reply, Reply> {
        let is_visible = |(principal, _): &(PrincipalId, Reply)| {
            permit.is_admin() || *principal == permit.caller.principal()
        };
        let mut entries = self.entries();
        let visible = entries.latest.iter().filter(|it| is_visible(it)).map(|(_, entry)| entry);

        match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
            (b"len", []) => Ok(Reply::Integer(visible.count() as i64)),
            (b"get", []) => Ok(Reply::Array(visible.take(USUAL_COUNT).cloned().collect())),
            (b"get", [count]) => {
                Ok(Reply::Array(visible.take(count_of(count)?).cloned().collect()))
            }
            (b"reset", []) => {
                entries.latest.retain(|it| !is_visible(it));
                Ok(Reply::OK)
            }
            _ => Err(errors::subcommand("slowlog", &args[0])),
        }
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Parses the count of `SLOWLOG GET`, where -1 means all.
fn count_of(text: &[u8]) -> Result<usize, Reply> {
    let count = parse_integer(text).filter(|count| *count >= -1);
    let count = count.ok_or(Reply::error("ERR count should be greater than or equal to -1"))?;
    Ok(usize::try_from(count).unwrap_or(ENTRIES_MAX))
}

/// Returns a stored key without its database's prefix. A long key stays abbreviated.
fn without_prefix(name: &[u8]) -> Option<&[u8]> {
    let database = redis::database_of(name)?;
    let layouts = [KeyLayout::Single, KeyLayout::Spread];
    layouts.into_iter().find_map(|layout| name.strip_prefix(layout.prefix(database)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_principal_displaces_only_its_own_oldest_entries() {
        let mut entries = Entries::default();
        entries.add(PrincipalId(2), Reply::OK);
        (0..1_000).for_each(|number| entries.add(PrincipalId(3), Reply::Integer(number)));

        assert_eq!(entries.latest.len(), ENTRIES_MAX);
        assert_eq!(entries.latest[0].1, Reply::Integer(999));
        assert_eq!(entries.latest.back(), Some(&(PrincipalId(2), Reply::OK)));
    }
}
