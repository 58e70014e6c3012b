//! Removes the names that a principal may not see from listings and reports.
//!
//! The state machine does not know about permissions, so its encoded reply is filtered afterwards.
//! A filtered page may be short or even empty. It keeps its cursor, so the client can still fetch
//! the next page.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use wire::auth::rules::{
    CACHE_READ, CACHE_VISIBLE, CHANNEL_READ, LOCK_LISTED, LOCK_VISIBLE, QUEUE_VISIBLE,
};
use wire::auth::{Need, Rights, Scope, Verb, Verbs};
use wire::cache::{self, namespaces};
use wire::command::Read;
use wire::detail::Member;
use wire::locks::history::{Deadlock, Rows};
use wire::message::{CacheChanges, CachePolicies, CacheRows, LockPast, LockRows, QueueRows};
use wire::queues::{QueueState, Row, SubscriptionState, UsageRow};
use wire::usage::{Resource, UNLIMITED, scope};
use wire::{Detail, WireError, locks};

/// Filters the body of the reply to `read` down to what a principal with these rights may see.
pub fn reply(rights: &Rights, read: &Read<'_>, body: Vec<u8>) -> Vec<u8> {
    if let Read::UsageList { .. } = read {
        return usage(rights, &body).expect("the state machine has just encoded it");
    }

    match listed_by(read).filter(|verbs| !rights.allows_all(*verbs)) {
        None => body,
        Some(verbs) => Filter { rights, verbs }
            .reply(read, &body)
            .expect("the state machine has just encoded it"),
    }
}

/// Filters a page of a shard's usage, whose rows need the permissions of two services.
fn usage(rights: &Rights, body: &[u8]) -> Result<Vec<u8>, WireError> {
    let page = QueueRows::decode(body)?;
    let rows = &mut Vec::new();
    for row in UsageRow::each(page.rows) {
        if let Some(shown) = shown_usage(rights, row?) {
            shown.write(rows);
        }
    }

    let mut out = Vec::new();
    QueueRows { rows, ..page }.encode(&mut out);
    Ok(out)
}

/// Returns the part of a row that a principal may see.
fn shown_usage<'a>(rights: &Rights, row: UsageRow<'a>) -> Option<UsageRow<'a>> {
    let is_cache = Resource::from_number(row.resource).is_some_and(Resource::is_cache_memory);
    let filter = Filter { rights, verbs: if is_cache { CACHE_VISIBLE } else { QUEUE_VISIBLE } };

    match row.scope {
        scope::TOPIC => filter.shows(row.name).then_some(row),
        scope::NAMESPACE if !filter.shows_namespace(row.name) => {
            // Monitoring must learn that a cap is nearly reached, without a right to the data.
            let has_cap = row.limit < UNLIMITED && !row.is_lent && !row.evicts;
            let hidden = UsageRow { scope: scope::HIDDEN, used: row.counted, name: &[], ..row };
            (has_cap && rights.allows_all(Verb::ClusterRead)).then_some(hidden)
        }
        scope::TOTAL if !filter.shows_namespace(row.name) => {
            let is_monitored = !row.evicts && rights.allows_all(Verb::ClusterRead);
            is_monitored.then_some(UsageRow { name: &[], ..row })
        }
        _ => Some(row),
    }
}

/// Returns a deadlock error's detail, blanking each cycle member whose lock the principal may not
/// see. Returns `None` for any other detail, which contains no names and needs no filtering.
pub fn detail<'a>(rights: &Rights, detail: &Detail<'a>) -> Option<Detail<'a>> {
    Filter { rights, verbs: LOCK_VISIBLE }.cycle(detail)
}

/// The permissions that let a principal see a row in the reply to a read. `None` if the reply has
/// only what the request named, for which the principal's rights have been checked, or if it has
/// its own filter.
fn listed_by(read: &Read<'_>) -> Option<Verbs> {
    match read {
        Read::Locks(_) | Read::LockHistory(_) => Some(LOCK_LISTED),
        Read::OwnedLocks(_) => Some(LOCK_VISIBLE),
        Read::Queues(_) | Read::Subscriptions(_) => Some(QUEUE_VISIBLE),
        Read::Keys(_) | Read::Changes(_) => Some(CACHE_READ),
        Read::Channels(_) => Some(CHANNEL_READ),
        Read::Namespaces { .. } => Some(CACHE_VISIBLE),
        Read::Entry { .. }
        | Read::Fill { .. }
        | Read::Entries(_)
        | Read::Fetch(_)
        | Read::Queries(_)
        | Read::Ready(_)
        | Read::Usage { .. }
        | Read::Directory(_)
        | Read::LockValue { .. }
        | Read::Lock { .. }
        | Read::LockNotice(_)
        | Read::Queue(_)
        | Read::Messages(_)
        | Read::Subscription { .. }
        | Read::UsageList { .. }
        | Read::Policy => None,
    }
}

struct Filter<'a> {
    rights: &'a Rights,
    verbs: Verbs,
}

impl Filter<'_> {
    fn shows(&self, name: &[u8]) -> bool {
        self.rights.allows(self.verbs, name)
    }

    /// True if the caller may see a namespace, which is the case if it may see any name in that
    /// namespace.
    fn shows_namespace(&self, name: &[u8]) -> bool {
        self.rights.meets(Need { verbs: self.verbs, scope: Scope::Listing(&[name, b"/"].concat()) })
    }

    /// Decodes the reply to a listing, and encodes it again with only the visible rows.
    fn reply(&self, read: &Read<'_>, body: &[u8]) -> Result<Vec<u8>, WireError> {
        let mut out = Vec::new();
        let rows = &mut Vec::new();

        match read {
            Read::Locks(_) | Read::OwnedLocks(_) => {
                let page = LockRows::decode(body)?;
                let all = locks::read_rows(page.rows)?;
                for row in all.iter().filter(|row| self.shows(row.name)) {
                    row.write(rows);
                }
                LockRows { rows, ..page }.encode(&mut out);
            }
            Read::LockHistory(_) => {
                let history = LockPast::decode(body)?;
                self.history(Rows::read(history.told, history.rows)?, rows);
                LockPast { rows, ..history }.encode(&mut out);
            }
            Read::Queues(_) => {
                let page = QueueRows::decode(body)?;
                let all = QueueState::each(page.rows).collect::<Result<Vec<_>, _>>()?;
                for row in all.iter().filter(|row| self.shows(row.name)) {
                    row.write(rows);
                }
                QueueRows { rows, ..page }.encode(&mut out);
            }
            Read::Subscriptions(_) => {
                let page = QueueRows::decode(body)?;
                let all = SubscriptionState::each(page.rows).collect::<Result<Vec<_>, _>>()?;
                for row in all.iter().filter(|row| self.shows(row.state.name)) {
                    row.write(rows);
                }
                QueueRows { rows, ..page }.encode(&mut out);
            }
            Read::Keys(_) => {
                let page = CacheRows::decode(body)?;
                let all = cache::read_rows(page.rows)?;
                for row in all.iter().filter(|row| self.shows(row.key)) {
                    row.write(rows);
                }
                CacheRows { rows, ..page }.encode(&mut out);
            }
            Read::Changes(_) | Read::Channels(_) => {
                let page = CacheChanges::decode(body)?;
                let all = cache::read_changes(page.rows)?;
                for row in all.iter().filter(|row| self.shows(row.key)) {
                    row.write(rows);
                }
                CacheChanges { rows, ..page }.encode(&mut out);
            }
            Read::Namespaces { .. } => {
                let all = namespaces::read_rows(CachePolicies::decode(body)?.rows)?;
                for row in all.iter().filter(|row| self.shows_namespace(row.name)) {
                    row.write(rows);
                }
                CachePolicies { rows }.encode(&mut out);
            }
            _ => unreachable!("only listings are filtered"),
        }

        assert!(out.len() <= body.len(), "filtering adds nothing");
        Ok(out)
    }

    /// Appends the visible rows of a lock history to `rows`.
    fn history(&self, all: Rows<'_>, rows: &mut Vec<u8>) {
        match all {
            // No filtering is needed: the request named this lock, so the caller's rights to it
            // have been checked.
            Rows::Stays(all) => {
                for row in &all {
                    row.write(rows);
                }
            }
            // The lock names in these rows may be truncated. Filtering by a truncated name reveals
            // nothing forbidden, because rights are granted by prefix: a caller that may see the
            // truncated name may also see the full name.
            Rows::Busy(all) => {
                for row in all.iter().filter(|row| self.shows(row.name)) {
                    row.write(rows);
                }
            }
            Rows::Forced(all) => {
                for row in all.iter().filter(|row| self.shows(row.name)) {
                    row.write(rows);
                }
            }
            // A deadlock is shown with its hidden members blanked, unless all of them are hidden.
            Rows::Broken(all) => {
                for Deadlock { ended_ms, circle: cycle } in all {
                    if let Some(cycle) = self.cycle(&cycle).filter(has_named_member) {
                        Deadlock { ended_ms, circle: cycle }.write(rows);
                    }
                }
            }
        }
    }

    fn cycle<'a>(&self, detail: &Detail<'a>) -> Option<Detail<'a>> {
        let Detail::Circle { length, members } = detail else { return None };
        assert!(members.len() <= usize::from(*length), "a cycle lists at most its members");
        let shown = |member: &Member<'a>| match self.shows(&member.lock) {
            true => member.clone(),
            false => Member { owner: 0, transaction: 0, lock: Cow::Borrowed(&[]) },
        };
        Some(Detail::Circle { length: *length, members: members.iter().map(shown).collect() })
    }
}

fn has_named_member(cycle: &Detail<'_>) -> bool {
    matches!(cycle, Detail::Circle { members, .. } if members.iter().any(|it| !it.lock.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::auth::Permission;

    #[test]
    fn usage_has_only_permitted_names_and_a_monitor_also_gets_the_caps_of_others() {
        let row = |scope, name, resource| UsageRow::new(scope, name, resource, 8).capped(8, 10);
        let all = [
            row(scope::SHARD, b"", Resource::Locks),
            row(scope::NAMESPACE, b"a", Resource::Messages),
            row(scope::TOPIC, b"a/q", Resource::Messages),
            row(scope::TOPIC, b"b/q", Resource::Messages),
            row(scope::NAMESPACE, b"a", Resource::UnevictableMemory),
        ];
        let rows = Vec::from_iter(all.iter().flat_map(Row::to_bytes));
        let shown = |permissions: &[Permission]| {
            let mut body = Vec::new();
            QueueRows { cursor: 0, rows: &rows }.encode(&mut body);
            let body = reply(&Rights::of(permissions), &Read::UsageList { cursor: 0 }, body);
            let page = QueueRows::decode(body.leak()).unwrap();
            Vec::from_iter(UsageRow::each(page.rows).map(Result::unwrap))
        };

        assert_eq!(shown(&[Permission::new(Verb::QueuePush, "a/")]), all[..3]);

        let monitor = [Verb::ClusterRead, Verb::QueueInspect].map(|it| Permission::new(it, ""));
        let hidden = row(scope::HIDDEN, b"", Resource::UnevictableMemory);
        assert_eq!(shown(&monitor), [&all[..4], &[hidden]].concat());
    }
}
