//! The Redis error replies for failed cluster requests. After `TIMEOUT`, a write may have taken
//! effect. After any other error, the failed request had no effect.

use crate::gateway::Problem;
use crate::pool::{Pool, Share};
use resp::{Reply, errors};
use std::ops::Deref;

/// Converts a failed request's error into a Redis error reply.
pub fn of(problem: impl Into<Problem>) -> Reply {
    let problem = problem.into();
    errors::of_code(problem.code, problem.detail())
}

/// Sets the size of a share of the memory pool.
///
/// # Errors
/// The reply if it has grown while its principal was at its limit.
#[inline]
pub fn reserve(share: &mut Share<impl Deref<Target = Pool>>, bytes: usize) -> Result<(), Reply> {
    let fits = share.resize(bytes);
    if fits { Ok(()) } else { Err(short_of_memory(share)) }
}

/// The error for a command whose `share` of the memory pool was refused.
#[cold]
pub fn short_of_memory(share: &Share<impl Deref<Target = Pool>>) -> Reply {
    share.exceeded_limit_alone().map_or(errors::BUFFERS_IN_USE, errors::pool_too_small)
}
