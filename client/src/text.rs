//! Human-readable formatting and parsing, shared by the command-line tool and the console.

pub use crate::locks::text::{end_reason, lock_state, party_id, party_mode};
pub use crate::runtime::text::{format_duration, format_ranges, kebab_case, parse_duration};
