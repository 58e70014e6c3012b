//! Encodes a shard's range of names, its split phase and its settings in the head of a snapshot,
//! from version 15 on. The *cut* describes the shard's latest `SPLIT` log entry.
//!
//! ```text
//! split:  bootstrap shards u32, 0 if the range is unknown and nothing follows
//!           | shard u32 | modulus u32 | phase u8 | settings, as in their entry
//!           | has a cut u8 [ | its index u64 | the last number before it u64 | the cut, as in its entry ]
//! ```

use super::{Cut, Machine, Phase, ShardSettings, SplitState};
use crate::machine::codec::{Corrupt, RowReader, begin_row, end_row, put_bytes};
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::layout::{Range, SHARDS_MAX};

impl Machine {
    /// Writes the split state, in the layout that the module header shows.
    pub(in crate::machine) fn put_split(&self, out: &mut Vec<u8>) {
        let SplitState { range, bootstrap_shards, phase, cut, issued_at_cut, settings } =
            &self.split;
        assert_eq!(range.is_some(), *bootstrap_shards > 0, "a count of 0 encodes an unknown range");
        assert!(cut.is_some() || *issued_at_cut == 0, "the last number is stored only with a cut");

        out.put_u32(*bootstrap_shards);
        let Some(range) = range else { return };

        out.put_u32(range.shard);
        out.put_u32(range.modulus);
        out.put_u8(*phase as u8);
        put_bytes(out, &settings.encode());

        out.put_u8(cut.is_some().into());
        let Some(cut) = cut else { return };

        out.put_u64(cut.index);
        out.put_u64(*issued_at_cut);
        let at = begin_row(out);
        Cut::encode(cut.range, cut.epoch, &cut.members, out);
        end_row(out, at);
    }

    /// Loads the state that [`Machine::put_split`] wrote.
    pub(in crate::machine) fn read_split(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        // A count of 0 means that the range is unknown, and nothing follows.
        let bootstrap_shards = from.u32()?;
        if bootstrap_shards == 0 {
            return Ok(());
        }

        let range = Range { shard: from.u32()?, modulus: from.u32()? };
        let phases = [Phase::Serving, Phase::Frozen, Phase::Clearing, Phase::Sweeping];
        let phase = *phases.get(usize::from(from.u8()?)).ok_or(Corrupt::Malformed)?;
        let settings = ShardSettings::decode(from.bytes()?).ok_or(Corrupt::Malformed)?;

        let mut cut = None;
        let mut issued_at_cut = 0;
        let has_cut: bool = from.row()?;
        if has_cut {
            let index = from.u64()?;
            issued_at_cut = from.u64()?;
            cut = Some(Cut::decode(index, from.bytes()?).ok_or(Corrupt::Malformed)?);
        }

        let is_valid_range = range.shard < range.modulus
            && range.modulus <= SHARDS_MAX
            && range.modulus.is_multiple_of(bootstrap_shards);
        let is_splitting_without_cut = phase != Phase::Serving && cut.is_none();
        if !is_valid_range || is_splitting_without_cut {
            return Err(Corrupt::Malformed);
        }

        self.split = SplitState {
            range: Some(range),
            bootstrap_shards,
            phase,
            cut,
            issued_at_cut,
            settings,
        };
        self.enter(phase);
        Ok(())
    }
}
