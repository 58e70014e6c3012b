//! The threads that run Lua.

mod scheduler;

pub use scheduler::Owner;

use crate::config::MemoryBudget;
use lua::{Limits, Sandbox};
use node::host::collation;
use resp::Reply;
use scheduler::Scheduler;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The stack size that the Lua sandbox needs, in bytes.
const STACK_BYTES: usize = 8 << 20;
/// The bounds on the number of threads. With fewer than two, one principal's scripts could delay
/// all others.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;

type Task = Box<dyn FnOnce(&mut Worker<'_>) + Send>;

/// A node's pool of Lua threads. A new thread starts when all others are busy, and runs until the
/// process exits.
pub struct Workers {
    threads_max: usize,
    limits: Limits,
    /// The higher limits that one thread at a time may use. `None` if `limits` are already the
    /// highest.
    overdraft: Option<Mutex<Limits>>,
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
    pool: &'a Workers,
}

impl Worker<'_> {
    pub fn set_seed(&mut self, seed: u32) {
        self.sandbox.set_seed(seed);
    }

    /// Calls `work`, which runs or compiles one script. If the script outgrows this thread's
    /// memory, waits for the overdraft and calls `work` again. Also returns the time lost before
    /// that second call.
    pub fn run<T>(&mut self, mut work: impl FnMut(&mut Sandbox) -> T) -> (T, Duration) {
        let (began, result) = (Instant::now(), work(&mut self.sandbox));
        let overdraft = self.pool.overdraft.as_ref().filter(|_| self.sandbox.ran_out_of_memory());
        let Some(overdraft) = overdraft else { return (result, Duration::ZERO) };
        let higher = overdraft.lock().unwrap_or_else(PoisonError::into_inner);
        self.sandbox.set_limits(*higher);
        let (lost, result) = (began.elapsed(), work(&mut self.sandbox));
        self.sandbox.set_limits(self.pool.limits);
        (result, lost)
    }
}

impl Workers {
    /// Creates a pool with no threads yet. With little memory, fewer scripts run at once. With less
    /// still, large scripts take turns.
    pub fn new(memory: MemoryBudget) -> Workers {
        // A script's limit applies twice: inside and outside the Lua heap.
        let (sum_of_limits, most) = (memory.scripts() / 2, Limits::default());
        let threads_max = (sum_of_limits / most.memory_bytes).clamp(THREADS_MIN, THREADS_MAX);
        let [limits, higher] = [sum_of_limits / threads_max, memory.large_script()]
            .map(|bytes| Limits { memory_bytes: most.memory_bytes.min(bytes), ..most });
        let overdraft = (higher != limits).then(|| Mutex::new(higher));
        let state = Mutex::new(State { scheduler: Scheduler::new(threads_max), threads: 0 });
        Workers { threads_max, limits, overdraft, state, has_task: Condvar::new() }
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

    fn submit(self: &Arc<Self>, owner: Owner, task: Task) -> std::io::Result<()> {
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
        let sandbox = Sandbox::new(self.limits).expect("Lua's libraries load");
        let mut worker =
            Worker { sandbox: sandbox.on_deadline(collation::interrupt_after), pool: self };
        let mut state = self.state();
        loop {
            let Some((owner, task)) = state.scheduler.take() else {
                state = self.has_task.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            drop(state);
            task(&mut worker);
            state = self.state();
            state.scheduler.finish(owner);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, zip};
    use lua::{Outcome, Script};
    use resp::Protocol;
    use wire::auth::PrincipalId;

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

    #[test]
    fn scripts_that_outgrow_their_share_take_turns() {
        let (workers, inside) = (Arc::new(Workers::new(MemoryBudget(128 << 20))), Arc::default());
        let run = |connection| {
            let script = Script::new("string.rep('x', 5e6) return redis.call('PING')".into());
            let mut host = Exclusive(Arc::clone(&inside));
            workers.run(Owner { principal: PrincipalId::ANONYMOUS, connection }, move |worker| {
                worker.run(|lua| lua.run(&script, &[], &[], Protocol::Resp3, &mut host)).0
            })
        };
        let alone = Ok(Outcome::Finished(Reply::Integer(1)));
        assert_eq!(block_on(zip(run(1), run(2))), (alone.clone(), alone));
    }
}
