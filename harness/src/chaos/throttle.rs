//! Takes most of a process's CPU time, as a quota does, by stopping and continuing it.

use rustix::process::{Pid, Signal, kill_process};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

const RUNS_FOR: Duration = Duration::from_millis(10);
const STOPS_FOR: Duration = Duration::from_millis(90);

/// Throttles a process until it is dropped. The process must not be reaped before that.
#[derive(Debug)]
pub struct Throttle(Option<(Sender<()>, JoinHandle<()>)>);

impl Throttle {
    /// Starts to throttle the process `pid`.
    pub fn start(pid: u32) -> Throttle {
        let pid = Pid::from_raw(pid.cast_signed()).expect("a child has an id");
        let (end, ended) = mpsc::channel();

        let thread = std::thread::spawn(move || {
            while kill_process(pid, Signal::STOP).is_ok() {
                let is_over = ended.recv_timeout(STOPS_FOR) != Err(RecvTimeoutError::Timeout);
                if kill_process(pid, Signal::CONT).is_err() || is_over {
                    return;
                }
                sleep(RUNS_FOR);
            }
        });
        Throttle(Some((end, thread)))
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.0.take() {
            drop(end);
            thread.join().expect("the thread does not panic");
        }
    }
}
