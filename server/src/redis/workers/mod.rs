//! The threads that run Lua.
//!
//! A busy thread reserves a small memory limit from the node's pool, which is never refused. A
//! script that outgrows its limit runs again with a higher one. If the pool has no room for that
//! beside the other large scripts, the script waits for them, and runs alone with the room that is
//! free. It never waits for buffers, whose owners might be waiting for scripts.

mod scheduler;

pub use scheduler::{Owner, Source};

use crate::pool::{Pool, Share, Use};
use lua::{Limits, Sandbox};
use node::host::collation;
use resp::Reply;
use scheduler::Scheduler;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};
use wire::auth::PrincipalId;

/// The stack size that the Lua sandbox needs, in bytes.
const STACK_BYTES: usize = 8 << 20;
/// The bounds on the number of threads. With fewer than two, one principal's scripts could delay
/// all others.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;
/// The node's memory for each thread, in bytes.
const MEMORY_PER_THREAD: usize = 1 << 30;
/// The bounds on the memory limit of a script's first run, in bytes. It is 1/128 of the node's
/// memory.
const FIRST_BYTES_MIN: usize = 1 << 20;
const FIRST_BYTES_MAX: usize = 8 << 20;
/// The factor by which the memory limit rises for each further run.
const GROWTH: usize = 8;
/// The number of times that a script's limit applies: inside and outside the Lua heap.
const HEAPS: usize = 2;

type Task = Box<dyn FnOnce(&mut Worker<'_>) + Send>;

/// A node's Lua threads. A new thread starts when all others are busy, and runs until the process
/// exits.
pub struct Workers {
    threads_max: usize,
    pool: Arc<Pool>,
    /// The lock that large scripts share, and that one takes exclusively to run alone.
    large: RwLock<()>,
    state: Mutex<State>,
    has_task: Condvar,
}

struct State {
    scheduler: Scheduler<Task>,
    threads: usize,
}

/// One thread's interpreter.
pub struct Worker<'a> {
    sandbox: Sandbox,
    /// The memory limit of a script's first run, in bytes.
    first_bytes: usize,
    share: Share<&'a Pool>,
    workers: &'a Workers,
}

impl Worker<'_> {
    /// Calls `work`, which runs or compiles one script, and calls it again with more memory while
    /// it runs out of that. Also returns the time lost before the last call.
    pub fn run(&mut self, mut work: impl FnMut(&mut Sandbox) -> Reply) -> (Reply, Duration) {
        let began = Instant::now();
        let mut reply = work(&mut self.sandbox);
        let mut lost = Duration::ZERO;

        let bytes_max = Limits::default().memory_bytes;
        let mut bytes = self.first_bytes;
        while self.sandbox.ran_out_of_memory() && bytes < bytes_max {
            let wanted = (GROWTH * bytes).min(bytes_max);
            bytes = self.with_limit(wanted, |sandbox| {
                lost = began.elapsed();
                reply = work(sandbox);
            });

            if bytes < wanted && self.sandbox.ran_out_of_memory() {
                return (pool_exhausted(bytes), lost);
            }
        }
        (reply, lost)
    }

    /// Calls `work` with a memory limit of `wanted` bytes, or with a lower one if the pool lacks
    /// the room even for this script alone. Returns the limit.
    fn with_limit(&mut self, wanted: usize, work: impl FnOnce(&mut Sandbox)) -> usize {
        let large = &self.workers.large;
        let beside_others = large.read().unwrap_or_else(PoisonError::into_inner);
        let is_reserved = self.share.try_reserve(HEAPS * wanted);
        if is_reserved {
            self.run_reserved(wanted, work);
            return wanted;
        }
        drop(beside_others);

        let _alone = large.write().unwrap_or_else(PoisonError::into_inner);
        let bytes = self.share.reserve_free(HEAPS * wanted) / HEAPS;
        self.run_reserved(bytes, work);
        bytes
    }

    /// Calls `work` with a memory limit of `bytes`, and then frees that memory and its reservation.
    fn run_reserved(&mut self, bytes: usize, work: impl FnOnce(&mut Sandbox)) {
        self.sandbox.set_limits(limits(bytes));
        work(&mut self.sandbox);

        self.sandbox.set_limits(limits(self.first_bytes));
        self.share.shrink(HEAPS * self.first_bytes);
    }

    /// Reserves the memory for the first runs of a principal's scripts.
    fn prepare_for(&mut self, principal: PrincipalId) {
        let bytes = (self.workers.pool.size().memory / 128).clamp(FIRST_BYTES_MIN, FIRST_BYTES_MAX);
        if bytes != self.first_bytes {
            self.first_bytes = bytes;
            self.sandbox.set_limits(limits(bytes));
        }

        self.share.assign(principal);
        self.share.resize(HEAPS * bytes);
    }
}

impl Workers {
    /// Creates the workers, with no thread yet. With little memory, fewer scripts run at once.
    pub fn new(pool: Arc<Pool>) -> Workers {
        let threads_max = (pool.size().memory / MEMORY_PER_THREAD).clamp(THREADS_MIN, THREADS_MAX);
        let state = Mutex::new(State { scheduler: Scheduler::new(threads_max), threads: 0 });
        Workers { threads_max, pool, large: RwLock::new(()), state, has_task: Condvar::new() }
    }

    /// Queues a task for the Lua threads, and waits for its result. The task is skipped if the
    /// caller stops waiting first.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        owner: Owner,
        task: impl FnOnce(&mut Worker<'_>) -> T + Send + 'static,
    ) -> Result<T, Reply> {
        let (tell, told) = async_channel::bounded(1);
        let task = move |worker: &mut Worker<'_>| {
            if !tell.is_closed() {
                let _connection_closed = tell.try_send(task(worker));
            }
        };
        self.submit(owner, Box::new(task))
            .map_err(|why| format!("TRYAGAIN cannot start a thread for scripts: {why}"))
            .map_err(Reply::error)?;
        Ok(told.recv().await.expect("a panic ends the process"))
    }

    /// Queues a task for the Lua threads. Fails if there is no thread, and none can be started.
    pub fn submit(self: &Arc<Self>, owner: Owner, task: Task) -> std::io::Result<()> {
        let mut state = self.state();
        if state.threads <= state.scheduler.owners() && state.threads < self.threads_max {
            let (workers, builder) = (Arc::clone(self), std::thread::Builder::new());
            let builder = builder.name("tercet-lua".into()).stack_size(STACK_BYTES);
            match builder.spawn(move || workers.serve()) {
                Ok(_) => state.threads += 1,
                Err(why) if state.threads == 0 => return Err(why),
                Err(_) => {}
            }
        }
        let needs_thread = state.scheduler.push(owner, task);
        drop(state);
        if needs_thread {
            self.has_task.notify_one();
        }
        Ok(())
    }

    fn serve(&self) {
        let mut sandbox = Sandbox::new(limits(FIRST_BYTES_MAX)).expect("Lua's libraries load");
        sandbox.set_seed(getrandom::u32().unwrap_or_default());
        let mut worker = Worker {
            sandbox: sandbox.on_deadline(collation::interrupt_after),
            first_bytes: FIRST_BYTES_MAX,
            share: Share::new(&self.pool, Use::Scripts, PrincipalId::ANONYMOUS),
            workers: self,
        };

        let mut state = self.state();
        loop {
            let Some((owner, task)) = state.scheduler.take() else {
                worker.share.shrink(0);
                state = self.has_task.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            drop(state);
            worker.prepare_for(owner.principal);
            task(&mut worker);
            state = self.state();
            state.scheduler.finish(owner);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn limits(memory_bytes: usize) -> Limits {
    Limits { memory_bytes, ..Limits::default() }
}

/// The error for a script that needs more than the `bytes` that the pool could give it.
fn pool_exhausted(bytes: usize) -> Reply {
    Reply::error(format!(
        "ERR Script exceeded the memory limit of {bytes} bytes; its writes were discarded. The node's memory pool has no more room for it. Retry, or raise --memory"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::Occupied;
    use futures_lite::future::{block_on, zip};
    use lua::{Outcome, Script};
    use resp::Protocol;

    /// Answers a command with 1, or with 0 if another thread is inside one.
    struct Exclusive(Arc<Mutex<()>>);

    impl lua::Host for Exclusive {
        fn call(&mut self, _: &[bytes::Bytes]) -> Reply {
            let inside = self.0.try_lock();
            std::thread::sleep(Duration::from_millis(100));
            Reply::Integer(inside.is_ok().into())
        }
    }

    #[test]
    fn a_comparison_of_strings_is_interrupted_only_after_the_deadline() {
        let script = Script::new(r"local s = ('\0'):rep(1e4) return s .. 'a' < s .. 'b'".into());
        let run = |notify| {
            let limits = Limits { time: Duration::from_secs(120), ..Limits::default() };
            let mut lua = Sandbox::new(limits).unwrap().on_deadline(notify);
            lua.run(&script, &[], &[], Protocol::Resp3, &mut Exclusive(Arc::default()))
        };
        assert_eq!(run(collation::interrupt_after), Outcome::Finished(Reply::Integer(1)));
        // The sandbox does not know of this earlier deadline, so it lets the interrupted result
        // through.
        assert_eq!(
            run(|_| collation::interrupt_after(Instant::now())),
            Outcome::Finished(Reply::Null)
        );
    }

    /// Runs a script that allocates `bytes`, and then enters a command under the lock `inside`.
    async fn allocate(
        workers: &Arc<Workers>,
        connection: u64,
        bytes: usize,
        inside: Arc<Mutex<()>>,
    ) -> Reply {
        let source = format!("string.rep('x', {bytes}) return redis.call('PING')");
        let script = Script::new(source.into());
        let mut host = Exclusive(inside);
        let run =
            move |lua: &mut Sandbox| match lua.run(&script, &[], &[], Protocol::Resp3, &mut host) {
                Outcome::Finished(reply) | Outcome::Aborted(reply) => reply,
            };

        let owner =
            Owner { principal: PrincipalId::ANONYMOUS, source: Source::Connection(connection) };
        workers.run(owner, move |worker| worker.run(run).0).await.unwrap()
    }

    /// Returns the pool of a node with 128 MiB, whose data leaves 16 MiB for shares.
    fn small_pool() -> Arc<Pool> {
        let pool = Pool::new(128 << 20);
        pool.resize(128 << 20, Occupied { data: 88 << 20, ..Occupied::default() });
        assert_eq!(pool.size().shared, 16 << 20);
        Arc::new(pool)
    }

    #[test]
    fn scripts_that_do_not_fit_together_take_turns() {
        let workers = Arc::new(Workers::new(small_pool()));
        let inside = Arc::default();
        let run = |connection| allocate(&workers, connection, 5_000_000, Arc::clone(&inside));
        assert_eq!(block_on(zip(run(1), run(2))), (Reply::Integer(1), Reply::Integer(1)));
    }

    #[test]
    fn a_script_does_not_wait_for_buffers_that_fill_the_pool() {
        let pool = small_pool();
        let workers = Arc::new(Workers::new(Arc::clone(&pool)));
        let run = |bytes| block_on(allocate(&workers, 1, bytes, Arc::default()));

        let mut buffers = Share::new(&*pool, Use::Redis, PrincipalId::ANONYMOUS);
        buffers.resize(32 << 20);
        assert_eq!(run(500_000), Reply::Integer(1));
        assert_eq!(run(5_000_000), pool_exhausted(1 << 20));

        drop(buffers);
        assert_eq!(run(5_000_000), Reply::Integer(1));
        wait::until("idle threads reserve nothing", || pool.uses().iter().all(|(_, it)| *it == 0));
    }
}
