//! Shard splits during a chaos run. A thread repeats the split request until the cluster accepts
//! it, and then tracks the split's progress.

use super::ChaosError;
use crate::cluster::Servers;
use crate::load::LoadError;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::sleep;
use std::time::Duration;
use wire::layout::Layout;

/// The number of shards at bootstrap. There are several, so that several nodes are leaders.
pub const SHARDS: u32 = 4;
/// The highest number of shards in a run.
///
/// To get a name in shard `s`, the harness picks one that hashes to `s` with `SHARDS_MAX` shards,
/// so that no split moves it. For example, a name that is in shard 3 of 16 is also in shard 3 of 4
/// and in shard 3 of 8.
pub const SHARDS_MAX: u32 = 4 * SHARDS;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A handle to the thread that splits shards during a chaos run. Dropping the handle ends the
/// thread.
pub struct Splits(Arc<Mutex<Progress>>);

struct Progress {
    layout: Layout,
    target: u32,
    last_error: Option<client::Error>,
}

impl Splits {
    /// Starts the thread that drives splits. It connects to the cluster only while a split is
    /// unfinished.
    ///
    /// # Errors
    /// [`ChaosError::Load`] if the connection string is invalid.
    pub fn start(servers: &Servers) -> Result<Splits, ChaosError> {
        let (transport, addresses) = servers.admin().map_err(LoadError::from)?;
        let progress = Progress { layout: Layout::even(SHARDS), target: SHARDS, last_error: None };
        let splits = Splits(Arc::new(Mutex::new(progress)));
        let shared = Arc::downgrade(&splits.0);
        std::thread::spawn(move || {
            while let Some(splits) = Weak::upgrade(&shared).map(Splits) {
                if let Err(error) = splits.advance(&transport, &addresses) {
                    splits.progress().last_error = Some(error);
                }
                drop(splits);
                sleep(POLL_INTERVAL);
            }
        });
        Ok(splits)
    }

    /// Starts doubling the shard count, and returns the target count. Returns `None` if a doubling
    /// is in progress, or the count is already [`SHARDS_MAX`].
    pub fn double(&self) -> Option<u32> {
        let mut progress = self.progress();
        let may = progress.layout.count() == progress.target && progress.target < SHARDS_MAX;
        may.then(|| {
            progress.target *= 2;
            progress.target
        })
    }

    /// Returns the number of shards that are known to exist.
    pub fn shards(&self) -> u32 {
        self.progress().layout.count()
    }

    /// Returns the shard that is being split, if any.
    pub fn splitting(&self) -> Option<u32> {
        let progress = self.progress();
        (progress.layout.count() < progress.target).then(|| progress.layout.split())
    }

    /// Describes the split that is unfinished, if any.
    pub fn unfinished(&self) -> Option<String> {
        let progress = self.progress();
        let (count, target) = (progress.layout.count(), progress.target);
        let error = progress.last_error.as_ref().map_or("none".into(), ToString::to_string);
        (count < target).then(|| {
            format!("the split stopped at {count} of {target} shards; last error: {error}")
        })
    }

    fn advance(
        &self,
        transport: &client::Transport,
        addresses: &[String],
    ) -> Result<(), client::Error> {
        if self.splitting().is_none() {
            return Ok(());
        }
        let (state, target) = (transport.cluster_state(addresses)?, self.progress().target);
        if state.target_shards < target {
            return transport.cluster_split(addresses, target);
        }
        let mut progress = self.progress();
        progress.layout = progress.layout.max(state.layout);
        Ok(())
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().expect("no thread panics while it updates the progress")
    }
}
