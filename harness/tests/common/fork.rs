//! Calls the real `fork` system call, which has no safe wrapper.

use rustix::process::{Pid, WaitOptions, waitpid};
use std::ffi::c_int;

unsafe extern "C" {
    fn fork() -> c_int;
    safe fn _exit(status: c_int) -> !;
}

/// Runs `holds` in a forked child process, and returns its result. `holds` must not panic. It also
/// must not take a lock that another thread may have held at the fork, because that thread does not
/// exist in the child.
pub fn holds_in_child(holds: impl FnOnce() -> bool) -> bool {
    // SAFETY: the child runs `holds` and exits without running a destructor. The system allocator
    // is fork-safe.
    let child = unsafe { fork() };
    assert!(child >= 0, "a process can be made");
    if child == 0 {
        _exit(c_int::from(!holds()));
    }
    let ended = waitpid(Pid::from_raw(child), WaitOptions::empty()).expect("it is our child");
    ended.and_then(|(_, status)| status.exit_status()) == Some(0)
}
