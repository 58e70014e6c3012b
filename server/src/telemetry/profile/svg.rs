//! A profile as an interactive flame graph, which inferno draws.

use super::Profile;
use inferno::flamegraph::color::MultiPalette;
use inferno::flamegraph::{self, Options, Palette};
use node::profiler::PERIOD;
use std::io;

/// The width below which a frame is not drawn, in percent of the whole graph.
const WIDTH_PERCENT_MIN: f64 = 0.05;
/// The picture of a profile without samples, which inferno refuses to draw.
const IDLE: &str = r#"<svg xmlns="http://www.w3.org/2000/svg" width="800" height="60">
<text x="10" y="35" font-family="sans-serif">The node used too little CPU time for a sample. Profile it under load, or for longer.</text>
</svg>
"#;

impl Profile {
    /// Draws the flame graph, with the threads as its lowest row.
    pub fn svg(&self, title: &str) -> io::Result<Vec<u8>> {
        if self.samples.is_empty() {
            return Ok(IDLE.into());
        }

        let period_ms = PERIOD.as_secs_f64() * 1000.0;
        let cpu_seconds = self.samples.values().sum::<u64>() as f64 * PERIOD.as_secs_f64();
        let seconds = self.duration.as_secs_f64();

        let mut options = Options::default();
        options.title = title.into();
        options.subtitle = Some(format!("{cpu_seconds:.2} s of CPU time in {seconds:.1} s"));
        options.count_name = "ms".into();
        options.factor = period_ms;
        options.min_width = WIDTH_PERCENT_MIN;
        options.colors = Palette::Multi(MultiPalette::Rust);
        options.deterministic = true;

        let mut svg = Vec::new();
        flamegraph::from_lines(&mut options, self.folded().lines(), &mut svg)?;
        Ok(svg)
    }
}
