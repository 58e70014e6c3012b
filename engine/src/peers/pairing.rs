//! The links between the engines of two nodes, and the link that each frame takes.
//!
//! Shard `s` is on engine `s % a` of a node with `a` engines, and on engine `s % b` of a node with
//! `b`. Those two engine numbers are equal modulo gcd(a, b), so two engines are linked if and only
//! if their numbers are equal modulo gcd(a, b). If `a == b`, each engine has one link to each peer.
//!
//! # Invariants
//!
//! - Linking is symmetric.
//! - All frames of one group take the same link, so they keep their order.

use wire::header::HEADER_BYTES;
use wire::peer::{ClientsFull, ExpiryClocks, FeatureLevel, Leads, NodeRoom, Nodes, Pulse, Vitals};
use wire::topology::engine_of_group;
use wire::{Header, Kind};

/// The frame kinds that concern a whole engine rather than one group. Every linked engine gets a
/// copy, and ignores any rows about groups that it does not host.
const ENGINE_WIDE: [Kind; 7] = [
    Pulse::KIND,
    Vitals::KIND,
    ClientsFull::KIND,
    NodeRoom::KIND,
    FeatureLevel::KIND,
    Leads::KIND,
    ExpiryClocks::KIND,
];

/// One engine's links to one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pairing {
    /// The lowest-numbered remote engine that is linked to the local engine.
    first: u32,
    /// The stride between linked remote engines: their numbers are `first`, `first + step`, and so
    /// on.
    step: u32,
    peer_engines: u32,
}

impl Pairing {
    /// Computes the links from `engine`, on a node with `engines` engines, to a peer with
    /// `peer_engines` engines.
    pub fn new(engine: u32, engines: u32, peer_engines: u32) -> Pairing {
        assert!(engine < engines, "the engine exists");
        assert!(peer_engines > 0, "a node has at least one engine");

        // Euclid's algorithm leaves the greatest common divisor in `step`.
        let mut step = engines;
        let mut rest = peer_engines;
        while rest > 0 {
            let remainder = step % rest;
            step = rest;
            rest = remainder;
        }

        Pairing { first: engine % step, step, peer_engines }
    }

    /// The peer's number of engines.
    pub fn peer_engines(self) -> u32 {
        self.peer_engines
    }

    /// Returns the number of each remote engine that is linked to the local engine, in ascending
    /// order.
    pub fn linked(self) -> impl ExactSizeIterator<Item = u32> {
        (self.first..self.peer_engines).step_by(self.step as usize)
    }

    /// True if this engine has only one link to the peer. All frames then take that link, so
    /// [`Pairing::route`] is not needed.
    #[inline]
    pub fn is_single(self) -> bool {
        self.step == self.peer_engines
    }

    /// Returns the index of `peer_engine` in [`Pairing::linked`], or `None` if there is no link to
    /// it.
    pub fn position(self, peer_engine: u32) -> Option<usize> {
        let is_linked = peer_engine < self.peer_engines && peer_engine % self.step == self.first;
        is_linked.then_some((peer_engine / self.step) as usize)
    }

    /// Splits an engine's output for the peer into frames. For each frame, calls `each` once per
    /// peer engine that must receive it.
    ///
    /// # Panics
    /// If `frames` is not a sequence of whole frames.
    pub fn route<'a>(self, mut frames: &'a [u8], mut each: impl FnMut(u32, &'a [u8])) {
        while let Some(head) = frames.first_chunk() {
            let (header, length) = Header::parse(head).expect("an engine sends frames");
            let (frame, rest) = frames.split_at(HEADER_BYTES + length);
            frames = rest;

            if ENGINE_WIDE.contains(&header.kind) {
                for engine in self.linked() {
                    each(engine, frame);
                }
            } else {
                each(self.recipient(&header), frame);
            }
        }
        assert!(frames.is_empty(), "an engine sends whole frames");
    }

    /// Returns the remote engine to send a frame to. This is normally the engine that hosts the
    /// frame's group. The first linked engine is used instead in two cases:
    ///
    /// - There is no link to the hosting engine.
    /// - The frame is the member list (`Nodes`). Its recipient informs the other engines of its
    ///   node.
    fn recipient(self, header: &Header) -> u32 {
        let engine = engine_of_group(header.shard, self.peer_engines);
        let is_routed = header.kind != Nodes::KIND;
        if is_routed && self.position(engine).is_some() { engine } else { self.first }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::peer::Append;

    fn counts() -> impl Iterator<Item = (u32, u32)> {
        (1..=12).flat_map(|ours| (1..=12).map(move |theirs| (ours, theirs)))
    }

    fn recipients(pairing: Pairing, kind: Kind, group: u32) -> Vec<u32> {
        let (mut frame, mut engines) = (Vec::new(), Vec::new());
        wire::frame(&mut frame, &Header { shard: group, ..Header::new(kind, 0) }, |b| b.push(7));
        pairing.route(&frame, |engine, routed| {
            assert_eq!(routed, frame);
            engines.push(engine);
        });
        engines
    }

    #[test]
    fn two_engines_are_linked_exactly_if_a_shard_can_be_on_both() {
        for (ours, theirs) in counts() {
            for (engine, other) in (0..ours).flat_map(|it| (0..theirs).map(move |to| (it, to))) {
                let share =
                    (0..ours * theirs).any(|it| (it % ours, it % theirs) == (engine, other));
                let pairing = Pairing::new(engine, ours, theirs);
                assert_eq!(pairing.position(other), pairing.linked().position(|it| it == other));
                assert_eq!(pairing.position(other).is_some(), share);
            }
        }
    }

    #[test]
    fn a_frame_reaches_the_engine_of_its_group_and_no_other() {
        for (ours, theirs) in counts() {
            for group in 0..=ours * theirs {
                let pairing = Pairing::new(engine_of_group(group, ours), ours, theirs);
                let expected = [engine_of_group(group, theirs)];
                assert_eq!(recipients(pairing, Append::KIND, group), expected);
            }
        }
    }

    #[test]
    fn every_link_gets_a_pulse_and_one_gets_the_member_list() {
        let pairing = Pairing::new(3, 4, 6);
        assert_eq!(recipients(pairing, Pulse::KIND, 0), [1, 3, 5]);
        assert_eq!(recipients(pairing, Nodes::KIND, 0), [1]);
    }
}
