//! A Zipf distribution of keys.
//!
//! Keys are ranked by popularity, and the alias method draws a rank in constant time. Each rank has
//! a bucket. Part of the bucket belongs to that rank, and the rest to one other rank, its alias. A
//! draw picks a random point in a random bucket.
//!
//! # Sources
//!
//! Walker, An Efficient Method for Generating Discrete Random Variables, 1977. Vose, A Linear
//! Algorithm For Generating Random Numbers With a Given Distribution, 1991.

use wire::random::Random;

/// The fixed-point scale of probabilities within a bucket: 2^32 represents a probability of 1.
const WHOLE: f64 = 4_294_967_296.0;

/// A generator of random zero-based ranks, in which rank `r` has a probability proportional to
/// `1 / (r + 1)^skew`.
#[derive(Clone, Debug)]
pub struct Zipf {
    buckets: Vec<Bucket>,
}

/// A bucket of the alias table. All buckets are equally likely.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    /// The probability that the bucket yields its own rank, scaled by [`WHOLE`].
    own: u32,
    /// The alias: the rank that the bucket yields when it does not yield its own.
    other: u32,
}

impl Zipf {
    /// Creates a distribution over `ranks` ranks.
    ///
    /// # Panics
    /// If `ranks` is 0 or does not fit in 32 bits.
    pub fn new(ranks: usize, skew: f64) -> Zipf {
        assert!(ranks > 0, "there is a rank to draw");
        let count = u32::try_from(ranks).expect("ranks are counted in a u32");
        let weights: Vec<f64> = (1..=count).map(|r| f64::from(r).powf(-skew)).collect();
        let mean = weights.iter().sum::<f64>() / f64::from(count);
        // Scale the weights so that one bucket holds a weight of 1.
        let mut left: Vec<f64> = weights.iter().map(|weight| weight / mean).collect();
        // Initially, every bucket yields only its own rank.
        let mut buckets: Vec<Bucket> =
            (0..count).map(|rank| Bucket { own: 0, other: rank }).collect();
        let (mut small, mut large): (Vec<u32>, Vec<u32>) =
            (0..count).partition(|rank| left[*rank as usize] < 1.0);
        while let (Some(poor), Some(rich)) = (small.pop(), large.pop()) {
            let own = left[poor as usize];
            buckets[poor as usize] = Bucket { own: (own * WHOLE) as u32, other: rich };
            left[rich as usize] -= 1.0 - own;
            let back = if left[rich as usize] < 1.0 { &mut small } else { &mut large };
            back.push(rich);
        }
        Zipf { buckets }
    }

    /// Draws a random rank.
    #[inline]
    pub fn draw(&self, random: &mut Random) -> u32 {
        let drawn = u128::from(random.draw()) * self.buckets.len() as u128;
        // The high 64 bits select the bucket, and the low bits the position within it.
        let (at, within) = ((drawn >> 64) as u32, (drawn as u64 >> 32) as u32);
        let bucket = self.buckets[at as usize];
        if within < bucket.own { at } else { bucket.other }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the theoretical probability of each rank.
    fn shares(ranks: u32, skew: f64) -> Vec<f64> {
        let weights: Vec<f64> = (1..=ranks).map(|r| f64::from(r).powf(-skew)).collect();
        let sum: f64 = weights.iter().sum();
        weights.iter().map(|weight| weight / sum).collect()
    }

    #[test]
    fn the_buckets_hold_each_rank_as_often_as_the_law_says() {
        for (ranks, skew) in [(1, 0.99), (2, 0.99), (10, 0.0), (1_000, 0.99), (100_000, 0.99)] {
            let zipf = Zipf::new(ranks as usize, skew);
            let mut held = vec![0.0; ranks as usize];
            for (at, bucket) in zipf.buckets.iter().enumerate() {
                held[at] += f64::from(bucket.own) / WHOLE;
                held[bucket.other as usize] += 1.0 - f64::from(bucket.own) / WHOLE;
            }
            for (rank, share) in shares(ranks, skew).into_iter().enumerate() {
                let held = held[rank] / f64::from(ranks);
                assert!((held - share).abs() < 1e-8, "rank {rank} of {ranks}: {held}, not {share}");
            }
        }
    }

    #[test]
    fn what_is_drawn_follows_the_law() {
        const DRAWS: u32 = 400_000;
        let (zipf, mut random) = (Zipf::new(1_000, 0.99), Random::new(5));
        let mut drawn = vec![0u32; 1_000];
        (0..DRAWS).for_each(|_| drawn[zipf.draw(&mut random) as usize] += 1);
        // Compare the counts with the expected ones in a chi-squared test. With 999 degrees of
        // freedom, the statistic has a mean of 999, and exceeds 1,250 once in ten million trials.
        let off: f64 = shares(1_000, 0.99)
            .into_iter()
            .zip(&drawn)
            .map(|(share, drawn)| (share * f64::from(DRAWS), f64::from(*drawn)))
            .map(|(wanted, drawn)| (drawn - wanted).powi(2) / wanted)
            .sum();
        assert!((750.0..1_250.0).contains(&off), "chi squared is {off}");
    }
}
