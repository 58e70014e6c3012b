//! Renders the table of ratios between two variants that were measured in paired rounds.

use super::grouped;
use super::table::Grid;
use paired::{Comparison, Goal};

/// Renders a table with one row for each variant (side) of each comparison.
///
/// A side can have several measured values. The first is the main result, and fills the median,
/// ratio and range columns. Each further value, such as CPU time, gets an extra column whose
/// heading comes from `details`.
pub fn render(comparisons: &[Comparison], details: &[&'static str]) -> String {
    let head = [&["row", "side", "median", "ratio", "range", "goal"], details].concat();
    let rows = comparisons.iter().flat_map(|it| (0..it.sides().len()).map(|side| row(it, side)));
    Grid { numbers: 2..head.len(), head, rows: rows.collect() }.render()
}

fn row(comparison: &Comparison, side: usize) -> Vec<String> {
    let (name, goal) = &comparison.sides()[side];
    let (medians, ratio) = (comparison.medians(side), comparison.ratio(side, 0));
    let label = if side == 0 { comparison.label.clone() } else { String::new() };
    let mut row = vec![label, name.clone(), number(medians[0])];
    row.extend(match side {
        0 => Default::default(),
        _ => [format!("{:.3}", ratio.median), format!("{:.3} to {:.3}", ratio.low, ratio.high)],
    });
    row.push(goal.map(|goal| verdict(goal, ratio.median)).unwrap_or_default());
    for (figure, median) in medians.into_iter().map(number).enumerate().skip(1) {
        let ratio = comparison.ratio(side, figure).median;
        row.push(if side > 0 && ratio.is_finite() {
            format!("{median} ({ratio:.3}x)")
        } else {
            median
        });
    }
    row
}

fn verdict(goal: Goal, ratio: f64) -> String {
    let verdict = if goal.is_met(ratio) { "met" } else { "missed" };
    match goal {
        Goal::LatencyAtMost(most) => format!("{verdict}: <= {most}"),
        Goal::RateAtLeast(least) => format!("{verdict}: >= {least}"),
    }
}

fn number(figure: f64) -> String {
    if figure < 1e3 { format!("{figure:.2}") } else { grouped(figure) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_compared_side_shows_ratios_and_a_verdict() {
        let mut puts =
            Comparison::new("puts/s", "plain").with("TLS", Some(Goal::RateAtLeast(0.85)));
        puts.record(vec![vec![2e3, 4.0], vec![1e3, 5.0]]);
        puts.record(vec![vec![2e3, 4.0], vec![2e3, 5.0]]);
        assert_eq!(row(&puts, 0).join("|"), "puts/s|plain|2,000||||4.00");
        let tls = "|TLS|1,500|0.750|0.500 to 1.000|missed: >= 0.85|5.00 (1.250x)";
        assert_eq!(row(&puts, 1).join("|"), tls);
    }
}
