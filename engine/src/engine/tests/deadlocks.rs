//! Cross-shard deadlock detection.

use super::*;
use std::collections::BTreeMap;
use wire::Detail;
use wire::message::{DetailedError, LockAcquireIn, LockRelease};

const SHARDS: u32 = 4;

/// A node that leads all shards at the newest feature level, and its test clients. Each client runs
/// one transaction.
struct Clients {
    node: Node,
    request: u64,
    /// Maps (client, shard) to the sequence number of the client's last call in that shard.
    sequences: BTreeMap<(u8, u32), u64>,
}

/// A lock name that belongs to `shard`.
fn lock(shard: u32) -> Vec<u8> {
    let mut names = (0..).map(|n: u32| n.to_string().into_bytes());
    names.find(|name| wire::name::shard(name, SHARDS) == shard).unwrap()
}

impl Clients {
    fn new(count: u8) -> Clients {
        let mut node = Node::without_clients(EngineConfig { shards: SHARDS, ..config() });
        node.pass(Duration::from_secs(3));
        node.open(CONN);
        let mut clients = Clients { node, request: 0, sequences: BTreeMap::new() };
        assert_eq!(clients.pass(1).len(), 1, "it is welcome");
        for (client, shard) in (1..=count).flat_map(|n| (0..SHARDS).map(move |shard| (n, shard))) {
            let open = SessionOpen { session: [client; 16], ttl_ms: 600_000 };
            clients.ask(shard, SessionOpen::KIND, |b| open.encode(b));
        }
        assert_eq!(clients.pass(10).len(), usize::from(count) * SHARDS as usize);
        clients
    }

    fn ask(&mut self, shard: u32, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) -> u64 {
        self.request += 1;
        let mut bytes = Vec::new();
        body(&mut bytes);
        let header = Header { shard, ..Header::new(kind, self.request) };
        let Node { engine, effects, now, .. } = &mut self.node;
        engine.on(*now, Input::Frame { conn: CONN, header, body: &bytes }, effects);
        self.request
    }

    /// Sends an acquire of `lock(shard)` in the client's transaction, and returns the request id. A
    /// higher client number means a younger transaction.
    fn acquire(&mut self, client: u8, shard: u32, mode: LockMode) -> u64 {
        let sequence = self.sequences.entry((client, shard)).or_default();
        *sequence += 1;
        let acquire = LockAcquireIn {
            call: Call { session: [client; 16], sequence: *sequence, answered_below: 1 },
            transaction: 7,
            begun_ms: u64::from(client),
            wait_ms: 60_000,
            lease_ms: 0,
            ahead_max: u32::MAX,
            mode,
            name: &lock(shard),
        };
        self.ask(shard, LockAcquireIn::KIND, |b| acquire.encode(b))
    }

    fn holds(&mut self, client: u8, shard: u32, mode: LockMode) -> u64 {
        let request = self.acquire(client, shard, mode);
        let answers = self.pass(10);
        let [(answered, Done::KIND, body)] = &answers[..] else { panic!("it is not granted") };
        assert_eq!(*answered, request);
        Done::decode(body).unwrap().token
    }

    /// Advances time, and returns the replies with their request ids.
    fn pass(&mut self, millis: u64) -> Vec<(u64, Kind, Vec<u8>)> {
        self.node.pass(Duration::from_millis(millis));
        let mut answers = Vec::new();
        self.node.effects.clients.drain(|_, bytes| {
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let frame = wire::split(rest, FRAME_BYTES_MAX).unwrap().unwrap();
                answers.push((frame.header.request, frame.header.kind, frame.body.to_vec()));
                rest = &rest[frame.used..];
            }
        });
        answers
    }
}

#[test]
fn a_cycle_over_several_shards_is_broken_by_its_youngest_and_nobody_else() {
    for members in 2..=4 {
        let mut clients = Clients::new(4);
        let others = |client: u8| u32::from(client % members);
        for client in 1..=members {
            clients.holds(client, u32::from(client - 1), LockMode::Exclusive);
        }
        let waits: Vec<u64> = (1..=members)
            .map(|client| clients.acquire(client, others(client), LockMode::Exclusive))
            .collect();
        let refused = clients.pass(400);
        let [(request, DetailedError::KIND, body)] = &refused[..] else {
            panic!("{} of {members} are answered", refused.len())
        };
        assert_eq!(*request, waits[usize::from(members) - 1], "the last to begin is the youngest");
        let error = DetailedError::decode(body).unwrap();
        assert_eq!(Code::from_number(error.code), Some(Code::Deadlock));
        let Ok(Some(Detail::Circle { length, members: named })) = Detail::decode(error.detail)
        else {
            panic!("it names the cycle")
        };
        assert_eq!((length, named.len()), (u16::from(members), usize::from(members)));
        let owners = named.iter().map(|member| member.owner);
        let order =
            (0..members).map(|n| wire::detail::owner([(members + n - 1) % members + 1; 16]));
        assert!(owners.eq(order), "each waits for the next");
        assert_eq!(named[0].lock, lock(others(members)));
        assert!(clients.pass(3_000).is_empty(), "the others wait on");
        let groups = clients.node.engine.status(clients.node.now).groups;
        let broken: u64 = groups.iter().map(|group| group.deadlocks.broken).sum();
        assert_eq!(broken, 1, "each of them looked for it, and one entry is enough");
    }
}

#[test]
fn a_wait_behind_a_cycle_or_in_a_diamond_is_not_aborted() {
    let mut clients = Clients::new(4);
    let (shared, exclusive) = (LockMode::Shared, LockMode::Exclusive);
    // Client 4 waits for clients 2 and 3, which both wait for client 1.
    clients.holds(1, 0, exclusive);
    clients.holds(2, 1, shared);
    clients.holds(3, 1, shared);
    clients.holds(4, 2, exclusive);
    clients.acquire(4, 1, exclusive);
    clients.acquire(2, 0, exclusive);
    clients.acquire(3, 0, exclusive);
    assert!(clients.pass(3_000).is_empty());
    // Client 1 closes a cycle with client 2. Client 4 is younger and waits for client 2, but is not
    // in the cycle.
    clients.holds(2, 3, exclusive);
    clients.acquire(1, 3, exclusive);
    let answered: Vec<Kind> = clients.pass(3_000).into_iter().map(|(_, kind, _)| kind).collect();
    assert_eq!(answered, [DetailedError::KIND], "the second");
}

#[test]
fn a_cycle_that_ends_before_its_confirmation_aborts_no_wait() {
    let mut clients = Clients::new(2);
    let fence = clients.holds(1, 0, LockMode::Exclusive);
    clients.holds(2, 1, LockMode::Exclusive);
    let first = clients.acquire(1, 1, LockMode::Exclusive);
    clients.acquire(2, 0, LockMode::Exclusive);
    // Wait only 20 ms, so that the release below arrives during the deadlock search. Each hop of
    // the search between shards takes 10 ms in this test.
    assert!(clients.pass(20).is_empty());
    let (session, sequence) = ([1; 16], 2);
    let call = Call { session, sequence, answered_below: 1 };
    let release = LockRelease { call, fence, name: &lock(0) };
    clients.ask(0, LockRelease::KIND, |b| release.encode(b));
    let answers = clients.pass(3_000);
    assert!(answers.iter().all(|(_, kind, _)| *kind == Done::KIND));
    assert_eq!(answers.len(), 2, "the release, and the grant that it makes possible");
    assert!(answers.iter().all(|(request, ..)| *request != first));
}
