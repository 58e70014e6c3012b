//! Tests that loading a snapshot from its file keeps only one copy of the state in memory.

use engine::ids::{GroupId, Index, Term};
use engine::machine::{Machine, MachineConfig, Restore, Restored, Slice, SliceProgress};
use engine::secret::Secret;
use engine::time::Elapsed;
use fixture::TestDir;
use node::storage::snapshots;
use std::path::Path;
use std::process::Command;
use wire::Call;
use wire::message::{CachePut, Expect, SessionOpen};

const NAME: &str = "memory::a_state_that_is_read_back_takes_its_memory_once";
/// The environment variable that passes the snapshot's directory to the child process.
const READER: &str = "TERCET_TEST_READS";
const ENTRIES: u64 = 400;
const ENTRY_BYTES: usize = 256 << 10;
/// The memory that loading may use beyond the state itself. It covers the read buffer, one entry
/// that is being decoded, and the allocator's rounding.
const OVERHEAD_BYTES: u64 = 16 << 20;
const CONFIG: MachineConfig =
    MachineConfig { cluster: 1, cache_bytes_max: 1 << 30, secret: Secret::new([1; 16]) };
const NAMED: (GroupId, Index) = (GroupId(1), Index(9));

#[test]
fn a_state_that_is_read_back_takes_its_memory_once() {
    if let Some(dir) = std::env::var_os(READER) {
        return read(Path::new(&dir));
    }
    let dir = TestDir::create();
    snapshots::prepare(&dir).unwrap();
    snapshots::save(&dir, NAMED.0, NAMED.1, Term(1), state()).unwrap();
    // Measure in a new process, because this one has already had two copies of the state in memory.
    let mut reader = Command::new(std::env::current_exe().unwrap());
    let output = reader.args(["--exact", NAME, "--nocapture"]).env(READER, &*dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn read(dir: &Path) {
    let mut restore = Restore::new(CONFIG);
    let found = snapshots::load(dir, NAMED.0, NAMED.1, &mut |piece| {
        restore.feed(piece);
        assert_ne!(restore.slice(Slice::WHOLE), Ok(Restored::More));
    });
    assert!(found.unwrap());
    let machine = restore.finish().unwrap();
    assert_eq!(machine.status().cache_entries, ENTRIES);
    let (peak, now) = (memory("VmHWM:"), memory("VmRSS:"));
    assert!(now > ENTRIES * ENTRY_BYTES as u64, "all of it is here: {now}");
    assert!(peak < now + OVERHEAD_BYTES, "{peak} bytes at the most for a state that takes {now}");
}

/// Returns a snapshot of a state with cache entries.
fn state() -> Vec<u8> {
    let (mut machine, mut wakes, mut body) = (Machine::new(CONFIG), Vec::new(), Vec::new());
    let (session, value) = ([1; 16], vec![7; ENTRY_BYTES]);
    SessionOpen { session, ttl_ms: 60_000 }.encode(&mut body);
    machine.apply(Elapsed(1), SessionOpen::KIND, &body, &mut wakes);
    for sequence in 1..=ENTRIES {
        let (key, value, answered_below) = (format!("key-{sequence}"), &value[..], sequence);
        let (version, ttl_ms, expect, key) = (0, 0, Expect::Any, key.as_bytes());
        body.clear();
        CachePut {
            call: Call { session, sequence, answered_below },
            version,
            ttl_ms,
            expect,
            key,
            value,
        }
        .encode(&mut body);
        machine.apply(Elapsed(1), CachePut::KIND, &body, &mut wakes);
    }
    let mut bytes = Vec::new();
    machine.snapshot_begin(&mut bytes);
    while machine.snapshot_slice(Slice::WHOLE, &mut bytes) == SliceProgress::More {}
    bytes
}

/// Reads one of the memory counters in `/proc/self/status`, in bytes.
fn memory(count: &str) -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(count)).unwrap();
    line.trim().strip_suffix(" kB").unwrap().parse::<u64>().unwrap() << 10
}
