//! Error messages for the core's failures. A message is formatted only when it is displayed, not on
//! each failed attempt.

use super::outcome::{
    AfterDeadline, ConnectionError, NodeError, Obstacle, SessionEnd, SessionLoss, UnknownReason,
};
use alloc::string::String;
use core::fmt;
use wire::Code;
use wire::limits::WINDOW_REPLIES_MAX;

impl fmt::Display for NodeError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Code::from_number(self.code) {
            _ if !self.text.is_empty() => f.write_str(&String::from_utf8_lossy(&self.text)),
            Some(code) => f.write_str(code.advice()),
            None => write!(f, "error {}", self.code),
        }
    }
}

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConnectionError::World(what) => f.write_str(what),
            ConnectionError::Said(said) => said.fmt(f),
            ConnectionError::Silent(quiet) => write!(f, "nothing was heard for {quiet:?}"),
            ConnectionError::NoAnswer(waited) => write!(f, "no answer within {waited:?}"),
            ConnectionError::OtherCluster => f.write_str("the node belongs to another cluster"),
            ConnectionError::NoCluster => f.write_str("the node knows no cluster yet"),
            ConnectionError::OtherEngine { wanted, got } => {
                write!(f, "engine {wanted} was asked for and engine {got} answered")
            }
            ConnectionError::Malformed(error) => error.fmt(f),
            ConnectionError::PushedTooMuch => {
                f.write_str("it pushed more than there was credit for")
            }
            ConnectionError::NoSuchAnswer(kind) => {
                write!(f, "kind {:#x} is no answer to what was asked", kind.0)
            }
            ConnectionError::Unwanted => f.write_str("the connection is not wanted any more"),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Unsent => f.write_str("it was not sent yet"),
            Obstacle::Nothing => f.write_str("the request was sent"),
            Obstacle::WindowFull => {
                write!(f, "{WINDOW_REPLIES_MAX} calls of this client are open in the shard")
            }
            Obstacle::NoMap => f.write_str("the topology is not known yet"),
            Obstacle::NoLeader { shard } => write!(f, "no leader of shard {shard} is known"),
            Obstacle::Resting(address) => write!(f, "{address} can't be reached"),
            Obstacle::Lost(lost) => {
                let (address, error) = &**lost;
                write!(f, "{address}: {error}")
            }
            Obstacle::Refused(refused) => {
                let (address, error) = &**refused;
                write!(f, "{address}: {error}")
            }
            Obstacle::Unopened(said) => write!(f, "the session was not opened: {said}"),
        }
    }
}

impl fmt::Display for UnknownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnknownReason::NoAnswer { waited, last, after } => {
                write!(f, "no answer within {waited:?}; last: {last}")?;
                match after {
                    AfterDeadline::Nothing => Ok(()),
                    AfterDeadline::GoesOn => {
                        f.write_str("; the client goes on trying until its session ends")
                    }
                }
            }
            UnknownReason::SessionEnded(end) => write!(f, "the session ended: {end}"),
            UnknownReason::Told(obstacle) => obstacle.fmt(f),
            UnknownReason::Closed => f.write_str("the client was closed"),
        }
    }
}

impl fmt::Display for SessionLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SessionLoss::Before => f.write_str("it ended before the call was sent"),
            SessionLoss::Told(obstacle) => obstacle.fmt(f),
        }
    }
}

impl fmt::Display for SessionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SessionEnd::Silent { shard, tenure } => {
                write!(f, "shard {shard} confirmed no heartbeat for {tenure:?}")
            }
            SessionEnd::Told(obstacle) => obstacle.fmt(f),
            SessionEnd::Closed => f.write_str("the client was closed"),
        }
    }
}
