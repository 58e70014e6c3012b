use super::backend::decide;
use super::error::check_kernel;
use super::*;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;
use wait::TIMEOUT;

/// Creates one ring for each I/O backend that this host allows.
fn rings() -> impl Iterator<Item = Ring> {
    let epoll = Ring::with(Backend::Epoll, SMALL_SIZES).unwrap();
    [epoll, Ring::new(SMALL_SIZES).unwrap()].into_iter()
}

fn one(ring: &mut Ring, completions: &mut Vec<Completion>) -> Completion {
    wait::until("an operation completes", || {
        if completions.is_empty() {
            ring.wait(Park::Watch, 0, Duration::from_millis(100)).unwrap();
            ring.drain(completions);
        }
        !completions.is_empty()
    });
    completions.remove(0)
}

#[test]
fn what_arrives_is_in_a_provided_buffer_and_buffers_are_used_again() {
    for mut ring in rings() {
        let mut buffers = BufferRing::new(&ring, 0, 4, 4096).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        ring.accept_multi(listener.as_raw_fd(), 1).unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut completions = Vec::new();
        let accepted = one(&mut ring, &mut completions);
        assert_eq!(accepted.token, 1);
        assert!(accepted.more());
        // SAFETY: the kernel just gave us this descriptor.
        let server = unsafe { OwnedFd::from_raw_fd(accepted.result) };
        ring.recv_multi(server.as_raw_fd(), &buffers, 2).unwrap();
        for round in 0..20u8 {
            client.write_all(&[round; 100]).unwrap();
            let got = one(&mut ring, &mut completions);
            assert_eq!(got.token, 2);
            assert!(got.more());
            let bytes = buffers.filled(&got).unwrap().to_vec();
            assert_eq!(bytes, [round; 100]);
            buffers.give_back(&got);
            // SAFETY: `bytes` lives until the completion below.
            unsafe { ring.send(server.as_raw_fd(), &bytes, 3).unwrap() };
            assert_eq!(one(&mut ring, &mut completions).result, 100);
            client.read_exact(&mut [0; 100]).unwrap();
        }
        drop(client);
        let end = one(&mut ring, &mut completions);
        assert_eq!((end.result, end.more()), (0, false));
    }
}

#[test]
fn without_buffers_a_receive_ends_and_can_be_armed_again() {
    for mut ring in rings() {
        let mut buffers = BufferRing::new(&ring, 0, 1, 16).unwrap();
        let (near, far) = UnixStream::pair().unwrap();
        ring.recv_multi(near.as_raw_fd(), &buffers, 7).unwrap();
        (&far).write_all(&[1; 40]).unwrap();
        let mut completions = Vec::new();
        let first = one(&mut ring, &mut completions);
        assert_eq!(buffers.filled(&first), Some(&[1; 16][..]));
        let second = one(&mut ring, &mut completions);
        assert_eq!((second.result, second.more()), (-libc::ENOBUFS, false));
        buffers.give_back(&first);
        ring.recv_multi(near.as_raw_fd(), &buffers, 7).unwrap();
        assert_eq!(one(&mut ring, &mut completions).result, 16);
    }
}

#[test]
fn a_wait_ends_with_its_timeout() {
    for mut ring in rings() {
        let since = Instant::now();
        ring.wait(Park::Block, 0, Duration::from_millis(20)).unwrap();
        ring.wait(Park::Watch, 0, Duration::from_millis(20)).unwrap();
        assert!(since.elapsed() >= Duration::from_millis(40));
    }
}

#[test]
fn a_canceled_receive_completes() {
    for mut ring in rings() {
        let buffers = BufferRing::new(&ring, 0, 1, 16).unwrap();
        let (near, _far) = UnixStream::pair().unwrap();
        ring.recv_multi(near.as_raw_fd(), &buffers, 7).unwrap();
        ring.cancel(near.as_raw_fd(), 8).unwrap();
        let mut completions = Vec::new();
        let mut tokens = [one(&mut ring, &mut completions), one(&mut ring, &mut completions)]
            .map(|completion| (completion.token, completion.result));
        tokens.sort_unstable();
        assert_eq!(tokens, [(7, -libc::ECANCELED), (8, 1)]);
    }
}

#[test]
fn a_send_larger_than_the_socket_buffer_completes_once_and_arrives_in_order() {
    for mut ring in rings() {
        let mut buffers = BufferRing::new(&ring, 0, 64, 4096).unwrap();
        let (near, far) = UnixStream::pair().unwrap();
        let bytes: Vec<u8> = (0..1_000_000u32).flat_map(u32::to_le_bytes).collect();
        // SAFETY: `bytes` lives until the completion below.
        unsafe { ring.send(near.as_raw_fd(), &bytes, 1).unwrap() };
        ring.recv_multi(far.as_raw_fd(), &buffers, 2).unwrap();
        let (mut completions, mut got, mut sends) = (Vec::new(), Vec::new(), Vec::new());
        while got.len() < bytes.len() || sends.is_empty() {
            let completion = one(&mut ring, &mut completions);
            if completion.token == 1 {
                sends.push(completion.result);
                continue;
            }
            got.extend_from_slice(buffers.filled(&completion).unwrap_or_default());
            buffers.give_back(&completion);
            if !completion.more() {
                ring.recv_multi(far.as_raw_fd(), &buffers, 2).unwrap();
            }
        }
        assert_eq!(sends, [4_000_000]);
        assert!(got == bytes);
        ring.cancel_all(TIMEOUT);
    }
}

#[test]
fn after_a_single_receive_the_socket_can_move_to_another_ring() {
    for (mut first, mut second) in rings().zip(rings()) {
        let buffers = [&first, &second].map(|ring| BufferRing::new(ring, 0, 4, 16).unwrap());
        let (near, far) = UnixStream::pair().unwrap();
        (&far).write_all(&[1; 20]).unwrap();
        first.recv_once(near.as_raw_fd(), &buffers[0], 1).unwrap();
        let got = one(&mut first, &mut Vec::new());
        assert_eq!((got.result, got.more()), (16, false));
        let mut later = Vec::new();
        first.wait(Park::Block, 0, Duration::from_millis(5)).unwrap();
        first.drain(&mut later);
        assert!(later.is_empty());
        second.recv_once(near.as_raw_fd(), &buffers[1], 1).unwrap();
        assert_eq!(one(&mut second, &mut later).result, 4);
    }
}

#[test]
fn a_connect_reports_success_and_refusal() {
    for mut ring in rings() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // Bind `closed` without listening, so that it refuses connections and no other test can
        // take its port.
        let socket = || {
            rustix::net::socket(
                rustix::net::AddressFamily::INET,
                rustix::net::SocketType::STREAM,
                None,
            )
            .unwrap()
        };
        let closed = socket();
        rustix::net::bind(&closed, &"127.0.0.1:0".parse::<std::net::SocketAddr>().unwrap())
            .unwrap();
        for (to, expected) in [(listener.into(), 0), (closed, -libc::ECONNREFUSED)] {
            let (address, from) = (rustix::net::getsockname(&to).unwrap(), socket());
            // SAFETY: `address` lives until the completion below.
            unsafe {
                ring.connect(from.as_raw_fd(), address.as_ptr().cast(), address.addr_len(), 1)
                    .unwrap()
            };
            assert_eq!(one(&mut ring, &mut Vec::new()).result, expected);
        }
    }
}

#[test]
fn a_file_operation_reports_its_bytes_or_its_error() {
    for mut ring in rings() {
        let dir = crate::testing::TempDir::new();
        let path = dir.path().join("file");
        let writable = std::fs::File::create(&path).unwrap();
        let unwritable = std::fs::File::open(&path).unwrap();
        // SAFETY: the bytes are static.
        unsafe {
            ring.write_durably(writable.as_raw_fd(), b"bytes", 2, 1).unwrap();
            ring.write_durably(unwritable.as_raw_fd(), b"bytes", 0, 2).unwrap();
        }
        ring.fdatasync(writable.as_raw_fd(), 3).unwrap();
        let mut completions = Vec::new();
        let mut results =
            [(); 3].map(|()| one(&mut ring, &mut completions)).map(|it| (it.token, it.result));
        results.sort_unstable();
        assert_eq!(results, [(1, 5), (2, -libc::EBADF), (3, 0)]);
        assert_eq!(std::fs::read(&path).unwrap(), b"\0\0bytes");
    }
}

#[test]
fn auto_falls_back_with_the_reason_and_a_forced_backend_does_not() {
    for errno in [libc::EPERM, libc::ENOSYS, libc::ENOMEM, libc::EINVAL] {
        let refused = || Err(RingError::of(io::Error::from_raw_os_error(errno)));
        let chosen = decide(None, refused).unwrap();
        assert_eq!(chosen.backend, Backend::Epoll);
        let error = decide(Some(Backend::Uring), refused).unwrap_err().to_string();
        assert!(error.starts_with("E30") && error.contains(&chosen.why), "{error}");
    }
    assert_eq!(decide(None, || Ok(())).unwrap().backend, Backend::Uring);
    assert_eq!(decide(Some(Backend::Epoll), || Ok(())).unwrap().backend, Backend::Epoll);
}

#[test]
fn io_uring_needs_linux_6_1() {
    for (release, is_new) in [
        ("5.10.0-28-amd64", false),
        ("6.0.19", false),
        ("6.1", true),
        ("6.18+", true),
        ("odd", true),
    ] {
        assert_eq!(check_kernel(release).is_ok(), is_new, "{release}");
    }
}
