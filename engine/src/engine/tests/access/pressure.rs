//! Tests that each cause slows tenant `a`, which floods, and not tenant `b`, which is modest.

use super::cluster::{cluster_with, send};
use super::*;
use crate::budget::node::{Footprint, Measurement};
use crate::wal::SEGMENTS_MIN;
use wire::message::{CacheDelete, LockGuarded};

const KIB: usize = 1 << 10;
const MIB: u64 = 1 << 20;

/// The replies to one tenant's requests.
#[derive(Default)]
struct Tally {
    served: usize,
    refused: usize,
    /// The text of the last refusal.
    text: String,
}

impl Tally {
    fn add(&mut self, answer: &Answer) {
        if answer.code.is_none() {
            self.served += 1;
            return;
        }

        assert_eq!(answer.code, BUSY);
        assert!(Error::decode(&answer.body).unwrap().retry_ms > 0);
        self.refused += 1;
        self.text = answer.text().into();
    }
}

impl Site {
    /// Sends a request as the session's only open call, and waits for its reply. Returns that with
    /// the time that it took.
    fn timed<'a>(&mut self, client: Client, request: impl Into<Request<'a>>) -> (Answer, Duration) {
        let mut request = request.into();
        self.sequence += 1;
        let sequence = self.sequence;
        request.set_call(Call { session: [client; 16], sequence, answered_below: sequence });

        let began = self.node.now;
        self.send_raw(client, request);
        loop {
            if let Some(answer) = self.node.answers().pop() {
                return (answer, self.node.now.since(began));
            }
            self.node.now = self.node.now + Duration::from_micros(100);
        }
    }

    /// Every 10 ms for a second, sends five puts of `flood_bytes` for `a`, and a small one for `b`.
    /// Returns the replies to `a`, after checking that `b` is served within `delay_max`.
    fn flood(&mut self, flood_bytes: usize, delay_max: Duration) -> Tally {
        let value = &vec![7; flood_bytes];
        let mut flooder = Tally::default();
        for _ in 0..100 {
            for _ in 0..5 {
                flooder.add(&self.timed(A, CachePut { value, ..put(b"a/key") }).0);
            }

            let (answer, delay) = self.timed(B, put(b"b/key"));
            assert_eq!(answer.code, None, "{}", answer.text());
            assert!(delay <= delay_max, "{delay:?}");
            self.node.pass(Duration::from_millis(10));
        }
        flooder
    }

    /// Reports a measurement of a host with 256 MiB.
    fn measure(&mut self, resident: u64, used: &Footprint) {
        let host = &Measurement { memory: 256 * MIB, resident, ..Measurement::UNLIMITED };
        self.input(Input::Measured { host, used });
        self.node.pass(Duration::from_millis(10));
    }

    /// Makes the node's memory critical, and uses up the credit of writes that are not inspected.
    fn make_critical(&mut self) {
        self.measure(220 * MIB, &Footprint::default());
        self.timed(ADMIN, CachePut { value: &[7; 65 * KIB], ..put(b"key") });
    }
}

#[test]
fn a_late_snapshot_slows_only_the_tenant_that_floods() {
    let config = EngineConfig { segment_bytes: 8 * MIB, segments_max: SEGMENTS_MIN, ..config() };
    let mut site = Site::with(config);

    // The snapshot begins with the second segment, and never finishes.
    while site.node.engine.shared.wal.room_left() > Some(7 * MIB) {
        site.timed(A, CachePut { value: &[7; 250 * KIB], ..put(b"a/key") }).0.token();
    }
    site.node.pass(Duration::from_secs(2));

    // The flood offers 50 MiB. Tenant `b` waits only for the padding of the preceding WAL write.
    let flooder = site.flood(100 * KIB, Duration::from_millis(10));
    assert!(flooder.served > 30 && flooder.refused > 400, "{} served", flooder.served);
    assert!(flooder.text.contains("snapshots free the write-ahead log"), "{}", flooder.text);
    assert!(!site.node.notes.iter().any(|note| matches!(note, Note::WalFull { .. })));
}

#[test]
fn critical_memory_slows_only_the_tenant_that_floods() {
    let mut site = Site::new();
    site.make_critical();

    // The allowance is 4 MiB, so the rate is about 135 KiB/s. It first pays for the admin's write.
    site.node.pass(Duration::from_secs(1));
    let flooder = site.flood(10 * KIB, Duration::ZERO);
    assert!((10..=16).contains(&flooder.served), "{} served", flooder.served);
    assert!(flooder.text.starts_with("node 1 is close to its memory budget"), "{}", flooder.text);

    site.measure(100 * MIB, &Footprint::default());
    assert_eq!(site.flood(10 * KIB, Duration::ZERO).refused, 0);
}

#[test]
fn the_allowance_for_critical_memory_lasts_until_the_memory_has_eased() {
    let mut site = Site::new();
    let large = CachePut { value: &[7; 132 * KIB], ..put(b"a/key") };
    site.make_critical();

    // A write must be smaller than one second of the rate, which falls as the allowance is used.
    site.flood(10 * KIB, Duration::ZERO);
    site.node.pass(Duration::from_secs(2));
    assert_eq!(site.timed(A, large).0.code, BUSY);

    site.measure(100 * MIB, &Footprint::default());
    site.measure(220 * MIB, &Footprint::default());
    assert_eq!([(); 2].map(|()| site.timed(A, large).0.code), [None, BUSY]);
}

#[test]
fn a_slowed_tenant_still_deletes_and_releases() {
    let mut site = Site::new();
    let fence = site.ask(A, acquire(b"a/{x}lock", 0)).token();
    for key in [b"a/{x}1", b"a/{x}2"] {
        site.ask(A, put(key)).token();
    }
    site.make_critical();

    let large = CachePut { value: &[7; 100 * KIB], ..put(b"a/key") };
    assert_eq!([large, put(b"a/key")].map(|it| site.timed(A, it).0.code), [None, BUSY]);

    let delete = |key| CacheDelete { call: CALL, version: 0, expect: Expect::Any, key };
    site.timed(A, delete(b"a/{x}1")).0.token();

    let call = Call { session: [A; 16], sequence: 1, answered_below: 1 };
    let request = &encoded(CacheDelete { call, ..delete(b"a/{x}2") });
    let kind = CacheDelete::KIND.0;
    site.timed(A, LockGuarded { call: CALL, fence, kind, name: b"a/{x}lock", request }).0.token();

    site.timed(A, release(b"a/{x}lock", fence)).0.token();
}

#[test]
fn a_shortage_of_sessions_slows_only_the_principal_that_opens_many() {
    let mut site = Site::new();
    site.measure(0, &Footprint { sessions: 200 * MIB, ..Footprint::default() });
    site.timed(ADMIN, CachePut { value: &[7; 65 * KIB], ..put(b"key") });

    let mut sessions = 1_000_u128..;
    let mut open = |site: &mut Site, client| {
        let session = sessions.next().unwrap().to_le_bytes();
        site.ask(client, SessionOpen { session, ttl_ms: 10_000 })
    };

    // A tenant would be refused earlier, by its share of the table. These two have no share.
    let mut flooder = Tally::default();
    for round in 0..300 {
        flooder.add(&open(&mut site, ADMIN));
        if round % 30 == 0 {
            assert_eq!(open(&mut site, ANONYMOUS).code, None);
        }
        site.node.pass(Duration::from_millis(10));
    }

    // The 3 s allow 30 sessions and a short burst, of which the modest client has taken 10.
    assert!((20..=24).contains(&flooder.served), "{} served", flooder.served);
    assert!(flooder.text.contains("accepts no more of these: sessions"), "{}", flooder.text);
}

#[test]
fn a_lagging_follower_slows_only_the_tenant_that_floods() {
    let mut trio = cluster_with(|config| EngineConfig { log_bytes: 65 * MIB, ..config });
    let leader = trio.leader();
    for client in [A, B] {
        send(&mut trio, leader, client, SessionOpen { session: [client; 16], ttl_ms: 60_000 });
    }

    // A large state makes the logs long.
    let used = &Footprint { cache: 100 * MIB, ..Footprint::default() };
    let measured = Input::Measured { host: &Measurement::UNLIMITED, used };
    trio.engines[leader].on(trio.now, measured, &mut trio.effects[leader]);
    trio.deliver();
    trio.answers.clear();

    let mut sequence = 0;
    let mut write = |trio: &mut trio::Trio, client: Client, key: &[u8], bytes: usize| {
        sequence += 1;
        send(trio, leader, client, put_of([client; 16], sequence, key, &vec![7; bytes]));
        trio.deliver();
        trio.answers.pop().expect("the write is answered at once").1
    };

    // The flood offers 25 MiB/s, and is slowed to 2 MiB/s once the follower lacks 8 MiB.
    let [follower, _] = trio.others(leader);
    trio.paused.insert(follower);
    let mut flooder = Tally::default();
    for _ in 0..100 {
        flooder.add(&write(&mut trio, A, b"a/key", 256 * KIB));
        assert_eq!(write(&mut trio, B, b"b/key", 5 * KIB).code, None);
        trio.pass(10);
    }
    assert!((33..=45).contains(&flooder.served), "{} served", flooder.served);
    assert!(flooder.text.contains("while a replica catches up"), "{}", flooder.text);

    // The limit ends when the follower has caught up, even if nothing is written.
    trio.paused.clear();
    trio.deliver_queued(follower);
    trio.pass(2_000);
    assert!(!trio.engines[leader].shared.controller.slows_all_shards());
    assert_eq!([(); 3].map(|()| write(&mut trio, A, b"a/key", 256 * KIB).code), [None; 3]);
}
