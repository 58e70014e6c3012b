//! Measures outages: the time for which a group's clock stood still because its nodes were down.
//!
//! A Raft group's clock resumes from the timestamp of its newest log entry, so it stops while the
//! group is down. That is right for sessions and leases, whose holders could not renew them. TTLs
//! and delays must include the downtime, so they use the *expiry clock*: the group's clock plus the
//! sum of its outages.
//!
//! # How it works
//!
//! 1. Once a second, each leader sends its expiry clock to the other nodes. Each node keeps that
//!    [`Reading`] and extrapolates it with its own clock.
//! 2. A node saves its readings to disk in a *stamp*, together with its boot id, time since boot
//!    and wall-clock time. It writes the stamp again only when extrapolating the saved one would
//!    give wrong readings, so a steady cluster writes nothing.
//! 3. After a restart, a node adds the stamp's age to the saved readings. It measures that age by
//!    the time since boot, or by the wall clock if the host has rebooted.
//! 4. A new leader whose expiry clock may be behind asks the voters for their readings. Before it
//!    serves, it commits the latest time that a majority of those readings has reached
//!    (`shard/leader/base/outage.rs`).
//!
//! ```text
//! stamp:  magic "TCST" | version u32 | cluster 16 | boot id 16 | boot time, ns u64 | Unix time, ms u64 | rows | CRC-32C u32
//! row:    group u32 | term u64 | expiry clock, ns u64
//! ```
//!
//! # Invariants
//!
//! - A missing, damaged or outdated stamp measures nothing. Keys then expire late, never early.
//! - A minority of nodes cannot move the expiry clock, whatever their clocks show.

use crate::ids::{ClusterId, GroupId, Term};
use crate::time::{Duration, Elapsed, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, u32_at};
use wire::topology::engine_of_group;

/// The safety margin that is subtracted from each measured outage. It covers the error of a saved
/// clock reading (up to [`STAMP_ERROR_MAX`]), and clock drift between nodes since the reading was
/// sent.
pub const MARGIN: Duration = Duration::from_millis(500);
/// The maximum error of the clock readings saved on disk. They are saved again once their error
/// exceeds this.
const STAMP_ERROR_MAX: Duration = Duration::from_millis(100);

const MAGIC: u32 = u32::from_le_bytes(*b"TCST");
const VERSION: u32 = 1;
const CHECKSUM_BYTES: usize = 4;
const NANOS_PER_MILLI: u64 = 1_000_000;

/// Identifies one boot of a host. Readings of the boot-time clock are comparable only within the
/// same boot.
pub type BootId = [u8; 16];

/// A group's expiry clock, as a leader last reported it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Reading {
    /// The leader's term.
    pub term: Term,
    /// The clock's value at the moment `at`.
    pub time: Elapsed,
    pub at: Time,
    /// True if this reading was extrapolated after a restart from the one saved on disk (`Stamp`),
    /// and no leader has reported since.
    pub is_from_stamp: bool,
}

impl Reading {
    pub fn time_at(&self, now: Time) -> Elapsed {
        self.time + now.since(self.at)
    }
}

/// A saved record of an engine's expiry clock readings, with the host's time since boot and
/// wall-clock time at the same moment.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Stamp {
    boot: BootId,
    at: Time,
    unix_ms: u64,
    rows: Vec<(GroupId, Term, Elapsed)>,
}

impl Stamp {
    fn encode(&self, cluster: ClusterId) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32(MAGIC);
        out.put_u32(VERSION);
        out.put(&cluster.0);
        out.put(&self.boot);
        out.put_u64(self.at.0);
        out.put_u64(self.unix_ms);

        for &(group, term, time) in &self.rows {
            put_row(&mut out, group, term, time);
        }

        out.put_u32(wire::crc::sum(&out));
        out
    }

    /// Decodes a stamp. Returns `None` if it is damaged, has another format version or belongs to
    /// another cluster.
    fn decode(bytes: &[u8], cluster: ClusterId) -> Option<Stamp> {
        let (body, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if wire::crc::sum(body) != u32_at(sum, 0) {
            return None;
        }

        let mut from = Reader::new(body);
        let magic = from.u32().ok()?;
        let version = from.u32().ok()?;
        let stamped_cluster = ClusterId(from.array().ok()?);
        if magic != MAGIC || version != VERSION || stamped_cluster != cluster {
            return None;
        }

        let boot = from.array().ok()?;
        let at = Time(from.u64().ok()?);
        let unix_ms = from.u64().ok()?;
        Some(Stamp { boot, at, unix_ms, rows: read_rows(from.rest()).collect() })
    }

    /// Returns the time since the stamp was taken, measured on the boot-time clock. After a reboot
    /// it uses the wall clock instead, and returns zero if the wall clock went back.
    fn age(&self, boot: Option<BootId>, now: Time, unix_ms: u64) -> Duration {
        if boot == Some(self.boot) && now >= self.at {
            return now.since(self.at);
        }
        Duration::from_millis(unix_ms.saturating_sub(self.unix_ms))
    }

    /// True if a restart would compute nearly the same clock readings from this stamp as from
    /// `newer`, a later stamp of the same process.
    fn agrees_with(&self, newer: &Stamp) -> bool {
        assert!(self.boot == newer.boot, "a process has one boot");
        let passed = newer.at.since(self.at);
        let is_near = |old: Elapsed, new: Elapsed| {
            Duration::from_nanos((old + passed).0.abs_diff(new.0)) <= STAMP_ERROR_MAX
        };

        let wall = |stamp: &Stamp| Elapsed(stamp.unix_ms.saturating_mul(NANOS_PER_MILLI));
        if !is_near(wall(self), wall(newer)) || self.rows.len() != newer.rows.len() {
            return false;
        }

        let mut rows = self.rows.iter().zip(&newer.rows);
        rows.all(|(&(group, term, time), &(new_group, new_term, new_time))| {
            group == new_group && term == new_term && is_near(time, new_time)
        })
    }
}

/// Redistributes a node's saved expiry clock readings (stamps) when its engine count changes to
/// `engines`. Each reading is extrapolated to the present, as at startup.
pub fn regroup_stamps(
    stamps: &[Vec<u8>],
    cluster: ClusterId,
    boot: Option<BootId>,
    now: Time,
    unix_ms: u64,
    engines: u32,
) -> Vec<Vec<u8>> {
    let empty = Stamp { boot: boot.unwrap_or_default(), at: now, unix_ms, rows: Vec::new() };
    let mut new = alloc::vec![empty; engines as usize];

    for stamp in stamps.iter().filter_map(|stamp| Stamp::decode(stamp, cluster)) {
        let age = stamp.age(boot, now, unix_ms);
        for (group, term, time) in stamp.rows {
            new[engine_of_group(group.0, engines) as usize].rows.push((group, term, time + age));
        }
    }

    new.iter().map(|stamp| stamp.encode(cluster)).collect()
}

/// Appends one group's expiry clock, in the row format that `Stamp` and
/// [`wire::peer::ExpiryClocks`] share.
pub(crate) fn put_row(out: &mut Vec<u8>, group: GroupId, term: Term, time: Elapsed) {
    out.put_u32(group.0);
    out.put_u64(term.0);
    out.put_u64(time.0);
}

/// Decodes rows that `put_row` wrote.
pub(crate) fn read_rows(rows: &[u8]) -> impl Iterator<Item = (GroupId, Term, Elapsed)> {
    let mut from = Reader::new(rows);
    core::iter::from_fn(move || {
        Some((GroupId(from.u32().ok()?), Term(from.u64().ok()?), Elapsed(from.u64().ok()?)))
    })
}

/// The last known expiry clock of each of an engine's groups. An expiry clock measures TTLs and
/// delays, and includes outages.
#[derive(Default)]
pub(crate) struct Readings {
    by_group: BTreeMap<GroupId, Reading>,
    boot: Option<BootId>,
    /// The record of expiry clock readings that this process saved most recently.
    written: Option<Stamp>,
    /// True if a leader on this engine has just begun to serve, so that its expiry clock must be
    /// sent to the other nodes now.
    pub is_report_due: bool,
}

impl Readings {
    /// Restores the readings of a saved stamp and extrapolates them to `now`, for the groups and
    /// terms that `is_current` accepts.
    pub fn resume(
        &mut self,
        boot: Option<BootId>,
        now: Time,
        unix_ms: u64,
        stamp: &[u8],
        cluster: ClusterId,
        is_current: impl Fn(GroupId, Term) -> bool,
    ) {
        assert!(self.by_group.is_empty(), "a stamp is read before any leader reports");
        self.boot = boot;

        let Some(stamp) = Stamp::decode(stamp, cluster) else { return };
        let age = stamp.age(boot, now, unix_ms);
        for (group, term, time) in stamp.rows {
            if is_current(group, term) {
                let reading = Reading { term, time: time + age, at: now, is_from_stamp: true };
                self.by_group.insert(group, reading);
            }
        }
    }

    pub fn get(&self, group: GroupId) -> Option<&Reading> {
        self.by_group.get(&group)
    }

    /// Records the expiry clock that a group's leader reported. A report from an older term than
    /// the stored reading's is ignored.
    pub fn on_report(&mut self, now: Time, group: GroupId, term: Term, time: Elapsed) {
        if self.get(group).is_none_or(|known| known.term <= term) {
            self.by_group.insert(group, Reading { term, time, at: now, is_from_stamp: false });
        }
    }

    /// This node's lower bound for a group's expiry clock, or zero if it has no reading.
    pub fn measure(&self, group: GroupId, now: Time) -> Elapsed {
        let time = self.get(group).map_or(Elapsed::ZERO, |reading| reading.time_at(now));
        time.saturating_sub(MARGIN)
    }

    /// Encodes the current expiry clock readings as a stamp for the caller to save. Returns `None`
    /// if there are no readings, or if the saved stamp is still accurate.
    pub fn take_stamp(&mut self, now: Time, unix_ms: u64, cluster: ClusterId) -> Option<Vec<u8>> {
        if self.by_group.is_empty() {
            return None;
        }

        let rows = self.by_group.iter().map(|(group, it)| (*group, it.term, it.time_at(now)));
        let boot = self.boot.unwrap_or_default();
        let stamp = Stamp { boot, at: now, unix_ms, rows: rows.collect() };
        if self.written.as_ref().is_some_and(|written| written.agrees_with(&stamp)) {
            return None;
        }

        let bytes = stamp.encode(cluster);
        self.written = Some(stamp);
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);
    const GROUP: GroupId = GroupId(1);
    const BOOT: Option<BootId> = Some([1; 16]);
    const SECOND: u64 = 1_000_000_000;
    const NOON_MS: u64 = 1_800_000_000_000;

    /// Builds readings in which the expiry clock shows 100 s at 10 s after boot. Returns them with
    /// their encoded stamp, taken at noon.
    fn stamped() -> (Readings, Vec<u8>) {
        let mut readings = Readings { boot: BOOT, ..Readings::default() };
        readings.on_report(Time(10 * SECOND), GROUP, Term(2), Elapsed(100 * SECOND));
        let stamp = readings.take_stamp(Time(10 * SECOND), NOON_MS, CLUSTER).unwrap();
        (readings, stamp)
    }

    /// Simulates a restart from the saved `stamp`, and returns the resulting expiry clock in
    /// seconds. The other arguments are the host's boot id, uptime and Unix time at the restart.
    fn resumed(stamp: &[u8], boot: Option<BootId>, boot_s: u64, unix_ms: u64) -> Option<u64> {
        let mut readings = Readings::default();
        readings.resume(boot, Time(boot_s * SECOND), unix_ms, stamp, CLUSTER, |_, _| true);
        readings.get(GROUP).map(|reading| reading.time.0 / SECOND)
    }

    #[test]
    fn within_one_boot_an_outage_is_measured_by_boot_time_whatever_the_wall_clock_does() {
        let (_, stamp) = stamped();
        assert_eq!(resumed(&stamp, BOOT, 40, NOON_MS + 3_600_000), Some(130));
        assert_eq!(resumed(&stamp, BOOT, 40, 0), Some(130));
    }

    #[test]
    fn after_a_reboot_an_outage_is_measured_by_the_wall_clock_and_is_never_negative() {
        let (_, stamp) = stamped();
        for boot in [Some([2; 16]), None] {
            assert_eq!(resumed(&stamp, boot, 5_000, NOON_MS + 30_000), Some(130));
            assert_eq!(resumed(&stamp, boot, 5_000, NOON_MS - 30_000), Some(100));
        }
    }

    #[test]
    fn an_outage_during_which_the_engines_change_is_measured_whole() {
        let (boot, now, unix_ms) = (Some([2; 16]), Time(5 * SECOND), NOON_MS + 30_000);
        let new = regroup_stamps(&[Vec::new(), stamped().1], CLUSTER, boot, now, unix_ms, 3);
        let resumed = new.iter().map(|stamp| resumed(stamp, Some([2; 16]), 7, 0));
        assert_eq!(Vec::from_iter(resumed), [Some(132), None, None]);
    }

    #[test]
    fn a_damaged_stamp_or_one_of_another_cluster_measures_nothing() {
        let (_, stamp) = stamped();
        for at in 0..stamp.len() {
            let mut flipped = stamp.clone();
            flipped[at] ^= 1;
            assert_eq!(resumed(&flipped, BOOT, 40, NOON_MS), None, "a bit of byte {at}");
            assert_eq!(resumed(&stamp[..at], BOOT, 40, NOON_MS), None, "cut at {at}");
        }
        assert_eq!(Stamp::decode(&stamp, ClusterId([8; 16])), None);
    }

    #[test]
    fn a_stamp_is_written_again_only_when_a_clock_steps_or_the_term_changes() {
        let is_written = |term, clock_s, unix_ms| {
            let (mut readings, now) = (stamped().0, Time(70 * SECOND));
            readings.on_report(now, GROUP, Term(term), Elapsed(clock_s * SECOND));
            readings.take_stamp(now, unix_ms, CLUSTER).is_some()
        };
        assert!(!is_written(2, 160, NOON_MS + 60_000), "a minute has passed on every clock");
        assert!(!is_written(1, 0, NOON_MS + 60_000), "a deposed leader reports");
        assert!(is_written(3, 160, NOON_MS + 60_000));
        assert!(is_written(2, 159, NOON_MS + 60_000));
        assert!(is_written(2, 160, NOON_MS + 61_000));
    }
}
