//! Background tasks: state machines that run inside the client's state, such as the long polls that
//! notify lock guards.
//!
//! A task makes calls of its own, and reacts to their outcomes, to time and to the end of the
//! session, whether or not any future is polled. It runs under the client's mutex, so it must not
//! block. A client has one instance of each task type, created on first use.
//!
//! # Invariants
//! - A task is run only through [`Tasks`], which afterwards caches the earliest wake-up time of all
//!   tasks. The cached time is therefore always current, and an application's call can read it
//!   without running any task's code.

use crate::core::{self, Caller, Core, SessionKey, Submission};
use crate::runtime::call::{CallRequest, Completion, Op, Outcome, Recipient, SlotId, Slots};
use crate::runtime::clock::Moment;
use std::any::Any;
use std::time::Duration;

/// A background state machine of a service.
pub(crate) trait Task: Any + Send {
    /// Handles the outcome of the call that was submitted with this token.
    fn on_outcome(&mut self, token: u64, op: &Op, outcome: core::Outcome<'_>, cx: &mut Context<'_>);
    /// Handles the end of the client's session.
    fn on_session_ended(&mut self, cx: &mut Context<'_>);
    /// Handles the client's shutdown. The task's open calls fail separately.
    fn on_shutdown(&mut self, cx: &mut Context<'_>);
    /// Does the work that is due.
    fn tick(&mut self, cx: &mut Context<'_>);
    /// Returns the time at which `tick` must be called next.
    fn wake_at(&self) -> Moment;
}

/// The parts of the client that a background task can use while it runs.
pub(crate) struct Context<'a> {
    pub now: Moment,
    core: &'a mut Core<CallRequest>,
    session: SessionKey,
    slots: &'a Slots,
    done: &'a mut Vec<Completion>,
    /// The index of the running task.
    task: u32,
}

impl<'a> Context<'a> {
    pub(super) fn new(
        now: Moment,
        core: &'a mut Core<CallRequest>,
        session: SessionKey,
        slots: &'a Slots,
        done: &'a mut Vec<Completion>,
    ) -> Context<'a> {
        Context { now, core, session, slots, done, task: 0 }
    }

    /// Makes a call whose outcome goes to [`Task::on_outcome`] with `token`.
    pub fn submit(&mut self, token: u64, op: Op, limit: Duration) {
        let ask = CallRequest::own(op, Recipient::Task { task: self.task, token });
        let order = Submission {
            ask,
            session: self.session,
            shard: None,
            limit,
            bound: None,
            caller: Caller::Waits,
        };
        self.core.submit(self.now, order);
    }

    /// Queues `outcome` for the caller that waits on `slot`. The outcome is delivered after the
    /// client's mutex is released.
    pub fn complete(&mut self, slot: SlotId, outcome: Outcome) {
        self.done.push(Completion::new(slot, outcome));
    }

    /// Returns whether a caller still waits on `slot`.
    pub fn is_awaited(&self, slot: SlotId) -> bool {
        self.slots.is_awaited(slot)
    }
}

/// The tasks of a client.
pub(super) struct Tasks {
    all: Vec<Box<dyn Task>>,
    wake_at: Moment,
}

impl Tasks {
    pub fn new() -> Tasks {
        Tasks { all: Vec::new(), wake_at: Moment::MAX }
    }

    /// Returns the index of the task of type `T`, and creates the task if there is none.
    pub fn index_of<T: Task + Default>(&mut self) -> u32 {
        let found = self.all.iter().position(|task| (&**task as &dyn Any).is::<T>());
        let index = match found {
            Some(index) => index,
            None => {
                self.all.push(Box::new(T::default()));
                self.all.len() - 1
            }
        };
        u32::try_from(index).expect("there is one task per type")
    }

    /// Runs `f` on one task.
    pub fn run(
        &mut self,
        task: u32,
        cx: &mut Context<'_>,
        f: impl FnOnce(&mut dyn Task, &mut Context<'_>),
    ) {
        cx.task = task;
        f(&mut *self.all[task as usize], cx);
        self.wake_at = self.all.iter().map(|task| task.wake_at()).fold(Moment::MAX, Moment::min);
    }

    /// Runs `f` on every task.
    pub fn run_all(&mut self, cx: &mut Context<'_>, f: impl Fn(&mut dyn Task, &mut Context<'_>)) {
        for task in (0..).take(self.all.len()) {
            self.run(task, cx, &f);
        }
    }

    /// Returns the time at which the first task is due.
    pub fn wake_at(&self) -> Moment {
        self.wake_at
    }
}
