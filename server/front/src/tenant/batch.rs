//! Batches of parts, and the requests that they become.

use super::replies::Failure;
use super::{Kind, Route};
use crate::driver::{Emulation, Id, Ticket};
use client_core::core::{CallId, Moment, Reply, SessionId, ShardRequest};
use lua::Script;
use resp::{Traits, lone_step};
use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use wire::Call;
use wire::cache::redis::Epoch;
use wire::cache::steps::{Action, put_value};
use wire::limits::{APPLY_BYTES_MAX, STEPS_MAX, WINDOW_REPLIES_MAX};
use wire::message::{
    CacheAwait, CacheCommands, CacheQueries, CacheScripts, CallCancel, ChannelWatch, SessionClose,
};
use wire::request::Facts;

/// The longest time for which a batch collects parts. They share its deadline, so a later one would
/// time out too early.
pub(super) const COLLECTS_FOR: Duration = Duration::from_millis(200);
/// The number of results at which a batch takes no further part. A rate quota admits a request as a
/// whole, so a longer one would delay its tenant's next requests for seconds.
const RESULTS_MAX: u32 = 256;
/// The capacity that a reused buffer keeps, in bytes.
const KEPT_BYTES: usize = 64 << 10;

/// The rows of a batch, and the node's reason for a lack of room.
type OwnedRows = (Vec<u8>, Vec<u8>);

/// Parts that share a request.
#[derive(Default)]
pub(super) struct Batch {
    list: Rc<List>,
    /// The parts, each with the size of its steps.
    pub members: Vec<(Member, usize)>,
    /// The properties of all their steps, and the size of their sources.
    traits: Traits,
    sources_bytes: usize,
    is_native: bool,
    /// The time from which the deadline of its oldest part counts.
    pub since: Moment,
    pub flight: Flight,
    /// The sequence number of the call that it was first sent to follow; 0 = none.
    pub follows: u64,
    /// Its result, if that came before the result of an earlier batch.
    pub early: Option<Result<OwnedRows, Failure>>,
}

/// A group of steps, without those steps.
pub(crate) struct Part {
    pub traits: Traits,
    /// The time from which its deadline counts.
    pub since: Moment,
    /// The scripts that it may call.
    pub scripts: Vec<Script>,
    /// True if its keys may be in different shards.
    pub may_span: bool,
    /// True if a shard has stopped before it, perhaps for lack of a script's source.
    pub is_resent: bool,
    /// True if a shard has declined it.
    pub is_declined: bool,
}

/// A part in a batch.
pub(crate) struct Member {
    pub connection: Id,
    /// Its number in its connection.
    pub number: u64,
    pub part: Part,
}

/// The way in which a batch has been sent.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Flight {
    #[default]
    Unsent,
    Call(CallId),
    /// The driver runs it. The field is its number in its lane.
    Emulated(u64),
}

/// A request of a front to a shard.
#[derive(Clone)]
pub struct Ask(Request);

#[derive(Clone)]
enum Request {
    List(Rc<List>),
    Watch(Rc<Watch>),
    Cancel(u64),
    Close(SessionId),
}

/// A request that may wait in its shard, and changes nothing.
pub(super) struct Watch {
    purpose: Purpose,
    wait_ms: u32,
    /// The key that selects its shard, if it has one.
    pub name: Vec<u8>,
    pub body: Vec<u8>,
}

/// The sender of a [`Watch`].
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Waiter(Id),
    /// The feed, for this shard and from this cursor.
    Feed(u32, u64),
}

/// The fields of a request with steps.
struct List {
    kind: Kind,
    epoch: Epoch,
    after: Cell<u64>,
    /// For scripts, a call whose result the shard should still remember; 0 = none.
    keeps: u64,
    was_sent: Cell<bool>,
    /// True if it is a pop for a client that is gone.
    is_withdrawn: Cell<bool>,
    /// The first key.
    name: Vec<u8>,
    steps: Vec<u8>,
    sources: Vec<u8>,
}

impl Part {
    #[inline]
    pub fn new(since: Moment, traits: Traits, scripts: Vec<Script>) -> Part {
        Part { traits, since, scripts, may_span: false, is_resent: false, is_declined: false }
    }

    /// The size of the sources that a request must bring for the part.
    #[inline]
    pub fn sources_bytes(&self) -> usize {
        let bytes = |script: &Script| size_of::<u32>() + script.source().len();
        if self.is_resent { self.scripts.iter().map(bytes).sum() } else { 0 }
    }
}

impl Default for List {
    fn default() -> List {
        List {
            kind: Kind::Read,
            epoch: Epoch::FIRST,
            after: Cell::new(0),
            keeps: 0,
            was_sent: Cell::new(false),
            is_withdrawn: Cell::new(false),
            name: Vec::new(),
            steps: Vec::new(),
            sources: Vec::new(),
        }
    }
}

impl Batch {
    /// Empties a finished batch for new parts, the first of which has the key `name`.
    pub fn reopened(mut self, route: Route, since: Moment, name: &[u8]) -> Batch {
        // The core keeps the request of an abandoned call.
        if Rc::get_mut(&mut self.list).is_none() {
            self.list = Rc::default();
        }

        let list = Rc::get_mut(&mut self.list).expect("it is not shared");
        for buffer in [&mut list.name, &mut list.steps, &mut list.sources] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES);
        }
        list.name.extend_from_slice(name);
        list.kind = route.kind;
        list.epoch = route.epoch;
        list.was_sent.set(false);
        list.is_withdrawn.set(false);

        let Batch { list, members, .. } = self;
        assert!(members.is_empty(), "its parts have gone back to their connections");
        Batch {
            list,
            members,
            traits: Traits::default(),
            sources_bytes: 0,
            is_native: route.is_native,
            since,
            flight: Flight::Unsent,
            follows: 0,
            early: None,
        }
    }

    /// True if a part may join.
    #[inline]
    pub fn takes(&self, route: Route, part: &Part, steps: &[u8]) -> bool {
        let bytes = self.list.steps.len() + self.sources_bytes + steps.len() + part.sources_bytes();
        let is_as_old =
            part.since + COLLECTS_FOR >= self.since && part.since <= self.since + COLLECTS_FOR;
        let Traits { steps, results, .. } = self.traits.and(part.traits);
        let has_room =
            results <= RESULTS_MAX && steps as usize <= STEPS_MAX && bytes <= APPLY_BYTES_MAX;
        !matches!(route.kind, Kind::Staged | Kind::Pop)
            && route.epoch == self.list.epoch
            && is_as_old
            && has_room
    }

    #[inline]
    pub fn add(&mut self, member: Member, steps: &mut Cow<'_, [u8]>) {
        let bytes = steps.len();
        let list = Rc::get_mut(&mut self.list).expect("an open batch is not shared");
        match steps {
            Cow::Owned(large) if list.kind == Kind::Staged => list.steps = std::mem::take(large),
            _ => list.steps.extend_from_slice(steps),
        }

        self.traits = self.traits.and(member.part.traits);
        self.sources_bytes += member.part.sources_bytes();
        self.since = self.since.min(member.part.since);
        self.members.push((member, bytes));
    }

    /// True if the driver must run the batch.
    pub fn is_emulated(&self) -> bool {
        !self.is_native || self.list.kind == Kind::Staged
    }

    pub fn call(&self) -> Option<CallId> {
        if let Flight::Call(call) = self.flight { Some(call) } else { None }
    }

    /// The first key.
    pub fn name(&self) -> &[u8] {
        &self.list.name
    }

    /// The size of the request, if the core has it.
    pub fn request_bytes(&self) -> usize {
        if self.call().is_some() { self.list.steps.len() + self.list.sources.len() } else { 0 }
    }

    /// Takes out the parts, each with the size of its steps, and with those steps unless an
    /// emulation has taken them.
    #[inline]
    pub fn drain(&mut self) -> impl Iterator<Item = (Member, usize, &[u8])> {
        let mut rest = &self.list.steps[..];
        self.members.drain(..).map(move |(member, bytes)| {
            (member, bytes, rest.split_off(..bytes).unwrap_or_default())
        })
    }

    /// Returns the batch's request, which follows call `after`, and does not confirm the reply to
    /// call `keeps`. Both are sequence numbers; 0 = none.
    pub fn ask(&mut self, after: u64, keeps: u64) -> Ask {
        let sources = (self.sources_bytes > 0).then(|| self.sources(|part| part.is_resent));
        let list = Rc::get_mut(&mut self.list).expect("it has not been sent");
        if let Some(sources) = sources {
            list.sources = sources;
        }

        list.after.set(after);
        list.keeps = keeps;
        self.follows = after;
        Ask(Request::List(Rc::clone(&self.list)))
    }

    /// Returns the batch as work for the driver, which has `limit` for it unless it is large.
    pub fn emulation(&mut self, ticket: Ticket, limit: Duration) -> Emulation {
        let sources = self.sources(|_| true);
        let connections = self.members.iter().map(|(member, _)| member.connection).collect();
        let list = Rc::get_mut(&mut self.list).expect("it has not been sent");

        // A staged part may be large, and never goes back to its connection.
        let steps = match list.kind {
            Kind::Staged => std::mem::take(&mut list.steps),
            _ => list.steps.clone(),
        };
        let limit = (list.kind != Kind::Staged).then_some(limit);
        Emulation { ticket, connections, epoch: list.epoch, steps, sources, limit }
    }

    /// Lets later attempts be applied at once, because the previous batch is known to have been
    /// applied.
    pub fn on_previous_applied(&self) {
        self.list.after.set(0);
    }

    /// Has later attempts of a pop carry a step without effect. If an earlier one was applied, the
    /// shard still answers with its result.
    pub fn withdraw(&self) {
        self.list.is_withdrawn.set(true);
    }

    /// Encodes the source of each script of the parts that `selects` accepts, once.
    fn sources(&self, selects: impl Fn(&Part) -> bool) -> Vec<u8> {
        let parts =
            self.members.iter().map(|(member, _)| &member.part).filter(|part| selects(part));
        let scripts = parts.flat_map(|part| &part.scripts).map(|it| (it.digest(), it.source()));

        let mut encoded = Vec::new();
        BTreeMap::from_iter(scripts).values().for_each(|source| put_value(&mut encoded, source));
        encoded
    }
}

impl Watch {
    pub fn new(purpose: Purpose, wait_ms: u32) -> Watch {
        Watch { purpose, wait_ms, name: Vec::new(), body: Vec::new() }
    }
}

impl Ask {
    pub(super) fn watch(watch: Watch) -> Ask {
        Ask(Request::Watch(Rc::new(watch)))
    }

    /// The sender of the request, if it is a watch.
    #[inline]
    pub(super) fn purpose(&self) -> Option<Purpose> {
        if let Request::Watch(watch) = &self.0 { Some(watch.purpose) } else { None }
    }
}

impl ShardRequest for Ask {
    fn facts(&self) -> &'static Facts {
        match &self.0 {
            Request::List(list) if list.kind.is_query() => CacheQueries::FACTS,
            Request::List(list) if list.kind == Kind::Script => CacheScripts::FACTS,
            Request::List(_) => CacheCommands::FACTS,
            Request::Watch(watch) => match watch.purpose {
                Purpose::Waiter(_) => CacheAwait::FACTS,
                Purpose::Feed(..) => ChannelWatch::FACTS,
            },
            Request::Cancel(_) => CallCancel::FACTS,
            Request::Close(_) => SessionClose::FACTS,
        }
    }

    fn name(&self) -> &[u8] {
        match &self.0 {
            Request::List(list) => &list.name,
            Request::Watch(watch) => &watch.name,
            Request::Cancel(_) | Request::Close(_) => &[],
        }
    }

    fn wait_ms(&self) -> u32 {
        if let Request::Watch(watch) = &self.0 { watch.wait_ms } else { 0 }
    }

    /// The deadline of a watch ends its wait in time.
    fn set_wait_ms(&mut self, _: u32) {}

    fn bytes(&self) -> usize {
        match &self.0 {
            Request::List(list) => list.name.len() + list.steps.len() + list.sources.len(),
            Request::Watch(watch) => watch.body.len(),
            Request::Cancel(_) | Request::Close(_) => 0,
        }
    }

    fn encode(&self, call: Call, out: &mut Vec<u8>) {
        let list = match &self.0 {
            Request::List(list) => &**list,
            Request::Watch(watch) => return out.extend_from_slice(&watch.body),
            Request::Cancel(waits) => return CallCancel { call, waits: *waits }.encode(out),
            Request::Close(session) => return SessionClose { session: *session }.encode(out),
        };

        let List { epoch: Epoch(epoch), ref name, ref steps, ref sources, .. } = *list;
        let is_retry = list.was_sent.replace(true).into();
        match list.kind {
            Kind::Read | Kind::Trial => CacheQueries { epoch, name, steps }.encode(out),
            Kind::Write => {
                let after = list.after.get();
                CacheCommands { call, epoch, after, round: 0, name, steps }.encode(out);
            }
            Kind::Pop => {
                let call = keeping(call, list.keeps);
                let harmless = list.is_withdrawn.get().then(|| lone_step(name, Action::Mark));
                let steps = harmless.as_ref().unwrap_or(steps);
                CacheCommands { call, epoch, after: 0, round: 0, name, steps }.encode(out);
            }
            Kind::Script | Kind::Staged => {
                let call = keeping(call, list.keeps);
                CacheScripts { call, epoch, is_retry, name, steps, sources }.encode(out);
            }
        }
    }

    fn undo(&self, _: &Reply<'_>) -> Option<Ask> {
        None
    }

    fn cancel_call(sequence: u64) -> Ask {
        Ask(Request::Cancel(sequence))
    }

    fn close_session(session: SessionId) -> Ask {
        Ask(Request::Close(session))
    }
}

/// Changes a call so that it does not confirm the reply to call `kept`, unless that is 0 or outside
/// its window.
fn keeping(call: Call, kept: u64) -> Call {
    let is_in_window = kept != 0 && call.sequence < kept + WINDOW_REPLIES_MAX;
    if is_in_window { Call { answered_below: call.answered_below.min(kept), ..call } } else { call }
}
