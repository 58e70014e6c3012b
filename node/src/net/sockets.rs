//! Socket options: the timeouts after which the kernel drops an unresponsive connection, and the
//! limit on the output that it holds for a client that does not read.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

/// The TCP options of one kind of connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// `TCP_KEEPIDLE`: the idle time before the first keepalive probe.
    pub idle_s: u32,
    /// `TCP_KEEPINTVL`: the time between probes.
    interval_s: u32,
    /// `TCP_KEEPCNT`: the number of unanswered probes that ends the connection.
    probes: u32,
    /// `TCP_USER_TIMEOUT`: the time that sent data may stay unacknowledged, or blocked by a full
    /// receive window.
    unacknowledged_ms: u32,
    /// `TCP_NOTSENT_LOWAT`: the unsent bytes above which the kernel accepts no more, or 0 for the
    /// system's setting. Bytes in flight do not count, so a long link stays as fast.
    unsent_bytes_max: u32,
}

impl Options {
    /// The options for a client. A vanished host only occupies a connection slot, so detecting it
    /// within a minute is enough. Further output waits in the node's buffers, where it is counted.
    pub const CLIENT: Options = Options {
        idle_s: 30,
        interval_s: 10,
        probes: 3,
        unacknowledged_ms: 60_000,
        unsent_bytes_max: 128 << 10,
    };
    /// The options for a peer. Its timeouts can be short, because it sends ten heartbeats a second.
    pub const PEER: Options = Options {
        idle_s: 3,
        interval_s: 1,
        probes: 3,
        unacknowledged_ms: 5_000,
        unsent_bytes_max: 0,
    };

    /// The time until keepalive detects a vanished host.
    const fn silence_ms(self) -> u32 {
        (self.idle_s + self.interval_s * self.probes) * 1000
    }
}

const _: () = assert!(Options::CLIENT.silence_ms() == Options::CLIENT.unacknowledged_ms);
const _: () = assert!(Options::PEER.silence_ms() < Options::CLIENT.silence_ms());

/// Sets a socket's TCP options. Errors are ignored, because tests use Unix sockets.
pub fn tune(socket: impl AsFd, options: Options) {
    let fd = socket.as_fd();
    set(fd, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1);
    set(fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1);
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, options.idle_s);
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, options.interval_s);
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, options.probes);
    set(fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, options.unacknowledged_ms);
    set(fd, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, options.unsent_bytes_max);
}

fn set(fd: BorrowedFd<'_>, level: libc::c_int, name: libc::c_int, value: u32) {
    let value = value.cast_signed();
    // SAFETY: `value` is a c_int that lives for the length of the call.
    unsafe {
        libc::setsockopt(
            fd.as_raw_fd(),
            level,
            name,
            (&raw const value).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;

    fn get(fd: &OwnedFd, level: libc::c_int, name: libc::c_int) -> libc::c_int {
        let (mut value, mut length) = (0, size_of::<libc::c_int>() as libc::socklen_t);
        // SAFETY: `value` and `length` outlive the call, and `length` is the size of `value`.
        let got = unsafe {
            let value: *mut libc::c_int = &raw mut value;
            libc::getsockopt(fd.as_raw_fd(), level, name, value.cast(), &raw mut length)
        };
        assert_eq!(got, 0);
        value
    }

    #[test]
    fn the_kernel_gives_a_vanished_machine_up_after_a_minute_and_a_peer_within_seconds() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let fd: OwnedFd = TcpStream::connect(listener.local_addr().unwrap()).unwrap().into();
        for (options, silence_s) in [(Options::CLIENT, 60), (Options::PEER, 6)] {
            tune(&fd, options);
            assert_eq!(get(&fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE), 1);
            let [idle, every, count] = [libc::TCP_KEEPIDLE, libc::TCP_KEEPINTVL, libc::TCP_KEEPCNT]
                .map(|name| get(&fd, libc::IPPROTO_TCP, name));
            assert_eq!(idle + every * count, silence_s);
            let unacknowledged = get(&fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT);
            assert!((1..=silence_s * 1000).contains(&unacknowledged));
        }
    }
}
