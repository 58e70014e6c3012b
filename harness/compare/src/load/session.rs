//! The interface between the load and a client library.

use super::value::Value;
use anyhow::{Result, bail};
use async_trait::async_trait;

/// One session for each client.
pub type Sessions = Vec<Box<dyn Session>>;

/// One client's access to a system. A method returns when the system has acknowledged the
/// operation.
///
/// A system implements the methods for the operations that it is measured on.
#[async_trait]
pub trait Session: Send {
    /// Writes a key that does not exist yet.
    async fn create(&mut self, key: &str, value: &Value) -> Result<()> {
        self.put(key, value).await
    }

    async fn put(&mut self, _key: &str, _value: &Value) -> Result<()> {
        bail!("this session cannot write keys")
    }

    /// Reads a key, and fails if it does not exist.
    async fn get(&mut self, _key: &str) -> Result<Value> {
        bail!("this session cannot read keys")
    }

    /// Acquires and releases a lock that no other client uses.
    async fn lock_pair(&mut self) -> Result<()> {
        bail!("this session has no lock")
    }

    async fn publish(&mut self, _message: &Value) -> Result<()> {
        bail!("this session cannot publish")
    }

    /// Receives one message and acknowledges it. Returns `None` if none arrives within
    /// [`RECEIVE_WAIT`](crate::limits::RECEIVE_WAIT).
    async fn consume(&mut self) -> Result<Option<Value>> {
        bail!("this session cannot consume")
    }

    /// Releases the session's server-side resources, such as a lease or a channel.
    async fn close(&mut self) -> Result<()> {
        Ok(())
    }
}
