//! `tercet cluster locate`: the shard and the nodes that serve a name.

use super::{Outcome, Tool};
use crate::output::{Failure, exit, name};
use client::survey::{MemberKind, sorted};
use client::text::format_ranges;
use serde_json::json;
use std::fmt::Write as _;
use wire::limits::NAME_BYTES_MAX;
use wire::text::Readable;

impl Tool<'_> {
    /// Describes the shard that serves the name `wanted`, with its leader and its replicas.
    pub(super) fn locate(&mut self, wanted: &[u8]) -> Result<Outcome, Failure> {
        if !wire::name::is_valid(wanted) {
            let text = format!(
                "a name has 1 to {NAME_BYTES_MAX} bytes, and this one has {}",
                wanted.len()
            );
            return Err(Failure::Usage(text));
        }

        let shard = self.state()?.layout.shard(wanted);
        let (view, growth) = self.survey()?;

        // Group 0 is the meta shard, so shard `s` is group `s + 1`.
        let Some(group) = view.groups.get(shard as usize + 1) else {
            let text = format!("shard {shard} is being created by a split. Run the command again");
            return Err(Failure::Other(exit::UNAVAILABLE, text));
        };

        let voters = sorted(group.member_ids(MemberKind::Voters));
        let learners = sorted(group.member_ids(MemberKind::Learners));
        let non_voting = sorted(growth.observers(group.group).to_vec());
        let leader = group.leader.and_then(|leader| view.node(leader));

        let tag = wire::name::tag(wanted);
        let mut text = format!("shard       {shard} (group {})", group.group);
        if tag != wanted {
            let _ = write!(text, ", by the hash tag {}", tag.readable());
        }
        let _ = match leader {
            Some(leader) => write!(text, "\nleader      node {} at {}", leader.id, leader.address),
            None => write!(text, "\nleader      none"),
        };

        for (label, nodes) in
            [("voters", &voters), ("learners", &learners), ("non-voting", &non_voting)]
        {
            if !nodes.is_empty() {
                let _ = write!(text, "\n{label:<12}{}", format_ranges(nodes));
            }
        }

        let document = json!({
            "name": name(wanted),
            "tag": name(tag),
            "shard": shard,
            "group": group.group,
            "leader": group.leader,
            "leader_address": leader.map(|it| &it.address),
            "voters": voters,
            "learners": learners,
            "non_voting": non_voting,
        });
        Ok(Outcome { document, text })
    }
}
