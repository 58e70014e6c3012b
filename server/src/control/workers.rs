//! Threads for blocking file operations. Each data thread has its own, so their throughput grows
//! with the cores, and no data thread waits for another's files.

use super::WeakDataPlane;
use crossbeam::channel::{Receiver, Sender};
use std::io;
use std::thread::JoinHandle;

/// One worker's jobs, each with its engine. The queue has no limit, because engines limit the jobs
/// that they have outstanding.
pub type Jobs<T> = Receiver<(u32, T)>;

/// The workers for one kind of job.
pub struct Workers<T> {
    data_plane: WeakDataPlane,
    queues: Vec<Sender<(u32, T)>>,
    threads: Vec<JoinHandle<()>>,
}

impl<T: Send + 'static> Workers<T> {
    /// Runs `work` on a new thread for each data thread. It must return once its queue is closed.
    pub fn start(
        name: &str,
        data_plane: &WeakDataPlane,
        work: impl FnOnce(&Jobs<T>, &WeakDataPlane) + Clone + Send + 'static,
    ) -> io::Result<Workers<T>> {
        let data_threads = data_plane.upgrade().map_or(0, |plane| plane.threads());
        let mut queues = Vec::new();
        let mut threads = Vec::new();
        for _ in 0..data_threads {
            let (queue, jobs) = crossbeam::channel::unbounded();
            let work = work.clone();
            let data_plane = data_plane.clone();

            let builder = std::thread::Builder::new().name(name.into());
            threads.push(builder.spawn(move || work(&jobs, &data_plane))?);
            queues.push(queue);
        }

        Ok(Workers { data_plane: data_plane.clone(), queues, threads })
    }

    /// Queues a job. An engine's jobs run in order.
    pub fn send(&self, engine: u32, job: T) {
        if let Some(plane) = self.data_plane.upgrade() {
            // A worker ends early only after a fatal error, which it has reported.
            let _ = self.queues[plane.thread_of(engine)].send((engine, job));
        }
    }

    /// Closes the queues, and waits for the workers.
    pub fn join(self) {
        drop(self.queues);
        // The panic hook has already reported any panic.
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}
