//! Notifications to systemd, if it started the node: `sd_notify(3)` datagrams to `NOTIFY_SOCKET`.
//!
//! | message | sent |
//! |---|---|
//! | `STATUS=` | with the text of `/readyz`, whenever that changes |
//! | `READY=1` | once `/readyz` succeeds, so that the next node may restart when `systemctl restart` returns |
//! | `WATCHDOG=1` | whenever all engines have answered a status query |
//! | `STOPPING=1` | when the leadership transfer begins |
//!
//! The watchdog does not require a majority. A node without one is healthy, and restarting it would not bring its peers back.

use crate::http::Site;
use node::io::executor;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Between two looks at a node that was not ready yet.
const STARTING_LOOK_EVERY: Duration = Duration::from_millis(100);
/// Between two looks at one that was, at most.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(1);
/// Looks within the watchdog's time, at least: a few may find an engine busy.
const LOOKS_MIN: u32 = 4;

/// Tells systemd how the node is, until the task is dropped. Ends at once where nobody listens.
pub async fn keep_told(site: Arc<Site>) {
    let Some(mut manager) = Manager::of_environment() else { return };
    let watchdog = std::env::var("WATCHDOG_USEC").ok().and_then(|it| it.parse().ok());
    let every = watchdog.map_or(LOOK_EVERY_MAX, |it| Duration::from_micros(it) / LOOKS_MIN);
    let mut told = Told::default();
    loop {
        let seen = look(&site).await;
        if manager.send(&told.lacks(&seen)) {
            told.learn(seen);
        }
        let rest = if told.ready { LOOK_EVERY_MAX } else { STARTING_LOOK_EVERY };
        executor::sleep(rest.min(every)).await;
    }
}

/// Tells systemd that the node has begun to stop.
pub fn tell_stopping() {
    if let Some(mut manager) = Manager::of_environment() {
        manager.send("STOPPING=1\nSTATUS=the node is stopping\n");
    }
}

/// How the node was at one look.
struct Seen {
    /// Why it was not ready.
    unready: Option<String>,
    /// Whether every engine answered.
    answers: bool,
}

impl Seen {
    fn status(&self) -> &str {
        self.unready.as_deref().unwrap_or("ready")
    }
}

async fn look(site: &Site) -> Seen {
    let Some(serving) = site.serving.get() else {
        return Seen { unready: Some(site.startup.why()), answers: false };
    };
    let gathered = (serving.gather)().await;
    let answers = gathered.engines.len() == serving.facts.engines as usize;
    Seen { unready: gathered.unready(&serving.facts), answers }
}

/// What systemd knows.
#[derive(Default)]
struct Told {
    status: String,
    ready: bool,
}

impl Told {
    /// What is to be said of a look, a line for each word.
    fn lacks(&self, seen: &Seen) -> String {
        let mut words = String::new();
        if seen.status() != self.status {
            words += &format!("STATUS={}\n", seen.status().replace('\n', " "));
        }
        if seen.unready.is_none() && !self.ready {
            words += "READY=1\n";
        }
        if seen.answers {
            words += "WATCHDOG=1\n";
        }
        words
    }

    fn learn(&mut self, seen: Seen) {
        self.ready |= seen.unready.is_none();
        self.status = seen.status().to_owned();
    }
}

/// The way to systemd.
struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    /// Whether the last send failed: people are told once.
    fails: bool,
}

impl Manager {
    fn of_environment() -> Option<Manager> {
        let name = std::env::var_os("NOTIFY_SOCKET")?;
        let made = Manager::at(&name);
        made.inspect_err(|e| warn!("cannot use NOTIFY_SOCKET={name:?}: {e}")).ok()
    }

    fn at(name: &OsStr) -> io::Result<Manager> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        // This thread has other work than to wait for a manager that does not read.
        socket.set_nonblocking(true)?;
        Ok(Manager { socket, address, fails: false })
    }

    /// Says whether the words went out.
    fn send(&mut self, words: &str) -> bool {
        if words.is_empty() {
            return true;
        }
        let sent = self.socket.send_to_addr(words.as_bytes(), &self.address);
        if let (Err(e), false) = (&sent, self.fails) {
            warn!(
                "cannot send the node's status to systemd, which may therefore kill the node: {e}"
            );
        }
        self.fails = sent.is_err();
        sent.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_hears_nothing_while_an_engine_is_silent() {
        let mut told = Told::default();
        told.learn(Seen { unready: None, answers: true });
        let silent = Seen { unready: Some("1 of 2 engines did not answer".into()), answers: false };
        assert_eq!(told.lacks(&silent), "STATUS=1 of 2 engines did not answer\n");
        told.learn(silent);
        let again = Seen { unready: None, answers: true };
        assert_eq!(told.lacks(&again), "STATUS=ready\nWATCHDOG=1\n");
    }
}
