//! One node's Redis port: its fronts, and the connections of its callers.
//!
//! The general path is not simulated. A connection that has left its front joins the newest one
//! with its unanswered input.

use super::callers::{Answer, Caller, release_script};
use super::wires::{CALLER_CONNECTIONS, Network, Wires, settings};
use super::{Shared, View};
use crate::workload::names::REDIS_DATABASE;
use client::core::Moment;
use engine::time::{Duration, Time};
use front::{Front, Id, Profile};
use std::mem::take;
use wire::cache::redis::Epoch;

pub(super) struct Port {
    view: View,
    /// The fronts that have connections, and the newest. A connection's data is its caller's index.
    fronts: Vec<(Epoch, Front<usize>, Wires)>,
    pub callers: Vec<Caller>,
    places: Vec<Place>,
}

enum Place {
    Front(Epoch, Id),
    /// The connection waits with its input until this time.
    Waiting(Time, Vec<u8>),
}

impl Port {
    pub fn new(callers: Vec<Caller>) -> Port {
        let places = callers.iter().map(|_| Place::Waiting(Time::ZERO, Vec::new())).collect();
        Port { view: View::default(), fronts: Vec::new(), callers, places }
    }

    pub fn step(&mut self, network: &mut Network, shared: &mut Shared) -> Result<(), String> {
        let (now, epoch) = (network.now, self.view.follow(network.now, shared));
        for (.., mut wires) in self.fronts.extract_if(.., |it| it.0 != epoch && it.1.is_empty()) {
            wires.close(network);
        }
        if epoch.is_serving() && self.fronts.iter().all(|it| it.0 != epoch) {
            let retry_for = Duration::from_millis(shared.rng.u64(500..4_000));
            let mut front = Front::new(Moment(now.0), settings(&mut shared.rng), epoch, retry_for);
            front.local_node = Some(shared.rng.u32(1..=3));
            self.fronts.push((epoch, front, Wires::new(shared.rng.u64(..), CALLER_CONNECTIONS)));
        }
        (0..self.callers.len()).for_each(|at| self.feed(now, at, shared));
        for at in 0..self.fronts.len() {
            let (of, front, wires) = &mut self.fronts[at];
            if *of != epoch {
                front.ids().into_iter().for_each(|id| front.dismiss(id));
            }
            front.turn(Moment(now.0));
            for (link, header, body) in wires.exchange(network, &mut front.core) {
                front.on_frame(Moment(now.0), link, &header, &body);
            }
            self.deliver(now, at, shared)?;
        }
        Ok(())
    }

    /// Passes a caller's new commands to its connection.
    fn feed(&mut self, now: Time, at: usize, shared: &mut Shared) {
        let bytes = self.callers[at].send(now, shared);
        let wanted =
            if let Place::Front(epoch, _) = self.places[at] { epoch } else { self.view.epoch };
        match (&mut self.places[at], self.fronts.iter_mut().find(|it| it.0 == wanted)) {
            (Place::Front(_, id), front) => {
                let (front, (head, tail)) = (
                    &mut front.expect("it has a connection").1,
                    bytes.split_at(shared.rng.usize(..=bytes.len())),
                );
                front.on_input(*id, head);
                front.turn(Moment(now.0));
                front.on_input(*id, tail);
            }
            (Place::Waiting(until, input), Some((epoch, front, _))) if *until <= now => {
                let profile = Profile {
                    database: REDIS_DATABASE,
                    scripts: vec![release_script()],
                    ..Profile::default()
                };
                self.places[at] =
                    Place::Front(*epoch, front.adopt(profile, [take(input), bytes].concat(), at));
            }
            (Place::Waiting(_, input), _) => input.extend(bytes),
        }
    }

    /// Passes the replies of a front to their callers, and takes out the connections that have
    /// left.
    fn deliver(&mut self, now: Time, at: usize, shared: &mut Shared) -> Result<(), String> {
        let (epoch, front, _) = &mut self.fronts[at];
        while let Some(id) = front.next_changed() {
            let connection = front.connection(id);
            let caller = &mut self.callers[connection.guest];
            let output = String::from_utf8(take(&mut connection.output)).expect("replies are text");
            answers(&output).try_for_each(|it| caller.on_answer(now, *epoch, it, shared))?;
            if !connection.has_left() {
                continue;
            }
            let (has_timed_out, (guest, mut input)) = (connection.has_timed_out, front.remove(id));
            if has_timed_out {
                input.clear();
                (0..caller.pending())
                    .try_for_each(|_| caller.on_answer(now, *epoch, Answer::NotApplied, shared))?;
            }
            if shared.epoch.is_serving()
                && shared.epoch.layout() != epoch.layout()
                && self.view.epoch == *epoch
            {
                shared.cells.add("conversion", "unknown to a front");
            }
            self.places[guest] =
                Place::Waiting(now + Duration::from_millis(shared.rng.u64(..10)), input);
        }
        Ok(())
    }
}

/// Decodes replies that are not arrays.
fn answers(output: &str) -> impl Iterator<Item = Answer> {
    let mut lines = output.lines();
    std::iter::from_fn(move || {
        Some(match lines.next()?.split_at(1) {
            ("-", text) if text.starts_with("TIMEOUT") => Answer::Unknown,
            ("-", _) => Answer::NotApplied,
            ("$", "-1") => Answer::Done("nil".into()),
            ("$", _) => Answer::Done(lines.next()?.into()),
            (_, text) => Answer::Done(text.into()),
        })
    })
}
