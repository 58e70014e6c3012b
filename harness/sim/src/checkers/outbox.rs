//! Checks that cross-shard messages are delivered exactly once and in order, and that no probe arrives that was not sent.
//!
//! The outboxes show what was sent, the logs what arrived and was discarded, and each replica what its state machine took.
//!
//! - Replicas agree on what was sent, and each message comes from a topic or from a log entry.
//! - A state machine applies the next number in sequence, with the contents that were sent under that number.
//! - No message is discarded before it is received.
//! - At the end of the run, every message has been received and discarded.

use engine::entry::{Entry, kind};
use engine::ids::GroupId;
use engine::machine::{Took, is_topic_mail};
use engine::shard::Shard;
use std::collections::{BTreeMap, BTreeSet};
use wire::bytes::Reader;

/// Mail, or a probe, for a group's leader to send.
pub(crate) struct Letter {
    pub(crate) way: (GroupId, GroupId),
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_probe: bool,
}

/// What was written from one group to another.
#[derive(Default)]
struct Line {
    /// What entries asked to write and no outbox has shown. A full outbox refuses some.
    asked: BTreeSet<Vec<u8>>,
    written: Vec<Vec<u8>>,
    taken: u64,
    forgotten: u64,
}

/// All mail, as the logs say.
#[derive(Default)]
pub(crate) struct Mail {
    lines: BTreeMap<(GroupId, GroupId), Line>,
    probes: BTreeSet<(GroupId, GroupId, Vec<u8>)>,
    /// How many probes came.
    pub(crate) probed: u64,
}

impl Mail {
    /// A probe is about to be sent.
    pub(crate) fn on_probe_sent(&mut self, (from, to): (GroupId, GroupId), bytes: &[u8]) {
        self.probes.insert((from, to, bytes.to_vec()));
    }

    /// An entry of a group is committed.
    pub(crate) fn on_entry(&mut self, group: GroupId, entry: &Entry<'_>) -> Result<(), String> {
        let mut rest = Reader::new(entry.payload);
        let wrong = |_| format!("an entry of {:?} is malformed", entry.header.kind);
        match entry.header.kind {
            kind::MAIL_WRITE => {
                let to = GroupId(rest.u32().map_err(wrong)?);
                self.lines.entry((group, to)).or_default().asked.insert(rest.rest().to_vec());
                Ok(())
            }
            kind::MAIL => {
                let from = GroupId(rest.u32().map_err(wrong)?);
                let first = rest.u64().map_err(wrong)?;
                let line = self.lines.entry((from, group)).or_default();
                let mut number = first;
                while !rest.is_empty() {
                    let length = rest.u32().map_err(wrong)? as usize;
                    let mail = rest.take(length).map_err(wrong)?;
                    if line.written.get(number as usize - 1).map(Vec::as_slice) != Some(mail) {
                        return Err(format!("{number} of group {from} says what nobody wrote"));
                    }
                    number += 1;
                }
                Ok(())
            }
            kind::MAIL_TAKEN => {
                let to = GroupId(rest.u32().map_err(wrong)?);
                let upto = rest.u64().map_err(wrong)?;
                let line = self.lines.entry((group, to)).or_default();
                if upto > line.taken {
                    let taken = line.taken;
                    return Err(format!("{upto} for group {to} is forgotten, which took {taken}"));
                }
                line.forgotten = line.forgotten.max(upto);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Learns what was written from a replica's outbox. Mail lies there for at least a turn before another group can take it.
    pub(crate) fn on_outbox(&mut self, shard: &Shard) -> Result<(), String> {
        let (from, state) = (shard.group(), shard.state());
        for (to, first) in state.mail_waiting() {
            let line = self.lines.entry((from, to)).or_default();
            for (number, mail) in (first as usize..).zip(state.mail_for(to)) {
                if number == line.written.len() + 1
                    && (is_topic_mail(mail) || line.asked.remove(mail))
                {
                    line.written.push(mail.to_vec());
                }
                // Mail of one length differs in its first bytes, or is short.
                let brief = |mail: &[u8]| mail.len().min(256);
                let known = line.written.get(number - 1);
                if known.is_none_or(|it| {
                    it.len() != mail.len() || it[..brief(it)] != mail[..brief(mail)]
                }) {
                    return Err(format!(
                        "group {from} keeps as {number} for group {to} what nobody wrote"
                    ));
                }
            }
        }
        Ok(())
    }

    /// A replica's state took mail.
    pub(crate) fn on_took(&mut self, group: GroupId, node: u32, took: &Took) -> Result<(), String> {
        let (from, number, node) = (took.from, took.number, node + 1);
        if number != took.before + 1 {
            let before = took.before;
            return Err(format!(
                "group {group}: node {node} takes {number} of group {from} after {before}"
            ));
        }
        let line = self.lines.entry((from, group)).or_default();
        line.taken = line.taken.max(number);
        let written = line.written.get(number as usize - 1);
        if written.map(Vec::as_slice) != Some(&took.mail[..]) {
            return Err(format!(
                "group {group}: node {node} takes {number} of group {from}, which wrote another"
            ));
        }
        Ok(())
    }

    /// A probe came.
    pub(crate) fn on_probe(
        &mut self,
        to: GroupId,
        from: GroupId,
        bytes: &[u8],
    ) -> Result<(), String> {
        self.probed += 1;
        match self.probes.contains(&(from, to, bytes.to_vec())) {
            true => Ok(()),
            false => Err(format!("group {to} got a probe of group {from} that was not sent")),
        }
    }

    /// Whether all mail was taken, and nothing is kept any more.
    pub(crate) fn is_delivered(&self) -> bool {
        let all = |line: &Line| line.written.len() as u64;
        self.lines.values().all(|line| line.taken == all(line) && line.forgotten == all(line))
    }

    /// What was not.
    pub(crate) fn undelivered(&self) -> String {
        let lines = self.lines.iter().map(|((from, to), line)| {
            let Line { written, taken, forgotten, .. } = line;
            let written = written.len();
            format!("\n  mail of {from} for {to}: {written} written, {taken} taken, {forgotten} forgotten")
        });
        lines.collect()
    }

    /// How many mails were written.
    pub(crate) fn written(&self) -> u64 {
        self.lines.values().map(|line| line.written.len() as u64).sum()
    }
}
