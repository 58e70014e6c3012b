//! The client's startup: its state, its first handle and its I/O thread.

use super::call::SlotId;
use super::clock::Moment;
use super::config::Config;
use super::error::Error;
use super::handle::Handle;
use super::io::shared::Shared;
use super::io::state::{Inner, SESSION, SESSIONS};
use super::io::threads;
use super::net::poller::{Poller, Reader};
use crate::core::{Resume, Settings};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Starts a client. The returned slot completes once the client knows the cluster's topology.
pub(crate) fn launch(config: Config) -> Result<(Arc<Handle>, SlotId), Error> {
    let (poller, sleeper, registry) = Poller::new().map_err(no_poller)?;
    let extra = (1..config.io_threads).map(|_| Reader::new());
    let (readers, mut registries): (Vec<_>, Vec<_>) =
        extra.collect::<Result<_, _>>().map_err(no_poller)?;
    registries.insert(0, registry);

    let (handle, slot) = assemble(config, poller, registries)?;
    threads::start(handle.shared(), sleeper, readers).map_err(|what| Error::Machine { what })?;
    Ok((handle, slot))
}

pub(super) fn no_poller(error: std::io::Error) -> Error {
    Error::Machine { what: format!("could not create a poller: {error}") }
}

/// Creates a client's state and first handle, without starting an I/O thread. The slot is completed
/// once the topology is known.
pub(super) fn assemble(
    config: Config,
    poller: Poller,
    registries: Vec<mio::Registry>,
) -> Result<(Arc<Handle>, SlotId), Error> {
    let mut seed = [0u8; 16];
    if let Err(error) = getrandom::fill(&mut seed) {
        let what = format!("no randomness for a session's id: {error}");
        return Err(Error::Machine { what });
    }

    let (inner, slot) = Inner::new(Moment::now(), settings(&config, seed), &config, registries);
    let handle = Handle::new(Shared::new(config, whoami(), poller, inner), SESSION, None, None);
    Ok((handle, slot))
}

/// Returns the host name and the process id.
fn whoami() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = host.trim();
    format!("{} {}", if host.is_empty() { "?" } else { host }, std::process::id())
}

/// Converts the client's configuration to the core's settings.
fn settings(config: &Config, seed: [u8; 16]) -> Settings {
    // A resumed session must not reuse a call sequence number, or the cluster would take a new call
    // for a retry. Start at the Unix time in microseconds, which exceeds every number that the
    // previous process used.
    let resume = config.resume.map(|session| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let sequence = u64::try_from(now.as_micros()).unwrap_or(u64::MAX / 2);
        Resume { session, sequence }
    });

    Settings {
        addresses: config.addresses.iter().map(|address| Arc::from(address.as_str())).collect(),
        map: None,
        session_ttl: config.session_ttl,
        ready_within: config.deadline,
        lanes: config.connections,
        sessions: SESSIONS,
        resume,
        seed,
    }
}
