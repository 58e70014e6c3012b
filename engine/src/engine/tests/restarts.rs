//! Tests that a sole voter never issues a number twice, although it loses the last batch of its
//! WAL.

use super::*;
use crate::wal::Write;

/// A node whose WAL is kept in memory.
struct Stored {
    node: Node,
    files: Files,
}

#[derive(Clone)]
struct Files {
    segment: Vec<u8>,
    mark: Option<HighWaterMark>,
}

impl Files {
    fn write(&mut self, write: Write, bytes: &[u8]) {
        assert_eq!(write.slot, 0, "one segment is enough");
        self.segment[write.offset as usize..][..write.length].copy_from_slice(bytes);
        self.mark = write.high_water_mark.or(self.mark);
    }
}

impl Stored {
    /// Starts a new node, and opens a session.
    fn new() -> Stored {
        let mut stored = Stored::start(Files { segment: vec![0; SEGMENT as usize], mark: None });
        stored.pass(Duration::from_secs(2));
        let open = SessionOpen { session: SESSION, ttl_ms: 60_000 };
        stored.node.send(SessionOpen::KIND, 0, |b| open.encode(b));
        stored.pass(Duration::from_millis(10));
        stored
    }

    fn start(mut files: Files) -> Stored {
        let mark = files.mark.map(HighWaterMark::to_bytes);
        let disk = Disk {
            segments: &[(0, &files.segment)],
            sparse: &[],
            pages: &[],
            page_files: None,
            high_water_mark: [mark.as_ref().map(|it| &it[..]), None],
            snapshot: &mut |_, _, _| false,
        };
        let now = Time(1_000_000_000);
        let mut effects = Effects::default();
        let engine = Engine::open(config(), now, disk, &mut effects).unwrap();
        files.mark = Some(engine.high_water_mark());

        let mut node = Node { engine, effects, now, conn: CONN, request: 0, notes: Vec::new() };
        node.open(CONN);
        Stored { node, files }
    }

    /// Ends an iteration, and syncs its batch. Returns false if it has none.
    fn turn(&mut self) -> bool {
        let Node { engine, effects, now, .. } = &mut self.node;
        engine.end_turn(*now, effects);
        let Some(write) = effects.write.take() else { return false };
        self.files.write(write, engine.in_flight());
        engine.on(*now, Input::Synced { position: write.position }, effects);
        true
    }

    fn tick(&mut self) {
        let Node { engine, effects, now, .. } = &mut self.node;
        *now = *now + Duration::from_millis(10);
        engine.on(*now, Input::Tick, effects);
    }

    fn pass(&mut self, span: Duration) {
        let until = self.node.now + span;
        while self.node.now < until {
            self.tick();
            while self.turn() {}
        }
    }

    /// Writes a key, and crashes. Returns the key's version, and files that lack the put. If the
    /// node had to be elected first, they also lack the first entry of its term.
    fn put_and_lose(mut self, sequence: u64) -> (u64, Files) {
        while !self.node.engine.leads_group(GroupId(1)) {
            self.tick();
            self.turn();
        }
        let files = self.files.clone();

        self.pass(Duration::from_millis(100));
        let put = put_of(SESSION, sequence, b"key", b"value");
        self.node.send(CachePut::KIND, 0, |b| put.encode(b));
        let answer = self.node.answers().pop().unwrap();
        assert_eq!(answer.kind, Done::KIND);
        (Done::decode(&answer.body).unwrap().token, files)
    }

    fn stop(mut self) -> Files {
        while self.turn() {}
        let mut synced = None;
        loop {
            match self.node.engine.close(synced) {
                Closing::Write(write) => {
                    self.files.write(write, self.node.engine.in_flight());
                    synced = Some(write.position);
                }
                Closing::Sync => unreachable!("the engine has no journal"),
                Closing::Done(mark) => return Files { mark: Some(mark), ..self.files },
            }
        }
    }
}

#[test]
fn numbers_rise_across_crashes_that_each_lose_the_end_of_the_log() {
    let (mut last, mut files) = Stored::new().put_and_lose(1);

    for sequence in 2..5 {
        let version;
        (version, files) = Stored::start(files).put_and_lose(sequence);
        assert!(version > last, "{version} follows {last}");
        last = version;
    }
}

#[test]
fn an_orderly_stop_before_the_election_does_not_hide_the_crash_before_it() {
    let (lost, files) = Stored::new().put_and_lose(1);

    let files = Stored::start(files).stop();

    let (version, _) = Stored::start(files).put_and_lose(2);
    assert!(version > lost, "{version} follows {lost}");
}

#[test]
fn the_high_water_mark_reaches_an_idle_engines_last_write() {
    let mut stored = Stored::new();
    let before = stored.files.mark;
    stored.pass(Duration::from_secs(3));

    let Node { engine, effects, now, .. } = &mut stored.node;
    engine.on(*now, Input::Calendar { unix_ms: 1 }, effects);
    stored.turn();

    assert_ne!(stored.files.mark, before);
    assert_eq!(stored.files.mark, Some(stored.node.engine.high_water_mark()));
}

#[test]
fn an_orderly_stop_skips_no_numbers() {
    let files = Stored::new().stop();

    let (version, _) = Stored::start(files).put_and_lose(1);

    assert!(version < 100, "{version}");
}

#[test]
fn an_engine_whose_files_are_lost_refuses_writes_and_still_serves_reads() {
    let mut node = Node::new();
    node.put(node.now, 1, 0, b"kept");
    assert_eq!(node.codes(), [None]);

    node.engine.on(node.now, Input::FilesLost, &mut node.effects);
    node.put(node.now, 2, 0, b"refused");
    node.send(CacheGet::KIND, 0, |b| CacheGet { key: b"key" }.encode(b));

    let answers = node.answers();
    assert_eq!(answers[0].code, Some(Code::Busy));
    assert_eq!(Value::decode(&answers[1].body).unwrap().value, b"kept");
}
