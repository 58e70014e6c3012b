//! The layout of the Redis databases, and the progress of a conversion.
//!
//! An operator only says which layout is wanted. The servers convert the keys, and record each step
//! as a new [`Epoch`], which reaches the shards with the settings.
//!
//! ```text
//! in a snapshot  epoch u64 | wanted layout u8 | refusal length u32 | refusal, UTF-8
//! ```

use super::{Corrupt, Meta, Refusal};
use crate::level::Level;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::{Put, Reader};
use wire::cache::redis::{Epoch, KeyLayout};
use wire::cluster::Change;

/// The replicated state of the Redis databases' layout.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RespLayout {
    /// The present layout and phase.
    pub epoch: Epoch,
    /// The layout that the databases should have.
    pub wanted: KeyLayout,
    /// The reason why the last conversion was refused; empty if it was not.
    pub refusal: String,
}

impl RespLayout {
    /// True if the databases have the wanted layout, and are served.
    pub fn is_settled(&self) -> bool {
        self.epoch.is_serving() && self.epoch.layout() == self.wanted
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.epoch.0);
        out.put_u8(self.wanted as u8);
        out.put_u32(u32::try_from(self.refusal.len()).expect("a change's text is short"));
        out.put(self.refusal.as_bytes());
    }

    pub(super) fn read(from: &mut Reader<'_>) -> Result<RespLayout, Corrupt> {
        let epoch = Epoch(from.u64()?);
        let wanted = *KeyLayout::ALL.get(usize::from(from.u8()?)).ok_or(Corrupt::Malformed)?;
        let length = from.u32()? as usize;
        let refusal = core::str::from_utf8(from.take(length)?).map_err(|_| Corrupt::Malformed)?;
        Ok(RespLayout { epoch, wanted, refusal: refusal.into() })
    }
}

impl Meta {
    /// The layout of the Redis databases.
    pub fn resp_layout(&self) -> &RespLayout {
        &self.resp_layout
    }

    /// Checks that no conversion is wanted or in progress. A conversion lists each shard, so it
    /// excludes splits.
    pub(super) fn check_not_converting(&self) -> Result<(), Refusal> {
        if self.resp_layout.is_settled() {
            return Ok(());
        }

        let wanted = self.resp_layout.wanted;
        let text = format!(
            "a split must wait until the Redis databases are converted. Follow that with tercet cluster resp-layout {wanted}"
        );
        Err(Refusal::new(Code::ChangeInProgress, text))
    }

    /// Applies a change to `state`. Returns false if the change is of another setting.
    pub(super) fn change_resp_layout(
        &self,
        state: &mut RespLayout,
        change: &Change,
    ) -> Result<bool, Refusal> {
        match *change {
            Change::RespLayout(_) | Change::RespEpoch(_) | Change::RespRefusal(_)
                if !self.level.rules().layouts =>
            {
                let text = format!(
                    "resp-layout needs feature level {}, and the cluster is at {}. Upgrade every node, and remove any --level-max",
                    Level::LAYOUTS,
                    self.level
                );
                return Err(Refusal::new(Code::SettingInvalid, text));
            }
            // An operator asks for a layout.
            Change::RespLayout(wanted) => {
                if wanted != state.wanted {
                    self.check_not_splitting("a change of resp-layout")?;
                }
                state.wanted = wanted;
                state.refusal = String::new();
            }
            // A server repeats the step that is recorded already.
            Change::RespEpoch(epoch) if epoch == state.epoch => {}
            // A server takes the next step. It must not begin a conversion that is no longer
            // wanted.
            Change::RespEpoch(epoch) if state.epoch.leads_to(epoch) && !state.is_settled() => {
                state.epoch = epoch
            }
            // A server refuses a conversion while the databases are served, which withdraws the
            // request.
            Change::RespRefusal(ref why) if state.epoch.is_serving() => {
                if !state.is_settled() {
                    state.wanted = state.epoch.layout();
                    state.refusal = why.clone();
                }
            }
            Change::RespEpoch(_) | Change::RespRefusal(_) => {
                let text = "the conversion is at another step";
                return Err(Refusal::new(Code::VersionMismatch, text.into()));
            }
            _ => return Ok(false),
        }

        Ok(true)
    }
}
