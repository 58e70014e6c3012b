//! The sizes and timeouts that are the same for every compared system.

use std::time::Duration;

/// The size of a value or a message.
pub const VALUE_BYTES: usize = 128;
/// The number of keys that are written and read.
pub const KEYS: usize = 10_000;
/// The largest number of concurrent clients. Tercet's performance goals are evaluated at this
/// concurrency.
pub const CLIENTS_MAX: usize = 64;
/// The numbers of concurrent clients that are measured.
pub const CLIENTS: [usize; 2] = [CLIENTS_MAX, 1];
/// The number of subscriptions, or of queues behind a fanout exchange. Each has a fifth of the
/// consumers.
pub const SUBSCRIPTIONS: usize = 5;
/// The duration of the unmeasured warm-up at the start of each timed sample.
pub const RAMP_UP: Duration = Duration::from_millis(200);
/// The maximum time spent warming up an operation before the first round.
pub const WARM_UP_MAX: Duration = Duration::from_secs(1);
/// ZooKeeper warms up this many times longer than the other systems, so that its JVMs can
/// JIT-compile the request path.
pub const JVM_WARM_UP_FACTOR: u32 = 8;
/// The interval over which the CPU usage of the systems not under test is measured before a sample.
pub const QUIET_INTERVAL: Duration = Duration::from_millis(80);
/// Before each sample, the run waits for the systems to finish their background work. They count as
/// quiet once they use less than this CPU time in one `QUIET_INTERVAL`. The kernel reports CPU time
/// in steps of 10 ms.
pub const QUIET_CPU_MAX: Duration = Duration::from_millis(25);
/// The maximum wait for the systems not under test to stop using CPU time.
pub const QUIET_WAIT_MAX: Duration = Duration::from_secs(2);
/// The longest sample that `--seconds` accepts.
pub const SAMPLE_SECONDS_MAX: u64 = 60;
/// The lease of a lock and the visibility timeout of a message. Neither expires during a sample.
pub const LEASE: Duration = Duration::from_secs(600);
/// The time that a consumer waits for a message before it checks whether the queue has been
/// drained.
pub const RECEIVE_WAIT: Duration = Duration::from_millis(100);
/// If no message is delivered for this long, the remaining messages count as lost.
pub const STALL_MAX: Duration = Duration::from_secs(5);
/// The pause after a failed operation or a failed readiness check.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The time that one readiness check may take.
pub const ATTEMPT_MAX: Duration = Duration::from_secs(10);
/// The maximum wait for a cluster to become ready. Also the maximum time by which a sample may
/// overrun its expected length.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

const _: () = assert!(KEYS >= CLIENTS_MAX);
const _: () = assert!(LEASE.as_secs() > SAMPLE_SECONDS_MAX + WAIT_MAX.as_secs());
