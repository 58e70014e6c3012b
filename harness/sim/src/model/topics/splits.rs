//! How the topic model follows a shard split.

use super::TopicModel;
use super::partition::{Partition, State};
use engine::entry::Entry;
use engine::machine::Machine;
use wire::layout::Range;

/// Clones the model. `shadow` is copied through a snapshot, which omits the state machine's list of
/// recent message transitions. Each partition's `cursor` into that list is therefore reset.
impl Clone for TopicModel {
    fn clone(&self) -> TopicModel {
        let mut partitions = self.partitions.clone();
        partitions.values_mut().for_each(|it| it.cursor = 0);
        TopicModel {
            shadow: self.copy_of_shadow(),
            pages: self.pages.clone(),
            partitions,
            outcomes: self.outcomes.clone(),
            bodies: self.bodies.clone(),
            last_dead_letters: self.last_dead_letters.clone(),
            has_subscriptions: self.has_subscriptions,
            may_miss_ticks: self.may_miss_ticks,
            ..TopicModel::new(self.config, self.range)
        }
    }
}

impl TopicModel {
    /// Copies the shadow through a snapshot.
    pub fn copy_of_shadow(&self) -> Machine {
        let mut bytes = Vec::new();
        self.shadow.snapshot(&mut bytes);
        Machine::restore(self.config, &bytes).expect("a machine wrote it")
    }

    /// Narrows the model to `range` after a split, and drops the partitions outside that range.
    pub fn retain_range(&mut self, range: Range) {
        self.range = range;
        self.partitions.retain(|place, _| range.contains(&place.name()));
    }

    /// Applies a log entry while the shard is paused for a split. No message changes its state
    /// during the pause.
    pub fn step_paused(&mut self, entry: &Entry<'_>) {
        let header = entry.header;
        self.woken.clear();
        self.applied = self.shadow.apply(header.time, header.kind, entry.payload, &mut self.wakes);
        self.note_pages(header.index);
    }

    /// Returns a label for each kind of topic state, paired with true if this shard currently has
    /// such state.
    pub fn kinds_of_state(&self) -> [(&'static str, bool); 8] {
        let any = |is: &dyn Fn(&Partition) -> bool| self.partitions.values().any(is);
        let is_in_flight = |state| matches!(state, State::InFlight { .. });
        let has_messages = any(&|it| !it.messages.is_empty());
        [
            ("a topic's coordinator", any(&|it| it.place.1 == 0 && it.policy.partitions > 1)),
            ("a partition in a topic change", any(&|it| it.is_held)),
            ("message groups", any(&|it| it.messages.iter().any(|it| !it.group.is_empty()))),
            (
                "a topic's deliveries",
                any(&|it| it.messages.iter().any(|it| is_in_flight(it.state))),
            ),
            ("a waiting receive", any(&|it| !it.waiters.is_empty())),
            ("deduplication ids", any(&|it| !it.seen.is_empty())),
            ("a schedule", any(&|it| it.schedule.is_some())),
            ("messages and pages", has_messages && !self.pages.is_empty()),
        ]
    }
}
