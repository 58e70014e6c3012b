//! The order of a scenario's steps.

use super::{Scenario, Step};

/// The denominator of [`Cycle::reads`].
const MILLION: u64 = 1_000_000;
/// The number of acquires out of every ten that use shared mode in [`Scenario::LocksShared`].
const SHARED_IN_TEN: u64 = 9;

/// The sequence of steps that each slot of a load repeats.
#[derive(Clone, Copy, Debug)]
pub struct Cycle {
    scenario: Scenario,
    /// The number of operations in a million that only read.
    reads: u64,
}

impl Cycle {
    /// Creates a scenario's cycle. `read_ratio` is the fraction of operations that only read, in a
    /// scenario that mixes reads and writes.
    pub fn new(scenario: Scenario, read_ratio: Option<f64>) -> Cycle {
        let reads = read_ratio.unwrap_or_default() * MILLION as f64;
        Cycle { scenario, reads: reads.round() as u64 }
    }

    /// Returns the step with which a slot starts its cycle, and restarts it after a failure.
    pub fn first(self, random: u64) -> Step {
        use Scenario::*;

        match self.scenario {
            LocksShared if random % 10 < SHARED_IN_TEN => Step::AcquireShared,
            Semaphore => Step::AcquirePermit,
            Locks | LocksContended | LocksShared | Multilock | Deadlock => Step::Acquire,
            Mixed | Http => Step::Acquire,
            Queue | QueuePush => Step::Push,
            Topic | TopicSend | QueueBatch | QueuePriority | QueueGroups => Step::Send,
            QueuePushDelivery | QueueFair | QueueFairAlone => Step::Send,
            CacheGet | YcsbF => Step::Get,
            CacheMixed | YcsbA | YcsbB | YcsbC if self.only_reads(random) => Step::Get,
            CachePut | CacheMixed | YcsbA | YcsbB | YcsbC => Step::Put,
            NearCache | NearCacheOff | Invalidation | Watch | Floor => {
                unreachable!("{} has no slots", self.scenario)
            }
        }
    }

    /// Returns the step that follows `done`. Does not apply to scenarios that hold several locks at
    /// once, in which the next step depends on the locks already held.
    pub fn next(self, done: Step, random: u64) -> Step {
        match (self.scenario, done) {
            (_, Step::Acquire | Step::AcquireShared | Step::AcquirePermit) => Step::Release,
            (Scenario::QueuePush | Scenario::TopicSend, _) => self.first(random),
            (_, Step::Send) => Step::Receive,
            (_, Step::Receive) => Step::AckBatch,
            (_, Step::Push) => Step::Pop,
            (_, Step::Pop) => Step::Ack,
            (Scenario::Mixed | Scenario::Http, Step::Release) => Step::Push,
            (Scenario::Mixed | Scenario::Http, Step::Ack) => Step::Put,
            (Scenario::Mixed | Scenario::Http, Step::Put) => Step::Get,
            (Scenario::YcsbF, Step::Get) if !self.only_reads(random) => Step::Put,
            _ => self.first(random),
        }
    }

    fn only_reads(self, random: u64) -> bool {
        random % MILLION < self.reads
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::random::Random;

    /// Returns the first steps of a slot.
    fn steps(scenario: Scenario, read_ratio: Option<f64>) -> Vec<Step> {
        let cycle = Cycle::new(scenario, read_ratio.or(scenario.facts().read_ratio));
        let mut random = Random::new(7);
        let first = cycle.first(random.draw());
        let next = |done: &Step| Some(cycle.next(*done, random.draw()));
        std::iter::successors(Some(first), next).take(20_000).collect()
    }

    #[test]
    fn every_cycle_comes_back_to_rest() {
        let has_slots = |it: &Scenario| *it != Scenario::Floor && !it.is_by_clients();
        for scenario in Scenario::ALL.into_iter().filter(has_slots) {
            let steps = steps(scenario, None);
            let rests = steps.iter().filter(|step| step.holds_nothing_before()).count();

            assert!(steps[0].holds_nothing_before(), "{scenario} begins with nothing held");
            assert!(rests * 4 > steps.len(), "{scenario} rests {rests} times");
        }
    }

    #[test]
    fn reads_have_the_share_that_was_asked_for() {
        for (scenario, read_ratio, expected) in [
            (Scenario::CacheMixed, None, 0.7),
            (Scenario::CacheMixed, Some(0.2), 0.2),
            (Scenario::YcsbA, None, 0.5),
            (Scenario::YcsbB, None, 0.95),
            (Scenario::YcsbC, None, 1.0),
            // Every operation reads, and half of them also write.
            (Scenario::YcsbF, None, 2.0 / 3.0),
        ] {
            let steps = steps(scenario, read_ratio);
            let reads = steps.iter().filter(|step| **step == Step::Get).count();

            let share = reads as f64 / steps.len() as f64;
            assert!((share - expected).abs() < 0.01, "{scenario}: {share}");
        }
    }

    #[test]
    fn each_write_of_ycsb_f_follows_a_read() {
        let steps = steps(Scenario::YcsbF, Some(0.0));
        assert!(steps.chunks(2).all(|pair| pair == [Step::Get, Step::Put]));
    }
}
