//! The leader's part of the queue service: deliveries, schedules, the memory budget, and lost
//! pages.

mod cron;
mod deliveries;
mod lost_pages;
mod schedules;

use super::base::Context;
use super::base::stage::Proposal;
use crate::ids::NodeId;
use crate::shard::clients::responder::Hint;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::Time;
use deliveries::Deliveries;
use lost_pages::Inquiry;
use schedules::QueueDuties;
use wire::Code;
use wire::command::Command;
use wire::command::{Op, QueueOp};
use wire::peer::PageMissing;

/// The queue service's leader state.
pub struct Queues {
    pub deliveries: Deliveries,
    pub duties: QueueDuties,
    /// The inquiry in progress, if any. When the leader cannot read a page, it asks whether any
    /// other replica has a copy.
    inquiry: Option<Inquiry>,
}

impl Queues {
    pub fn new() -> Queues {
        Queues { deliveries: Deliveries::default(), duties: QueueDuties::new(), inquiry: None }
    }

    /// Refuses an invalid schedule. Also refuses any request that may add messages while too many
    /// pages of message bodies are waiting to be written to disk. Returns true if it refused the
    /// request.
    #[inline]
    pub fn refuses(
        replica: &Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        if let Op::Queue(QueueOp::Schedule(schedule)) = &command.op {
            return schedules::refuses_schedule(replica, step, proposal.caller, schedule);
        }

        let refuses =
            command.may_push() && replica.is_backlogged(step.shared.queue_share.pages_bytes);
        if refuses {
            step.responder().error(proposal.caller, Code::Busy, Hint::retry(5));
        }
        refuses
    }

    /// Sends the replies whose pages of message bodies have been loaded, and runs the replica's
    /// page maintenance. If the leader cannot read a page, also continues asking whether any other
    /// replica can.
    pub fn maintain_pages(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let mut pinned = self.deliveries.serve_cold(cx, step);
        if let Some(page) = self.duties.needed_page
            && let Err(at) = pinned.binary_search(&page)
        {
            pinned.insert(at, page);
        }

        cx.replica.maintain_pages(step, &pinned);
        cx.replica.pages.is_used |= !self.deliveries.is_empty();

        self.inquiry = Inquiry::advance(self.inquiry.take(), cx, step);
    }

    /// Notes that another member cannot read a page.
    pub fn on_page_missing(&mut self, from: NodeId, reply: PageMissing) {
        if let Some(inquiry) = &mut self.inquiry {
            inquiry.on_missing(from, reply);
        }
    }

    #[inline]
    pub fn wake_at(&self) -> Time {
        let at = self.duties.wake_at.min(self.deliveries.wake_at());
        self.inquiry.as_ref().map_or(at, |inquiry| at.min(inquiry.wake_at()))
    }
}
