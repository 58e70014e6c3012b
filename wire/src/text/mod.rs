//! Parsing and formatting of the values that people write and read: addresses, sizes, durations and
//! names.
//!
//! The server, the client library, the command-line tool and the HTTP API all use these parsers, so
//! the same text means the same everywhere.
//!
//! An error message quotes the value and says how to correct it. The caller adds the setting's name
//! and where it was set.

mod address;
mod amount;
mod errno;
mod name;

pub use address::{Address, HTTP_PORT, PORT, address, addresses, items};
pub use amount::{DURATION_PATTERN, duration, duration_in, size};
pub use errno::without_errno;
pub use name::{Readable, is_printable, shell_word};
