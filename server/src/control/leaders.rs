//! Logs the changes of the shards' leaders. Many shards change together, so each line covers
//! several.

use super::State;
use client::text::format_ranges;
use engine::ids::{GroupId, NodeId, Term};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tracing::{debug, info, warn};

/// The time without a leader from which a shard counts as having lost its majority. An election is
/// much shorter.
const NO_MAJORITY_AFTER: Duration = Duration::from_secs(3);
/// The interval between two checks for such shards.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The changes that are not logged yet.
#[derive(Default)]
pub(super) struct Leaders {
    /// Maps a leader, or `None`, and a term to the groups that have changed to them.
    changes: BTreeMap<(Option<NodeId>, Term), Vec<GroupId>>,
    /// The groups that have lost their leader, each with the time of the loss.
    leaderless: BTreeMap<GroupId, Instant>,
}

impl Leaders {
    pub fn on_change(&mut self, group: GroupId, term: Term, leader: Option<NodeId>) {
        self.changes.entry((leader, term)).or_default().push(group);
        match leader {
            Some(_) => self.forget(group),
            None => _ = self.leaderless.entry(group).or_insert_with(Instant::now),
        }
    }

    /// Stops waiting for a group's leader.
    pub fn forget(&mut self, group: GroupId) {
        self.leaderless.remove(&group);
    }

    /// Logs the leader changes since the last call, with one line for each leader and term.
    pub fn log_changes(&mut self, this_node: NodeId) {
        while let Some(((leader, term), changed)) = self.changes.pop_first() {
            // Both log fields list the same changes: one by group number, the other by shard.
            let list = |name: fn(GroupId) -> String| {
                Vec::from_iter(changed.iter().map(|group| format!("{}@{term}", name(*group))))
                    .join(" ")
            };
            let groups = list(|group| group.to_string());
            let shards = list(GroupId::label);

            let names = describe(changed);
            match leader {
                Some(leader) if leader == this_node => {
                    info!(groups, shards, "this node became the leader of {names} in term {term}");
                }
                Some(leader) => {
                    info!(
                        groups,
                        shards, "node {leader} became the leader of {names} in term {term}"
                    );
                }
                None => debug!(groups, shards, "no leader is known"),
            }
        }
    }

    /// Logs each group once that has been without a leader for too long.
    fn log_lost_majorities(&mut self) {
        let lost = self.leaderless.extract_if(.., |_, since| since.elapsed() >= NO_MAJORITY_AFTER);
        let lost = Vec::from_iter(lost.map(|(group, _)| group));
        if !lost.is_empty() {
            warn!(
                "lost the majority of {}: no leader was elected for {NO_MAJORITY_AFTER:?}. Other nodes are down, or cut off from this one. Run `tercet status`",
                describe(lost)
            );
        }
    }
}

/// Watches for shards that stay without a leader.
pub(super) async fn watch(state: Rc<State>) {
    loop {
        super::executor::sleep(CHECK_EVERY).await;
        state.leaders.borrow_mut().log_lost_majorities();
    }
}

/// Names groups for a message, as in `the meta shard and shards 0-2`.
fn describe(mut groups: Vec<GroupId>) -> String {
    groups.sort_unstable();
    let numbers = Vec::from_iter(groups.iter().filter_map(|group| group.shard()));
    let shards = match numbers[..] {
        [] => None,
        [one] => Some(format!("shard {one}")),
        _ => Some(format!("shards {}", format_ranges(&numbers))),
    };

    let meta = groups.contains(&GroupId::META).then(|| GroupId::META.shard_name());
    Vec::from_iter(meta.into_iter().chain(shards)).join(" and ")
}
