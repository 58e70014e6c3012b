//! The threads that run Lua.

use super::scheduler::{Owner, Scheduler, THREADS_MAX};
use lua::{Limits, Sandbox};
use resp::Reply;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The stack size that the Lua sandbox needs, in bytes.
const STACK_BYTES: usize = 8 << 20;

type Task = Box<dyn FnOnce(&mut Sandbox) + Send>;

/// A node's pool of Lua threads. A new thread starts when all others are busy, and runs until the process exits.
#[derive(Default)]
pub struct Workers {
    state: Mutex<State>,
    has_task: Condvar,
}

#[derive(Default)]
struct State {
    scheduler: Scheduler<Task>,
    threads: usize,
}

impl Workers {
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
        if state.threads <= state.scheduler.owners() && state.threads < THREADS_MAX {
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
        let mut sandbox = Sandbox::new(Limits::default()).expect("Lua's libraries load");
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
