//! `tercet cache watch`: follows changes through outages, and resumes from a saved position.

use crate::Done;
use crate::args::Common;
use crate::output::{Failure, Output, exit};
use client::Error;
use client::cache::{Change, Position, Watch};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The minimum interval between writes of the position file.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// The minimum interval between warnings about an outage.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The start position of a watch. If both fields are `None`, the watch starts at the present.
pub struct Resume {
    pub from: Option<Position>,
    pub position_file: Option<PathBuf>,
}

/// Prints each change, until printing fails or the watch falls behind the retained history.
pub fn follow(
    common: &Common,
    prefix: &OsStr,
    resume: Resume,
    output: &Output,
    mut print: impl FnMut(Change, &Watch) -> Result<(), Failure>,
) -> Done {
    let mut file = resume.position_file.map(PositionFile::open).transpose()?;
    let from = resume.from.or_else(|| file.as_ref()?.saved.clone());

    let client = common.connect()?;
    let mut watch = match &from {
        Some(position) => client.cache().watch_from(prefix.as_bytes(), position).wait()?,
        None => client.cache().watch(prefix.as_bytes()).wait()?,
    };

    let mut warned_at: Option<Instant> = None;
    loop {
        // Every change received so far has been printed, so the position is safe to save here. The
        // next run may repeat a change, but never skips one.
        if let Some(file) = &mut file {
            file.update(&watch)?;
        }

        match watch.next_within(SAVE_EVERY) {
            Ok(Some(change)) => print(change, &watch)?,
            Ok(None) => {}
            // The watch continues through an outage.
            Err(error @ (Error::Deadline { .. } | Error::OutcomeUnknown { .. })) => {
                if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                    warned_at = Some(Instant::now());
                    output.note(&format!(
                        "tercet: still watching, retrying after an error: {error}"
                    ))?;
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// A file that holds a watch's position.
struct PositionFile {
    path: PathBuf,
    /// The position that the file currently contains, or `None` if the file is new or empty.
    saved: Option<Position>,
    updated_at: Option<Instant>,
}

impl PositionFile {
    fn open(path: PathBuf) -> Result<PositionFile, Failure> {
        // Resolve symbolic links, so that saving replaces the link's target rather than the link.
        let path = fs::canonicalize(&path).unwrap_or(path);
        let text = match fs::symlink_metadata(&path) {
            Ok(found) if found.is_file() => fs::read_to_string(&path),
            Ok(_) => Err(io::Error::other("it is not a regular file")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error),
        };
        let text = text.map_err(|error| failure(&path, error))?;

        let saved = Some(text.trim()).filter(|text| !text.is_empty()).map(str::parse).transpose();
        let invalid = "the file contains no valid position. Use another file, or delete it to watch from now on";
        let saved = saved.map_err(|_| failure(&path, invalid))?;
        Ok(PositionFile { path, saved, updated_at: None })
    }

    /// Saves the position if it has changed, at most once per [`SAVE_EVERY`].
    fn update(&mut self, watch: &Watch) -> Result<(), Failure> {
        if self.updated_at.is_some_and(|at| at.elapsed() < SAVE_EVERY) {
            return Ok(());
        }
        self.updated_at = Some(Instant::now());

        let position = watch.position();
        if self.saved.as_ref() != Some(&position) {
            self.replace(&position).map_err(|error| failure(&self.path, error))?;
            self.saved = Some(position);
        }
        Ok(())
    }

    /// Replaces the file atomically, so that a crash leaves either the old position or the new one.
    fn replace(&self, position: &Position) -> io::Result<()> {
        let mut beside = self.path.clone().into_os_string();
        beside.push(format!(".{}.new", std::process::id()));
        let mut file = File::create(&beside)?;
        file.write_all(format!("{position}\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&beside, &self.path)
    }
}

fn failure(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::Other(exit::FAILED, format!("--position-file {path:?}: {why}"))
}
