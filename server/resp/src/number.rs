//! The text of a floating-point number, in Valkey's notation.

/// The largest whole number that is written with all its digits.
const EXACT_MAX: f64 = (1_u64 << 62) as f64;

/// Writes a whole number as an integer, and any other with the fewest digits that read back as the
/// same number.
pub fn format_double(number: f64) -> String {
    if !number.is_finite() || number == 0.0 {
        return number.to_string().to_ascii_lowercase();
    }
    if number.fract() == 0.0 && number.abs() <= EXACT_MAX {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the number is finite");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    // The power of ten of the last digit.
    let last = exponent + 1 - mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    match (-6..=7).contains(&last) || exponent.abs() < 4 {
        true => number.to_string(),
        false => format!("{mantissa}e{exponent:+}"),
    }
}

#[test]
fn numbers_are_written_as_valkey_9_writes_them() {
    let texts = "19.99 -0 nan -inf 100000000000000000 -4611686018427387904 4611686018427389000 1e+19 \
        123456789012340000000 1.234567890123e+20 0.000001 1e-7 0.0012345 1.234e-4 5e-324 \
        1234.1234567 12345.123456 1.23451234567e+4 0.3333333333333333";
    for text in texts.split(' ') {
        assert_eq!(format_double(text.parse().unwrap()), text);
    }
}
