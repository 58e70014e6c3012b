//! A call as data. Nothing here does I/O or locks the client's state.
//!
//! Each module imports only those listed before it.
//!
//! | module | contents |
//! |---|---|
//! | `op` | the encoded request |
//! | `session` | the lifetime of the session that owns what a call has granted |
//! | `answer` | the reply |
//! | `slot` | the place where the caller finds the reply or the error |
//! | `errand` | the request with its recipient, as the core stores it |

mod answer;
mod errand;
mod op;
pub(crate) mod session;
mod slot;

pub(crate) use answer::{Answer, Given, Outcome};
pub(crate) use errand::{Errand, To};
pub(crate) use op::{Expect, Guard, Op};
pub(crate) use slot::Slot;
