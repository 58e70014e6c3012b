//! Messages between the tool and its supervisor process. Each is encoded as two little-endian
//! `u64`s: a kind and a value.

use std::io::{self, Read, Write};
use std::time::Duration;

/// A time in nanoseconds, on a clock that keeps running while the host is suspended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment(pub u64);

impl Moment {
    pub const PAST: Moment = Moment(0);
    pub const NEVER: Moment = Moment(u64::MAX);

    pub fn now() -> Moment {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Moment(time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs())
    }

    pub fn after(self, time: Duration) -> Moment {
        Moment(self.0.saturating_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }

    pub fn before(self, time: Duration) -> Moment {
        Moment(self.0.saturating_sub(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }

    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// A message from the `tercet` process to the supervisor process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// Sets the command's deadline: the time until which its lock or queue message is guaranteed to
    /// be held.
    Deadline(Moment),
    /// Send this signal to the command.
    Signal(i32),
    /// Send this signal to the command and its descendants. A nested tool gets it in place of its
    /// own commands.
    SignalAll(i32),
    /// The user has asked to stop: do not wait for processes that outlive the command.
    StopLingering,
}

impl Order {
    pub fn send(self, to: &mut impl Write) -> io::Result<()> {
        let (what, value) = match self {
            Order::Deadline(until) => (0, until.0),
            Order::Signal(signal) => (1, u64::from(signal.unsigned_abs())),
            Order::SignalAll(signal) => (2, u64::from(signal.unsigned_abs())),
            Order::StopLingering => (3, 0),
        };
        to.write_all(&pair(what, value))
    }

    pub fn read(from: &mut impl Read) -> Option<Order> {
        match read_pair(from)? {
            (0, until) => Some(Order::Deadline(Moment(until))),
            (1, signal) => Some(Order::Signal(i32::try_from(signal).ok()?)),
            (2, signal) => Some(Order::SignalAll(i32::try_from(signal).ok()?)),
            _ => Some(Order::StopLingering),
        }
    }
}

/// The only message that the supervisor sends: its report on the command, just before the
/// supervisor exits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Report {
    /// The command could not be started. Contains the operating system's error number.
    CannotRun(i32),
    /// The command was not started: the deadline had passed, or a signal came first.
    NotStarted,
    /// The command ran.
    Ran(Outcome),
}

/// The result of a command that ran.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub how: Ended,
    /// The command was terminated because of the deadline, or ran past the deadline.
    pub lost: bool,
    /// The supervisor began to terminate the command while it ran.
    pub stopped: bool,
    /// Processes that outlived the command were terminated.
    pub leftovers_ended: bool,
    /// A process ran on after it was to be killed, because the supervisor may not signal it.
    pub overran: bool,
    /// The supervisor itself received a terminating signal, for example because the command ran
    /// `kill $PPID`.
    pub signalled: bool,
}

/// The command's exit status, or the signal that killed it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    Status(i32),
    Signal(i32),
}

/// Flag bits in the first `u64` of an encoded report. The low byte contains the report's kind.
const LOST: u64 = 1 << 8;
const LEFTOVERS_ENDED: u64 = 1 << 9;
const SIGNALLED: u64 = 1 << 10;
const STOPPED: u64 = 1 << 11;
const OVERRAN: u64 = 1 << 12;

impl Report {
    pub fn send(self, to: &mut impl Write) -> io::Result<()> {
        let (what, value) = match self {
            Report::CannotRun(error) => (0, error),
            Report::NotStarted => (1, 0),
            Report::Ran(Outcome { how, lost, stopped, leftovers_ended, overran, signalled }) => {
                let flag = |is_set: bool, bit: u64| if is_set { bit } else { 0 };
                let flags = flag(lost, LOST)
                    | flag(leftovers_ended, LEFTOVERS_ENDED)
                    | flag(stopped, STOPPED)
                    | flag(overran, OVERRAN)
                    | flag(signalled, SIGNALLED);
                match how {
                    Ended::Status(status) => (2 | flags, status),
                    Ended::Signal(signal) => (3 | flags, signal),
                }
            }
        };

        to.write_all(&pair(what, u64::from(value.unsigned_abs())))
    }

    pub fn read(from: &mut impl Read) -> Option<Report> {
        let (what, value) = read_pair(from)?;
        let value = i32::try_from(value).ok()?;

        let how = match what & 0xff {
            0 => return Some(Report::CannotRun(value)),
            1 => return Some(Report::NotStarted),
            2 => Ended::Status(value),
            _ => Ended::Signal(value),
        };

        Some(Report::Ran(Outcome {
            how,
            lost: what & LOST != 0,
            stopped: what & STOPPED != 0,
            leftovers_ended: what & LEFTOVERS_ENDED != 0,
            overran: what & OVERRAN != 0,
            signalled: what & SIGNALLED != 0,
        }))
    }
}

fn pair(first: u64, second: u64) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&first.to_le_bytes());
    bytes[8..].copy_from_slice(&second.to_le_bytes());
    bytes
}

fn read_pair(from: &mut impl Read) -> Option<(u64, u64)> {
    let mut first = [0; 8];
    let mut second = [0; 8];
    from.read_exact(&mut first).ok()?;
    from.read_exact(&mut second).ok()?;
    Some((u64::from_le_bytes(first), u64::from_le_bytes(second)))
}
