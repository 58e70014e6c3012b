//! Values as people write and read them: addresses, sizes, durations and names.
//!
//! The server, the client library, the tool and HTTP all parse with these functions, so a spelling means the same
//! everywhere. An error quotes the value and gives the remedy; the caller adds the setting and its source.

mod address;
mod amount;
mod errno;
mod name;

pub use address::{Address, HTTP_PORT, PORT, address, addresses, items};
pub use amount::{DURATION_PATTERN, duration, duration_in, size};
pub use errno::without_errno;
pub use name::{Readable, is_printable, shell_word};
