//! Tests of the verdicts and of the majority's clock.

use super::*;
use crate::time::Time;

const WELL: Vitals = Vitals {
    write_time: Duration::ZERO,
    loop_delay: Duration::from_micros(100),
    distance: Duration::from_micros(200),
    reach: 3,
    has_little_room: false,
    is_behind: false,
};

/// One of three voting nodes with the default timeouts.
struct Node {
    now: Time,
    monitor: Monitor,
    heard: Vec<(Duration, Option<Vitals>)>,
    /// The time by which each assessment is late.
    lateness: Duration,
    is_voter: bool,
    is_short: bool,
    is_behind: bool,
    lacks_leader: bool,
}

impl Node {
    fn beside(peers: Vitals) -> Node {
        let timeout = Duration::from_millis(150);
        Node {
            now: Time::ZERO,
            monitor: Monitor::new(Time::ZERO, timeout, 2 * timeout),
            heard: vec![(WELL.distance, Some(peers)); 2],
            lateness: Duration::ZERO,
            is_voter: true,
            is_short: false,
            is_behind: false,
            lacks_leader: false,
        }
    }

    /// Runs for some time, and returns the verdict at its end.
    fn run(&mut self, millis: u64) -> Verdict {
        let end = self.now + Duration::from_millis(millis);
        while self.now < end {
            self.now = self.monitor.due_at + self.lateness;
            let seen = Observation {
                voters: 3,
                is_voter: self.is_voter,
                heard: &self.heard,
                is_short: self.is_short,
                is_critical: false,
                has_little_room: self.is_short,
                is_behind: self.is_behind,
                lacks_leader: self.lacks_leader,
                has_replica: true,
            };
            self.monitor.assess(self.now, &seen);
        }
        self.monitor.report.verdict
    }
}

#[test]
fn a_stalled_disk_is_sick_within_2_s_and_recovers_after_its_write() {
    let mut node = Node::beside(WELL);
    node.monitor.on_write_begun(node.now);
    assert_eq!(node.run(800).ailment, None);
    assert_eq!(node.run(800).ailment, Some(Ailment::StalledDisk));

    node.run(60_000);
    node.monitor.on_synced(node.now);
    assert_eq!(node.run(500).ailment, Some(Ailment::StalledDisk));
    assert_eq!(node.run(3_000).ailment, None);
}

#[test]
fn disks_that_are_all_slow_are_sick_only_once_they_hang() {
    let mut node = Node::beside(Vitals { write_time: Duration::from_secs(5), ..WELL });
    node.monitor.on_write_begun(node.now);
    assert_eq!(node.run(9_000).ailment, None);
    assert_eq!(node.run(2_000).ailment, Some(Ailment::StalledDisk));
}

#[test]
fn a_node_is_full_only_beside_a_majority_with_room() {
    for (has_little_room, expected) in [(false, Some(Ailment::Full)), (true, None)] {
        let mut node = Node::beside(Vitals { has_little_room, ..WELL });
        node.is_short = true;
        assert_eq!(node.run(1).ailment, expected);
    }
}

#[test]
fn a_non_voting_node_is_full_although_the_majority_has_little_room() {
    let mut node = Node::beside(Vitals { has_little_room: true, ..WELL });
    node.is_voter = false;
    node.is_short = true;
    assert_eq!([1, 5_000].map(|millis| node.run(millis).ailment), [Some(Ailment::Full); 2]);

    node.is_short = false;
    assert_eq!(node.run(5_000).ailment, None);
}

#[test]
fn a_full_node_that_has_fallen_behind_stays_sick_when_a_peer_is_lost() {
    for (is_behind, expected) in [(true, Some(Ailment::Full)), (false, None)] {
        let mut node = Node::beside(WELL);
        node.is_short = true;
        node.run(5_000);

        node.is_behind = is_behind;
        node.heard.pop();
        assert_eq!(node.run(5_000).ailment, expected);
    }
}

#[test]
fn a_node_that_starts_without_room_is_full_until_it_has_heard_the_others() {
    let mut node = Node::beside(Vitals { has_little_room: true, ..WELL });
    node.is_short = true;
    let second = node.heard.pop();
    assert_eq!(node.run(1).ailment, Some(Ailment::Full));

    node.heard.extend(second);
    assert_eq!(node.run(1).ailment, None);
}

#[test]
fn a_stalled_disk_is_found_beside_a_single_peer() {
    let mut node = Node::beside(WELL);
    node.heard.pop();
    node.monitor.on_write_begun(node.now);
    assert_eq!(node.run(1_600).ailment, Some(Ailment::StalledDisk));
}

#[test]
fn a_late_loop_is_starved_unless_it_was_one_pause_or_the_majority_is_late_too() {
    let late = Duration::from_millis(40);
    for (loop_delay, expected) in [(WELL.loop_delay, Some(Ailment::Starved)), (late / 2, None)] {
        let mut node = Node::beside(Vitals { loop_delay, ..WELL });
        node.lateness = late;
        assert_eq!(node.run(6_000).ailment, expected);
    }

    let mut node = Node::beside(WELL);
    node.lateness = Duration::from_secs(6);
    node.run(1);
    node.lateness = Duration::ZERO;
    assert!((0..50).all(|_| node.run(200) == Verdict::default()));
}

#[test]
fn the_loss_of_one_peer_and_its_election_make_nobody_sick() {
    let mut node = Node::beside(Vitals { reach: 2, ..WELL });
    node.heard.pop();
    node.lacks_leader = true;
    assert_eq!(node.run(1_000), Verdict::default());

    node.heard.clear();
    assert_eq!(node.run(300).ailment, Some(Ailment::Isolated));
}

#[test]
fn a_link_is_broken_if_another_node_still_hears_its_other_end() {
    let mut node = Node::beside(WELL);
    node.heard.pop();
    assert_eq!(node.run(2_200), Verdict { has_broken_link: true, ..Verdict::default() });
}

#[test]
fn a_node_is_far_only_if_the_majority_is_much_closer() {
    let distance = Duration::from_millis(50);
    for (of_peers, is_far) in [(WELL.distance, true), (distance / 2, false)] {
        let mut node = Node::beside(Vitals { distance: of_peers, ..WELL });
        node.heard.iter_mut().for_each(|(round_trip, _)| *round_trip = distance);
        assert_eq!(node.run(4_000), Verdict { is_far, ..Verdict::default() });

        node.heard.iter_mut().for_each(|(round_trip, _)| *round_trip = of_peers);
        assert_eq!(node.run(10_000).is_far, is_far, "a short recovery does not count");
        assert!(!node.run(10_000).is_far);
    }
}

#[test]
fn a_report_survives_its_message() {
    for ailment in Ailment::ALL {
        let verdict = Verdict { ailment: Some(ailment), is_far: true, has_broken_link: false };
        let report = Report { vitals: Vitals { is_behind: true, ..WELL }, verdict };
        assert_eq!(Report::of(&report.message(None)), report);
    }
}

#[test]
fn one_stepped_clock_moves_neither_a_majority_of_three_nor_one_of_two() {
    let clock = |unix_ms| WallClock { at: Time::ZERO, unix_ms };
    let right = clock(100_000_000);

    for wrong in [clock(186_400_000), clock(13_600_000)] {
        let of = |own, peers: &[WallClock]| {
            majority_clock(Time::ZERO, own, peers.iter().copied(), Some(right))
        };
        assert_eq!([of(wrong, &[right, right]), of(right, &[wrong, right])], [right; 2]);
        assert_eq!([of(wrong, &[right]), of(right, &[wrong])], [right; 2]);
        assert_eq!(of(wrong, &[]), wrong, "a single node has no other clock");
    }
}
