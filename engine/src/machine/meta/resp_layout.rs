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

    /// Records that an operator asks for a layout.
    fn record_request(&mut self, wanted: KeyLayout) {
        self.wanted = wanted;
        self.refusal = String::new();
    }

    /// Records a server's next step in a conversion. Repeating the recorded step changes nothing.
    fn record_step(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        if epoch == self.epoch {
            return Ok(());
        }

        // If the layout is settled, the step would begin a conversion that is no longer wanted.
        if !self.epoch.leads_to(epoch) || self.is_settled() {
            return Err(at_another_step());
        }
        self.epoch = epoch;
        Ok(())
    }

    /// Records that a server refuses a conversion, which it may do only while the databases are
    /// served. That withdraws the operator's request, if one is pending.
    fn record_refusal(&mut self, why: &str) -> Result<(), Refusal> {
        if !self.epoch.is_serving() {
            return Err(at_another_step());
        }

        if !self.is_settled() {
            self.wanted = self.epoch.layout();
            self.refusal = why.into();
        }
        Ok(())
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
        match change {
            Change::RespLayout(wanted) => {
                self.check_layouts_level()?;
                if *wanted != state.wanted {
                    self.check_not_splitting("a change of resp-layout")?;
                }
                state.record_request(*wanted);
            }
            Change::RespEpoch(epoch) => {
                self.check_layouts_level()?;
                state.record_step(*epoch)?;
            }
            Change::RespRefusal(why) => {
                self.check_layouts_level()?;
                state.record_refusal(why)?;
            }
            _ => return Ok(false),
        }

        Ok(true)
    }

    /// Checks that the cluster's feature level allows changes of the layout.
    fn check_layouts_level(&self) -> Result<(), Refusal> {
        if self.level.rules().layouts {
            return Ok(());
        }

        let text = format!(
            "resp-layout needs feature level {}, and the cluster is at {}. Upgrade every node, and remove any --level-max",
            Level::LAYOUTS,
            self.level
        );
        Err(Refusal::new(Code::SettingInvalid, text))
    }
}

/// The refusal of a server's change that does not fit the conversion's present step.
fn at_another_step() -> Refusal {
    Refusal::new(Code::VersionMismatch, "the conversion is at another step".into())
}
