//! The threads that run Lua.

use super::scheduler::{Owner, Scheduler};
use lua::{Limits, Sandbox};
use resp::Reply;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The stack size that the Lua sandbox needs, in bytes.
const STACK_BYTES: usize = 8 << 20;
/// The bounds on the number of threads. With fewer than two, one principal's scripts could delay all others.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 8;

type Task = Box<dyn FnOnce(&mut Sandbox) + Send>;

/// A node's pool of Lua threads. A new thread starts when all others are busy, and runs until the process exits.
pub struct Workers {
    threads_max: usize,
    limits: Limits,
    state: Mutex<State>,
    has_task: Condvar,
}

struct State {
    scheduler: Scheduler<Task>,
    threads: usize,
}

impl Workers {
    /// Creates a pool whose scripts take at most `memory_bytes` together. With little memory, fewer scripts run at
    /// once. With less still, each gets a lower limit.
    pub fn new(memory_bytes: usize) -> Workers {
        // A script's limit applies twice: inside and outside the Lua heap.
        let (sum_of_limits, most) = (memory_bytes / 2, Limits::default());
        let threads_max = (sum_of_limits / most.memory_bytes).clamp(THREADS_MIN, THREADS_MAX);
        let limits =
            Limits { memory_bytes: most.memory_bytes.min(sum_of_limits / threads_max), ..most };
        let state = Mutex::new(State { scheduler: Scheduler::new(threads_max), threads: 0 });
        Workers { threads_max, limits, state, has_task: Condvar::new() }
    }

    /// Queues a task for the Lua threads, and waits for its result.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        owner: Owner,
        task: impl FnOnce(&mut Sandbox) -> T + Send + 'static,
    ) -> Result<T, Reply> {
        let (tell, told) = async_channel::bounded(1);
        let task = move |sandbox: &mut Sandbox| {
            let _connection_closed = tell.try_send(task(sandbox));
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
        let mut sandbox = Sandbox::new(self.limits).expect("Lua's libraries load");
        let mut state = self.state();
        loop {
            let Some((owner, task)) = state.scheduler.take() else {
                state = self.has_task.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            drop(state);
            task(&mut sandbox);
            state = self.state();
            state.scheduler.finish(owner);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
