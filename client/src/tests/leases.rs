//! Tests of how long a lock guard stays valid under a lease, and in a session that another process
//! opened.

use super::fake::locks::party;
use super::fake::{Act, Fake};
use super::{config, ms};
use crate::runtime::clock::Moment;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use wire::locks::Party;
use wire::message::{CachePut, Heartbeat, LockAcquireFor, LockShow};

#[test]
fn a_stalled_client_does_not_trust_an_expired_lease() {
    let fake = Fake::new(1, 1);
    let client = config(&fake).session_ttl(Duration::from_secs(30)).connect().unwrap();
    client.cache().put("k", "v").wait().unwrap();
    // Delay the replies to the put and the acquire, so that both arrive while the test stalls the
    // client by holding its mutex. The client may retry the acquire, so `granted` records the time
    // of the latest attempt.
    let granted = Arc::new(Mutex::new(None));
    let at = Arc::clone(&granted);
    fake.rule(move |seen| match seen.kind {
        CachePut::KIND => Act::Late(ms(100)),
        LockAcquireFor::KIND => {
            *at.lock().unwrap() = Some(Instant::now());
            Act::Late(ms(150))
        }
        _ => Act::Serve,
    });
    let lease = ms(600);
    let put = client.cache().put("k", "w").send();
    let acquire = client.lock("l").wait(Duration::from_secs(20)).lease(lease).acquire();
    wait::until("the lock is granted", || granted.lock().unwrap().is_some());
    client.handle.shared().with(|_, _| std::thread::sleep(lease * 2));
    let guard = acquire.wait().unwrap();
    put.wait().unwrap();
    let granted = granted.lock().unwrap().unwrap();
    assert!(!guard.is_valid(), "granted {:?} ago for {lease:?}", granted.elapsed());
}

#[test]
fn a_lease_is_shortened_by_5_percent_for_clock_drift() {
    let fake = Fake::new(1, 1);
    let client = config(&fake).session_ttl(Duration::from_secs(600)).connect().unwrap();
    let lease = Duration::from_secs(500);
    let guard = client.lock("l").try_once().lease(lease).acquire().wait().unwrap();
    let until = Moment::now() + guard.remaining();
    let counted = until.since(Moment(0));
    let whole = (Moment::now() + lease).since(Moment(0));
    assert!(counted + lease / 20 <= whole, "{:?} too long", (counted + lease / 20) - whole);
    assert!(guard.remaining() > lease * 9 / 10, "and no more than that");
}

#[test]
fn a_lease_that_was_waited_for_lasts_as_long_as_the_cluster_says() {
    let fake = Fake::new(1, 1);
    let client = config(&fake).session_ttl(Duration::from_secs(600)).connect().unwrap();
    let held = client.lock("l").lease(ms(600_000)).acquire().wait().unwrap();
    assert!(fake.seen(LockShow::KIND).is_empty(), "without a wait nothing is read");
    let next = Party { left_ms: 100_000, ..party(1, 1, held.fence() + 1, 1) };
    fake.memory.lock().unwrap().looks.set("m", next, &[]);
    fake.once(LockAcquireFor::KIND, Act::Late(ms(100)));
    let remaining = client.lock("m").lease(ms(50)).acquire().wait().unwrap().remaining();
    assert!((ms(80_000)..=ms(95_000)).contains(&remaining), "{remaining:?}");
}

#[test]
fn a_resumed_session_is_trusted_once_it_is_confirmed() {
    let fake = Fake::new(1, 1);
    let first = config(&fake).connect().unwrap();
    let session = first.session();
    first.lock("l").acquire().wait().unwrap().detach();
    first.detach();
    // Drop all heartbeats, so that the resuming client cannot know how long the session will last.
    fake.rule(|seen| if seen.kind == Heartbeat::KIND { Act::Swallow } else { Act::Serve });
    let client = config(&fake).resume(session).connect().unwrap();
    let guard = client.lock("m").acquire().wait().unwrap();
    assert!(!guard.is_valid(), "nobody said how long the session lives");
    fake.rule(|_| Act::Serve);
    wait::until("a heartbeat is confirmed", || guard.is_valid());
}
