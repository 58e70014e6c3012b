//! The MESI state of a key, in one near cache or in the whole cluster.

use super::Cache;
use crate::runtime::call::{Op, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use std::fmt;
use std::time::Duration;
use wire::Code;
use wire::cache::OwnerAnswer;
use wire::message::{CacheAskOwner, CacheState};

/// The state of a key in a near cache, named as in the MESI protocol of CPU caches.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum MesiState {
    /// The near cache owns the key, and has writes that the cluster does not have yet.
    Modified,
    /// The near cache owns the key, and the cluster has the same value.
    Exclusive,
    /// The near cache may read the key from memory, and so may others.
    Shared,
    /// The near cache does not have the key.
    Invalid,
}

impl MesiState {
    /// Returns the state's name in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            MesiState::Modified => "modified",
            MesiState::Exclusive => "exclusive",
            MesiState::Shared => "shared",
            MesiState::Invalid => "invalid",
        }
    }
}

impl fmt::Display for MesiState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}"))
    }
}

impl Cache {
    /// Like [`Cache::show`], and also returns the key's state in the near caches that have it.
    ///
    /// An owner is asked whether it has modified the key, which does not recall it. The state is
    /// `None` if the owner does not answer within 0.4 s. An owner of release 0.4 never does, and
    /// below feature level 24 none is asked.
    pub fn show_state(&self, key: impl AsRef<[u8]>) -> Operation<(CacheState, Option<MesiState>)> {
        let cache = self.clone();
        let key = key.as_ref().to_vec();
        let steps = async move {
            let mut shown = cache.show(&key).await?;
            if shown.owned_ms > 0 {
                if let Some(state) = cache.ask_owner(&key).await? {
                    return Ok((shown, Some(state)));
                }
                // The owner may have released the key meanwhile.
                shown = cache.show(&key).await?;
            }

            let state = if shown.copies > 0 { MesiState::Shared } else { MesiState::Invalid };
            Ok((shown, (shown.owned_ms == 0).then_some(state)))
        };
        Operation::new(steps).start_now()
    }

    async fn ask_owner(&self, key: &[u8]) -> Result<Option<MesiState>, Error> {
        const EXCLUSIVE: u64 = OwnerAnswer::Exclusive as u64;
        const MODIFIED: u64 = OwnerAnswer::Modified as u64;

        let op = Op::new(CacheAskOwner { key }).without_level_retries();
        match self.handle.call(op, Duration::ZERO, None, |_, outcome| Ok(outcome?.reply)).await {
            Ok(OwnedReply::Token(EXCLUSIVE)) => Ok(Some(MesiState::Exclusive)),
            Ok(OwnedReply::Token(MODIFIED)) => Ok(Some(MesiState::Modified)),
            Ok(_) | Err(Error::Refused { code: Code::LevelTooLow | Code::UnknownKind, .. }) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
