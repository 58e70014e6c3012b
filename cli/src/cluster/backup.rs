//! `tercet cluster backup`.

use super::Outcome;
use super::encryption::{self, Encrypted};
use crate::Done;
use crate::args::Common;
use crate::output::{Failure, Output, exit, hex};
use age::Recipient;
use client::backup::{self, Progress, Summary};
use serde_json::json;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The interval between progress updates.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

impl From<backup::Failure> for Failure {
    fn from(failure: backup::Failure) -> Failure {
        match failure {
            backup::Failure::Cluster(error) => Failure::Client(error),
            other => Failure::Other(exit::FAILED, other.to_string()),
        }
    }
}

/// The parameters of a backup: the cluster to read, the encryption keys and the timeout.
pub struct Job<'a> {
    pub common: &'a Common,
    /// The recipients' keys for encrypting the backup; empty for an unencrypted backup.
    pub recipients: Vec<Box<dyn Recipient>>,
    pub timeout: Duration,
}

impl Job<'_> {
    /// Writes the backup to a file or a pipe.
    pub fn take(&self, file: &Path, output: &Output) -> Result<Outcome, Failure> {
        let begun = Instant::now();
        let Common { servers, transport, .. } = self.common;

        let mut shown_at: Option<Instant> = None;
        let mut show_progress = |text: String| {
            if shown_at.is_none_or(|at| at.elapsed() >= PROGRESS_EVERY) {
                shown_at = Some(Instant::now());
                output.progress(&text);
            }
        };

        let taken = match self.encrypted() {
            Some(encrypted) => encrypted.take(file, &mut |bytes| show_progress(mebibytes(bytes))),
            None => transport
                .take_backup(servers, file, self.timeout, &mut |progress| {
                    show_progress(line(progress))
                })
                .map_err(Failure::from),
        };

        // Clear the progress line, even if the backup has failed.
        output.progress("");

        Ok(self.outcome(file, &taken?, begun))
    }

    /// Writes the backup to the standard output, and the summary to the standard error.
    pub fn print(&self, path: &Path, output: &Output) -> Done {
        if io::stdout().is_terminal() {
            let why = "cannot write a binary backup to a terminal. Redirect standard output, or specify a file";
            return Err(Failure::Usage(why.into()));
        }

        let Common { servers, transport, .. } = self.common;
        let begun = Instant::now();
        let mut out = standard_output()?;
        let taken = match self.encrypted() {
            Some(encrypted) => encrypted.write(&mut out, &mut |_| {})?,
            None => transport.stream_backup(servers, &mut |it| out.write_all(it), self.timeout)?,
        };
        output.sync()?;

        let outcome = self.outcome(path, &taken, begun);
        match output.json {
            true => output.report(&outcome.document),
            false => output.note(&outcome.text)?,
        }
        Ok(ExitCode::SUCCESS)
    }

    fn encrypted(&self) -> Option<Encrypted<'_>> {
        let Job { common, recipients, timeout } = self;
        (!recipients.is_empty()).then_some(Encrypted { common, recipients, timeout: *timeout })
    }

    fn outcome(&self, file: &Path, taken: &Summary, begun: Instant) -> Outcome {
        let seconds = begun.elapsed().as_secs_f64();
        let encrypted = !self.recipients.is_empty();

        let mut outcome = outcome(file, taken, "contains");
        outcome.document["seconds"] = json!(seconds);
        outcome.document["encrypted"] = json!(encrypted);

        let how = if encrypted { "taken and encrypted" } else { "taken" };
        outcome.text = format!("{}, {how} in {seconds:.1} s", outcome.text);
        outcome
    }
}

/// True if the path is `-`, which means standard output or standard input.
pub fn is_dash(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// True if the path is `-`, or names the file that standard output is connected to.
pub fn is_standard_output(path: &Path) -> bool {
    let identity = |it: std::fs::Metadata| (it.dev(), it.ino());
    let out = || standard_output().and_then(|out| out.metadata()).map(identity);
    is_dash(path) || path.metadata().map(identity).is_ok_and(|it| out().is_ok_and(|out| out == it))
}

/// Returns standard output as a `File`, which bypasses line buffering.
fn standard_output() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

pub fn verify(file: &Path, identities: &[PathBuf]) -> Result<Outcome, Failure> {
    let path = if is_dash(file) { Path::new("/dev/stdin") } else { file };
    let summary = encryption::verify(path, identities)?;
    let mut outcome = outcome(file, &summary, "is complete and contains");

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let age = now.saturating_sub(Duration::from_micros(summary.head.taken_us)).as_secs();
    let days = age / 86_400;
    let hours = age / 3600 % 24;
    let minutes = age / 60 % 60;
    outcome.text = format!("{}, taken {days} d {hours} h {minutes} min ago", outcome.text);
    Ok(outcome)
}

/// Describes a backup. In the text, `verb` joins the file's name to its contents.
fn outcome(file: &Path, summary: &Summary, verb: &str) -> Outcome {
    let head = &summary.head;
    let bytes = summary.bytes;
    let cluster = hex(&head.cluster);
    // The meta shard is a Raft group too.
    let groups = head.shards + 1;

    let document = json!({
        "file": file.to_string_lossy(),
        "bytes": bytes,
        "cluster": cluster,
        "shards": head.shards,
        "groups": groups,
        "cache_bytes_max": head.cache_bytes_max,
        "taken_unix_us": head.taken_us,
    });

    let file = if is_dash(file) { "the stream".into() } else { file.to_string_lossy() };
    let size = mebibytes(bytes);
    let text = format!("{file} {verb} {} shards of cluster {cluster}, {size}", head.shards);
    Outcome { document, text }
}

fn line(progress: Progress) -> String {
    let Progress { group, groups, bytes, total } = progress;

    let width = 20;
    let done = usize::try_from((u64::from(group) * width) / u64::from(groups)).unwrap_or(0);
    let width = width as usize;
    let full = "#".repeat(done);
    let empty = ".".repeat(width - done);

    let bytes = mebibytes(bytes);
    let total = mebibytes(total);
    format!("[{full}{empty}] {group} of {groups} shards done, next: {bytes} of {total}")
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
