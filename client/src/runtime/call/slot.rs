//! The one-shot channel that passes a call's outcome from the thread that reads the reply to the caller.

use super::answer::Outcome;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, Waker};

/// A one-shot channel for a call's outcome.
#[derive(Default)]
pub(crate) struct Slot {
    stage: Mutex<Stage>,
}

#[allow(clippy::large_enum_variant, reason = "a box would cost each call an allocation")]
enum Stage {
    Open(Option<Waker>),
    Done(Outcome),
    /// The caller has taken the outcome or stopped waiting.
    Gone,
}

impl Default for Stage {
    fn default() -> Stage {
        Stage::Open(None)
    }
}

impl Slot {
    /// Stores the outcome and wakes the caller. Returns the outcome instead if no caller waits.
    pub fn complete(&self, outcome: Outcome) -> Option<Outcome> {
        let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        let waker = match &mut *stage {
            Stage::Open(waker) => waker.take(),
            Stage::Done(_) | Stage::Gone => return Some(outcome),
        };
        *stage = Stage::Done(outcome);
        drop(stage);
        if let Some(waker) = waker {
            waker.wake();
        }
        None
    }

    /// Returns whether a caller still waits for the outcome.
    pub fn is_awaited(&self) -> bool {
        let stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        matches!(*stage, Stage::Open(_))
    }

    /// Takes the outcome. If there is none yet, registers the waker and calls `on_pending`.
    pub fn poll(&self, context: &Context<'_>, on_pending: impl FnOnce()) -> Poll<Outcome> {
        let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *stage {
            Stage::Open(waker) => {
                if !waker.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
                    *waker = Some(context.waker().clone());
                }
                on_pending();
                Poll::Pending
            }
            Stage::Done(_) | Stage::Gone => Poll::Ready(take(&mut stage)),
        }
    }

    /// Stops waiting. Returns the outcome if it has arrived but was not taken.
    pub fn abandon(&self) -> Option<Outcome> {
        let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
        match std::mem::replace(&mut *stage, Stage::Gone) {
            Stage::Done(outcome) => Some(outcome),
            Stage::Open(_) | Stage::Gone => None,
        }
    }
}

fn take(stage: &mut Stage) -> Outcome {
    match std::mem::replace(stage, Stage::Gone) {
        Stage::Done(outcome) => outcome,
        Stage::Open(_) | Stage::Gone => panic!("a future is not polled after it was ready"),
    }
}
