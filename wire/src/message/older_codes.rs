//! Translates new error codes for older clients.
//!
//! A client reports any code that it does not know as `unknown-kind`. A program that handles
//! `queue-full` would then miss a newer, more specific code such as `queue-disk`. A node therefore
//! sends the closest code that the client knows. The error's text still describes the exact cause.

use crate::code::Code;
use crate::{Kind, Request};

impl Code {
    /// The first protocol version whose clients know this code. A release that adds codes adds a
    /// version, unless old clients have no closer code for them than an unknown one.
    fn since(self) -> u8 {
        match self.number() {
            1..=15 | 20..=24 | 30..=33 | 40..=42 | 50 | 51 | 60..=64 | 70 => 1,
            16..=19 | 25..=29 | 34 | 35 | 43..=47 | 65 | 80..=92 => 2,
            _ => 3,
        }
    }

    /// Returns the closest code of an earlier protocol version. It is never a code that clients
    /// retry automatically.
    fn predecessor(self) -> Code {
        match self {
            Code::LevelTooLow => Code::UnknownKind,
            Code::Taken | Code::GuardStale => Code::NotHolder,
            Code::Deadlock
            | Code::HeldShared
            | Code::HeldAgain
            | Code::HeldCounted
            | Code::WeightTooLarge => Code::LockHeld,
            Code::NamespaceFull | Code::QueueMemory | Code::QueueDisk | Code::CreditExceeded => {
                Code::QueueFull
            }
            Code::NotConsumer => Code::StaleDelivery,
            Code::NodeBehind => Code::NodeUnknown,
            _ => Code::BadMessage,
        }
    }

    /// Translates this error code for a client that speaks protocol `version` and sent a request of
    /// kind `request`.
    pub fn for_client(self, version: u8, request: Kind) -> Code {
        if self.since() <= version {
            return self;
        }

        // A client that sends a request kind from a later release also knows that release's codes,
        // whichever protocol version it negotiated.
        let known = match Request::facts_of(request).map(|facts| facts.level) {
            None | Some(..=2) => version.max(1),
            Some(3..=13) => version.max(2),
            Some(_) => version.max(3),
        };

        let mut code = self;
        while code.since() > known {
            code = code.predecessor();
        }
        code
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::header::PROTOCOL_MAX;
    use crate::message::{LockRelease, QueuePush, QueueSend};

    #[test]
    fn a_new_code_comes_with_a_new_protocol_version() {
        for code in Code::ALL {
            assert!(code.since() <= PROTOCOL_MAX, "{code:?} needs a higher PROTOCOL_MAX");
            assert_eq!(code.for_client(PROTOCOL_MAX, QueuePush::KIND), *code);
        }
        // Release 0.1.0 has 35 codes, and release 0.2.0 has 65.
        let known = |version| Code::ALL.iter().filter(|code| code.since() <= version).count();
        assert_eq!((known(1), known(2)), (35, 65));
    }

    #[test]
    fn every_client_gets_a_code_that_it_knows_and_does_not_retry() {
        let retried = Code::NotLeader.number()..=Code::NotReady.number();
        for (code, version) in Code::ALL.iter().flat_map(|code| [(*code, 1), (*code, 2)]) {
            let sent = code.for_client(version, QueuePush::KIND);
            assert!(sent.since() <= version, "{code:?}");
            if sent != code {
                assert!(code.since() > version, "{code:?} is known");
                assert!(!retried.contains(&sent.number()) && sent != Code::Stopping, "{code:?}");
            }
        }
        assert_eq!(Code::Taken.for_client(1, LockRelease::KIND), Code::NotHolder);
        assert_eq!(Code::QueueDisk.for_client(1, QueuePush::KIND), Code::QueueFull);
    }

    #[test]
    fn a_later_request_gets_its_own_codes_on_any_connection() {
        assert_eq!(Code::TopicChanged.for_client(1, QueueSend::KIND), Code::TopicChanged);
    }
}
