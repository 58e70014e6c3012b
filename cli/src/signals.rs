//! Signal handling. A terminating signal closes the session before the process exits, and signals
//! that were ignored at startup stay ignored.

use crate::output::Failure;
use client::Client;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The termination signals that this process handles.
pub const ENDING: [i32; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];

/// The time allowed for closing the session before exit. An unclosed session expires after its TTL.
pub const CLOSE_MAX: Duration = Duration::from_secs(2);

/// Set once a termination signal has arrived.
static IS_ENDING: AtomicBool = AtomicBool::new(false);

/// Makes a termination signal close the client before the process exits. Closing cancels the
/// client's waits and releases anything that was granted meanwhile. A second signal exits
/// immediately.
pub fn close_client_on_signal(client: &Client) -> Result<(), Failure> {
    let mut signals = Signals::new(not_ignored(&ENDING)?)?;
    let mut open = Some(client.clone());

    std::thread::spawn(move || {
        for signal in signals.forever() {
            let Some(client) = open.take() else { end_by(signal) };
            IS_ENDING.store(true, Ordering::SeqCst);
            std::thread::spawn(move || {
                client.close_within(CLOSE_MAX);
                end_by(signal);
            });
        }
    });
    Ok(())
}

/// Blocks forever if a signal is terminating the process, so that the results of interrupted calls
/// are not reported.
pub fn park_if_terminating() {
    while IS_ENDING.load(Ordering::SeqCst) {
        std::thread::park();
    }
}

/// Terminates this process with the default action of `signal`.
pub fn end_by(signal: i32) -> ! {
    // A container's first process is immune to default actions, and this call would then abort it.
    if std::process::id() != 1 {
        let _alive = emulate_default_handler(signal);
    }
    std::process::exit(128 + signal)
}

/// Returns the signals in `signals` that were not ignored at startup. A process started by `nohup`
/// or as a shell's background job inherits some ignored signals.
pub fn not_ignored(signals: &[i32]) -> Result<Vec<i32>, Failure> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);

    let is_heeded = |signal: &i32| ignored & (1 << (signal - 1)) == 0;
    Ok(signals.iter().copied().filter(is_heeded).collect())
}
