//! The fault schedule: the kind, target, start and length of each fault, derived only from the
//! seed.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use wire::random::Random;

/// The session TTL in a run, in milliseconds. Some faults last longer.
pub const SESSION_TTL_MS: u32 = 3_000;
/// The earliest start of a fault, in milliseconds from the start of the load.
const FIRST_MS: u64 = 2_000;
/// The minimum length of `cut-all` in a long run, in milliseconds.
const LONG_CUT_MS: u64 = 60_000;
/// The fault-free time before and after a fault that must not overlap others, in milliseconds.
const QUIET_MS: u64 = 4_000;

/// The time limit for the first write after a partition ends.
pub const HEALED_WRITE_MAX: Duration = Duration::from_secs(3);
/// The time limit for the first write after nodes resume or get file descriptors back. They may
/// first have to hold an election and process their socket backlog.
pub const WOKEN_WRITE_MAX: Duration = Duration::from_secs(5);
/// The time limit for the first write after a restart. Nodes must replay their WALs, and may have
/// to wait for a CPU.
pub const STARTED_WRITE_MAX: Duration = Duration::from_secs(10);

const _: () = assert!(QUIET_MS > HEALED_WRITE_MAX.as_millis() as u64);

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// The leader of a shard is killed with SIGKILL.
    KillLeader,
    /// A node that does not lead the shard is killed with SIGKILL.
    KillFollower,
    /// A majority of the nodes, including the leader, is killed with SIGKILL.
    KillMajority,
    /// All nodes are killed with SIGKILL.
    KillAll,
    /// The leader is paused with SIGSTOP for longer than an election takes.
    PauseLeader,
    /// The leader is paused with SIGSTOP for longer than the session TTL.
    PauseLong,
    /// All nodes are paused with SIGSTOP for longer than the session TTL.
    PauseAll,
    /// The leader is cut off from the other nodes; clients still reach it.
    CutLeader,
    /// A network partition divides the nodes into two groups.
    CutHalves,
    /// The leader's packets to the other nodes are dropped, but theirs still arrive.
    CutOneWay,
    /// The leader and one other node cannot reach each other. All remaining nodes can reach both.
    CutLink,
    /// All nodes are cut off from each other, for up to a minute and a half; clients still reach
    /// them.
    CutAll,
    /// The leader's link is down: neither nodes nor clients reach it.
    LinkDown,
    /// A node's disk is full.
    DiskFull,
    /// The leader's file system is frozen, so that its writes hang.
    HungDisk,
    /// The leader runs for only 10 ms in each 100 ms, as under a CPU quota.
    SlowCpu,
    /// The leader's link carries 5 Mbit/s in each direction.
    ThinLink,
    /// The clients cannot reach the leader; the other nodes can.
    Unreachable,
    /// A node's open-file limit is lowered to the number of files that it has open.
    TakeFiles,
    /// Idle connections exhaust a node's limit on clients, or its limit on connections that have
    /// not sent a hello.
    FillConnections,
    /// A host disappears without closing its connections, while its clients hold and wait for
    /// locks.
    VanishClients,
    /// The shard count is doubled, at most twice in a run. The next fault begins during the split,
    /// and targets the shard that is being split.
    Split,
}

impl Fault {
    /// All kinds of fault.
    pub const ALL: [Fault; 22] = [
        Fault::KillLeader,
        Fault::KillFollower,
        Fault::KillMajority,
        Fault::KillAll,
        Fault::PauseLeader,
        Fault::PauseLong,
        Fault::PauseAll,
        Fault::CutLeader,
        Fault::CutHalves,
        Fault::CutOneWay,
        Fault::CutLink,
        Fault::LinkDown,
        Fault::DiskFull,
        Fault::CutAll,
        Fault::TakeFiles,
        Fault::FillConnections,
        Fault::VanishClients,
        Fault::Split,
        Fault::HungDisk,
        Fault::SlowCpu,
        Fault::ThinLink,
        Fault::Unreachable,
    ];

    /// The name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Fault::KillLeader => "kill-leader",
            Fault::KillFollower => "kill-follower",
            Fault::KillMajority => "kill-majority",
            Fault::KillAll => "kill-all",
            Fault::PauseLeader => "pause-leader",
            Fault::PauseLong => "pause-long",
            Fault::PauseAll => "pause-all",
            Fault::CutLeader => "cut-leader",
            Fault::CutHalves => "cut-halves",
            Fault::CutOneWay => "cut-one-way",
            Fault::CutLink => "cut-link",
            Fault::LinkDown => "link-down",
            Fault::DiskFull => "disk-full",
            Fault::HungDisk => "hung-disk",
            Fault::SlowCpu => "slow-cpu",
            Fault::ThinLink => "thin-link",
            Fault::Unreachable => "unreachable",
            Fault::CutAll => "cut-all",
            Fault::TakeFiles => "take-files",
            Fault::FillConnections => "fill-connections",
            Fault::VanishClients => "vanish-clients",
            Fault::Split => "split",
        }
    }

    /// Returns true if the fault needs network namespaces.
    pub fn needs_network(self) -> bool {
        self.is_cut() || matches!(self, Fault::VanishClients | Fault::ThinLink | Fault::Unreachable)
    }

    /// Returns true if the fault needs a volume for each node.
    pub fn needs_volume(self) -> bool {
        matches!(self, Fault::DiskFull | Fault::HungDisk)
    }

    /// Returns true if the fault leaves a node half working.
    fn is_partial(self) -> bool {
        matches!(self, Fault::HungDisk | Fault::SlowCpu | Fault::ThinLink | Fault::Unreachable)
    }

    /// Returns true for a network partition between running nodes.
    fn is_cut(self) -> bool {
        use Fault::{CutAll, CutHalves, CutLeader, CutLink, CutOneWay, LinkDown};
        matches!(self, CutLeader | CutHalves | CutOneWay | CutLink | CutAll | LinkDown)
    }

    /// Returns true if the fault affects only clients, while all nodes run and reach each other.
    pub fn affects_only_clients(self) -> bool {
        matches!(self, Fault::FillConnections | Fault::VanishClients)
    }

    /// True if no other fault may overlap this one or its recovery. `before` lists the faults that
    /// are already scheduled.
    ///
    /// `CutAll` is always isolated, and so is a partial fault, whose cost is to be measured. A
    /// fault that affects only clients is isolated the first time that its kind occurs. Some of its
    /// checks are skipped if a node or link fault overlaps it, so this ensures that they run at
    /// least once.
    fn is_isolated(self, before: &[Event]) -> bool {
        let is_first = || !before.iter().any(|event| event.fault == self);
        self == Fault::CutAll || self.is_partial() || self.affects_only_clients() && is_first()
    }

    /// Returns the time limit from the end of the fault to the first write in each shard.
    pub fn first_write_max(self) -> Duration {
        match self {
            // The killed nodes must restart before a write can succeed.
            Fault::KillLeader | Fault::KillFollower | Fault::KillMajority | Fault::KillAll => {
                STARTED_WRITE_MAX
            }
            Fault::DiskFull => STARTED_WRITE_MAX,
            cut if cut.is_cut() => HEALED_WRITE_MAX,
            _ => WOKEN_WRITE_MAX,
        }
    }

    /// Returns the minimum and maximum length of the fault in a run of `length_ms`, in
    /// milliseconds.
    fn hold_ms(self, length_ms: u64) -> (u64, u64) {
        let ttl_ms = u64::from(SESSION_TTL_MS);
        match self {
            Fault::KillLeader | Fault::KillFollower => (100, 4_000),
            Fault::KillMajority | Fault::KillAll => (50, 1_500),
            Fault::PauseLeader => (500, 1_500),
            // Outlast 1.5 TTLs, the longest that a shard takes to expire a session.
            Fault::PauseLong => (ttl_ms * 3 / 2 + 300, ttl_ms * 3 / 2 + 1_500),
            Fault::PauseAll => (ttl_ms + 300, ttl_ms + 1_500),
            Fault::CutLeader | Fault::CutHalves | Fault::CutOneWay => (500, 6_000),
            Fault::CutLink | Fault::LinkDown => (500, 6_000),
            Fault::DiskFull => (4_000, 9_000),
            Fault::HungDisk | Fault::SlowCpu | Fault::ThinLink | Fault::Unreachable => {
                (8_000, 10_000)
            }
            Fault::CutAll if length_ms / 4 >= LONG_CUT_MS => (LONG_CUT_MS, 90_000),
            Fault::CutAll => (5_000, 90_000),
            Fault::TakeFiles => (2_000, 8_000),
            Fault::FillConnections => (4_000, 8_000),
            // Outlast the vanished clients' sessions, which expire within 1.5 TTLs plus a second.
            Fault::VanishClients => (ttl_ms * 3 / 2 + 2_000, ttl_ms * 3 / 2 + 4_000),
            // A split cannot be undone, so its length only sets the time until the next fault
            // begins.
            Fault::Split => (100, 1_000),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Fault, String> {
        let found = Fault::ALL.into_iter().find(|fault| fault.name() == text);
        let all = || Fault::ALL.map(Fault::name).join(", ");
        found.ok_or_else(|| format!("there is no fault \"{text}\"; there are {}", all()))
    }
}

/// One fault of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Event {
    /// The kind of fault.
    pub fault: Fault,
    /// The fault's start time, relative to the start of the load.
    pub begins: Duration,
    /// The time at which the fault is undone.
    pub ends: Duration,
    /// The shard whose leader is the target.
    pub shard: u32,
    /// A random number for the choices that are made when the fault is injected, such as which
    /// follower to target.
    pub random: u64,
}

/// The faults of one run, ordered by start time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// The faults.
    pub events: Vec<Event>,
}

impl Schedule {
    /// Generates the fault schedule for a seed. Every kind of fault occurs once before any kind
    /// repeats, and all faults end within `length`. If `hold` is given, it replaces each fault's
    /// random duration.
    pub fn new(
        seed: u64,
        faults: &[Fault],
        length: Duration,
        hold: Option<Duration>,
        shards: u32,
    ) -> Schedule {
        let mut random = Random::new(seed);
        let millis = |length: Duration| u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        let length_ms = millis(length);
        let (mut deck, mut events, mut at_ms) = (Vec::new(), Vec::new(), FIRST_MS);
        let mut all_over_ms = 0;
        while !faults.is_empty() {
            if deck.is_empty() {
                deck = faults.to_vec();
                random.shuffle(&mut deck);
            }
            let fault = deck.pop().expect("it was filled");
            let (from, to) = fault.hold_ms(length_ms);
            // Cap the fault's duration, so that even a short run has room for several faults.
            let drawn_ms = random.u64(from..=to.min(length_ms / 4).max(from));
            let hold_ms = hold.map_or(drawn_ms, millis);
            let is_isolated = fault.is_isolated(&events);
            if is_isolated {
                at_ms = at_ms.max(all_over_ms + QUIET_MS);
            }
            let event = Event {
                fault,
                begins: Duration::from_millis(at_ms),
                ends: Duration::from_millis(at_ms + hold_ms),
                shard: random.u32(0..shards),
                random: random.u64(..),
            };
            all_over_ms = all_over_ms.max(at_ms + hold_ms);
            // Most faults begin after the previous one has ended, and some overlap it.
            at_ms += match random.u32(0..3) {
                _ if is_isolated => hold_ms + QUIET_MS,
                _ if fault == Fault::Split => hold_ms,
                0 => random.u64(300..=1_500),
                _ => hold_ms + random.u64(500..=3_500),
            };
            if event.ends > length {
                break;
            }
            events.push(event);
            if at_ms > length_ms {
                break;
            }
        }
        Schedule { events }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for event in &self.events {
            let (begins, ends) = (event.begins.as_secs_f64(), event.ends.as_secs_f64());
            let (fault, shard) = (event.fault, event.shard);
            writeln!(f, "{begins:8.3} s to {ends:8.3} s  {fault:<16} shard {shard}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_secs(120);
    /// The length of the fault schedule in `make chaos`.
    const MAKE: Duration = Duration::from_secs(440);

    fn all(seed: u64, length: Duration) -> Schedule {
        Schedule::new(seed, &Fault::ALL, length, None, 4)
    }

    #[test]
    fn one_seed_gives_one_schedule_and_another_a_different_one() {
        assert_eq!(all(7, LENGTH), all(7, LENGTH));
        assert_ne!(all(7, LENGTH), all(8, LENGTH));
    }

    #[test]
    fn every_kind_comes_and_all_end_in_time() {
        for seed in 0..200 {
            let schedule = all(seed, MAKE);
            for fault in Fault::ALL {
                assert!(schedule.events.iter().any(|it| it.fault == fault), "{seed}: {fault}");
            }
            assert!(schedule.events.iter().all(|it| it.begins < it.ends && it.ends <= MAKE));
            assert!(schedule.events.is_sorted_by_key(|it| it.begins));
        }
    }

    #[test]
    fn a_long_run_cuts_all_nodes_for_a_minute_and_nothing_else_happens_then() {
        for seed in 0..200 {
            let events = all(seed, MAKE).events;
            let cuts = events.iter().filter(|it| it.fault == Fault::CutAll);
            for cut in cuts.clone() {
                let held = cut.ends - cut.begins;
                assert!((60.0..=90.0).contains(&held.as_secs_f64()), "{seed}: {held:?}");
                assert!(is_quiet(cut, &events), "{seed}: {cut:?}");
            }
            assert!(cuts.count() > 0, "{seed}");
        }
    }

    #[test]
    fn nothing_else_happens_when_clients_are_harmed_first() {
        for seed in 0..200 {
            let events = all(seed, MAKE).events;
            for fault in Fault::ALL.into_iter().filter(|fault| fault.affects_only_clients()) {
                let first = events.iter().find(|event| event.fault == fault);
                assert!(first.is_some_and(|first| is_quiet(first, &events)), "{seed}: {first:?}");
            }
        }
    }

    /// Returns true if no other fault is active from `QUIET_MS` before `event` until `QUIET_MS`
    /// after it.
    fn is_quiet(event: &Event, events: &[Event]) -> bool {
        let quiet = Duration::from_millis(QUIET_MS);
        let is_far = |other: &Event| {
            other.ends + quiet <= event.begins || event.ends + quiet <= other.begins
        };
        events.iter().filter(|other| *other != event).all(is_far)
    }

    #[test]
    fn faults_last_as_long_as_is_asked_for() {
        let hold = Duration::from_secs(60);
        let events = Schedule::new(1, &[Fault::CutAll], LENGTH, Some(hold), 4).events;
        assert_eq!(events.len(), 1);
        assert!(events.iter().all(|it| it.ends - it.begins == hold));
    }

    #[test]
    fn a_long_pause_outlives_every_session_and_vanished_clients_have_time_to_end() {
        let ttl = Duration::from_millis(u64::from(SESSION_TTL_MS));
        let pauses = [Fault::PauseLong, Fault::PauseAll];
        for event in Schedule::new(1, &pauses, LENGTH, None, 1).events {
            assert!(event.ends - event.begins > ttl);
        }
        for event in Schedule::new(1, &[Fault::VanishClients], LENGTH, None, 1).events {
            assert!(event.ends - event.begins > ttl * 3 / 2 + Duration::from_secs(1));
        }
    }

    #[test]
    fn the_first_write_after_a_cut_comes_within_three_seconds() {
        for fault in Fault::ALL {
            let is_cut = fault.name().starts_with("cut-") || fault == Fault::LinkDown;
            assert_eq!(fault.first_write_max() == Duration::from_secs(3), is_cut, "{fault}");
        }
    }

    #[test]
    fn names_are_read_back_and_others_refused_with_the_list() {
        for fault in Fault::ALL {
            assert_eq!(fault.name().parse(), Ok(fault));
        }
        assert!("kill".parse::<Fault>().unwrap_err().contains("kill-leader"));
    }
}
