//! A background client that continuously uses a lock, a key and a queue. Tests run it while they
//! change the security configuration, to check that no call fails.

use client::{Client, Error, LockGuard};
use harness::cluster::Servers;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use wait::TIMEOUT;

/// A background thread that calls each service in turn, using names under `app/`. It stops at the
/// first failed call.
pub struct Steady {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<(), Error>>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    rounds: AtomicU64,
}

impl Steady {
    /// Starts the thread, which names its lock, key and queue after `label`. Threads that run at
    /// the same time need different labels.
    pub fn begin(servers: &Servers, label: &str) -> Steady {
        let client = servers.config().deadline(TIMEOUT).connect().expect("a client connects");
        let (shared, name) = (Arc::<Shared>::default(), format!("app/{label}"));
        let own = Arc::clone(&shared);
        let thread = std::thread::spawn(move || {
            while !own.stop.load(Ordering::Relaxed) {
                round(&client, &name, own.rounds.load(Ordering::Relaxed))?;
                own.rounds.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
            client.close();
            Ok(())
        });
        Steady { shared, thread: Some(thread) }
    }

    /// Waits until the thread has completed another full round of calls.
    #[track_caller]
    pub fn assert_goes_on(&mut self) {
        let before = self.shared.rounds.load(Ordering::Relaxed);
        let has_ended = || self.thread.as_ref().is_none_or(JoinHandle::is_finished);
        wait::until("the calls go on", || {
            has_ended() || self.shared.rounds.load(Ordering::Relaxed) > before + 1
        });
        if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
            panic!("a call failed: {:?}", thread.join());
        }
    }

    /// Stops the thread, and checks that no call has failed.
    #[track_caller]
    pub fn end(mut self) {
        self.assert_goes_on();
        self.shared.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("it runs");
        thread.join().expect("its checks hold").expect("no call fails");
    }
}

impl Drop for Steady {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

fn round(client: &Client, name: &str, number: u64) -> Result<(), Error> {
    let (guard, value) = (client.lock(name).acquire().wait()?, number.to_string());
    client.cache().put(name, value.clone()).wait()?;
    assert_eq!(client.cache().get(name).wait()?.expect("it was written").value, value.as_bytes());
    client.queue(name).push(value.clone()).wait()?;
    let message = client.queue(name).pop(TIMEOUT, Duration::ZERO).wait()?.expect("it was pushed");
    assert_eq!(message.payload, value.as_bytes());
    message.ack().wait()?;
    guard.release().wait()
}

/// Asserts that the client still considers `guard` held, and that the cluster lists it as the
/// lock's only holder.
#[track_caller]
pub fn assert_held(client: &Client, guard: &LockGuard) {
    assert!(guard.lost().is_none(), "{:?}", guard.lost());
    assert_eq!(fences(client, guard.name()), [guard.fence()]);
}

/// Returns the fencing tokens of a lock's holders.
#[track_caller]
pub fn fences(client: &Client, name: impl AsRef<[u8]>) -> Vec<u64> {
    let shown = client.locks().show(name).wait().expect("the lock is shown");
    shown.held.iter().map(|holder| holder.number).collect()
}

/// Returns the number of a lock's waiters.
#[track_caller]
pub fn waiters(client: &Client, name: &str) -> u32 {
    client.locks().show(name).wait().expect("the lock is shown").waiters
}
