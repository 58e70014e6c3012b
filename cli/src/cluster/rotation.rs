//! `tercet cluster backup DIR --keep N --every PERIOD`: periodic backups, of which the newest N are
//! retained.
//!
//! A backup is named `tercet-CLUSTER-20261225T181403.250Z.backup`, so names sort by time. An
//! encrypted one also ends in `.age`, and belongs to the same series.
//!
//! # Invariants
//! - Nothing is deleted before a new backup is complete, and the new backup is never deleted, even
//!   if the clock went backwards.
//! - Only files with such a name and the same cluster ID are deleted. The backups of a replacement
//!   cluster therefore never displace those of the cluster that was lost.

use super::{Outcome, backup};
use crate::Done;
use crate::files::failed;
use crate::output::{Failure, Output, hex};
use jiff::Timestamp;
use serde_json::json;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

/// The format of the UTC timestamp in a file name.
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";
/// The pattern for the end of a backup's file name, in which 0 stands for any digit.
const ENDING: &str = "00000000T000000.000Z.backup";
/// The extension appended to the file name of an encrypted backup.
const ENCRYPTED: &str = ".age";
/// The delay before a failed backup is retried, unless the backup period is shorter.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The idle time after which an unfinished file is assumed to be left over from a killed backup.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);

/// A directory of backups.
pub struct Rotation<'a> {
    dir: &'a Path,
    keep: NonZeroUsize,
}

impl<'a> Rotation<'a> {
    /// Creates the directory if it does not exist.
    pub fn open(dir: &'a Path, keep: NonZeroUsize) -> Result<Rotation<'a>, Failure> {
        if backup::is_dash(dir) {
            let why = "--keep needs a directory, but - means standard output. Specify a directory";
            return Err(Failure::Usage(why.into()));
        }
        fs::create_dir_all(dir).map_err(|why| failed(dir, &why))?;
        Ok(Rotation { dir, keep })
    }

    /// Takes a backup, then removes the oldest ones beyond the limit.
    pub fn take(&self, job: &backup::Job<'_>, output: &Output) -> Result<Outcome, Failure> {
        let cluster = job.common.transport.topology(&job.common.servers)?.cluster;
        let prefix = format!("tercet-{}-", hex(&cluster));
        let name = name_now(&prefix);
        let suffix = if job.recipients.is_empty() { "" } else { ENCRYPTED };
        let mut outcome = job.take(&self.dir.join(format!("{name}{suffix}")), output)?;

        let removed = self.surplus(&prefix, &name)?;
        for file in &removed {
            match fs::remove_file(file) {
                // A concurrent run has already removed the file.
                Err(why) if why.kind() == io::ErrorKind::NotFound => {}
                done => done.map_err(|why| failed(file, &why))?,
            }
            outcome.text += &format!("\n{} is removed", file.display());
        }

        let removed = Vec::from_iter(removed.iter().map(|it| it.to_string_lossy()));
        outcome.document["removed"] = json!(removed);
        Ok(outcome)
    }

    /// Takes a backup once per period, forever. A failed backup is reported and retried.
    pub fn repeat(
        &self,
        period: Duration,
        take: impl Fn() -> Result<Outcome, Failure>,
        output: &Output,
    ) -> Done {
        // If the newest backup is less than one period old, delay the first one. Otherwise each
        // restart of this command would take a backup, and frequent restarts would rotate out all
        // older backups within minutes.
        let backups = self.names()?.into_iter().filter(|name| is_complete(name));
        let newest_age = backups.filter_map(|name| self.age(&name)).min();
        let mut pause = newest_age.map_or(Duration::ZERO, |age| period.saturating_sub(age));
        if !pause.is_zero() {
            output.note(&format!("the next backup is due in {:.0} s", pause.as_secs_f64()))?;
        }

        loop {
            std::thread::sleep(pause);
            let begun = Instant::now();
            pause = match take() {
                Ok(done) => {
                    output.result(&done.document, &done.text)?;
                    period.saturating_sub(begun.elapsed())
                }
                Err(failure) => {
                    let _status = output.failure(&failure);
                    period.min(RETRY_AFTER)
                }
            };
        }
    }

    /// Returns the files to delete now that the backup `new` is complete: the oldest backups beyond
    /// `keep`, and abandoned temporary files. Only names that start with `prefix` are considered.
    fn surplus(&self, prefix: &str, new: &str) -> Result<Vec<PathBuf>, Failure> {
        let names = self.deletable_names(prefix, new)?;

        // All backups of this series have names as long as `new`, apart from the `.age` extension.
        let is_backup = |name: &str| is_complete(name) && plain_name(name).len() == new.len();
        let newest_first = names.iter().filter(|name| is_backup(name)).rev();

        // The new backup is not in `names`, and counts as one of those to keep.
        let old_backups = newest_first.skip(self.keep.get() - 1);
        let abandoned = names.iter().filter(|name| self.is_abandoned(name, new.len()));
        Ok(old_backups.chain(abandoned).map(|name| self.dir.join(name)).collect())
    }

    /// Lists the files that start with `prefix`, oldest first. Omits the backup `new` and those
    /// that have started since, or two concurrent runs could delete each other's backups.
    fn deletable_names(&self, prefix: &str, new: &str) -> Result<Vec<String>, Failure> {
        let mut names = self.names()?;

        // Names sort by time, so this range of names is the time from the start of `new` until now.
        // It is empty if the clock went backwards, so `new` is also compared on its own.
        let since_new = new.to_string()..=name_now(prefix);
        names.retain(|name| {
            let plain = plain_name(name);
            name.starts_with(prefix) && plain != new && !since_new.contains(&plain.to_owned())
        });
        names.sort_unstable();
        Ok(names)
    }

    /// True if `name` is a backup's temporary file that has been idle for over [`ABANDONED_AFTER`].
    /// Such a name is that of a backup, which has `backup_name_bytes`, followed by a suffix.
    fn is_abandoned(&self, name: &str, backup_name_bytes: usize) -> bool {
        let starts_as_backup = name.get(..backup_name_bytes).is_some_and(is_complete);
        let is_temporary = starts_as_backup && name.ends_with(".tmp");
        is_temporary && self.age(name).is_some_and(|age| age > ABANDONED_AFTER)
    }

    fn names(&self) -> Result<Vec<String>, Failure> {
        let entries = fs::read_dir(self.dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|why| failed(self.dir, &why))?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    /// The time since a file was last modified, if known.
    fn age(&self, name: &str) -> Option<Duration> {
        fs::metadata(self.dir.join(name)).ok()?.modified().ok()?.elapsed().ok()
    }
}

/// Returns a backup file name made of `prefix` and the current time.
fn name_now(prefix: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = Timestamp::UNIX_EPOCH.checked_add(now).unwrap_or(Timestamp::MAX);
    format!("{prefix}{}.backup", now.strftime(TIME))
}

/// True if this is the name of a complete periodic backup.
fn is_complete(name: &str) -> bool {
    plain_name(name).replace(|c: char| c.is_ascii_digit(), "0").ends_with(ENDING)
}

fn plain_name(name: &str) -> &str {
    name.strip_suffix(ENCRYPTED).unwrap_or(name)
}
