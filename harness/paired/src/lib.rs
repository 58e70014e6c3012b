//! Compares the performance of several configurations, called sides, in paired rounds.
//!
//! A machine's speed changes from minute to minute. Each round therefore measures all sides back to
//! back, and starts with a different side than the previous round. Each side's measurement is
//! divided by the baseline side's from the same round. The side's result is the median of these
//! ratios.

mod spread;
#[cfg(test)]
mod tests;

pub use spread::Spread;

/// The values from measuring one side once, such as a rate and a latency. Each value is called a
/// figure. A `Goal` applies to the first figure. All samples of a comparison have the same length.
pub type Sample = Vec<f64>;

/// A bound on the ratio of a measurement to the baseline's measurement.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// The highest acceptable ratio of a variant's latency to the baseline's.
    LatencyAtMost(f64),
    /// The lowest acceptable ratio of a variant's throughput to the baseline's.
    RateAtLeast(f64),
}

/// One workload, measured in several configurations that are called sides. Side 0 is the baseline.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// A description of the workload, including the unit of the first value in its samples.
    pub label: String,
    sides: Vec<(String, Option<Goal>)>,
    rounds: Vec<Vec<Sample>>,
}

/// Returns the indexes of the compared variants (sides) in the order in which `round` measures
/// them. The order rotates each round.
pub fn order(round: usize, sides: usize) -> impl Iterator<Item = usize> {
    (0..sides).map(move |step| (round + step) % sides)
}

impl Goal {
    /// Returns whether a ratio is within the bound.
    pub fn is_met(self, ratio: f64) -> bool {
        match self {
            Goal::LatencyAtMost(most) => ratio <= most,
            Goal::RateAtLeast(least) => ratio >= least,
        }
    }
}

impl Comparison {
    /// Creates a comparison that has only its baseline.
    pub fn new(label: &str, baseline: &str) -> Comparison {
        Comparison { label: label.into(), sides: vec![(baseline.into(), None)], rounds: Vec::new() }
    }

    /// Adds a side (a variant to measure) to the comparison. Must be called before the first round.
    pub fn with(mut self, name: &str, goal: Option<Goal>) -> Comparison {
        assert!(self.rounds.is_empty());
        self.sides.push((name.into(), goal));
        self
    }

    /// Returns the name and the performance goal of each compared variant (side).
    pub fn sides(&self) -> &[(String, Option<Goal>)] {
        &self.sides
    }

    /// Runs the next round, which calls `measure` with the index of each side.
    ///
    /// # Errors
    /// The first error of `measure`. The round is then discarded.
    pub fn round<E>(
        &mut self,
        mut measure: impl FnMut(usize) -> Result<Sample, E>,
    ) -> Result<(), E> {
        let mut samples = vec![Sample::new(); self.sides.len()];
        for side in order(self.rounds.len(), self.sides.len()) {
            samples[side] = measure(side)?;
        }
        self.record(samples);
        Ok(())
    }

    /// Adds a round that the caller has measured, with one sample for each side.
    pub fn record(&mut self, samples: Vec<Sample>) {
        assert_eq!(samples.len(), self.sides.len());
        self.rounds.push(samples);
    }

    /// Returns the median over all rounds of each figure measured for one side of the comparison.
    pub fn medians(&self, side: usize) -> Sample {
        let figures = self.rounds.first().map_or(0, |round| round[side].len());
        let median = |at: usize| Spread::of(self.rounds.iter().map(|round| round[side][at])).median;
        (0..figures).map(median).collect()
    }

    /// Divides one figure of a side by the baseline's figure in each round, and returns the median
    /// and range of these ratios.
    pub fn ratio(&self, side: usize, figure: usize) -> Spread {
        Spread::of(self.rounds.iter().map(|round| round[side][figure] / round[0][figure]))
    }
}
