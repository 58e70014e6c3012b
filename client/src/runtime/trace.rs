//! The thread-local trace id that calls carry.

use std::cell::Cell;

thread_local! {
    /// This thread's trace id, or all zeros if it has none.
    static CURRENT: Cell<[u8; 16]> = const { Cell::new([0; 16]) };
}

/// Runs `calls` under a trace id. Every call that the closure makes on this thread, with any
/// client, carries `trace_id` in all its attempts. Nodes that export spans add them to that trace;
/// see `docs/operate/monitoring.md`.
///
/// The id is a W3C trace id, and all zeros means no trace. It is read when a call is submitted.
/// Some operations submit their call, or further calls, only while they are waited for, so also
/// wrap the wait, or each poll of the future.
///
/// ```no_run
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let trace_id = 0x4bf92f3577b34da6a3ce929d0e0e4736_u128.to_be_bytes();
/// client::traced(trace_id, || client.cache().put("invoice/42", "paid").wait())?;
/// # Ok::<(), client::Error>(())
/// ```
pub fn traced<T>(trace_id: [u8; 16], calls: impl FnOnce() -> T) -> T {
    let _outer = Outer(CURRENT.replace(trace_id));
    calls()
}

/// Returns this thread's trace id.
pub(crate) fn current() -> [u8; 16] {
    CURRENT.get()
}

/// A guard that restores the enclosing scope's trace id when dropped, even during a panic.
struct Outer([u8; 16]);

impl Drop for Outer {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outer_trace_comes_back_also_after_a_panic() {
        traced([1; 16], || {
            assert_eq!(traced([2; 16], current), [2; 16]);
            assert!(std::panic::catch_unwind(|| traced([3; 16], || panic!("planted"))).is_err());
            assert_eq!(current(), [1; 16]);
        });
        assert_eq!(current(), [0; 16]);
    }
}
