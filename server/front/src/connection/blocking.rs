//! A command that waits while it finds nothing, such as `BLPOP`.
//!
//! It runs alone on its connection, as a series of *attempts*. Each is an ordinary command, which
//! is parsed and checked again. Between two attempts, it waits in its shard until a key is ready.
//!
//! # Invariants
//!
//! - It times out only between attempts, so an element that was taken is always returned.
//! - If the outcome of a pop can no longer be learned, the connection ends without a reply.

use super::answers::Answer;
use super::commands::Start;
use super::routing::Class;
use super::{Connection, Ending, Surroundings};
use crate::driver::{Guest, Id};
use crate::tenant::Tenants;
use client_core::core::Moment;
use resp::{Args, Blocking, Plan, Readiness, Reply, Spec, errors, next_result};
use std::time::Duration;
use wire::bytes::Reader;
use wire::cache::steps::first_name;
use wire::cache::steps::results::Value;
use wire::message::CacheAwait;

/// The longest wait of one request. A shard keeps the place of a client that is gone until then.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// An attempt that has found its shard unavailable for this long is repeated.
const REPEATED_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Blocked {
    spec: &'static Spec,
    words: Vec<Vec<u8>>,
    phase: Phase,
    /// The encoded step of the last attempt, or the steps of the wait that follows it.
    steps: Vec<u8>,
    /// The Unix time at which it began, in microseconds.
    since_us: u64,
    ends_at: Moment,
    /// True once an attempt has found nothing.
    has_waited: bool,
    /// The reply with which it ends, unless an attempt in flight finds something.
    interruption: Option<Reply>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    MustAttempt,
    Attempting,
    MustWait,
    Waiting,
}

impl Blocked {
    /// The memory of its words and steps, in bytes.
    pub fn bytes(&self) -> usize {
        self.words.iter().map(Vec::len).sum::<usize>() + self.steps.len()
    }
}

impl<G: Guest> Connection<G> {
    /// Ends the wait of a blocked command with `reply`.
    pub fn unblock(&mut self, reply: Reply) {
        if let Some(blocked) = &mut self.blocked {
            blocked.interruption = Some(reply);
        }
    }

    /// Starts an attempt of a command, whose step is in `plan`.
    #[inline(never)]
    pub(super) fn start_attempt<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        Blocking { shape, timeout }: Blocking,
        words: Args<'_>,
    ) -> Result<Start, Reply> {
        if !self.pending.is_empty() {
            return Ok(self.drain());
        }
        self.check_rights(plan)?;

        let is_first = self.blocked.is_none();
        let blocked = self.blocked.get_or_insert_with(|| {
            Box::new(Blocked {
                spec,
                words: words.iter().map(|word| word.to_vec()).collect(),
                phase: Phase::MustAttempt,
                steps: Vec::new(),
                since_us: cx.unix_us.cast_unsigned(),
                ends_at: timeout.map_or(Moment::MAX, |it| cx.now + it),
                has_waited: false,
                interruption: None,
            })
        });
        plan.encoded().clone_into(&mut blocked.steps);

        let class = Class::of(plan);
        let started = self.start_plan(cx, plan, spec, class, Answer::Attempt(shape), Vec::new());
        if started == Ok(Start::Started) {
            self.blocked_mut().phase = Phase::Attempting;
        } else if is_first {
            self.blocked = None;
        }
        started
    }

    /// Takes the result of an attempt that began at `since`. Returns true if it is the reply.
    #[inline(never)]
    pub(super) fn finish_attempt(
        &mut self,
        now: Moment,
        since: Moment,
        result: &Result<&[u8], Reply>,
    ) -> bool {
        let blocked = self.blocked.as_mut().expect("it has made the attempt");
        let is_lost = match result {
            Ok(results) if let Some(next) = Readiness::after(&blocked.steps, results) => {
                blocked.words.truncate(blocked.words.len() - next.last_words.len());
                blocked.words.extend(next.last_words);
                blocked.steps = next.steps;
                blocked.phase = Phase::MustWait;
                if !std::mem::replace(&mut blocked.has_waited, true) {
                    self.guest.on_blocked(true);
                }
                return false;
            }
            // Only a pop that was withdrawn has a number as its result.
            Ok(results) => matches!(next_result(&mut Reader::new(results)), Value::Number(_)),
            Err(error) if errors::is_timeout(error) => true,
            Err(error) if errors::is_unavailable(error) && now >= since + REPEATED_AFTER => {
                if now < blocked.ends_at || blocked.has_waited {
                    blocked.phase = Phase::MustAttempt;
                    if now >= blocked.ends_at {
                        blocked.interruption.get_or_insert(Reply::NullArray);
                    }
                    self.skips_until = None;
                    return false;
                }
                false
            }
            Err(_) => false,
        };

        self.end_blocking();
        if is_lost {
            self.close();
        }
        !is_lost
    }

    /// Takes the end of a wait: whether a key is ready, or an error.
    pub(super) fn on_wait_ended(&mut self, is_ready: Result<bool, Reply>) {
        let blocked = self.blocked_mut();
        blocked.phase = if is_ready == Ok(true) { Phase::MustAttempt } else { Phase::MustWait };
        blocked.interruption = is_ready.err().or(blocked.interruption.take());

        // A ready key needs no trial.
        self.parts.was_write_void &= self.blocked_mut().phase == Phase::MustWait;
    }

    /// Takes the blocked command's next step. Returns false if there is none now.
    #[inline(never)]
    pub(super) fn continue_blocked<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
    ) -> bool {
        // An attempt checks a caller whose rights may have changed.
        if self.login.is_none() && self.blocked_mut().phase == Phase::Waiting {
            self.withdraw(cx.id, cx.tenants);
            self.blocked_mut().phase = Phase::MustAttempt;
        }

        let is_open = self.ending == Ending::Open;
        let blocked = self.blocked_mut();
        let reply = match blocked.phase {
            Phase::Attempting => return false,
            _ if !is_open => None,
            _ if blocked.interruption.is_some() => blocked.interruption.take(),
            Phase::Waiting => return false,
            Phase::MustAttempt => return self.attempt_again(cx, plan),
            Phase::MustWait if cx.now >= blocked.ends_at => Some(Reply::NullArray),
            Phase::MustWait => match self.begin_wait(cx) {
                Ok(()) => return true,
                Err(error) => Some(error),
            },
        };

        let spec = self.blocked_mut().spec;
        self.withdraw(cx.id, cx.tenants);
        self.end_blocking();
        match reply {
            Some(reply) => self.send_reply(cx.now, cx.now, Some(spec), &reply),
            None => self.close(),
        }
        true
    }

    /// Keeps the blocked command from taking an element, if its client has stopped waiting. One
    /// that has only closed its side of the connection still gets a first attempt.
    #[cold]
    pub(super) fn withdraw_if_gone<L: Default>(&mut self, cx: &mut Surroundings<'_, L>) {
        if self.ending != Ending::Open && self.blocked_mut().has_waited {
            self.withdraw(cx.id, cx.tenants);
        }
    }

    pub(super) fn withdraw<L: Default>(&self, id: Id, tenants: &mut Tenants<L>) {
        if let Some(tenant) = tenants.get(self.parts.tenant.1) {
            tenant.withdraw(id);
        }
    }

    pub(super) fn end_blocking(&mut self) {
        if self.blocked.take().is_some_and(|it| it.has_waited) {
            self.guest.on_blocked(false);
        }
    }

    fn attempt_again<L: Default>(&mut self, cx: &mut Surroundings<'_, L>, plan: &mut Plan) -> bool {
        let words = self.blocked_mut().words.clone();
        let words = Vec::from_iter(words.iter().map(Vec::as_slice));
        if self.start_words(cx, plan, &words) == Start::Waits {
            return false;
        }

        self.prepared = None;
        let was_refused = self.blocked_mut().phase != Phase::Attempting;
        if was_refused {
            self.end_blocking();
        }
        true
    }

    fn begin_wait<L: Default>(&mut self, cx: &mut Surroundings<'_, L>) -> Result<(), Reply> {
        // An attempt knows how to wait for a new tenant.
        if self.enter_tenant(cx)?.is_none() {
            self.blocked_mut().phase = Phase::MustAttempt;
            return Ok(());
        }

        let blocked = self.blocked.as_mut().expect("a command is blocked");
        let wait = blocked.ends_at.since(cx.now).min(WAIT_MAX);
        let request = CacheAwait {
            epoch: self.parts.overlap.epoch.0,
            since_us: blocked.since_us,
            wait_ms: wait.as_nanos().div_ceil(1_000_000) as u32,
            name: first_name(&blocked.steps),
            steps: &blocked.steps,
        };

        let tenant = cx.tenants.get(self.parts.tenant.1).expect("it was just entered");
        tenant.begin_wait(cx.now, cx.id, &request)?;
        blocked.phase = Phase::Waiting;
        Ok(())
    }

    fn blocked_mut(&mut self) -> &mut Blocked {
        self.blocked.as_mut().expect("a command is blocked")
    }
}
