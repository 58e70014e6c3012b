//! A replacement for the C library's `strcoll`, with which a Lua script's time limit can interrupt
//! a comparison of strings.
//!
//! Lua orders two strings by calling `strcoll` once for each of their zero bytes. With strings of
//! many megabytes, that one instruction takes up to a second, and no Lua hook runs inside it. The
//! server never sets a locale, so `strcoll` is otherwise the same as `strcmp`.

use std::cell::Cell;
use std::ffi::{c_char, c_int};
use std::time::Instant;

/// The number of calls between two readings of the clock.
const CALLS_PER_CHECK: u32 = 1024;

thread_local! {
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
    static CALLS: Cell<u32> = const { Cell::new(0) };
}

/// Makes this thread's comparisons end early after `deadline`. Their results can then be wrong, so
/// the caller must discard the work that they belong to.
pub fn interrupt_after(deadline: Instant) {
    DEADLINE.set(Some(deadline));
}

// SAFETY: the signature is the C library's, and a program's own definition takes precedence over
// the library's.
#[unsafe(no_mangle)]
unsafe extern "C" fn strcoll(left: *const c_char, right: *const c_char) -> c_int {
    CALLS.set((CALLS.get() + 1) % CALLS_PER_CHECK);
    if CALLS.get() == 0 && DEADLINE.get().is_some_and(|deadline| Instant::now() > deadline) {
        return 1;
    }
    // SAFETY: the caller passes two strings that end in a zero byte.
    unsafe { libc::strcmp(left, right) }
}
