//! Divides a command into parts, and decides whether it may start beside the pending ones.
//!
//! A shard keeps the order of one connection's parts, but shards know nothing of each other. So a
//! command that involves another shard waits for the pending ones, unless the spread layout allows
//! their classes to overlap.

use super::answers::{Answer, Pending};
use super::commands::Start;
use super::{Connection, Surroundings};
use crate::driver::Guest;
use crate::tenant::{Part, target_of};
use lua::Script;
use resp::staged::Support;
use resp::{Plan, Reply, Spec, Traits, decoded, errors};
use std::collections::HashMap;
use wire::cache::redis::{Epoch, KeyLayout};
use wire::cache::steps::{Action, begin_group};
use wire::layout::Layout;
use wire::name::tag;

/// The kind of a command, as far as the order of a pipeline depends on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Read,
    /// A write that reads no value.
    Update,
    /// A deletion or a message. Clients release locks with the one, and announce changes with the
    /// other, so it must not overtake earlier writes.
    Deletion,
    Script,
    /// A transaction, or a write that also reads.
    Transaction {
        is_divisible: bool,
    },
}

/// The common properties of the commands with unfinished parts.
#[derive(Clone, Copy, Default)]
pub(super) struct Overlap {
    pub epoch: Epoch,
    /// The number of shards when the first of them started.
    pub shards: u32,
    /// The one shard or database that all of them use.
    target: Option<usize>,
    /// The class that all of them have. Deletions followed by updates count as updates.
    class: Option<Class>,
}

/// The parts of a command on several hash tags.
struct Divided {
    parts: Vec<(Vec<u8>, Traits)>,
    /// For each unit, the position of its part and the number of its results.
    order: Vec<(u32, u32)>,
}

impl Class {
    /// The class of a command that is neither a script nor a transaction.
    #[inline]
    pub fn of(plan: &Plan) -> Class {
        let first = plan.units()[0].traits;
        if !first.writes {
            return Class::Read;
        }
        // In the single layout no classes overlap, so the kinds of write need no distinction.
        if plan.context.layout == KeyLayout::Single {
            return Class::Update;
        }

        match plan.steps().next().map(|step| step.action) {
            _ if first.steps > 1 => Class::Transaction { is_divisible: false },
            Some(Action::Rename(..)) => Class::Transaction { is_divisible: false },
            Some(Action::Delete) => Class::Deletion,
            _ => Class::Update,
        }
    }

    fn may_overlap(self, earlier: Class) -> bool {
        match self {
            Class::Transaction { .. } => false,
            Class::Update => matches!(earlier, Class::Update | Class::Deletion),
            Class::Read | Class::Deletion | Class::Script => earlier == self,
        }
    }
}

impl Overlap {
    /// Returns the overlap with one more command, or `None` if that must wait.
    #[inline]
    fn with(self, next: Overlap) -> Option<Overlap> {
        let target = self.target.filter(|_| self.target == next.target);
        let class =
            next.class.filter(|it| self.class.is_some_and(|earlier| it.may_overlap(earlier)));

        let is_spread = self.epoch.layout() == KeyLayout::Spread;
        let is_allowed = target.is_some() || (is_spread && class.is_some());
        let is_same_layout = self.epoch == next.epoch && self.shards == next.shards;
        (is_allowed && is_same_layout).then_some(Overlap { target, class, ..self })
    }
}

impl<G: Guest> Connection<G> {
    /// Starts a command whose steps are in `plan`.
    #[inline(always)]
    pub(super) fn start_plan<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        class: Class,
        answer: Answer,
        scripts: Vec<Script>,
    ) -> Result<Start, Reply> {
        if let Some(refusal) = &cx.view.refusal {
            return Err(refusal.clone());
        }
        let traits = plan.traits();
        if traits.needs_shard && cx.view.support < Support::Steps {
            return Err(errors::NEEDS_STEPS);
        }
        if self.is_skipping(cx.now) {
            return Err(errors::SKIPPED);
        }
        let Some(shards) = self.enter_tenant(cx)? else { return Ok(Start::Waits) };

        let layout = plan.context.layout;
        let is_divisible = match class {
            Class::Transaction { is_divisible } => is_divisible,
            _ => layout == KeyLayout::Spread,
        };
        let divided = (is_divisible && plan.units().len() > 1).then(|| divide(plan, shards));
        let divided = divided.transpose()?.filter(|it| it.parts.len() > 1);

        let target = divided.is_none().then(|| target_of(layout, shards, plan.encoded()));
        let own =
            Overlap { epoch: cx.view.epoch, shards: shards.count(), target, class: Some(class) };
        let overlap =
            if self.parts.are_finished() { Some(own) } else { self.parts.overlap.with(own) };
        let Some(overlap) = overlap else { return Ok(self.drain()) };
        self.parts.overlap = overlap;

        let mut pending = Pending::new(spec, cx.now, answer, traits.writes);
        let part = |traits, scripts| Part::new(cx.now, traits, scripts);
        match divided {
            None => {
                // Only a command with several keys can span shards.
                let is_one_key = traits.steps == 1 && !matches!(class, Class::Transaction { .. });
                let may_span =
                    layout == KeyLayout::Spread || matches!(class, Class::Transaction { .. });
                let part = Part { may_span: may_span && !is_one_key, ..part(traits, scripts) };
                self.add_pending(pending);
                self.add_whole(cx, part, plan, target);
            }
            Some(Divided { parts, order }) => {
                let readers = parts.iter().take_while(|(_, traits)| !traits.writes).count();
                pending.divide(parts.len(), readers, order);
                self.add_pending(pending);
                for (steps, traits) in parts {
                    let scripts = if traits.has_script { scripts.clone() } else { Vec::new() };
                    self.parts.add_unsent(Part { may_span: true, ..part(traits, scripts) }, steps);
                }
            }
        }
        Ok(Start::Started)
    }
}

/// Makes one part for each hash tag of a plan. If a unit has several tags, it makes one for each
/// shard instead.
fn divide(plan: &Plan, shards: Layout) -> Result<Divided, Reply> {
    let encoded = plan.encoded();
    let units = || {
        let starts = [0].into_iter().chain(plan.units().iter().map(|unit| unit.end));
        starts.zip(plan.units()).map(|(start, unit)| (&encoded[start..unit.end], unit.traits))
    };
    let names = |steps| decoded(steps).flat_map(|step| step.names());
    let first_name = |steps| names(steps).next().expect("a unit has a step");

    let has_one_tag = |steps| names(steps).all(|name| tag(name) == tag(first_name(steps)));
    let is_by_tag = units().all(|(steps, _)| has_one_tag(steps));

    let mut positions = HashMap::new();
    let mut divided = Divided { parts: Vec::new(), order: Vec::with_capacity(plan.units().len()) };
    for (steps, traits) in units() {
        let name = first_name(steps);
        let place = if is_by_tag { (tag(name), 0) } else { (&[][..], shards.shard(name)) };
        if !is_by_tag && names(steps).any(|other| shards.shard(other) != place.1) {
            return Err(errors::CROSSSLOT);
        }

        let at = *positions.entry(place).or_insert(divided.parts.len());
        if at == divided.parts.len() {
            let mut first = steps.to_vec();
            begin_group(&mut first);
            divided.parts.push((first, traits));
        } else {
            let (all, all_traits) = &mut divided.parts[at];
            all.extend_from_slice(steps);
            *all_traits = all_traits.and(traits);
        }
        divided.order.push((at as u32, traits.results));
    }
    Ok(divided.with_readers_first())
}

impl Divided {
    fn with_readers_first(self) -> Divided {
        if self.parts.is_sorted_by_key(|(_, traits)| traits.writes) {
            return self;
        }

        let mut numbered = Vec::from_iter(self.parts.into_iter().enumerate());
        numbered.sort_by_key(|(_, (_, traits))| traits.writes);
        let mut positions = vec![0; numbered.len()];
        for (new, (old, _)) in (0..).zip(&numbered) {
            positions[*old] = new;
        }

        let order = self.order.into_iter().map(|(part, count)| (positions[part as usize], count));
        Divided {
            parts: numbered.into_iter().map(|(_, part)| part).collect(),
            order: order.collect(),
        }
    }
}
