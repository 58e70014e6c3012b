//! A single `tercetd` whose command line, environment and standard error a test chooses, because
//! its start is the subject. Other tests start their nodes with [`fixture::Setup`].

use fixture::Elections;
use load::cluster::ask::http_get;
use load::cluster::reserve;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use wait::STALL_MAX;

/// Reserves `N` loopback ports for the lifetime of this process.
pub fn free<const N: usize>() -> [SocketAddr; N] {
    let mut sockets = Vec::new();
    let addresses = std::array::from_fn(|_| reserve(0, &mut sockets).unwrap());
    std::mem::forget(sockets);
    addresses
}

pub fn tercetd(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tercetd"));
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// A running node, which is killed on drop.
pub struct Node {
    pub child: Child,
    http: SocketAddr,
    /// The node's log file.
    log: PathBuf,
}

impl Node {
    /// Starts a node with a small WAL and the flags in `more`.
    pub fn start(data_dir: &Path, listen: SocketAddr, http: SocketAddr, more: &[&str]) -> Node {
        let mut command = tercetd(&["--listen", &listen.to_string(), "--http", &http.to_string()]);
        command.arg("--data-dir").arg(data_dir).args(Elections::Failover.flags());
        command.args(["--pin", "none", "--segment-size", "20MiB"]).args(more);
        Node::spawn(command, data_dir, http)
    }

    /// Starts a node that logs to a new file beside its data directory.
    pub fn spawn(command: Command, data_dir: &Path, http: SocketAddr) -> Node {
        let log = data_dir.with_extension("log");
        let mut node = Node::logging_to(std::fs::File::create(&log).unwrap(), command, http);
        node.log = log;
        node
    }

    /// Starts a node whose log goes to `stderr`.
    pub fn logging_to(stderr: impl Into<Stdio>, mut command: Command, http: SocketAddr) -> Node {
        let child = command.stdout(Stdio::null()).stderr(stderr).spawn().unwrap();
        Node { child, http, log: PathBuf::from("/dev/null") }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until an HTTP path responds with 200, and returns the body.
    #[track_caller]
    pub fn wait_for(&mut self, path: &str) -> String {
        self.await_answer(path, 200, "")
    }

    #[track_caller]
    pub fn wait_unready(&mut self, why: &str) {
        self.await_answer("/readyz", 503, why);
    }

    pub fn status(&mut self) -> serde_json::Value {
        serde_json::from_str(&self.wait_for("/status")).unwrap()
    }

    /// Waits until the node has exited, and returns its exit code.
    #[track_caller]
    pub fn await_exit(&mut self) -> Option<i32> {
        wait::until_ok("the node exits", || {
            self.child.try_wait().unwrap().ok_or_else(|| self.log())
        })
        .code()
    }

    /// Sends SIGTERM to the node, waits for it to exit, and returns its exit code.
    #[track_caller]
    pub fn stop(mut self) -> Option<i32> {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        self.await_exit()
    }

    #[track_caller]
    fn await_answer(&mut self, path: &str, status: u16, says: &str) -> String {
        wait::until_ok(&format!("{path} is answered with {status} {says}"), || {
            assert_eq!(self.child.try_wait().unwrap(), None, "the node ended: {}", self.log());
            let (seen, body) =
                http_get(self.http, path, STALL_MAX).map_err(|why| why.to_string())?;
            let body = String::from_utf8(body).unwrap();
            if seen == status && body.contains(says) {
                Ok(body)
            } else {
                Err(format!("{seen} {body}"))
            }
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
