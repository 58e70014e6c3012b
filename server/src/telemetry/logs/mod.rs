//! The log, written to standard error as text or JSON. The most recent lines are also kept in
//! memory, for the console.
//!
//! Nothing is logged per request, except at most one slow request per second.

mod released;
mod text;

pub use node::io::stderr::{abort_after, dropped, last_line};

use crate::config::{Config, LogFormat};
use node::io::stderr;
use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::sync::{Mutex, PoisonError};
use text::TextFields;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;

/// The target of audit records in the log.
pub const AUDIT_TARGET: &str = "audit";
/// The number of log lines that are kept in memory.
pub const TAIL_LINES_MAX: usize = 200;
/// The maximum size of a line in the tail of recent log lines, in bytes.
pub const TAIL_LINE_BYTES_MAX: usize = 1 << 10;

/// The most recent log lines, oldest first. This is global, because a process has one log.
static TAIL: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// Starts logging as the configuration says, and logs the configuration's warnings.
pub fn start(config: &Config) {
    let filter = EnvFilter::builder().parse(released::extend(&with_audit(&config.log)));
    let filter = filter.expect("the configuration checked it");

    let logs = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| stderr::Queued)
        .with_ansi(std::io::stderr().is_terminal());
    match config.log_format {
        LogFormat::Human => {
            logs.fmt_fields(TextFields).with_target(false).finish().with(kept()).init()
        }
        LogFormat::Json => logs.json().flatten_event(true).finish().with(kept()).init(),
    }

    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
}

/// Appends `audit=info` to a log filter, so that a quiet log level does not drop audit records. A
/// filter that is `off`, or already has an `audit` directive, is left unchanged.
fn with_audit(filter: &str) -> String {
    let is_decided = filter == "off" || filter.split(',').any(|it| it.starts_with("audit"));
    if is_decided { filter.into() } else { format!("{filter},audit=info") }
}

/// Returns the most recent log lines, oldest first. Each has a time, a level and a message.
pub fn tail() -> Vec<String> {
    TAIL.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
}

/// Creates a tracing layer that copies each log line into the in-memory buffer of recent lines, as
/// text regardless of the log format. It leaves out audit records, because they have names that a
/// viewer of the console may not see.
fn kept<S>() -> impl tracing_subscriber::Layer<S>
where
    S: tracing::Subscriber + for<'a> tracing_subscriber::registry::LookupSpan<'a>,
{
    tracing_subscriber::fmt::layer()
        .fmt_fields(TextFields)
        .with_ansi(false)
        .with_target(false)
        .with_writer((|| Tail).with_filter(|line| line.target() != AUDIT_TARGET))
}

/// A writer that appends to the in-memory buffer of recent log lines. Each write must be one whole
/// line.
struct Tail;

impl io::Write for Tail {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let kept = line[..line.len().min(TAIL_LINE_BYTES_MAX)].trim_ascii_end();
        let kept = String::from_utf8_lossy(kept).into_owned();
        let mut tail = TAIL.lock().unwrap_or_else(PoisonError::into_inner);
        if tail.len() == TAIL_LINES_MAX {
            tail.pop_front();
        }
        tail.push_back(kept);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn audit_records_are_logged_at_every_level_but_off() {
        assert_eq!(with_audit("warn"), "warn,audit=info");
        assert_eq!(with_audit("warn,audit=off"), "warn,audit=off");
        assert_eq!(with_audit("off"), "off");
    }

    #[test]
    fn the_tail_keeps_the_beginnings_of_the_last_lines_without_audit_records() {
        for number in 0..=TAIL_LINES_MAX {
            let line = format!("{number} {}\n", "x".repeat(TAIL_LINE_BYTES_MAX));
            Tail.write_all(line.as_bytes()).unwrap();
        }
        let subscriber = tracing_subscriber::registry().with(kept());
        tracing::subscriber::with_default(
            subscriber,
            || tracing::info!(target: AUDIT_TARGET, "a name"),
        );

        let tail = tail();
        assert_eq!((tail.len(), tail[0].len()), (TAIL_LINES_MAX, TAIL_LINE_BYTES_MAX));
        assert!(tail[0].starts_with("1 x"));
    }
}
