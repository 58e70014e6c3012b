//! Estimates how much of the difference between two sets of samples can be noise.
//!
//! The estimate is Welch's 95 % confidence interval for the logarithm of the ratio of the means. To
//! first order, the standard error of a mean's logarithm is the mean's relative standard error.

/// The two-sided 95 % quantiles of Student's t distribution, by degrees of freedom.
const STUDENT: [(f64, f64); 14] = [
    (1.0, 12.706),
    (2.0, 4.303),
    (3.0, 3.182),
    (4.0, 2.776),
    (5.0, 2.571),
    (6.0, 2.447),
    (7.0, 2.365),
    (8.0, 2.306),
    (9.0, 2.262),
    (10.0, 2.228),
    (12.0, 2.179),
    (15.0, 2.131),
    (20.0, 2.086),
    (30.0, 2.042),
];

/// The range in which a relative change lies. For example, -0.1 is a decrease of 10 %.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Interval {
    pub low: f64,
    pub high: f64,
}

/// The mean of some samples, and its uncertainty.
struct Estimate {
    mean: f64,
    /// The square of the mean's relative standard error.
    variance: f64,
    degrees_of_freedom: f64,
}

impl Interval {
    /// Returns the interval of the change from `before` to `after`. Returns `None` if either has
    /// fewer than two samples, or if there is nothing to be relative to.
    pub fn of(before: &[f64], after: &[f64]) -> Option<Interval> {
        let before = Estimate::of(before).filter(|it| it.mean > 0.0)?;
        let after = Estimate::of(after)?;

        // The Welch-Satterthwaite equation. Rounding down to the table widens the interval.
        let variance = before.variance + after.variance;
        let share = |it: &Estimate| it.variance.powi(2) / it.degrees_of_freedom;
        let degrees = variance.powi(2) / (share(&before) + share(&after));
        let row = STUDENT.iter().rfind(|(listed, _)| *listed <= degrees + 1e-9);
        let (_, quantile) = row.unwrap_or(&STUDENT[0]);

        let ratio = after.mean / before.mean;
        let factor = (quantile * variance.sqrt()).exp();
        Some(Interval { low: ratio / factor - 1.0, high: ratio * factor - 1.0 })
    }

    /// Widens the interval, if necessary, so that it contains `change`.
    pub fn including(self, change: f64) -> Interval {
        if !change.is_finite() {
            return self;
        }
        Interval { low: self.low.min(change), high: self.high.max(change) }
    }
}

impl Estimate {
    fn of(samples: &[f64]) -> Option<Estimate> {
        if samples.len() < 2 {
            return None;
        }

        let count = samples.len() as f64;
        let degrees_of_freedom = count - 1.0;
        let mean = samples.iter().sum::<f64>() / count;
        let squares: f64 = samples.iter().map(|sample| (sample - mean).powi(2)).sum();
        let variance =
            if mean > 0.0 { squares / degrees_of_freedom / count / mean.powi(2) } else { 0.0 };
        Some(Estimate { mean, variance, degrees_of_freedom })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::random::Random;

    #[test]
    fn the_interval_contains_the_true_change_about_95_times_in_100() {
        let mut random = Random::new(7);
        for count in [3, 10] {
            // A sum of uniform draws is close to normal. Its standard deviation is 6 % here.
            let mut samples = |mean: f64| -> Vec<f64> {
                let mut noise = || (0..4).map(|_| random.below(1_001) as f64 - 500.0).sum::<f64>();
                (0..count).map(|_| mean * (1.0 + noise() / 10_000.0)).collect()
            };

            let intervals =
                (0..2_000).map(|_| Interval::of(&samples(100.0), &samples(80.0)).unwrap());
            let hits = intervals.filter(|it| (it.low..=it.high).contains(&-0.2)).count();

            assert!((1_870..=1_975).contains(&hits), "{hits} of 2,000 with {count} samples");
        }
    }

    #[test]
    fn a_load_that_stopped_has_lost_everything() {
        assert_eq!(
            Interval::of(&[9.0, 11.0], &[0.0, 0.0]),
            Some(Interval { low: -1.0, high: -1.0 })
        );
        assert_eq!(Interval::of(&[0.0, 0.0], &[9.0, 11.0]), None);
    }
}
