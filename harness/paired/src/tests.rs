use super::*;

fn two_sides() -> Comparison {
    Comparison::new("puts/s", "old").with("new", None)
}

#[test]
fn each_round_starts_with_the_next_side_and_samples_stay_with_their_side() {
    let (mut comparison, mut measured) = (two_sides().with("newer", None), Vec::new());
    let mut measure = |side: usize| {
        measured.push(side);
        Ok::<_, ()>(vec![[10.0, 20.0, 50.0][side]])
    };
    (0..4).for_each(|_| comparison.round(&mut measure).unwrap());
    assert_eq!(measured, [0, 1, 2, 1, 2, 0, 2, 0, 1, 0, 1, 2]);
    assert_eq!(comparison.ratio(2, 0), Spread { median: 5.0, low: 5.0, high: 5.0 });
}

#[test]
fn a_ratio_is_taken_within_each_round_and_not_between_the_medians() {
    let mut comparison = two_sides();
    for (old, new) in [(10.0, 20.0), (20.0, 90.0), (100.0, 100.0)] {
        comparison.record(vec![vec![old, 4.0], vec![new, 1.0]]);
    }
    assert_eq!([comparison.medians(0), comparison.medians(1)], [[20.0, 4.0], [90.0, 1.0]]);
    assert_eq!(comparison.ratio(1, 0), Spread { median: 2.0, low: 1.0, high: 4.5 });
    assert_eq!(comparison.ratio(1, 1).median, 0.25);
}

#[test]
fn a_failed_round_leaves_no_sample() {
    let mut comparison = two_sides();
    let failed = comparison.round(|side| if side == 0 { Ok(vec![1.0]) } else { Err("down") });
    assert_eq!(failed, Err("down"));
    assert!(comparison.medians(0).is_empty());
}

#[test]
fn a_goal_includes_its_bound() {
    let verdicts = |goal: Goal| [0.9, 1.0, 1.1, f64::NAN].map(|ratio| goal.is_met(ratio));
    assert_eq!(verdicts(Goal::RateAtLeast(1.0)), [false, true, true, false]);
    assert_eq!(verdicts(Goal::LatencyAtMost(1.0)), [true, true, false, false]);
}
