//! The interface between a front and the code that drives it.

use client_core::core::Settings;
use lua::Script;
use resp::staged::Support;
use resp::{Command, Pattern, Protocol, Reply, Spec};
use std::time::Duration;
use wire::auth::{PrincipalId, Rights};
use wire::cache::redis::Epoch;

/// The id of a connection in its front. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Id {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// The settings of a front.
pub struct Setup {
    /// The time for which a command is retried.
    pub retry_for: Duration,
    /// The maximum number of principals that have a client at once.
    pub tenants_max: usize,
    /// The id of the node whose shards the driver may reach without a socket, if there is one.
    pub local_node: Option<u32>,
    /// Returns the settings of a new tenant's client.
    pub settings: Box<dyn FnMut() -> Settings + Send>,
}

/// The state of the databases.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct View {
    /// The epoch of their layout.
    pub epoch: Epoch,
    /// The requests that the cluster's feature level has.
    pub support: Support,
    /// The error for all commands on keys, while the node starts or the databases are converted.
    pub refusal: Option<Reply>,
}

/// A caller who may run commands.
#[derive(Clone, Debug)]
pub struct Login {
    /// Its principal.
    pub principal: PrincipalId,
    /// Its rights; `None` = it is anonymous, and may do everything.
    pub rights: Option<Rights>,
}

/// A channel or a pattern to which a connection subscribes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Topic {
    /// True for a pattern.
    pub is_pattern: bool,
    /// Its text.
    pub name: Box<[u8]>,
}

impl Topic {
    /// Parses the topic, if it is a pattern.
    pub fn pattern(&self) -> Option<Pattern> {
        self.is_pattern.then(|| Pattern::new(&self.name).expect("a name is short enough"))
    }
}

/// The driver's part of a connection. No method may block.
pub trait Guest {
    /// Sets the memory that the connection's buffers take, in bytes.
    ///
    /// # Errors
    /// The reply if they may not grow that much.
    fn reserve(&mut self, bytes: usize) -> Result<(), Reply>;

    /// Returns the script with this digest, in lower case, if the node has it.
    fn script(&mut self, digest: &[u8]) -> Option<Script>;

    /// Returns the script with this source, and makes the node remember it.
    fn learn(&mut self, source: &[u8]) -> Script;

    /// True if the node is known to be healthy. Otherwise a health check becomes an errand.
    fn is_healthy(&self) -> bool;

    /// Records the selection of a database.
    fn on_selected(&mut self, database: u8);

    /// Records that a command has begun to wait, or has ended after that.
    fn on_blocked(&mut self, is_blocked: bool);

    /// Records that a subscription has begun or ended.
    fn on_subscribed(&mut self, topic: &Topic, is_subscribed: bool);

    /// The number of the node's subscriptions to which a message on `channel` would go.
    fn count_receivers(&self, channel: &[u8]) -> u32;

    /// Records that a command lacked a permission.
    fn on_denied(&mut self, denial: &str);

    /// Records a command that has been answered. `key` is its first stored key if it was slow.
    fn on_answered(&mut self, spec: &'static Spec, took: Duration, is_error: bool, key: &[u8]);
}

/// Work that a connection needs done on another thread.
#[derive(Clone, PartialEq, Debug)]
pub enum Errand {
    /// Check that the caller may run commands, and return its [`Login`].
    Authorize,
    /// Look for the script with this digest in the cluster, and make the node remember it.
    FindScript(Box<[u8]>),
    /// Run a command on the connection, the node or a whole database.
    Run {
        /// The command.
        command: Command,
        /// The selected database.
        database: u8,
        /// The connection's protocol.
        protocol: Protocol,
    },
}

/// The result of an errand.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The command's reply. For other errands, it matters only if it is an error.
    pub reply: Reply,
    /// The caller, after a successful [`Errand::Authorize`].
    pub login: Option<Login>,
    /// True if the connection still has to authenticate.
    pub is_restricted: bool,
}

/// Parts that the driver must run with [`resp::staged`].
#[derive(Clone, Debug)]
pub struct Emulation {
    /// The argument for [`Front::on_emulated`](crate::Front::on_emulated).
    pub ticket: Ticket,
    /// The connections that the parts come from. All have the same caller, but some may have been
    /// removed.
    pub connections: Vec<Id>,
    /// The epoch for which the keys were named.
    pub epoch: Epoch,
    /// The steps, encoded.
    pub steps: Vec<u8>,
    /// The sources of their scripts, encoded.
    pub sources: Vec<u8>,
    /// The time left for all requests, or `None` for a large group, which has the usual time for
    /// each.
    pub limit: Option<Duration>,
}

/// The identity of an emulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    pub(crate) tenant: usize,
    /// The tenant's number, because another one may have its position by now.
    pub(crate) tenant_number: u64,
    pub(crate) lane: usize,
    pub(crate) batch: u64,
}
