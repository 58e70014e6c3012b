//! Hidden aliases for items that were renamed after a release, so that programs written against
//! that release still compile.
//!
//! This file has the aliases for renamed modules, methods and associated constants. An alias for an
//! item of `limits`, `message` or `queues` must be declared inside that module to keep its path, so
//! each of those modules ends with a hidden `pub use`.

use crate::cache::ChangeKind;
use crate::detail::Member;
use crate::queues::{Draft, Receipt, SendStatus};
use crate::{Call, Code, Detail, Request};
use alloc::vec::Vec;

#[doc(hidden)]
pub use crate::cache::namespaces;

#[doc(hidden)]
pub mod lines {
    pub use crate::cache::{ChangeKind as Became, near_cache_number as agent_number, *};
    pub use crate::message::renews_lease;
}

#[doc(hidden)]
pub mod messages {
    pub use crate::catalog::{notifications as pushes, *};
}

#[doc(hidden)]
pub mod past {
    pub use crate::locks::history::{
        Activity as Busy, Deadlock as Broken, EndReason as Ended, GrantOrWait as Stay,
        Revocation as Forced, *,
    };
}

#[doc(hidden)]
impl Call {
    pub const APART: u64 = Call::WAIT_WINDOW_START;

    #[inline]
    pub const fn is_apart(sequence: u64) -> bool {
        Call::is_in_wait_window(sequence)
    }

    #[inline]
    pub fn vet(&self) -> Result<(), Code> {
        self.validate()
    }
}

#[doc(hidden)]
impl ChangeKind {
    #[inline]
    pub fn is_there(self) -> bool {
        self.exists()
    }
}

#[doc(hidden)]
impl<'a> Detail<'a> {
    #[inline]
    pub fn circle(all: Vec<Member<'a>>) -> Detail<'a> {
        Detail::cycle(all)
    }
}

#[doc(hidden)]
impl Draft<'_> {
    #[inline]
    pub fn vet(&self) -> Result<(), Code> {
        self.validate()
    }
}

#[doc(hidden)]
impl Receipt {
    #[inline]
    pub fn fate(&self) -> Option<SendStatus> {
        self.send_status()
    }
}

#[doc(hidden)]
impl Request<'_> {
    #[inline]
    pub fn vet(&self) -> Result<(), Code> {
        self.validate()
    }
}

#[doc(hidden)]
impl namespaces::Policy {
    #[inline]
    pub fn lives_ms(&self, key: &[u8], clock: u64) -> u32 {
        self.default_ttl_ms(key, clock)
    }
}

#[doc(hidden)]
impl crate::queues::Policy {
    #[inline]
    pub fn is_fit(&self) -> bool {
        self.is_valid()
    }
}
