//! Formats tables and numbers.

/// The markup language in which a report is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Text,
    Markdown,
}

/// A table whose first `labels` columns are aligned left, and whose other columns are aligned
/// right.
pub struct Table<const COLUMNS: usize> {
    pub header: [&'static str; COLUMNS],
    pub labels: usize,
    pub rows: Vec<[String; COLUMNS]>,
}

impl<const COLUMNS: usize> Table<COLUMNS> {
    pub fn render(&self, format: Format) -> String {
        let header = self.header.map(String::from);
        let widths: [usize; COLUMNS] = std::array::from_fn(|column| {
            let cells = self.rows.iter().chain([&header]).map(|row| row[column].chars().count());
            cells.max().unwrap_or(0)
        });
        let rule = std::array::from_fn(|column| match format {
            Format::Text => "-".repeat(widths[column]),
            Format::Markdown if column < self.labels => "---".into(),
            Format::Markdown => "---:".into(),
        });
        let pad = |(column, cell): (usize, &String)| match widths[column] {
            width if column < self.labels => format!("{cell:<width$}"),
            width => format!("{cell:>width$}"),
        };
        let line = |row: &[String; COLUMNS]| match format {
            Format::Markdown => format!("| {} |", row.join(" | ")),
            Format::Text => {
                Vec::from_iter(row.iter().enumerate().map(pad)).join("  ").trim_end().to_string()
            }
        };
        Vec::from_iter([&header, &rule].into_iter().chain(&self.rows).map(line)).join("\n")
    }
}

/// Formats a number with three significant digits. A number with more than three integer digits is
/// formatted as an integer with thousands separators.
pub fn number(value: f64) -> String {
    if value < 99.95 {
        let decimals = [9.995, 0.9995].iter().filter(|limit| value < **limit).count() + 1;
        return format!("{value:.decimals$}");
    }
    let mut text = format!("{value:.0}");
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}
