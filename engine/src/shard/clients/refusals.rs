//! Counts of the requests that an engine has refused for lack of room, by reason.

use crate::status::RefusalStatus;
use crate::time::Time;
use alloc::vec::Vec;
use wire::Code;

/// The reason for a refusal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// The reply had this error code.
    Code(Code),
    /// A tenant had used its [share](crate::share) of a table.
    Share,
    /// A node had no room at that moment, and asked the caller to retry.
    NodeBusy,
}

/// The reasons that are counted. The other error codes do not mean a lack of room.
const COUNTED: [Reason; 12] = [
    Reason::Code(Code::StateFull),
    Reason::Code(Code::OverBudget),
    Reason::Code(Code::BudgetUnfit),
    Reason::Code(Code::QueueFull),
    Reason::Code(Code::NamespaceFull),
    Reason::Code(Code::QueueMemory),
    Reason::Code(Code::QueueDisk),
    Reason::Code(Code::WaitersFull),
    Reason::Code(Code::SubscriptionsFull),
    Reason::Code(Code::CreditExceeded),
    Reason::Share,
    Reason::NodeBusy,
];

impl Reason {
    fn slug(self) -> &'static str {
        match self {
            Reason::Code(code) => code.slug(),
            Reason::Share => "share",
            Reason::NodeBusy => "node-busy",
        }
    }
}

/// The refusals for each reason in [`COUNTED`].
#[derive(Default)]
pub struct Refusals([Refused; COUNTED.len()]);

#[derive(Clone, Copy, Default)]
struct Refused {
    count: u64,
    last_at: Option<Time>,
}

impl Refusals {
    /// Counts `count` refusals, if their reason is a lack of room.
    #[inline(never)]
    pub fn count(&mut self, now: Time, reason: Reason, count: u64) {
        let Some(at) = COUNTED.iter().position(|it| *it == reason) else { return };
        self.0[at].count += count;
        self.0[at].last_at = Some(now);
    }

    /// Returns the count of every reason, also if it is 0.
    pub fn status(&self, now: Time) -> Vec<RefusalStatus> {
        let status = |(reason, refused): (&Reason, &Refused)| RefusalStatus {
            reason: reason.slug(),
            count: refused.count,
            since_last: refused.last_at.map(|at| now.since(at)),
        };
        COUNTED.iter().zip(&self.0).map(status).collect()
    }
}
