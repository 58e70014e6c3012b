//! Tests of a shard's report of its usage.

use super::kit::*;
use crate::entry::kind;
use crate::limits::USAGE_TOPICS_MAX;
use crate::machine::{Applied, Outcome, QueueRoom, View};
use wire::cache::namespaces::Policy;
use wire::message::{OnFull, QueueQuota, QueueRows, UsageList};
use wire::queues::{Quota, Row, UsageRow};
use wire::usage::{Resource, scope};
use wire::{Call, Code};

impl Kit {
    /// Returns the cursor of the next page, and the rows of the page at `cursor`.
    fn usage_page(&self, cursor: u64) -> (u64, Vec<UsageRow<'static>>) {
        let (kind, request) = body(UsageList::KIND, |out| UsageList { cursor }.encode(out));
        let View::Answer { body, .. } = self.machine.ask(kind, &request) else { panic!("refused") };
        let page = QueueRows::decode(body.leak()).unwrap();
        (page.cursor, UsageRow::each(page.rows).map(Result::unwrap).collect())
    }

    /// Returns the rows of the first page that describe one resource of one object.
    pub(super) fn usage(
        &self,
        scope: u8,
        name: &str,
        resource: Resource,
    ) -> Vec<UsageRow<'static>> {
        let (_, mut rows) = self.usage_page(0);
        rows.retain(|it| it.scope == scope && it.resource == resource.number());
        rows.retain(|it| it.name == name.as_bytes());
        rows
    }

    /// Repeats a write until it is refused, and returns the error code.
    fn write_until_refused(&mut self, write: impl Fn(&mut Kit, u32) -> Applied) -> Code {
        for number in 0..2_000 {
            self.answered_below = self.sequences.get(&1).copied().unwrap_or(0);
            if let Applied::Done(Outcome::Refused { code, .. }) = write(self, number) {
                return code;
            }
        }
        panic!("no write was refused")
    }

    fn forbid_eviction(&mut self, namespace: &str, bytes_max: u64) {
        let policy = Policy { bytes_max, ..Policy::DEFAULT };
        let request = policy.request_with(OnFull::Refuse, Call::NONE, namespace.as_bytes());
        assert_eq!(self.ask(request), done(0));
    }
}

/// Asserts that the row's use is within 1 % of the point at which it says that writes are refused.
#[track_caller]
fn assert_full(row: UsageRow<'_>) {
    assert!(row.counted.abs_diff(row.full_at) < row.full_at / 100, "{row:?}");
}

#[test]
fn a_namespace_that_never_evicts_is_reported_as_full_when_it_refuses() {
    let mut kit = Kit::open_to(1);
    kit.forbid_eviction("budget", 300_000);
    kit.forbid_eviction("none", 0);
    let spare = kit.usage(scope::ABSENT, "", Resource::UnevictableMemory)[0].limit;

    for (namespace, is_lent, limit) in [("none", true, spare), ("budget", false, 300_000)] {
        let put = |kit: &mut Kit, n| kit.put(1, &format!("{namespace}/{n}"), &[0; 2_000]);
        assert_eq!(kit.write_until_refused(put), Code::StateFull);

        let row = kit.usage(scope::NAMESPACE, namespace, Resource::UnevictableMemory)[0];
        assert_full(row);
        assert_eq!((row.is_lent, row.limit, row.evicts), (is_lent, limit, false));
    }

    // The shard has the eighth that "none" must leave to a further namespace.
    let shard = kit.usage(scope::SHARD, "", Resource::UnevictableMemory)[0];
    assert_full(UsageRow { counted: shard.counted + spare / 7, ..shard });
    assert!(kit.usage(scope::SHARD, "", Resource::CacheMemory)[0].evicts);
}

#[test]
fn the_queues_disk_space_is_reported_as_full_when_a_single_queue_is_refused() {
    let mut kit = Kit::open_to(1);
    let room = QueueRoom { bodies_bytes: 90_000, ..QueueRoom::UNLIMITED };
    kit.apply(kind::QUEUE_ROOM, &room.encode());

    let code = kit.write_until_refused(|kit, _| kit.push(1, "q", 0, &[0; 300]));

    assert_eq!(code, Code::QueueDisk);
    let row = kit.usage(scope::SHARD, "", Resource::QueueDisk)[0];
    assert_eq!((row.is_lent, row.limit, row.full_at), (true, 90_000, 80_000));
    assert_full(row);
}

#[test]
fn a_namespace_is_reported_with_or_without_a_quota() {
    let mut kit = Kit::open_to(1);
    let quota = &Quota { messages_max: 5, ..Quota::NONE }.to_bytes();
    assert_eq!(kit.ask(QueueQuota { call: Call::NONE, namespace: b"a", quota }), done(0));

    for queue in ["a/x", "a/x", "a/y", "b/x"] {
        token(kit.push(1, queue, 0, b"m"));
    }

    let row = |name, used| UsageRow::new(scope::NAMESPACE, name, Resource::Messages, used);
    let messages = |name| kit.usage(scope::NAMESPACE, name, Resource::Messages);
    assert_eq!(messages("a"), [row(b"a", 3), row(b"a", 0).capped(3, 5)]);
    assert_eq!(messages("b"), [row(b"b", 1)]);
    assert_eq!(kit.usage(scope::TOPIC, "a/x", Resource::Messages)[0].used, 2);
}

#[test]
fn pages_count_each_queue_once_and_name_the_largest_of_each_namespace() {
    let mut kit = Kit::open_to(1);
    kit.verify = Verify::Never;
    token(kit.push(1, "small/q", 0, b"m"));
    for number in 0..3_000 {
        kit.answered_below = kit.sequences[&1];
        let payload = vec![0; if number == 999 { 500 } else { 50 }];
        token(kit.push(1, &format!("many/{number}"), 0, &payload));
    }

    let (cursor, first) = kit.usage_page(0);
    let (end, second) = kit.usage_page(cursor);

    assert_eq!(end, 0);
    let counts = |rows: &[UsageRow<'static>], scope| {
        let rows = rows.iter().filter(|it| it.resource == Resource::Messages.number());
        Vec::from_iter(rows.filter(|it| it.scope == scope).map(|it| (it.name, it.used)))
    };
    let namespaces = [counts(&first, scope::NAMESPACE), counts(&second, scope::NAMESPACE)].concat();
    assert_eq!(namespaces.iter().map(|(_, used)| used).sum::<u64>(), 3_001);
    assert_eq!(counts(&second, scope::SHARD), []);

    let topics = counts(&first, scope::TOPIC);
    assert_eq!(topics.len(), USAGE_TOPICS_MAX + 1);
    assert!(topics.contains(&(b"many/999", 1)) && topics.contains(&(b"small/q", 1)));

    let cursor_of_earlier_leader = cursor + (1 << 32);
    assert_eq!(kit.usage_page(cursor_of_earlier_leader), (cursor, first));
}
