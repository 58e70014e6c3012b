//! Reads the directories of a survivor's engines, intact or not. Nothing is written to them.

use super::RecoverError;
use engine::cluster::repair::DAMAGED_MAX;
use engine::effects::Effects;
use engine::engine::{Disk, Engine, EngineConfig, OpenError, ReadSnapshot};
use engine::ids::{GroupId, Incarnation, Index};
use engine::time::Time;
use engine::wal::Beside;
use node::data_plane::MakeConfig;
use node::storage::data_dir::{DataDir, Manifest};
use node::storage::wal::high_water;
use node::storage::wal::journal::replay::{Leftover, Segments};
use node::storage::wal::segments::{self, ReadError};
use node::storage::{conflicts, snapshots};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fs, io};

/// The directory of an engine.
pub(super) struct Directory {
    pub(super) path: PathBuf,
    engine: u32,
    /// True if a repair has set the directory aside.
    is_set_aside: bool,
}

/// The readable segments of a WAL.
struct MappedWal<Map> {
    /// The slot (file number) and the memory map of each segment.
    maps: Vec<(u32, Map)>,
    /// A description of the last damage that was found, if any.
    damage: Option<String>,
}

/// Returns the directories of the engines, and then those that were set aside.
pub(super) fn list(dir: &DataDir, manifest: &Manifest) -> Result<Vec<Directory>, RecoverError> {
    let failed = |why| RecoverError::Io { what: format!("reading {:?}", dir.path()), why };
    let current = |(engine, path)| Directory { path, engine, is_set_aside: false };
    let paths = dir.find_engine_dirs(manifest).map_err(failed)?;
    let mut all = Vec::from_iter((0..).zip(paths).map(current));

    // The node may have had more engines when it set a directory aside.
    for row in fs::read_dir(dir.path()).map_err(failed)? {
        let path = row.map_err(failed)?.path();
        if let Some(engine) = set_aside_engine(&path) {
            all.push(Directory { path, engine, is_set_aside: true });
        }
    }

    all.sort_by_key(|it| (it.is_set_aside, it.path.clone()));
    Ok(all)
}

/// Returns KK if `path` is named `engine-KK.damaged-N`.
fn set_aside_engine(path: &Path) -> Option<u32> {
    let name = path.file_name()?.to_str()?;
    let (engine, number) = name.strip_prefix("engine-")?.split_once(".damaged-")?;
    (1..=DAMAGED_MAX).contains(&number.parse().ok()?).then_some(engine.parse().ok()?)
}

/// The condition in which an engine's directory was found.
enum Condition {
    Intact(Box<Engine>),
    /// The text describes the damage.
    Damaged(String),
}

impl Directory {
    /// Opens the directory as a node does. If it is damaged, opens what is left, and also returns a
    /// description of the damage.
    pub(super) fn open(
        &self,
        manifest: &Manifest,
        make_config: &MakeConfig,
    ) -> Result<(Engine, Option<String>), RecoverError> {
        // Pretend that this is the node's only engine, so that it accepts every group in the WAL.
        // Without an incarnation, it creates no new replicas.
        let config = EngineConfig {
            engine: 0,
            engines: 1,
            incarnation: Incarnation::NONE,
            ..make_config(0)
        };

        let MappedWal { maps, damage: wal_damage } = self.map_wal(manifest.segment_bytes)?;
        let mut contents = Vec::from_iter(maps.iter().map(|(slot, map)| (*slot, map[..].into())));
        let marks = self.replay_journal(&mut contents)?;
        let segments = Vec::from_iter(contents.iter().map(|(slot, bytes)| (*slot, &bytes[..])));

        let condition = match wal_damage {
            Some(damage) => Condition::Damaged(damage),
            None if self.is_set_aside => {
                Condition::Damaged(String::from("a repair has set it aside"))
            }
            // Even with intact files, opening the engine can reveal damage.
            None => self.open_if_intact(config.clone(), &segments, &marks)?,
        };

        match condition {
            Condition::Intact(engine) => Ok((*engine, None)),
            Condition::Damaged(damage) => Ok((self.open_damaged(config, &segments)?, Some(damage))),
        }
    }

    /// Memory-maps what is left of the WAL's segments, which should have `segment_bytes` each.
    fn map_wal(
        &self,
        segment_bytes: u64,
    ) -> Result<MappedWal<impl Deref<Target = [u8]>>, RecoverError> {
        let mut maps = Vec::new();
        let mut damage = None;
        for (slot, path) in self.segments()? {
            let length = fs::metadata(&path).map_err(|why| self.failed(why))?.len();
            match segments::map(&path, length.min(segment_bytes)) {
                Ok(map) => maps.push((slot, map)),
                Err(ReadError::Io(why)) => return Err(self.failed(why)),
                Err(lost) => damage = Some(format!("segment {slot}: {lost}")),
            }
            if length < segment_bytes {
                damage = Some(format!("segment {slot} was cut short"));
            }
        }

        if maps.is_empty() {
            damage = Some(String::from("it has no WAL"));
        }
        Ok(MappedWal { maps, damage })
    }

    /// Adds the batches that only the node's journal has to `segments`. Returns the WAL's
    /// high-water mark as it is after that.
    fn replay_journal(
        &self,
        segments: &mut Segments<'_>,
    ) -> Result<high_water::Found, RecoverError> {
        let parent = self.path.parent().expect("an engine's directory has a parent");
        let mut marks = high_water::load(parent, self.engine).map_err(|why| self.failed(why))?;
        let journal = Leftover::load(parent).map_err(|why| self.failed(why))?;
        journal.replay_in_memory(self.engine, segments, &mut marks);
        Ok(marks)
    }

    /// Opens the engine as a node does, unless that reveals damage.
    fn open_if_intact(
        &self,
        config: EngineConfig,
        segments: &[(u32, &[u8])],
        marks: &high_water::Found,
    ) -> Result<Condition, RecoverError> {
        let mut snapshot = |group, at, each: &mut dyn FnMut(&[u8])| self.load(group, at, each);
        let disk = Disk { high_water_mark: marks.copies(), ..disk_of(segments, &mut snapshot) };

        match Engine::open(config, Time::ZERO, disk, &mut Effects::default()) {
            Ok(engine) if engine.damaged().is_empty() => Ok(Condition::Intact(Box::new(engine))),
            Ok(engine) => {
                let replicas = Vec::from_iter(engine.damaged().iter().map(ToString::to_string));
                Ok(Condition::Damaged(replicas.join("; ")))
            }
            Err(OpenError::Wal(error)) if error.is_damage() => {
                Ok(Condition::Damaged(error.to_string()))
            }
            Err(error) => Err(RecoverError::Open { engine: self.engine, error }),
        }
    }

    fn open_damaged(
        &self,
        config: EngineConfig,
        segments: &[(u32, &[u8])],
    ) -> Result<Engine, RecoverError> {
        // This fails if a snapshot is unreadable for another reason than damage, which must not
        // pass for a loss.
        let snapshots = snapshots::find_intact(&self.path);
        let snapshots = snapshots.map_err(|why| self.failed(io::Error::other(why)))?;
        let logs = snapshots::load_logs(&self.path).map_err(|why| self.failed(why))?;
        let beside = Beside { snapshots, logs };

        let mut snapshot = |group, at, each: &mut dyn FnMut(&[u8])| self.load(group, at, each);
        let opened = Engine::open_damaged(config, disk_of(segments, &mut snapshot), &beside);
        opened.map_err(|error| RecoverError::Open { engine: self.engine, error })
    }

    fn load(&self, group: GroupId, index: Index, each: &mut dyn FnMut(&[u8])) -> bool {
        snapshots::load(&self.path, group, index, each).unwrap_or_else(|error| {
            tracing::error!("{error}");
            false
        })
    }

    /// The groups whose replica had committed entries that its leader lacked.
    pub(super) fn groups_in_conflict(&self) -> Result<Vec<GroupId>, RecoverError> {
        let markers = conflicts::load(&self.path).map_err(|why| self.failed(why))?;
        Ok(markers.into_iter().map(|(group, _)| group).collect())
    }

    /// The latest modification time of the WAL's segments, in Unix microseconds.
    pub(super) fn written_us(&self) -> Result<u64, RecoverError> {
        let mut newest = UNIX_EPOCH;
        for (_, path) in self.segments()? {
            let modified = fs::metadata(path).and_then(|it| it.modified());
            newest = newest.max(modified.map_err(|why| self.failed(why))?);
        }
        let since = newest.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
    }

    fn segments(&self) -> Result<Vec<(u32, PathBuf)>, RecoverError> {
        match segments::list(&self.path) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(|why| self.failed(why)),
        }
    }

    fn failed(&self, why: io::Error) -> RecoverError {
        RecoverError::Io { what: format!("reading {:?}", self.path), why }
    }
}

fn disk_of<'a>(segments: &'a [(u32, &'a [u8])], snapshot: &'a mut ReadSnapshot<'a>) -> Disk<'a> {
    let high_water_mark = [None; 2];
    Disk { segments, sparse: &[], pages: &[], page_files: None, high_water_mark, snapshot }
}
