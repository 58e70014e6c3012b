//! Chooses the partitions that a pop takes messages from, and how many from each. It does no I/O.

use std::collections::BTreeMap;
use wire::queues::Tally;

/// Maps a rank (a priority adjusted for ageing) to a partition's number of deliverable messages
/// with that rank. The lowest rank is the most urgent.
#[derive(Clone, Default, Debug)]
pub(super) struct Backlog(BTreeMap<i64, usize>);

/// A number of messages to take from a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Take {
    pub partition: u32,
    pub most: usize,
}

impl Backlog {
    /// Builds a backlog from a partition's message counts by priority. With ageing, messages gain
    /// one priority level per `ageing_ms` of waiting, as they do within a partition.
    pub fn of(tallies: &[Tally<'_>], ageing_ms: u32) -> Backlog {
        let mut ranks = BTreeMap::new();
        for tally in tallies.iter().filter(|it| it.messages > 0) {
            let gained = tally.oldest_ms.checked_div(ageing_ms.into()).unwrap_or(0);
            let rank = (tally.number as i64).saturating_sub_unsigned(gained);
            *ranks.entry(rank).or_default() += tally.messages as usize;
        }
        Backlog(ranks)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the `count` most urgent messages.
    pub fn remove(&mut self, mut count: usize) {
        for messages in self.0.values_mut() {
            let removed = count.min(*messages);
            count -= removed;
            *messages -= removed;
        }
        self.0.retain(|_, messages| *messages > 0);
    }
}

/// Plans the receives that fetch the most urgent messages, up to `most` in total. The first `Take`
/// includes the most urgent message.
///
/// If several partitions have equally urgent messages, `rotation` selects the partition to start
/// with. The plan takes all of these messages from one partition before it uses the next, because
/// each additional receive costs a log write. Successive values of `rotation` serve the partitions
/// equally.
pub(super) fn plan(backlogs: &[Backlog], mut most: usize, rotation: u64) -> Vec<Take> {
    // A message's rank is its priority after ageing; the lowest is the most urgent. For each rank,
    // list the partitions that have such messages, with their counts.
    let mut ranks = BTreeMap::<i64, Vec<(u32, usize)>>::new();
    for (partition, backlog) in (0..).zip(backlogs) {
        for (rank, messages) in &backlog.0 {
            ranks.entry(*rank).or_default().push((partition, *messages));
        }
    }

    // Spend `most` on the ranks, the most urgent first. A partition gets one `Take` for all ranks.
    let mut takes = Vec::<Take>::new();
    for mut partitions in ranks.into_values() {
        let first = rotation % partitions.len() as u64;
        partitions.rotate_left(first as usize);
        for (partition, messages) in partitions {
            let count = messages.min(most);
            if count == 0 {
                return takes;
            }

            match takes.iter_mut().find(|it| it.partition == partition) {
                Some(take) => take.most += count,
                None => takes.push(Take { partition, most: count }),
            }
            most -= count;
        }
    }
    takes
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::random::Random;

    type Planner = fn(&[Backlog], usize, u64) -> Vec<Take>;

    fn backlog(tallies: &[(u64, u64, u64)], ageing_ms: u32) -> Backlog {
        let tally = |&(number, messages, oldest_ms): &_| Tally {
            number,
            messages,
            oldest_ms,
            ..Tally::NONE
        };
        Backlog::of(&tallies.iter().map(tally).collect::<Vec<_>>(), ageing_ms)
    }

    /// The rank of each message, most urgent first.
    fn ranks(backlog: &Backlog) -> impl Iterator<Item = i64> {
        backlog.0.iter().flat_map(|(rank, messages)| std::iter::repeat_n(*rank, *messages))
    }

    /// Checks a planner on random backlogs against a reference model that sorts all messages.
    /// Returns the first rule that the planner breaks.
    fn check(planner: Planner) -> Result<(), &'static str> {
        let mut random = Random::new(36);
        for _ in 0..500 {
            let (partitions, most) = (random.usize(1..9), random.usize(1..30));
            let mut draw =
                |_| backlog(&[0, 7, 128].map(|it| (it, random.u64(..3) * random.u64(..6), 0)), 0);
            let all: Vec<_> = (0..partitions).map(&mut draw).collect();
            let mut due: Vec<_> = all.iter().flat_map(ranks).collect();
            due.sort_unstable();
            due.truncate(most);
            let is_urgent = |at: &u32| ranks(&all[*at as usize]).next() == due.first().copied();
            let urgent: Vec<_> = (0..partitions as u32).filter(is_urgent).collect();
            let (start, mut firsts) = (random.u64(..1 << 60), Vec::new());
            for rotation in start..start + urgent.len() as u64 {
                let takes = planner(&all, most, rotation);
                let taken = |it: &Take| ranks(&all[it.partition as usize]).take(it.most);
                let mut got: Vec<_> = takes.iter().flat_map(taken).collect();
                got.sort_unstable();
                if got != due || takes.iter().map(|it| it.most).sum::<usize>() != due.len() {
                    return Err("it takes the most urgent messages");
                }
                firsts.extend(takes.first().map(|it| it.partition));
            }
            firsts.sort_unstable();
            if !due.is_empty() && firsts != urgent {
                return Err("equal partitions take turns");
            }
        }
        Ok(())
    }

    #[test]
    fn a_plan_takes_the_most_urgent_messages_and_rotates_among_equals() {
        assert_eq!(check(plan), Ok(()));
    }

    #[test]
    fn the_check_catches_a_planner_that_ignores_priority_or_never_rotates() {
        let flat: Planner = |all, most, rotation| {
            let flatten = |it| backlog(&[(0, ranks(it).count() as u64, 0)], 0);
            plan(&all.iter().map(flatten).collect::<Vec<_>>(), most, rotation)
        };
        assert_eq!(check(flat), Err("it takes the most urgent messages"));
        assert_eq!(check(|all, most, _| plan(all, most, 0)), Err("equal partitions take turns"));
    }

    #[test]
    fn one_partition_fills_a_pop_if_it_can() {
        let all = vec![backlog(&[(128, 50, 0)], 0); 16];
        assert_eq!(plan(&all, 10, 19), [Take { partition: 3, most: 10 }]);
    }

    #[test]
    fn with_ageing_an_old_message_overtakes_an_urgent_one() {
        let first = |ageing_ms| {
            let all = [(0, 1, 0), (5, 1, 600)].map(|it| backlog(&[it], ageing_ms));
            plan(&all, 1, 0)[0].partition
        };
        assert_eq!([0, 200, 100].map(first), [0, 0, 1]);
    }

    #[test]
    fn the_most_urgent_messages_are_removed_first() {
        let mut it = backlog(&[(9, 2, 0), (1, 2, 0)], 0);
        it.remove(3);
        assert_eq!(ranks(&it).collect::<Vec<_>>(), [9]);
    }
}
