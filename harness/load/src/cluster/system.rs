//! Helpers for the ports, signals and file systems of a local cluster.

use super::{ClusterConfig, Home};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Child;

/// The offset from a node's client port up to its HTTP port, when ports are fixed.
const HTTP_ABOVE: u32 = 80;
/// The offset from a node's client port down to its Redis port, when ports are fixed. Client port
/// 7400 gives 7379, which avoids a local Redis at 6379.
const RESP_BELOW: u16 = 21;
/// The client port of a node that has its own IP address.
pub const CLIENTS_PORT: u16 = 7400;

/// Sends a signal to a process. It is no error if the process has exited.
///
/// After SIGSTOP, this waits until the process has stopped. Sending is not enough: the kernel
/// delivers the signal to one thread, and the other threads keep running until that thread is
/// scheduled.
pub(super) fn signal(child: &Child, signal: Signal) -> io::Result<()> {
    let pid = Pid::from_child(child);
    let mut sent = kill_process(pid, signal);
    if sent.is_ok() && signal == Signal::STOP {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        sent = retry_on_intr(|| waitid(WaitId::Pid(pid), options)).map(drop);
    }
    match sent {
        Err(Errno::SRCH | Errno::CHILD) | Ok(()) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns all client addresses followed by all HTTP addresses, for a cluster in which each node
/// has its own IP address.
pub(super) fn addresses_at(homes: &[Home]) -> Vec<SocketAddr> {
    let at = |port: u16| homes.iter().map(move |home| SocketAddr::new(home.ip, port));
    at(CLIENTS_PORT).chain(at(CLIENTS_PORT + HTTP_ABOVE as u16)).collect()
}

/// Reserves two loopback ports for each node. Returns all client addresses, followed by all HTTP
/// addresses.
///
/// Each port is reserved by adding a bound socket to `reserved`. While that socket is open, the
/// kernel does not hand out the port as an ephemeral port. The socket does not listen, so the node
/// can still bind the port and listen on it.
pub(super) fn addresses(
    nodes: u32,
    first_port: Option<u16>,
    reserved: &mut Vec<OwnedFd>,
) -> io::Result<Vec<SocketAddr>> {
    let port = |at: u32| match first_port {
        None => Ok(0),
        Some(first) => {
            let above = if at < nodes { at } else { HTTP_ABOVE + at - nodes };
            let port = u32::from(first) + above;
            u16::try_from(port).map_err(|_| io::Error::other("there is no such port"))
        }
    };
    (0..2 * nodes).map(|at| reserve(port(at)?, reserved)).collect()
}

/// Returns the Redis address of the node whose client address is `clients`. A loopback port is also
/// reserved, as in [`addresses`].
pub(super) fn resp_address(
    clients: SocketAddr,
    config: &ClusterConfig,
    reserved: &mut Vec<OwnedFd>,
) -> io::Result<SocketAddr> {
    let fixed = clients.port().checked_sub(RESP_BELOW).filter(|port| *port > 0);
    let fixed = fixed.ok_or_else(|| io::Error::other("there is no such port"));
    if !config.homes.is_empty() {
        return Ok(SocketAddr::new(clients.ip(), fixed?));
    }
    reserve(if config.first_port.is_some() { fixed? } else { 0 }, reserved)
}

/// Reserves a loopback port for a server by binding it without listening. Port 0 selects any free
/// port. The socket is added to `reserved`, and the reservation lasts until the socket is dropped.
///
/// # Errors
/// When the port cannot be bound.
pub fn reserve(port: u16, reserved: &mut Vec<OwnedFd>) -> io::Result<SocketAddr> {
    let socket =
        net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&socket, true)?;
    let wanted = SocketAddr::from(([127, 0, 0, 1], port));
    net::bind(&socket, &wanted).map_err(|why| match why {
        Errno::ADDRINUSE => {
            io::Error::new(why.kind(), format!("{wanted} is in use. Stop the process that uses it"))
        }
        _ => why.into(),
    })?;
    let address = net::getsockname(&socket)?.try_into()?;
    reserved.push(socket);
    Ok(address)
}

/// Returns a command prefix that sets a hard limit of `files` open files.
pub(super) fn with_files_max(files: u64) -> Vec<String> {
    vec!["sh".into(), "-c".into(), format!("ulimit -n {files}; exec \"$0\" \"$@\"")]
}

/// Returns the common name of the file system that contains `dir`, such as "ext4".
pub fn file_system(dir: &Path) -> String {
    let Ok(stat) = rustix::fs::statfs(dir) else { return "unknown".into() };
    match stat.f_type as u64 & 0xffff_ffff {
        0xef53 => "ext4".into(),
        0x0102_1994 => "tmpfs".into(),
        0x5846_5342 => "xfs".into(),
        0x9123_683e => "btrfs".into(),
        0x794c_7630 => "overlayfs".into(),
        0x2fc1_2fc1 => "zfs".into(),
        0x6969 => "nfs".into(),
        other => format!("{other:#x}"),
    }
}
