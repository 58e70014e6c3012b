//! Summary statistics of a metric that was measured in several benchmark rounds.

use serde::Serialize;

/// The median of some measurements, and their range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Spread {
    /// The median. For an even count, it is the mean of the two middle values.
    pub median: f64,
    /// The lowest value.
    pub low: f64,
    /// The highest value.
    pub high: f64,
}

impl Spread {
    /// Summarizes `values`. If `values` is empty, all fields are 0.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Spread {
        let mut all: Vec<f64> = values.into_iter().collect();
        all.sort_by(f64::total_cmp);
        let (Some(&low), Some(&high)) = (all.first(), all.last()) else { return Spread::default() };
        Spread { median: f64::midpoint(all[(all.len() - 1) / 2], all[all.len() / 2]), low, high }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_count_lies_between_the_middle_values() {
        let even = Spread::of([4.0, 1.0, 2.0, 100.0]);
        assert_eq!(even, Spread { median: 3.0, low: 1.0, high: 100.0 });
        assert_eq!(Spread::of([4.0, 1.0, 100.0]).median, 4.0);
    }
}
