//! The arithmetic of `INCRBYFLOAT`.
//!
//! Redis adds in `long double` and prints 17 decimal places, so 0.1 + 0.2 gives 0.3, where `f64`
//! gives 0.30000000000000004. This module uses fixed-point numbers with 17 places, which match
//! Redis for typical inputs. Numbers that do not fit that format are added as `f64`.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use wire::cache::steps::results::Failure;

const PLACES: usize = 17;
const ONE: i128 = 10_i128.pow(PLACES as u32);
pub(crate) const TEXT_BYTES_MAX: usize = 5 << 10;

/// An operand of `INCRBYFLOAT`, as an `f64` and, if it fits, as a fixed-point number.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Number {
    float: f64,
    fixed: Option<i128>,
}

impl Number {
    pub(crate) fn parse(text: &[u8]) -> Result<Number, Failure> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Failure::NotFloat);
        }

        let text = str::from_utf8(text).ok();
        let float = text.and_then(|it| it.parse::<f64>().ok()).filter(|it| !it.is_nan());
        let (text, float) = text.zip(float).ok_or(Failure::NotFloat)?;
        Ok(Number { float, fixed: fixed(text).or_else(|| fixed(&float.to_string())) })
    }

    /// Adds two numbers, and formats the sum as decimal text.
    pub(crate) fn add(self, other: Number) -> Result<String, Failure> {
        let Some(sum) = self.fixed.zip(other.fixed).and_then(|(a, b)| a.checked_add(b)) else {
            let sum = Some(self.float + other.float).filter(|it| it.is_finite());
            return sum.map(|it| it.to_string()).ok_or(Failure::NotFinite);
        };
        let sign = if sum < 0 { "-" } else { "" };
        let text = format!("{sign}{}.{:0PLACES$}", (sum / ONE).abs(), (sum % ONE).abs());
        Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }
}

/// Converts decimal text to a fixed-point number, rounded to [`PLACES`] decimal places. Returns
/// `None` if the text has an exponent or the number does not fit.
fn fixed(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !fraction.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let tenfold: i128 =
        format!("{whole}{fraction:0<places$.places$}", places = PLACES + 1).parse().ok()?;
    Some(tenfold / 10 + tenfold % 10 / 5)
}
