//! One direction of a TCP connection: frames keep their order, and queue for the bandwidth.

use engine::time::{Duration, Time};
use std::collections::VecDeque;
use wire::limits::PEER_FRAME_BYTES_MAX;

/// The largest frame that fits a packet, in bytes.
const PACKET_BYTES_MAX: usize = 1_400;

/// The properties of the way between two hosts.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Path {
    pub bytes_per_second: u32,
    pub latency: Duration,
    /// True if nothing arrives, and no reset says so.
    pub is_cut: bool,
    /// True if a connection sticks at its first large frame.
    pub drops_large_packets: bool,
}

impl Path {
    pub const GOOD: Path = Path {
        bytes_per_second: u32::MAX,
        latency: Duration::ZERO,
        is_cut: false,
        drops_large_packets: false,
    };
    pub const CUT: Path = Path { is_cut: true, ..Path::GOOD };

    /// The path through this one and then `next`.
    pub fn then(self, next: Path) -> Path {
        Path {
            bytes_per_second: self.bytes_per_second.min(next.bytes_per_second),
            latency: self.latency + next.latency,
            is_cut: self.is_cut || next.is_cut,
            drops_large_packets: self.drops_large_packets || next.drops_large_packets,
        }
    }
}

#[derive(Default)]
pub struct Pipe {
    /// The frames on their way, each with its arrival time.
    frames: VecDeque<(Time, Vec<u8>)>,
    /// The time at which the last frame has left.
    free_at: Time,
    /// True once a frame was lost, so that nothing after it is delivered.
    is_stuck: bool,
}

impl Pipe {
    /// Sends whole frames.
    pub fn send(&mut self, now: Time, path: Path, mut bytes: &[u8]) {
        while let Some(frame) = wire::split(bytes, PEER_FRAME_BYTES_MAX).expect("frames are valid")
        {
            let size = frame.used;
            self.is_stuck |= path.is_cut || (path.drops_large_packets && size > PACKET_BYTES_MAX);

            let takes = Duration::from_secs(size as u64) / path.bytes_per_second;
            self.free_at = self.free_at.max(now) + takes;
            if !self.is_stuck {
                self.frames.push_back((self.free_at + path.latency, bytes[..size].to_vec()));
            }
            bytes = &bytes[size..];
        }
    }

    /// True if a frame has arrived, and was not received yet.
    pub fn has_arrival(&self, now: Time) -> bool {
        self.frames.front().is_some_and(|(at, _)| *at <= now)
    }

    /// Returns the next frame that has arrived.
    pub fn receive(&mut self, now: Time) -> Option<Vec<u8>> {
        self.frames.front().filter(|(at, _)| *at <= now)?;
        self.frames.pop_front().map(|(_, frame)| frame)
    }
}
