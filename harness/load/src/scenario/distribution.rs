//! The distributions from which a load draws its keys.

use std::fmt;
use std::str::FromStr;

/// The highest exponent of a Zipf distribution. With it, one key gets over 99.9 % of all draws.
const SKEW_MAX: f64 = 10.0;

/// The distribution from which a load draws its keys.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Distribution {
    /// Every key is equally likely.
    Uniform,
    /// The key of rank `r` has a probability proportional to `1 / r^skew`.
    Zipfian {
        /// The exponent.
        skew: f64,
    },
}

impl Distribution {
    /// The Zipf distribution with YCSB's exponent.
    pub const ZIPFIAN: Distribution = Distribution::Zipfian { skew: 0.99 };

    /// Returns the exponent of the equivalent Zipf distribution.
    pub fn skew(self) -> f64 {
        match self {
            Distribution::Uniform => 0.0,
            Distribution::Zipfian { skew } => skew,
        }
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Distribution::Uniform => f.write_str("uniform"),
            it if it == Distribution::ZIPFIAN => f.write_str("zipfian"),
            Distribution::Zipfian { skew } => write!(f, "zipfian:{skew}"),
        }
    }
}

impl FromStr for Distribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Distribution, String> {
        let lower = text.trim().to_ascii_lowercase();
        let (name, skew) = lower.split_once(':').unzip();

        match (name.unwrap_or(&lower), skew) {
            ("uniform", None) => Ok(Distribution::Uniform),
            ("zipfian" | "zipf", None) => Ok(Distribution::ZIPFIAN),
            ("zipfian" | "zipf", Some(skew)) => match skew.parse() {
                Ok(skew) if (0.0..=SKEW_MAX).contains(&skew) => Ok(Distribution::Zipfian { skew }),
                _ => Err(format!("the exponent {skew:?} is not a number from 0 to {SKEW_MAX}")),
            },
            _ => Err("write uniform, zipfian, or zipfian with an exponent: zipfian:1.2".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distribution_is_read_back_from_its_text() {
        for text in ["uniform", "zipfian", "zipfian:1.2"] {
            assert_eq!(text.parse::<Distribution>().unwrap().to_string(), text);
        }
        assert_eq!("Zipf:0.99".parse(), Ok(Distribution::ZIPFIAN));

        for text in ["", "normal", "uniform:1", "zipfian:", "zipfian:-1", "zipfian:nan"] {
            assert!(text.parse::<Distribution>().is_err(), "{text}");
        }
    }
}
