//! Notifications to systemd, if it started the node: `sd_notify(3)` datagrams to `NOTIFY_SOCKET`.
//!
//! | message | sent |
//! |---|---|
//! | `STATUS=` | with the text of `/readyz`, whenever that changes |
//! | `READY=1` | once `/readyz` succeeds, so that the next node may restart when `systemctl restart` returns |
//! | `WATCHDOG=1` | whenever all engines have answered a status query |
//! | `STOPPING=1` | when the leadership transfer begins |
//!
//! The watchdog does not require a majority. A node without one is healthy, and restarting it would
//! not bring its peers back.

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

/// The polling interval until the node is first ready.
const STARTING_POLL_EVERY: Duration = Duration::from_millis(100);
/// The maximum polling interval once the node has been ready.
const POLL_EVERY_MAX: Duration = Duration::from_secs(1);
/// The minimum number of polls per systemd watchdog period. Several are needed, because a poll
/// resets the watchdog only if every engine answers in time.
const POLLS_MIN: u32 = 4;

/// Reports the node's state to systemd until the task is dropped. Returns at once if
/// `NOTIFY_SOCKET` is not set.
pub async fn report_status(site: Arc<Site>) {
    let Some(mut manager) = Manager::of_environment() else { return };
    let watchdog = std::env::var("WATCHDOG_USEC").ok().and_then(|it| it.parse().ok());
    let every = watchdog.map_or(POLL_EVERY_MAX, |it| Duration::from_micros(it) / POLLS_MIN);

    let mut reported = Reported::default();
    loop {
        let seen = poll(&site).await;
        let is_sent = manager.send(&reported.notification(&seen));
        if is_sent {
            reported.record(seen);
        }

        let rest = if reported.ready { POLL_EVERY_MAX } else { STARTING_POLL_EVERY };
        executor::sleep(rest.min(every)).await;
    }
}

/// Tells systemd that the node has begun to stop.
pub fn notify_stopping() {
    if let Some(mut manager) = Manager::of_environment() {
        manager.send("STOPPING=1\nSTATUS=the node is stopping\n");
    }
}

/// The result of one poll of the node.
struct NodeState {
    /// The reason why the node was not ready.
    unready: Option<String>,
    /// True if every engine answered the status query.
    answers: bool,
}

impl NodeState {
    fn status(&self) -> &str {
        self.unready.as_deref().unwrap_or("ready")
    }
}

async fn poll(site: &Site) -> NodeState {
    let Some(serving) = site.serving.get() else {
        return NodeState { unready: Some(site.startup.why()), answers: false };
    };
    let gathered = (serving.gather)().await;
    let answers = gathered.engines.len() == serving.facts.engines as usize;
    NodeState { unready: gathered.why_not_ready(&serving.facts), answers }
}

/// The state that was last reported to systemd.
#[derive(Default)]
struct Reported {
    status: String,
    ready: bool,
}

impl Reported {
    /// Returns the `sd_notify` lines that report the polled state `seen` to systemd.
    fn notification(&self, seen: &NodeState) -> String {
        let mut message = String::new();
        if seen.status() != self.status {
            message += &format!("STATUS={}\n", seen.status().replace('\n', " "));
        }
        if seen.unready.is_none() && !self.ready {
            message += "READY=1\n";
        }
        if seen.answers {
            message += "WATCHDOG=1\n";
        }
        message
    }

    fn record(&mut self, seen: NodeState) {
        self.ready |= seen.unready.is_none();
        self.status = seen.status().to_owned();
    }
}

/// The socket for sending notifications to systemd.
struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    /// True if the last send failed. Used to log repeated failures only once.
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
        // Use a non-blocking socket, so that the control thread does not hang if systemd stops
        // reading.
        socket.set_nonblocking(true)?;
        Ok(Manager { socket, address, fails: false })
    }

    /// Sends a notification. Returns false if that fails.
    fn send(&mut self, message: &str) -> bool {
        if message.is_empty() {
            return true;
        }

        let sent = self.socket.send_to_addr(message.as_bytes(), &self.address);
        if let Err(e) = &sent
            && !self.fails
        {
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
        let mut reported = Reported::default();
        reported.record(NodeState { unready: None, answers: true });
        let silent =
            NodeState { unready: Some("1 of 2 engines did not answer".into()), answers: false };
        assert_eq!(reported.notification(&silent), "STATUS=1 of 2 engines did not answer\n");
        reported.record(silent);
        let again = NodeState { unready: None, answers: true };
        assert_eq!(reported.notification(&again), "STATUS=ready\nWATCHDOG=1\n");
    }
}
