//! The commands that wait while they find nothing, such as `BLPOP`.
//!
//! Each attempt of such a command is an ordinary group of steps. After one that has found nothing,
//! its front asks the shard to report when a key is ready, and then makes another attempt. In a
//! transaction or a script, there is only the first.

use crate::command::StreamId;
use crate::{decoded, next_result};
use wire::bytes::Reader;
use wire::cache::steps::collections::{Call, Op, Operands};
use wire::cache::steps::results::{Array, ArrayForm, Value};
use wire::cache::steps::{Action, Step};

/// The condition under which a command is attempted again.
pub struct Readiness {
    /// The steps of a [`CacheAwait`](wire::message::CacheAwait), encoded.
    pub steps: Vec<u8>,
    /// The words that replace the command's last ones. They are the ids after which it reads its
    /// streams, so that `$` keeps the meaning of the first attempt.
    pub last_words: Vec<Vec<u8>>,
}

impl Readiness {
    /// Returns the condition for an attempt with this step and result, or `None` if it has found
    /// something.
    pub fn after(step: &[u8], result: &[u8]) -> Option<Readiness> {
        let last_words = match next_result(&mut Reader::new(result)) {
            Value::Nil => Vec::new(),
            Value::Array(ids @ Array { form: ArrayForm::Missing, .. }) => {
                let text =
                    |id| if let Value::Bytes(text) = id { Some(text.to_vec()) } else { None };
                ids.items().filter_map(text).collect()
            }
            _ => return None,
        };

        let step = decoded(step).next().expect("the command has a step");
        let Action::Collection(call) = step.action else { unreachable!("only collections block") };
        let others = call.other_keys().filter(|_| call.op != Op::MoveEnd);

        let mut steps = Vec::new();
        for (at, key) in [step.key].into_iter().chain(others).enumerate() {
            let mut operands = Operands::default();
            if let Some(id) = last_words.get(at) {
                StreamId::parse(id, 0).expect("a shard has written it").write(&mut operands);
            }

            let test = Call { op: Op::IsReady, others: &[], operands: &operands.0, ..call };
            Step::joined(key, Action::Collection(test)).write(&mut steps);
        }
        Some(Readiness { steps, last_words })
    }
}
