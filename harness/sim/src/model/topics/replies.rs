//! Checks the replies that topic clients receive against the shadow state machine's outcomes and
//! the message bodies that were sent.

use super::TopicModel;
use crate::workload::topics::{Place, receipt, rows};
use engine::ids::Index;
use engine::machine::{Applied, Outcome};
use wire::frames::Frame;
use wire::message::{DetailedError, Done, Error, QueuePeek, QueueRequest, QueueRows};
use wire::queues::{Body, Envelope, PolicyAction, Receipt, Row};
use wire::{Code, Request};

impl TopicModel {
    /// Checks the reply to a request against the log. `since` was the commit index when the request
    /// was sent.
    pub(crate) fn check_reply(
        &mut self,
        request: &Request<'_>,
        since: Index,
        answer: &Frame<'_>,
    ) -> Result<(), String> {
        let (place, asked) =
            (Place::of(request.name().unwrap_or_default()), request.facts().phrase);
        let came_to =
            request.call().and_then(|call| self.outcomes.get(&(call.session, call.sequence)));
        let outcome = if let Some(Applied::Done(outcome)) = came_to { Some(outcome) } else { None };
        let got = QueueRows::decode(answer.body).map_err(|e| e.to_string());
        let seen: Vec<String> = match (refusal(answer), outcome, request) {
            (Some(code), ..) if is_unrelated(code) => return Ok(()),
            (Some(reported), Some(Outcome::Refused { code, .. }), _) if reported == *code => {
                vec![code.slug().into()]
            }
            (None, Some(Outcome::Done { token }), _)
                if Done::decode(answer.body).is_ok_and(|it| it.token == *token) =>
            {
                let deletes = matches!(request, Request::Queue(QueueRequest::QueueConfigure(it)) if it.how == PolicyAction::Delete);
                vec![if deletes { "deleted" } else { "done" }.into()]
            }
            (None, Some(Outcome::Receipts(all)), Request::Queue(request)) => {
                hold!(got?.rows == rows(all.iter()), "the receipts are not {all:?}");
                all.iter().map(|it| describe(request, it)).collect()
            }
            (None, Some(Outcome::Deliveries(all)), _) => {
                let reported: Vec<_> =
                    self.envelopes(got?.rows)?.into_iter().map(receipt).collect();
                // The reply must list each delivery that is still in flight. It may omit those that
                // have ended since.
                let stays = |it: &Receipt| {
                    reported.contains(it)
                        || self.partitions[&place].in_flight(it.id, it.number).is_ok()
                };
                hold!(
                    all.iter().filter(stays).eq(reported.iter().copied()),
                    "it is told {reported:?}, not {all:?}"
                );
                vec![["none", "one", "several"][reported.len().min(2)].into()]
            }
            (None, _, Request::Queue(QueueRequest::QueuePeek(it))) => {
                self.check_peek(it, since, got?)?
            }
            (None, _, Request::Queue(QueueRequest::QueueShow(_))) => return Ok(()),
            (reported, ..) => {
                return Err(format!("it is answered {reported:?}, and the log says {came_to:?}"));
            }
        };
        self.cells.extend(seen.into_iter().map(|seen| (asked, seen)));
        Ok(())
    }

    /// Decodes messages, and checks that each has the body that was pushed.
    fn envelopes<'a>(&self, rows: &'a [u8]) -> Result<Vec<Envelope<'a>>, String> {
        let all = Envelope::each(rows).collect::<Result<Vec<_>, _>>().map_err(|e| e.to_string())?;
        for Envelope { label, body } in &all {
            // The model has 0 for an original id that no reply and no default subscription
            // revealed.
            let is_pushed = |pushed: &[u8]| {
                [*body, Body { first: 0, ..*body }].iter().any(|it| it.to_bytes() == pushed)
            };
            let known = self.bodies.get(&label.id).map(|(_, pushed)| pushed);
            let possible = self.last_dead_letters.get(&label.id).into_iter().flatten();
            let is_right = known.into_iter().chain(possible).any(|pushed| is_pushed(pushed));
            hold!(
                is_right,
                "message {} has other bytes than were pushed: {:.40}",
                label.id,
                String::from_utf8_lossy(body.payload)
            );
        }
        Ok(all)
    }

    /// Checks that a page includes every matching message that existed throughout the call.
    fn check_peek(
        &self,
        peek: &QueuePeek<'_>,
        since: Index,
        got: QueueRows<'_>,
    ) -> Result<Vec<String>, String> {
        let ids: Vec<u64> = self.envelopes(got.rows)?.iter().map(|it| it.label.id).collect();
        hold!(ids.is_sorted() && ids.len() <= peek.most as usize, "it is told {ids:?}");
        let from =
            if peek.reader.is_empty() { 0 } else { ids.first().copied().unwrap_or(u64::MAX) };
        let page = from..=got.cursor.wrapping_sub(1);
        for it in
            self.partitions.get(&Place::of(peek.name)).into_iter().flat_map(|it| it.on(peek.side))
        {
            let is_due = page.contains(&it.id)
                && self.bodies[&it.id].0 <= since
                && it.matches(peek.group, peek.tag);
            hold!(!is_due || ids.contains(&it.id), "message {} is left out", it.id);
        }
        Ok(ids.first().map(|_| format!("{:?}", peek.side)).into_iter().collect())
    }
}

pub(crate) fn refusal(answer: &Frame<'_>) -> Option<Code> {
    Code::from_number(match answer.header.kind {
        Error::KIND => Error::decode(answer.body).ok()?.code,
        DetailedError::KIND => DetailedError::decode(answer.body).ok()?.code,
        _ => return None,
    })
}

/// True if an error concerns routing, load, versions or the session rather than the queue.
fn is_unrelated(code: Code) -> bool {
    use Code::*;
    matches!(
        code,
        NotLeader
            | Unavailable
            | Busy
            | DeadlineExceeded
            | UnknownKind
            | LevelTooLow
            | SessionUnknown
            | SequenceStale
    )
}

fn describe(request: &QueueRequest<'_>, receipt: Receipt) -> String {
    match (request, receipt.send_status(), Code::from_number(receipt.number as u16)) {
        (QueueRequest::QueueSend(_) | QueueRequest::QueueSendKeyed(_), Some(status), _) => {
            format!("{status:?}")
        }
        (QueueRequest::QueueSettle(_), _, Some(code)) => code.slug().into(),
        _ => "done".into(),
    }
}
