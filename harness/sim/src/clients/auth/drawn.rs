//! Generates random requests of any kind, from the message declarations. If a request wraps other
//! requests, those are valid, but may use other tenants' names.

use crate::workload::auth::{HELD, INTRUDER, Id, LEAVES, Names, SCRIPTS, body_of};
use crate::workload::lists::push;
use wire::cache::ops::Op;
use wire::cache::steps::{Action, Key, Step};
use wire::message::*;
use wire::queues::{Draft, Receipt, Row};
use wire::random::Random;
use wire::request::Draw;
use wire::{Call, Kind, Request};

/// The maximum amount by which a generated duration exceeds its field's minimum, in milliseconds.
const MILLIS_MAX: u64 = 300;
/// The writes that a lock can guard. A batch can contain them too.
const GUARDED: [Kind; 4] = [CachePut::KIND, CacheDelete::KIND, QueuePush::KIND, QueueAck::KIND];
const BATCHED: [Kind; 5] =
    [CachePut::KIND, CacheCheck::KIND, QueuePush::KIND, QueueSend::KIND, LockGuarded::KIND];
const KEYED: [Kind; 4] = [CachePut::KIND, CacheAppend::KIND, CacheBatch::KIND, LockGuarded::KIND];

const EARLY: [Kind; 3] = [CacheExecute::KIND, CacheCommands::KIND, CacheScripts::KIND];

/// The inputs from which a random request is generated.
pub(super) struct Recipe<'a> {
    pub(super) slot: u32,
    pub(super) call: Call,
    /// The tenants whose names the request may use. The caller's own names are used more often.
    pub(super) tenants: &'a [&'static str],
    pub(super) own: &'static str,
    pub(super) cache_id: Id,
    /// The session or lease that the request names in addition to the calling session.
    pub(super) owner: Id,
    pub(super) fence: u64,
}

impl Recipe<'_> {
    /// Generates the body of a random request of this kind. The body is usually valid.
    pub(super) fn draw(&self, kind: Kind, names: &Names, rng: &mut Random) -> Vec<u8> {
        let name = self.name(names, rng);
        self.draw_for(&name, kind, names, rng)
    }

    fn tenant(&self, rng: &mut Random) -> &'static str {
        rng.choice(self.tenants).copied().filter(|_| rng.u32(..3) > 0).unwrap_or(self.own)
    }

    fn name(&self, names: &Names, rng: &mut Random) -> Vec<u8> {
        let is_held = self.own == INTRUDER && rng.u32(..3) == 0;
        let leaf = if is_held { HELD } else { LEAVES[rng.usize(..LEAVES.len())] };
        names.name(self.tenant(rng), self.slot, leaf)
    }

    fn draw_for(&self, name: &[u8], kind: Kind, names: &Names, rng: &mut Random) -> Vec<u8> {
        let mut one_of = |kinds: &[Kind]| kinds[rng.usize(..kinds.len())];
        let inner = match kind {
            LockGuarded::KIND => one_of(&GUARDED),
            CacheOnce::KIND => one_of(&KEYED),
            CacheBatch::KIND => one_of(&BATCHED),
            LockAcquireAs::KIND => LockAcquireFor::KIND,
            QueueReceiveAs::KIND => QueueReceive::KIND,
            QueueSettleAs::KIND => QueueSettle::KIND,
            _ => Kind(0),
        };
        let (other, mut rows) = (self.name(names, rng), Vec::new());
        let script = names.name(SCRIPTS, self.slot, LEAVES[0]);
        let is_list = [CacheApply::KIND, CacheFetch::KIND].contains(&kind);
        let or_script = if is_list && rng.bool() { &script } else { &other };
        match kind {
            CacheBatch::KIND => {
                let put = self.draw_for(name, CachePut::KIND, names, rng);
                wire::batch::put(CachePut::KIND, &put, &mut rows);
                wire::batch::put(inner, &self.draw_for(&other, inner, names, rng), &mut rows);
            }
            // Generate the enclosed request. In `LockGuarded` it may have any name. In the other
            // kinds it is valid only with the outer request's name, and one in four breaks that
            // rule on purpose.
            _ if inner != Kind(0) => {
                let differs = kind == LockGuarded::KIND || rng.u32(..4) == 0;
                rows = self.draw_for(if differs { &other } else { name }, inner, names, rng);
            }
            CacheRead::KIND => wire::cache::put_key(&mut rows, &other),
            CacheFetch::KIND | CacheFetchIn::KIND => wire::cache::put_key(&mut rows, or_script),
            CacheApply::KIND | CacheExecute::KIND | CacheHold::KIND => {
                let ops = [Op::Check(0), Op::Ttl, Op::Length, Op::Delete, Op::Append(&b"1"[..])];
                for key in [name, or_script] {
                    push(&mut rows, rng.bool(), key, ops[rng.usize(..ops.len())]);
                }
            }
            CacheCommands::KIND | CacheQueries::KIND | CacheScripts::KIND | CacheAwait::KIND => {
                let publish = Action::Publish { channel: &other, message: b"1" };
                let actions =
                    [Action::Get, Action::Ttl, Action::Delete, Action::Append(b"1"), publish];
                let only_reads = [CacheQueries::KIND, CacheAwait::KIND].contains(&kind);
                let count = if only_reads { 2 } else { actions.len() };
                for (at, key) in [name, &other].into_iter().enumerate() {
                    let step = Step::joined(Key::named(key), actions[rng.usize(..count)]);
                    Step { joins: at > 0 && rng.bool(), ..step }.write(&mut rows);
                }
            }
            QueueSettle::KIND => Receipt { id: 1, number: 1 }.write(&mut rows),
            _ => Draft::of(b"m").write(&mut rows),
        }
        let mut fields = Fields { recipe: self, rng, kind, inner, name, rows: &rows };
        body_of(Request::draw(kind, &mut fields).expect("the kind is a request's"))
    }
}

/// Generates random values for the fields of one request.
struct Fields<'a, 'r> {
    recipe: &'r Recipe<'r>,
    rng: &'r mut Random,
    kind: Kind,
    /// The kind of the enclosed request.
    inner: Kind,
    name: &'a [u8],
    /// The enclosed request, or the request's rows.
    rows: &'a [u8],
}

impl<'a> Draw<'a> for Fields<'a, '_> {
    fn call(&mut self) -> Call {
        self.recipe.call
    }

    fn number(&mut self, field: &'static str, min: u64, max: u64) -> u64 {
        match field {
            "kind" => self.inner.0.into(),
            // The model has no conditions or steps, so the request is for an epoch that never
            // comes.
            "epoch" if EARLY.contains(&self.kind) => max,
            "after" if EARLY.contains(&self.kind) => min,
            "fence" if self.rng.bool() => self.recipe.fence,
            "cursor" if self.kind == CacheWatch::KIND => self.rng.u64(..=1),
            "id" | "fence" | "cursor" | "owner" | "at_least" | "bytes_max" => min,
            "hold_min_ms" | "permits" | "weight" | "reserved" => min,
            "rows_max" | "shards" => max,
            _ if field.ends_with("_ms") => self.rng.u64(min..=max.min(min + MILLIS_MAX)),
            _ => self.rng.u64(min..=max.min(min.saturating_add(5))),
        }
    }

    fn id(&mut self, field: &'static str) -> Id {
        match field {
            "agent" => self.recipe.cache_id,
            "session" if self.rng.bool() => self.recipe.call.session,
            "session" | "owner" | "from" => self.recipe.owner,
            _ => self.rng.id(),
        }
    }

    fn bytes(&mut self, field: &'static str) -> &'a [u8] {
        let namespace = wire::name::namespace(self.name);
        match field {
            "key" | "prefix" if self.kind == QueueSendKeyed::KIND => b"k",
            "name" | "key" => self.name,
            "lock" | "prefix" | "when" if self.rng.bool() => b"",
            "lock" => self.name,
            "prefix" => &self.name[..namespace.len() + self.rng.usize(..2)],
            "namespace" => namespace,
            "request" | "writes" | "ops" | "steps" | "more" | "drafts" | "receipts" => self.rows,
            "conditions" if self.rng.bool() => b"\0\0\xff\xff\xff\xff",
            "conditions" | "group" | "tag" | "zone" | "policy" | "quota" => b"",
            _ => b"1",
        }
    }
}
