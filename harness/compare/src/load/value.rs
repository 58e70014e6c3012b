//! Values and messages that can be verified.
//!
//! | Bytes | Content |
//! |---|---|
//! | 0 to 7 | A serial number, unique within the run of one system |
//! | 8 to 127 | Pseudo-random bytes derived from the serial number, so that compression gains nothing |

use crate::limits::VALUE_BYTES;
use anyhow::{Context, Result, ensure};

/// The payload of a key or a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value([u8; VALUE_BYTES]);

impl Value {
    pub fn new(serial: u64) -> Value {
        let mut bytes = [0; VALUE_BYTES];
        let mut word = serial;
        for chunk in bytes.as_chunks_mut().0 {
            *chunk = word.to_le_bytes();
            word = (word ^ (word >> 29)).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        }
        Value(bytes)
    }

    /// Parses a value. Only bytes that [`Value::new`] produces are accepted.
    pub fn parse(bytes: &[u8]) -> Result<Value> {
        let length = || format!("a value has {} bytes instead of {VALUE_BYTES}", bytes.len());
        let value = Value(bytes.try_into().with_context(length)?);
        ensure!(value == Value::new(value.serial()), "value {} is damaged", value.serial());
        Ok(value)
    }

    pub fn serial(&self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("a value has more than 8 bytes"))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}
