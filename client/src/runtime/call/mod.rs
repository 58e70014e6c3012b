//! The data types that represent a call. Nothing here does I/O or locks the client's state.
//!
//! Each module imports only those listed before it.
//!
//! | module | contents |
//! |---|---|
//! | `buffer` | reusable memory for requests |
//! | `op` | the encoded request |
//! | `session` | the lifetime of the session that owns what a call has granted |
//! | `answer` | the reply |
//! | `slot` | the place where the caller finds the reply or the error |
//! | `request` | the request with its recipient, as the core stores it |

mod answer;
mod buffer;
mod request;
mod op;
pub(crate) mod session;
mod slot;

pub(crate) use answer::{Answer, Grant, Outcome, OwnedReply};
pub(crate) use buffer::Buffer;
pub(crate) use op::{Expect, Guard, Op};
pub(crate) use request::{CallRequest, Recipient};
pub(crate) use slot::{Completion, SlotId, Slots};
