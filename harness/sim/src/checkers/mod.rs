//! The checkers. Each is simpler than the code that it checks.
//!
//! [`invariants`] runs after each loop iteration of an engine, and feeds the reference model and
//! the [`deadlocks`], [`heartbeats`] and [`outbox`] checkers. [`splits`], [`staging`] and
//! [`timings`] also run during the simulation. [`history`] runs at its end, and uses
//! [`linearizability`] with [`specs`].
//!
//! A feature that the reference model does not implement adds a [`Checker`] of its own, such as
//! [`gateways`] or [`auth`].

pub(crate) mod activity;
pub(crate) mod auth;
pub(crate) mod budgets;
pub(crate) mod deadlocks;
pub(crate) mod gateways;
pub(crate) mod heartbeats;
pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod linearizability;
pub(crate) mod outbox;
pub(crate) mod refusals;
mod runs;
mod shadows;
pub(crate) mod specs;
pub(crate) mod splits;
pub(crate) mod staging;
pub(crate) mod timings;
mod uncommitted;

use crate::layout::EngineId;
use crate::model::Model;
use engine::engine::Engine;
use engine::entry::Entry;
use engine::ids::ConnId;
use engine::time::Time;
use wire::auth::Credential;
use wire::frames::Frame;
use wire::layout::Layout;

/// An engine, as a checker sees it during one of its loop iterations.
#[derive(Clone, Copy)]
pub(crate) struct Observation<'a> {
    /// The simulation's true time.
    pub now: Time,
    pub at: EngineId,
    pub engine: &'a Engine,
}

/// The checker of one feature. It observes every engine and every committed entry, and fails with a
/// description of the first violation. The methods are listed in the order in which a loop
/// iteration calls them.
pub(crate) trait Checker {
    /// An engine has started.
    fn on_start(&mut self, _: Observation<'_>) -> Result<(), String> {
        Ok(())
    }

    /// An engine is about to receive the hello of a connection with a credential.
    fn on_hello(&mut self, _: Observation<'_>, _: ConnId, _request: u64, _: &Credential) {}

    /// An engine is about to learn that a connection has closed.
    fn on_closed(&mut self, _: Observation<'_>, _: ConnId) {}

    /// An engine is about to receive a request. Returns false if the sender may lack the right to
    /// renew its session.
    fn on_request(&mut self, _: Observation<'_>, _: ConnId, _: &Frame<'_>) -> bool {
        true
    }

    /// The meta shard has committed an entry.
    fn on_meta_entry(&mut self, _: &Entry<'_>) -> Result<(), String> {
        Ok(())
    }

    /// A shard has committed an entry, which its model and its shadow have applied.
    fn on_entry(&mut self, now: Time, entry: &Entry<'_>, model: &Model) -> Result<(), String>;

    /// The shard `parent` has committed a split, which results in `layout`.
    fn on_split(&mut self, parent: u32, layout: Layout);

    /// An engine has ended a loop iteration. `unix_ms` is its node's wall clock.
    fn on_turn(&mut self, _: Observation<'_>, _unix_ms: u64) -> Result<(), String> {
        Ok(())
    }

    /// An engine sends `bytes` on the connection with this index.
    fn on_output(&mut self, _: Observation<'_>, _index: u32, _bytes: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// An engine has sent all of an iteration's replies, and asks to close the connections in
    /// `closes`.
    fn on_answered(&mut self, _: Observation<'_>, _closes: &[ConnId]) -> Result<(), String> {
        Ok(())
    }
}
