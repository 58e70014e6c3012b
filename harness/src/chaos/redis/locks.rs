//! Redis clients that take a lock with `SET NX PX` and a unique token. They extend and release it
//! with scripts that act only if the key still has that token.
//!
//! Some holders stall beyond their TTL. Their locks must expire, and their later attempts to extend
//! or release must not affect the next holder.

use super::worker::{FINISH_MAX, Phase, Worker};
use crate::checks::{Lease, Violation};
use crate::cluster::resp::Reply;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The number of locks.
pub const NAMES: usize = 2;
const TTL: Duration = Duration::from_secs(3);
const EXTENSIONS_MAX: u64 = 3;
/// One in this many lock holders deliberately stalls until its lock's TTL has passed.
const STALLS_ONE_IN: u64 = 60;

/// Its empty block makes this script run on a Lua thread, whereas `RELEASE` needs none.
const EXTEND: &str = "
    do end
    if redis.call('get', KEYS[1]) ~= ARGV[1] or redis.call('pttl', KEYS[1]) < 0 then return 0 end
    return redis.call('pexpire', KEYS[1], ARGV[2])";
const RELEASE: &str = "
    if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end
    return redis.call('del', KEYS[1])";

/// The hashes of the scripts `EXTEND` and `RELEASE`, as `SCRIPT LOAD` returned them.
struct Hashes {
    extend: String,
    release: String,
}

pub fn hold(mut worker: Worker) {
    // Start with a hash that no script has. The first `EVALSHA` then fails, which makes the worker
    // load the script.
    let mut hashes = Hashes { extend: "0".repeat(40), release: "0".repeat(40) };
    while worker.is(Phase::Running) {
        worker.pause();
        let name = worker.random.below(NAMES as u64) as usize;
        hold_once(&mut worker, name, &mut hashes);
    }
    let deadline = Instant::now() + FINISH_MAX;
    for name in 0..NAMES {
        if !worker.retry(deadline, |worker| hold_once(worker, name, &mut hashes)) {
            let what = format!("it could not be acquired in the last {FINISH_MAX:?}");
            worker.judge(&key(name), Err(Violation { rule: "lock-stays-held", what }));
        }
    }
}

fn key(name: usize) -> String {
    format!("chaos-lock-{name}")
}

/// Acquires, extends and releases a lock. Returns `false` if it was not granted.
fn hold_once(worker: &mut Worker, name: usize, hashes: &mut Hashes) -> bool {
    let (key, ttl) = (key(name), TTL.as_millis().to_string());
    let token = format!("{}-{:016x}", worker.id, worker.random.draw());
    let sent = Instant::now();
    if worker.call(&["SET", &key, &token, "NX", "PX", &ttl], is_granted) != Ok(true) {
        return false;
    }
    let mut lease = Lease::new(&token, TTL, sent, Instant::now());
    worker.state().report.grants += 1;
    if worker.is(Phase::Running) && worker.one_in(STALLS_ONE_IN) {
        sleep(TTL * 2);
    }
    for _ in 0..worker.random.u64(0..=EXTENSIONS_MAX) {
        worker.pause();
        let sent = Instant::now();
        match worker.run_script(EXTEND, &mut hashes.extend, &[&key, &token, &ttl], is_owner) {
            Ok(true) => {
                lease.extended(sent);
                worker.state().report.extensions += 1;
            }
            Ok(false) => worker.judge(&key, lease.lost(Instant::now())),
            Err(_) => {}
        }
    }
    worker.pause();
    // A release that fails is not repeated: the lock expires instead.
    let sent = Instant::now();
    match worker.run_script(RELEASE, &mut hashes.release, &[&key, &token], is_owner) {
        Ok(true) => worker.state().report.releases += 1,
        Ok(false) => {
            worker.judge(&key, lease.lost(Instant::now()));
            worker.state().report.late_releases += 1;
        }
        Err(_) => {}
    }
    lease.released(sent);
    let verdict = worker.state().leases[name].add(lease);
    worker.judge(&key, verdict);
    true
}

fn is_granted(reply: &Reply) -> Option<bool> {
    match reply {
        Reply::Text(text) if text == "OK" => Some(true),
        Reply::Nil => Some(false),
        _ => None,
    }
}

fn is_owner(reply: &Reply) -> Option<bool> {
    match reply {
        Reply::Integer(found @ (0 | 1)) => Some(*found == 1),
        _ => None,
    }
}
