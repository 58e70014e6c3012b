//! The control plane's executor: single-threaded tasks, timers and sockets over epoll. It needs no
//! io_uring and no locked memory.
//!
//! # How it works
//!
//! [`start`] creates the thread that runs the tasks. `async-io` adds one more thread and 3
//! descriptors to the process. Neither thread is pinned: each inherits the CPUs of the thread that
//! creates it.
//!
//! # Invariants
//!
//! - Dropping a [`Task`] cancels it, unless it was detached.
//! - A panic in a task makes the task thread panic.
//! - The executor ends with its main task. Other tasks are then leaked, so that no destructor can
//!   block or spawn while the task thread exits.

pub use async_executor::Task;
pub use async_io::Async;

use async_channel::{Receiver, Sender};
use async_executor::LocalExecutor;
use async_io::Timer;
use futures_lite::FutureExt;
use std::any::Any;
use std::cell::OnceCell;
use std::io;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

thread_local! {
    static CURRENT: OnceCell<Executor> = const { OnceCell::new() };
}

/// Starts a thread named `name`, which calls `main` and runs the resulting future. Joining the
/// thread yields the future's output.
///
/// # Errors
/// The operating system's error, if it cannot start a thread.
pub fn start<F>(
    name: &str,
    main: impl FnOnce() -> F + Send + 'static,
) -> io::Result<JoinHandle<F::Output>>
where
    F: Future<Output: Send> + 'static,
{
    Builder::new().name(name.into()).spawn(move || {
        let (panics, panicked) = async_channel::bounded(1);
        let tasks = ManuallyDrop::new(LocalExecutor::new());
        CURRENT.with(|current| {
            let executor = current.get_or_init(|| Executor { tasks, panics });
            // Spawn `main` as a task so that it is scheduled fairly. `LocalExecutor::run` polls the
            // future that is passed to it only once per 200 polls of its tasks.
            async_io::block_on(executor.tasks.run(spawn(main()).or(resume_first(panicked))))
        })
    })
}

/// Runs `future` as a task of this thread's executor.
///
/// # Panics
/// On a thread that [`start`] did not create.
pub fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    with_current(|executor| {
        let panics = executor.panics.clone();
        // Catch a panic in `future`, and send it to `resume_first`, which raises it again outside
        // any task and so ends the executor. `LocalExecutor` alone would discard the panic of a
        // task that nobody awaits.
        executor.tasks.spawn(async move {
            match AssertUnwindSafe(future).catch_unwind().await {
                Ok(output) => output,
                Err(panic) => {
                    let _only_the_first = panics.try_send(panic);
                    std::future::pending().await
                }
            }
        })
    })
}

/// Waits for `duration` without blocking the thread.
pub async fn sleep(duration: Duration) {
    Timer::after(duration).await;
}

/// Returns the output of `future`, or drops it and returns `None` after `duration`. A ready output
/// is returned even if the time has expired.
pub async fn timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let expired = async {
        sleep(duration).await;
        None
    };
    async { Some(future.await) }.or(expired).await
}

type Panic = Box<dyn Any + Send>;

struct Executor {
    tasks: ManuallyDrop<LocalExecutor<'static>>,
    panics: Sender<Panic>,
}

fn with_current<T>(with: impl FnOnce(&Executor) -> T) -> T {
    CURRENT.with(|current| with(current.get().expect("this thread runs an executor")))
}

async fn resume_first<T>(panicked: Receiver<Panic>) -> T {
    resume_unwind(panicked.recv().await.expect("the executor keeps a sender"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(30);
    const SHORT: Duration = Duration::from_millis(10);

    fn run<F: Future<Output = ()> + 'static>(main: fn() -> F) {
        start("test", main).unwrap().join().unwrap();
    }

    #[test]
    fn a_dropped_task_is_cancelled_and_a_detached_one_runs() {
        run(|| async {
            let (sender, receiver) = async_channel::unbounded();
            let send = |name| {
                let sender = sender.clone();
                spawn(async move { sender.send(name).await.unwrap() })
            };
            drop(send("dropped"));
            send("detached").detach();
            drop(sender);
            assert_eq!(receiver.recv().await, Ok("detached"));
            assert!(receiver.recv().await.is_err());
        });
    }

    #[test]
    fn a_panic_in_a_detached_task_ends_the_thread() {
        let thread = start("test", || async {
            spawn(async { panic!("planted") }).detach();
            sleep(LONG).await;
        });
        assert_eq!(thread.unwrap().join().unwrap_err().downcast_ref(), Some(&"planted"));
    }

    #[test]
    fn an_output_that_is_ready_wins_over_an_expired_timeout() {
        run(|| async { assert_eq!(timeout(Duration::ZERO, async { 7 }).await, Some(7)) });
    }

    #[test]
    fn a_task_whose_destructor_spawns_does_not_break_the_end() {
        struct SpawnsOnDrop;
        impl Drop for SpawnsOnDrop {
            fn drop(&mut self) {
                spawn(async {}).detach();
            }
        }
        run(|| async {
            spawn(async {
                let _guard = SpawnsOnDrop;
                sleep(LONG).await;
            })
            .detach();
            sleep(SHORT).await;
        });
    }
}
