//! A real `fork`, which no safe function does.

use rustix::process::{Pid, WaitOptions, waitpid};
use std::ffi::c_int;

unsafe extern "C" {
    fn fork() -> c_int;
    safe fn _exit(status: c_int) -> !;
}

/// Whether something holds in a child of this process. It must wait for nothing that another thread may have had, and not panic.
pub fn holds_in_child(holds: impl FnOnce() -> bool) -> bool {
    // SAFETY: the child runs `holds` and ends without running a destructor. The system's allocator is made to be used there.
    let child = unsafe { fork() };
    assert!(child >= 0, "a process can be made");
    if child == 0 {
        _exit(c_int::from(!holds()));
    }
    let ended = waitpid(Pid::from_raw(child), WaitOptions::empty()).expect("it is our child");
    ended.and_then(|(_, status)| status.exit_status()) == Some(0)
}
