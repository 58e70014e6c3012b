//! The timers that send `SIGPROF` to each thread in proportion to its CPU time.
//!
//! Each thread has its own timer, because older kernels deliver the signal of a process-wide timer
//! mostly to the main thread. A sleeping thread uses no CPU time, so it is not woken.

use super::handler::{self, Sample, Sink};
use crossbeam::queue::ArrayQueue;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ptr::null_mut;
use std::sync::Arc;
use std::time::Duration;

/// The CPU time that a thread uses between two samples.
pub const PERIOD: Duration = Duration::from_millis(4);
/// The interval at which the owner of a [`Sampler`] must take its samples.
pub const DRAIN_EVERY: Duration = Duration::from_millis(50);
/// The capacity of the queue for each CPU, in samples. It covers a delay of 0.5 s.
const SAMPLES_PER_CPU: usize = 128;
/// The low bits of the clock id that selects one thread's scheduled CPU time.
const THREAD_CPU_CLOCK: libc::clockid_t = 0b110;

/// Samples every thread but the one that owns it, until it is dropped. A process can have only one
/// at a time.
pub struct Sampler {
    sink: Arc<Sink>,
    timers: BTreeMap<libc::pid_t, Timer>,
}

/// A POSIX timer, which is deleted on drop.
struct Timer(libc::timer_t);

impl Sampler {
    /// Starts sampling. Fails if `/proc` or POSIX timers are unavailable, or another sampler runs.
    pub fn start() -> io::Result<Sampler> {
        let memory = File::open("/proc/self/mem").map_err(failed("open /proc/self/mem"))?;
        let threads = other_threads()?;

        // At most one thread runs on each CPU, and a CPU quota does not change that.
        // SAFETY: the call takes no pointer.
        let cpus = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) }.unsigned_abs() as usize;
        let samples = ArrayQueue::new(cpus.min(threads.len()).max(1) * SAMPLES_PER_CPU);

        let sink = Arc::new(Sink { memory, samples });
        handler::attach(Arc::clone(&sink))?;
        let mut sampler = Sampler { sink, timers: BTreeMap::new() };
        sampler.follow_threads()?;
        Ok(sampler)
    }

    /// Starts sampling the threads that have started since the last call, and forgets those that
    /// have ended.
    pub fn follow_threads(&mut self) -> io::Result<()> {
        let threads = other_threads()?;
        self.timers.retain(|thread, _| threads.contains(thread));

        for thread in threads {
            if self.timers.contains_key(&thread) {
                continue;
            }
            match Timer::start(thread) {
                Ok(timer) => _ = self.timers.insert(thread, timer),
                // The thread has just ended.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ESRCH)) => {}
                Err(error) => return Err(failed("start a timer with timer_create")(error)),
            }
        }
        Ok(())
    }

    /// Returns the samples that were taken since the last call.
    pub fn drain_samples(&self) -> impl Iterator<Item = Sample> {
        let samples = &self.sink.samples;
        std::iter::from_fn(|| samples.pop()).take(samples.capacity())
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.timers.clear();
        handler::detach();
    }
}

impl Timer {
    fn start(thread: libc::pid_t) -> io::Result<Timer> {
        // SAFETY: all zeros is a valid `sigevent`.
        let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
        event.sigev_notify = libc::SIGEV_THREAD_ID;
        event.sigev_notify_thread_id = thread;
        event.sigev_signo = libc::SIGPROF;

        let clock = (!thread << 3) | THREAD_CPU_CLOCK;
        let mut id = null_mut();
        // SAFETY: both pointers are valid during the call.
        let created = unsafe { libc::timer_create(clock, &raw mut event, &raw mut id) };
        if created != 0 {
            return Err(io::Error::last_os_error());
        }
        let timer = Timer(id);

        let period = libc::timespec { tv_sec: 0, tv_nsec: PERIOD.subsec_nanos().into() };
        let schedule = libc::itimerspec { it_interval: period, it_value: period };
        // SAFETY: the timer exists, and the call only reads `schedule`.
        let armed = unsafe { libc::timer_settime(timer.0, 0, &raw const schedule, null_mut()) };
        if armed != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(timer)
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// Lists the process's threads, except the calling one. A handler that interrupted the queue's
/// consumer could otherwise wait for that consumer forever.
fn other_threads() -> io::Result<BTreeSet<libc::pid_t>> {
    let own = rustix::thread::gettid().as_raw_nonzero().get();
    let entries = fs::read_dir("/proc/self/task").map_err(failed("list /proc/self/task"))?;
    let threads = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(threads.filter(|thread| *thread != own).collect())
}

/// Returns a function that adds the failed step to an error.
fn failed(step: &'static str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {step}: {error}"))
}
