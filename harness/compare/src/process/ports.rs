//! Chooses free ports on the loopback interface.

use anyhow::{Context, Result};
use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// The lowest port that `free_ports` returns. All `COUNT` ports from here are below Linux's
/// ephemeral range, so no outgoing connection can take a chosen port before the server binds it.
const FIRST: u32 = 20_000;
const COUNT: u32 = 12_000;

static TRIED: AtomicU32 = AtomicU32::new(0);

/// Returns ports that are free now and that no earlier call has returned.
pub fn free_ports<const N: usize>() -> Result<[u16; N]> {
    // Derive the starting port from the process id, so that concurrent runs are unlikely to choose
    // the same ports.
    let offset = std::process::id() % (COUNT / 100) * 100;
    let tries = std::iter::repeat_with(|| TRIED.fetch_add(1, Ordering::Relaxed));
    let ports = tries.take_while(|n| *n < COUNT).map(|n| (FIRST + (offset + n) % COUNT) as u16);
    let free: Vec<_> =
        ports.filter(|port| TcpListener::bind(address(*port)).is_ok()).take(N).collect();
    free.try_into().ok().with_context(|| format!("no free port from {FIRST} to {}", FIRST + COUNT))
}

/// Returns the loopback address with this port.
pub fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}
