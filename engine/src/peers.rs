//! An engine's view of its peers: their links, feature levels, liveness and clock rates.
//!
//! Each engine sends its peers a [`wire::peer::Pulse`] ten times a second, independently of its
//! groups. The arrival times feed the failure detector ([`Suspicion`]), and the timestamps measure
//! clock drift ([`Drift`]).
//!
//! - If a peer node has a different number of engines, this engine may be linked to several of them
//!   ([`Pairing`]). They share one clock, and count as one peer.
//! - Leadership is not transferred to a suspected peer. Suspicion does not shorten election
//!   timeouts.
//! - A peer reports when its client connection slots are almost all taken. If that peer became a
//!   group's leader, the group's clients could not connect and would lose their sessions. So it is
//!   chosen only if the current leader must step down and no other node can take over.
//! - An engine that has run out of those slots transfers its leaderships to peers with room.
//! - Leases need clocks that run at nearly the same rate (see [`raft`](crate::raft)). Once a peer's
//!   drift approaches what a lease tolerates, reads use ReadIndex for at least [`DISTRUST`].

mod drift;
pub(crate) mod links;
mod pairing;
mod suspicion;

use crate::effects::{Effects, Note};
use crate::health::{Report, WallClock};
use crate::ids::NodeId;
use crate::level::Level;
use crate::raft::ReadMode;
use crate::status::LinkStatus;
use crate::time::{Duration, Time, millis};
use alloc::collections::{BTreeMap, BTreeSet};
use drift::Drift;
pub use pairing::Pairing;
use suspicion::Suspicion;
use wire::Header;
use wire::peer::{ClientsFull, Pulse, Vitals};

/// The interval between `Pulse` messages (heartbeats between engines), in nanoseconds.
const PULSE_EVERY_NS: u64 = 100_000_000;
/// The `echo` of a pulse whose sender has no timestamp of the receiver to echo.
const NO_ECHO: u64 = 0;
/// The time for which a `ClientsFull` report stays valid, in milliseconds. The report is repeated
/// with each pulse, so this spans several pulse intervals in case some arrive late.
const FULL_VALID_MS: u32 = 500;
/// The failure detector's phi value at or above which a peer is suspected of being dead. The
/// probability of a false suspicion is 1 in 10^8.
pub const SUSPECTED: f64 = 8.0;
/// The largest difference between clock rates at which lease reads are still used, in parts per
/// million. A lease lasts nine tenths of the minimum election timeout, so it is safe up to a
/// difference of one ninth (111,111 ppm).
const DRIFT_PPM_MAX: u64 = 100_000;
/// The number of round trips that must fit into the minimum election timeout. An election takes two
/// round trips, and a heartbeat half of one. If fewer fit, followers campaign against healthy
/// leaders, so the link counts as slow.
const ROUND_TRIPS_MIN: u32 = 4;
/// The number of consecutive slow round trips after which a link is reported as slow. Ten round
/// trips are measured per second.
const SLOW_ROUND_TRIPS_MIN: usize = 20;
/// The minimum interval between two reports of a slow link.
const SLOW_LINK_REPORT_EVERY: Duration = Duration::from_secs(60);
/// The longest time for which a pulse that has overtaken others still counts as the newest.
const OVERTAKEN_FOR_MAX: Duration = Duration::from_secs(1);
/// The time for which lease reads stay disabled after a peer's clock was seen to drift.
const DISTRUST: Duration = Duration::from_secs(60);

/// The state of all of an engine's peers.
#[derive(Default)]
pub(crate) struct Peers {
    /// The peers with an established link.
    pub linked: BTreeSet<NodeId>,
    /// The peers that are suspected of being dead.
    pub suspected: BTreeSet<NodeId>,
    /// Whether this engine has almost no free slot for client connections.
    pub is_full: bool,
    /// True if this engine has run out of slots for client connections. One closed connection does
    /// not clear it: `Peers::pulse` does, once enough slots are free for `is_full` to be false.
    pub is_exhausted: bool,
    /// True if the next pulse is followed by this engine's health report.
    pub is_report_due: bool,
    by_node: BTreeMap<NodeId, Peer>,
    /// The time at which the next pulse (heartbeat) is sent to the peers.
    pulse_at: Option<Time>,
    /// The time until which lease reads are disabled because of clock drift.
    leases_distrusted_until: Option<Time>,
    /// The time until which no further slow link is reported.
    slow_link_muted_until: Option<Time>,
}

/// The state of one peer.
#[derive(Default)]
struct Peer {
    /// The highest feature level that the peer has reported.
    level: Option<Level>,
    /// The newest timestamp received from the peer, and its arrival time.
    heard: Option<(u64, Time)>,
    round_trip: Option<Duration>,
    /// The peer's last health report over the current link.
    report: Option<Report>,
    /// The peer's wall clock in that report.
    wall_clock: Option<WallClock>,
    /// The time until which the peer counts as having no room for more clients.
    full_until: Option<Time>,
    /// The number of consecutive slow round trips.
    slow_count: usize,
    /// The pulse period in which the last of those ended, by this node's clock.
    slow_period: Option<u64>,
    /// The durations of the most recent slow round trips.
    slow_round_trips: [Duration; SLOW_ROUND_TRIPS_MIN],
    suspicion: Suspicion,
    drift: Drift,
}

impl Peer {
    /// Records the arrival of a pulse that the peer sent when its clock read `sent_at`.
    fn record_arrival(&mut self, now: Time, sent_at: u64) {
        // A late pulse from before the peer's reboot can be far ahead of its present clock. Its
        // echo would keep the peer from measuring any further round trip.
        self.heard.take_if(|(last, at)| sent_at < *last && now.since(*at) > OVERTAKEN_FOR_MAX);

        // All engines of a peer send their pulses at the same moments, and the short gaps between
        // those pulses would lower the failure detector's mean interval. So only the first pulse of
        // each period measures an interval (`heard`). The others only end the silence (`begin`).
        let is_first_of_period =
            self.heard.is_none_or(|(last, _)| period_of(last) < period_of(sent_at));
        if is_first_of_period {
            self.suspicion.heard(now);
        } else {
            self.suspicion.begin(now);
        }

        // Keep the peer's newest timestamp, which this engine's next pulse echoes.
        self.heard = self.heard.max(Some((sent_at, now)));
    }

    /// Records whether the latest round trip was slow relative to the minimum election timeout. If
    /// the last `SLOW_ROUND_TRIPS_MIN` round trips were all slow, returns their median, which
    /// single outliers do not affect. Otherwise returns `None`.
    fn track_slow_round_trips(&mut self, now: Time, timeout_min: Duration) -> Option<Duration> {
        let Some(slow) = self.round_trip.filter(|it| *it * ROUND_TRIPS_MIN > timeout_min) else {
            self.slow_count = 0;
            return None;
        };

        // After a pause of this node, all pulses of that time arrive at once. They count as one.
        let period = Some(period_of(now.0));
        if self.slow_period == period {
            return None;
        }
        self.slow_period = period;

        self.slow_round_trips[self.slow_count % SLOW_ROUND_TRIPS_MIN] = slow;
        self.slow_count += 1;
        if self.slow_count < SLOW_ROUND_TRIPS_MIN {
            return None;
        }

        let mut round_trips = self.slow_round_trips;
        let (_, median, _) = round_trips.select_nth_unstable(SLOW_ROUND_TRIPS_MIN / 2);
        Some(*median)
    }
}

impl Peers {
    /// Records a new link. The state from an earlier link is reset, except for the failure
    /// detector's statistics.
    pub fn link(&mut self, now: Time, node: NodeId) {
        self.linked.insert(node);
        self.pulse_at = Some(now);
        self.is_report_due = true;
        let peer = self.by_node.entry(node).or_default();
        *peer = Peer { suspicion: core::mem::take(&mut peer.suspicion), ..Peer::default() };
        peer.suspicion.begin(now);
    }

    /// Records a lost link. A cluster member stays tracked, so that it becomes suspected. Any other
    /// node is forgotten.
    pub fn unlink(&mut self, node: NodeId, is_node: bool) {
        self.linked.remove(&node);
        match self.by_node.get_mut(&node) {
            Some(peer) if is_node => {
                peer.level = None;
                peer.heard = None;
                peer.report = None;
                peer.wall_clock = None;
            }
            _ => {
                self.by_node.remove(&node);
            }
        }
    }

    /// Forgets the peers that are neither members nor linked. A link can exist before its node is
    /// known as a member.
    pub fn retain(&mut self, is_node: impl Fn(NodeId) -> bool) {
        self.by_node.retain(|node, _| is_node(*node) || self.linked.contains(node));
        self.suspected.retain(|node| is_node(*node));
    }

    /// Records the feature level that a linked peer reports.
    pub fn on_level(&mut self, node: NodeId, level: Level) {
        if let Some(peer) = self.by_node.get_mut(&node).filter(|_| self.linked.contains(&node)) {
            peer.level = Some(level);
        }
    }

    /// The highest feature level that a peer is known to support.
    pub fn level(&self, node: NodeId) -> Level {
        self.by_node.get(&node).and_then(|peer| peer.level).unwrap_or(Level::OLDEST)
    }

    /// Records a linked peer's health report.
    pub fn on_vitals(&mut self, now: Time, node: NodeId, message: &Vitals) {
        if let Some(peer) = self.by_node.get_mut(&node).filter(|_| self.linked.contains(&node)) {
            peer.report = Some(Report::of(message));
            let unix_ms = message.unix_ms;
            peer.wall_clock = (unix_ms > 0).then_some(WallClock { at: now, unix_ms });
        }
    }

    /// A linked peer's last health report. An older version sends none.
    pub fn report(&self, node: NodeId) -> Option<Report> {
        self.by_node.get(&node)?.report
    }

    /// A linked peer's wall clock.
    pub fn wall_clock(&self, node: NodeId) -> Option<WallClock> {
        self.by_node.get(&node)?.wall_clock
    }

    /// The last round trip to a peer, or zero if none was measured.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.by_node.get(&node).and_then(|peer| peer.round_trip).unwrap_or_default()
    }

    /// Records a peer's report that it has no room for more clients.
    pub fn on_full(&mut self, now: Time, node: NodeId, report: &ClientsFull) {
        if let Some(peer) = self.by_node.get_mut(&node) {
            peer.full_until = Some(now + millis(report.valid_ms));
        }
    }

    /// True if a peer has enough free connection slots to serve the clients of one more shard.
    pub fn has_room(&self, now: Time, node: NodeId) -> bool {
        self.by_node.get(&node).and_then(|peer| peer.full_until).is_none_or(|until| until <= now)
    }

    /// Updates a peer's failure detector, round-trip time and clock drift from its *pulse*: a
    /// periodic message with the peer's timestamp, and an echo of this node's.
    pub fn on_pulse(
        &mut self,
        now: Time,
        node: NodeId,
        pulse: &Pulse,
        timeout_min: Duration,
        effects: &mut Effects,
    ) {
        if !self.linked.contains(&node) {
            return;
        }
        let Some(peer) = self.by_node.get_mut(&node) else { return };
        peer.record_arrival(now, pulse.sent_at);

        // The checks of the link's speed and of the peer's clock both need a round trip.
        let Some(round_trip_ns) = round_trip_ns(now, pulse) else { return };
        peer.round_trip = Some(Duration::from_nanos(round_trip_ns));

        // Report a slow link, unless one was reported recently.
        let slow_median = peer.track_slow_round_trips(now, timeout_min);
        if let Some(round_trip) = slow_median
            && self.slow_link_muted_until.is_none_or(|until| until <= now)
        {
            self.slow_link_muted_until = Some(now + SLOW_LINK_REPORT_EVERY);
            effects.notes.push(Note::SlowLink { node, round_trip, timeout_min });
        }

        peer.drift.sample(now, pulse.sent_at, round_trip_ns, pulse.held);
        let Some(ppm) = peer.drift.exceeds(DRIFT_PPM_MAX) else { return };

        // Too much drift starts or extends the distrust of leases. Only its start is reported.
        if self.leases_distrusted_until.is_none_or(|until| until < now) {
            effects.notes.push(Note::ClockDrift { node, ppm });
        }
        self.leases_distrusted_until = Some(now + DISTRUST);
    }

    /// Sends this engine's health report to the linked peers.
    pub fn send_vitals(&self, vitals: &Vitals, effects: &mut Effects) {
        let header = Header::new(Vitals::KIND, 0);
        for node in &self.linked {
            wire::frame(effects.peers.to(node.0), &header, |b| vitals.encode(b));
        }
    }

    /// Sends the peers a pulse (heartbeat), and `vitals` if a report is due. Also updates the set
    /// of suspected peers. Call it at [`Peers::wake_at`].
    pub fn pulse(&mut self, now: Time, vitals: &Vitals, effects: &mut Effects) {
        // An engine that ran out of client slots recovers once it is no longer almost full.
        if !self.is_full {
            self.is_exhausted = false;
        }

        // Schedule the next pulse at a multiple of the pulse interval. Raft heartbeats are aligned
        // in the same way, so one loop iteration sends both.
        let next = Time((period_of(now.0) + 1) * PULSE_EVERY_NS);
        self.pulse_at = if self.by_node.is_empty() { None } else { Some(next) };

        for node in &self.linked {
            self.send_pulse(now, *node, effects);
        }
        if core::mem::take(&mut self.is_report_due) {
            self.send_vitals(vitals, effects);
        }

        let silent = self.by_node.iter().filter(|(_, peer)| peer.suspicion.phi(now) >= SUSPECTED);
        self.suspected = silent.map(|(node, _)| *node).collect();
    }

    /// Sends a pulse to `node`, followed by a `ClientsFull` report if this engine has almost no
    /// free slot for client connections.
    fn send_pulse(&self, now: Time, node: NodeId, effects: &mut Effects) {
        // Echo the peer's newest timestamp, if there is one, so that the peer can measure the round
        // trip. The peer subtracts `held`, the time that the timestamp has spent here.
        let pulse = match self.by_node.get(&node).and_then(|peer| peer.heard) {
            Some((echo, heard_at)) => Pulse { sent_at: now.0, echo, held: now.0 - heard_at.0 },
            None => Pulse { sent_at: now.0, echo: NO_ECHO, held: 0 },
        };
        let header = Header::new(Pulse::KIND, 0);
        wire::frame(effects.peers.to(node.0), &header, |b| pulse.encode(b));

        if self.is_full {
            let header = Header::new(ClientsFull::KIND, 0);
            let report = ClientsFull { valid_ms: FULL_VALID_MS };
            wire::frame(effects.peers.to(node.0), &header, |b| report.encode(b));
        }
    }

    /// The time of the next pulse.
    pub fn wake_at(&self) -> Time {
        self.pulse_at.unwrap_or(Time::MAX)
    }

    /// The read mode in effect: `configured`, or ReadIndex while clocks are not trusted.
    pub fn reads(&self, now: Time, configured: ReadMode) -> ReadMode {
        let drifts = self.leases_distrusted_until.is_some_and(|until| now < until);
        if drifts { ReadMode::ReadIndex } else { configured }
    }

    /// The status of each peer.
    pub fn status(&self, now: Time) -> impl Iterator<Item = LinkStatus> {
        self.by_node.iter().map(move |(node, peer)| LinkStatus {
            node: *node,
            linked: self.linked.contains(node),
            phi: peer.suspicion.phi(now),
            round_trip: peer.round_trip,
            drift_ppm: peer.drift.ppm(),
        })
    }
}

/// The round trip that a received pulse completes, in nanoseconds: the age of the timestamp that it
/// echoes, minus the time that the timestamp spent at the peer. Returns `None` if the pulse has no
/// echo, or one from the future, which cannot be a timestamp of this node.
fn round_trip_ns(now: Time, pulse: &Pulse) -> Option<u64> {
    if pulse.echo == NO_ECHO || pulse.echo > now.0 {
        return None;
    }
    Some((now.0 - pulse.echo).saturating_sub(pulse.held))
}

/// The number of the pulse period that contains the clock reading `nanos`.
fn period_of(nanos: u64) -> u64 {
    nanos / PULSE_EVERY_NS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pulse_from_before_a_reboot_is_not_echoed_for_long() {
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let mut peer = Peer::default();
        peer.record_arrival(at(0), at(900_000).0);

        let echoes = [100, 1_000, 1_100, 1_200].map(|ms| {
            peer.record_arrival(at(ms), at(ms).0);
            peer.heard.unwrap().0 / 1_000_000
        });
        assert_eq!(echoes, [900_000, 900_000, 1_100, 1_200]);
    }

    /// Feeds in pulses with the given round-trip time, ten a second, and returns the number of
    /// slow-link reports.
    fn reports(peers: &mut Peers, from: u64, pulses: u64, round_trip_ms: u64) -> usize {
        let mut effects = Effects::default();
        for nth in from..from + pulses {
            let now = Time((nth + 1) * 100_000_000);
            let pulse = Pulse { sent_at: now.0, echo: now.0 - round_trip_ms * 1_000_000, held: 0 };
            peers.on_pulse(now, NodeId(2), &pulse, Duration::from_millis(150), &mut effects);
        }
        let long = |note: &&Note| matches!(note, Note::SlowLink { .. });
        effects.notes.iter().filter(long).count()
    }

    #[test]
    fn a_slow_link_is_reported_once_a_minute() {
        let mut peers = Peers::default();
        peers.link(Time(1), NodeId(2));
        assert_eq!(reports(&mut peers, 0, 100, 30), 0, "five of them fit");
        assert_eq!(reports(&mut peers, 100, 19, 90), 0, "that may be chance");
        assert_eq!(reports(&mut peers, 119, 1, 90), 1);
        assert_eq!(reports(&mut peers, 120, 590, 90), 0, "it was told less than a minute ago");
        assert_eq!(reports(&mut peers, 710, 20, 90), 1);
        assert_eq!(
            peers.status(Time(1)).next().unwrap().round_trip,
            Some(Duration::from_millis(90))
        );
    }

    #[test]
    fn a_pause_of_this_node_is_no_slow_link() {
        let mut peers = Peers::default();
        peers.link(Time(1), NodeId(2));

        let mut effects = Effects::default();
        let resumed = Time(100 * PULSE_EVERY_NS);
        for nth in 1..100 {
            let held = (nth - 1) * PULSE_EVERY_NS;
            let pulse = Pulse { sent_at: nth * PULSE_EVERY_NS, echo: PULSE_EVERY_NS, held };
            peers.on_pulse(resumed, NodeId(2), &pulse, Duration::from_millis(150), &mut effects);
        }

        assert!(!effects.notes.iter().any(|note| matches!(note, Note::SlowLink { .. })));
    }

    #[test]
    fn a_peer_with_several_linked_engines_is_suspected_no_sooner() {
        let phi = |engines| {
            let mut peers = Peers::default();
            peers.link(Time(1), NodeId(2));
            for nth in (0..500).flat_map(|nth| core::iter::repeat_n(nth, engines)) {
                reports(&mut peers, nth, 1, 1);
            }
            peers.status(Time(500 * PULSE_EVERY_NS + 300_000_000)).next().unwrap().phi
        };
        assert_eq!(phi(8), phi(1));
    }

    #[test]
    fn a_slow_link_is_reported_with_its_median_round_trip() {
        let mut peer = Peer::default();
        let reports = [40, 900].into_iter().chain([80; 18]).zip(0..).map(|(ms, period)| {
            peer.round_trip = Some(Duration::from_millis(ms));
            peer.track_slow_round_trips(Time(period * PULSE_EVERY_NS), Duration::from_millis(150))
        });
        assert!(reports.flatten().eq([Duration::from_millis(80)]));
    }

    #[test]
    fn a_linked_peers_level_counts_even_if_it_becomes_a_member_later() {
        let (mut peers, newcomer) = (Peers::default(), NodeId(4));
        peers.link(Time(1), newcomer);
        peers.retain(|node| node != newcomer);
        peers.on_level(newcomer, Level::NEWEST);
        peers.retain(|_| true);
        assert_eq!(peers.level(newcomer), Level::NEWEST);
        assert!(peers.wake_at() < Time::MAX, "a pulse is scheduled");
    }

    #[test]
    fn a_peer_is_forgotten_once_it_is_neither_a_node_nor_linked() {
        let (mut peers, stranger) = (Peers::default(), NodeId(4));
        peers.link(Time(1), stranger);
        peers.unlink(stranger, true);
        assert_eq!(peers.status(Time(1)).count(), 1, "a member stays tracked");
        peers.retain(|node| node != stranger);
        assert_eq!(peers.status(Time(1)).count(), 0);
        peers.link(Time(1), stranger);
        peers.unlink(stranger, false);
        assert_eq!(peers.status(Time(1)).count(), 0);
    }
}
