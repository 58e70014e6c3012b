//! Sending an administrative request to the leader of a group, with redirects and retries.

use super::unexpected;
use crate::core::{ClusterMap, ConnectionError, is_denial};
use crate::limits::{ADMIN_ANSWER_MAX, BACKOFF_MAX, BACKOFF_MIN, CONNECT_MAX};
use crate::limits::{CREDENTIAL_GRACE, REDIRECTS_AT_ONCE};
use crate::runtime::error::{Error, text_of};
use crate::runtime::net::blocking::Channel;
use crate::runtime::net::handshake::failed;
use crate::runtime::net::transport::Transport;
use std::time::{Duration, Instant};
use wire::message::{
    BackupBegin, Error as Refusal, LayoutFollow, ShardLayout, Topology, TopologyReply, Welcome,
};
use wire::topology::engine_of_group;
use wire::{Code, Kind};

/// A connection to one engine of a node.
pub(super) struct NodeConnection {
    pub channel: Channel,
    pub welcome: Welcome,
}

pub(super) fn open(
    transport: &Transport,
    address: &str,
    engine: u32,
) -> Result<NodeConnection, ConnectionError> {
    let (channel, welcome) = Channel::visit(transport, address, engine, "admin")?;
    if welcome.engines == 0 {
        return Err(failed("the node reports 0 engines"));
    }
    Ok(NodeConnection { channel, welcome })
}

impl NodeConnection {
    /// Tells the node that this client supports shard splits, and returns the shard layout. Returns
    /// `None` if the node's release does not support splits.
    pub fn follow(&mut self) -> Result<Option<ShardLayout>, ConnectionError> {
        let request = |out: &mut Vec<u8>| LayoutFollow { reserved: 0 }.encode(out);
        let (kind, body) = self.channel.ask(LayoutFollow::KIND, CONNECT_MAX, request)?;

        let is_unknown = |refusal: Refusal<'_>| refusal.code == Code::UnknownKind.number();
        match kind {
            ShardLayout::KIND => ShardLayout::decode(&body).map(Some).map_err(failed),
            Refusal::KIND if Refusal::decode(&body).is_ok_and(is_unknown) => Ok(None),
            _ => Err(unexpected("layout", kind, &body)),
        }
    }

    pub fn map(&mut self) -> Result<ClusterMap, ConnectionError> {
        let request = |out: &mut Vec<u8>| Topology { known: 0 }.encode(out);
        let (kind, body) = self.channel.ask(Topology::KIND, CONNECT_MAX, request)?;
        if kind != TopologyReply::KIND {
            return Err(unexpected("topology", kind, &body));
        }

        let reply = TopologyReply::decode(&body).map_err(failed)?;
        let map = ClusterMap::read(&reply).map_err(failed)?;
        if map.nodes.is_empty() {
            return Err(failed("the node has not joined a cluster yet"));
        }
        Ok(map)
    }
}

/// The result of one attempt to send an administrative request to a node.
pub(super) enum Attempt<T> {
    Done(T),
    /// The node at this address leads the group.
    Redirect(String),
    /// The request was not applied, and a retry may succeed.
    NotApplied(String),
    /// The request may have been applied.
    Unanswered(String),
    /// The node refused the credential. This is retried briefly, because a newly created token may
    /// not have reached the node yet.
    Denied(Error),
    Refused(Error),
}

/// Retries `attempt` for at most `within`, rotating through the addresses and following redirects.
pub(super) fn with_retries<T>(
    addresses: &[String],
    subject: &str,
    within: Duration,
    mut attempt: impl FnMut(&str) -> Attempt<T>,
) -> Result<T, Error> {
    let subject = String::from(subject);
    if addresses.is_empty() {
        let what = String::from("no address is given. Name some of the cluster's nodes");
        return Err(Error::Invalid { subject, what });
    }

    let begun = Instant::now();
    let mut route = Route { addresses, turn: 0, leader: None, redirects: 0 };
    let mut pause = BACKOFF_MIN;
    let mut first_denied_at = None;
    let mut may_be_applied = false;

    loop {
        let address = route.take_next();

        // Return a final result, or else keep the reason for the retry.
        let last_error = match attempt(&address) {
            Attempt::Done(done) => return Ok(done),
            Attempt::Refused(error) => return Err(final_error(error, subject, may_be_applied)),
            // A denial is retried briefly, because a new token may not have reached the node yet.
            Attempt::Denied(error) => {
                let denied_for = first_denied_at.get_or_insert_with(Instant::now).elapsed();
                let can_retry = denied_for < CREDENTIAL_GRACE && begun.elapsed() + pause < within;
                if !can_retry {
                    return Err(final_error(error, subject, may_be_applied));
                }
                error.to_string()
            }
            Attempt::Redirect(leader) => {
                let why = format!("{address} redirects to the leader at {leader}");
                route.on_redirect(leader);

                // The first few redirects are followed without a pause.
                if route.redirects <= REDIRECTS_AT_ONCE {
                    continue;
                }
                why
            }
            Attempt::NotApplied(why) => format!("{address}: {why}"),
            Attempt::Unanswered(why) => {
                may_be_applied = true;
                format!("{address}: {why}")
            }
        };

        let waited = begun.elapsed();
        if waited + pause >= within {
            return Err(match may_be_applied {
                true => Error::OutcomeUnknown { subject, why: last_error },
                false => Error::Deadline { subject, waited, last: last_error },
            });
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(BACKOFF_MAX);
    }
}

/// Chooses the address for each attempt of one request.
struct Route<'a> {
    addresses: &'a [String],
    /// The number of attempts that have gone to one of `addresses` in rotation.
    turn: usize,
    /// The target of a redirect that has not been followed yet.
    leader: Option<String>,
    redirects: u32,
}

impl Route<'_> {
    /// Returns the leader's address after a redirect, and otherwise the next one in rotation.
    fn take_next(&mut self) -> String {
        if let Some(leader) = self.leader.take() {
            return leader;
        }

        let address = self.addresses[self.turn % self.addresses.len()].clone();
        self.turn += 1;
        address
    }

    fn on_redirect(&mut self, leader: String) {
        self.leader = Some(leader);
        self.redirects += 1;
    }
}

/// Returns the error for a refusal that is not retried. If an earlier, unanswered attempt may have
/// been applied, a denial says nothing about that attempt, and so becomes an unknown outcome.
fn final_error(refusal: Error, subject: String, may_be_applied: bool) -> Error {
    if may_be_applied && refusal.code().is_some_and(is_denial) {
        Error::OutcomeUnknown { subject, why: refusal.to_string() }
    } else {
        refusal
    }
}

/// Sends a request of `kind` to the engine that runs `group` on a node, and expects a reply of
/// `reply_kind`. Returns the connection and the reply's body.
pub(super) fn attempt(
    transport: &Transport,
    address: &str,
    subject: &str,
    group: u32,
    kind: Kind,
    reply_kind: Kind,
    body: impl Fn(&mut Vec<u8>),
) -> Attempt<(NodeConnection, Vec<u8>)> {
    let mut node = match open_for_request(transport, address, group, kind) {
        Ok(node) => node,
        Err(why) if why.denial().is_some() => {
            return Attempt::Denied(Error::at_node(subject, address, &why));
        }
        Err(why) => return Attempt::NotApplied(why.to_string()),
    };

    let reply = node.channel.ask(kind, ADMIN_ANSWER_MAX, body);
    match reply {
        Ok((kind, reply)) if kind == reply_kind => Attempt::Done((node, reply)),
        Ok((Refusal::KIND, reply)) => classify_refusal(&mut node, address, subject, &reply),
        Ok((kind, _)) => Attempt::Unanswered(format!("unexpected reply kind {:#x}", kind.0)),
        Err(why) => Attempt::Unanswered(why.to_string()),
    }
}

/// Decides whether and where to retry a request that `node` has refused with the reply `body`.
fn classify_refusal<T>(
    node: &mut NodeConnection,
    address: &str,
    subject: &str,
    body: &[u8],
) -> Attempt<T> {
    let refusal = match Refusal::decode(body) {
        Ok(refusal) => refusal,
        Err(error) => return Attempt::Unanswered(error.to_string()),
    };

    let text = text_of(&refusal);
    match Code::from_number(refusal.code) {
        // The refusal names the leader by its id, so look up its address in the node's map.
        Some(Code::NotLeader) => {
            match node.map().map(|map| map.nodes.get(&refusal.node).cloned()) {
                Ok(Some(leader)) => Attempt::Redirect(leader.address),
                Ok(None) => Attempt::NotApplied(text),
                Err(why) => Attempt::NotApplied(why.to_string()),
            }
        }
        Some(Code::Busy | Code::NotReady | Code::Stopping | Code::DeadlineExceeded) => {
            Attempt::NotApplied(text)
        }
        // The request may have been applied: a deposed leader returns `Unavailable` even for calls
        // that it had already begun.
        Some(Code::Unavailable | Code::OutcomeUnknown) => Attempt::Unanswered(text),
        // Do not retry any other code. That includes unknown codes from a newer server, which are
        // reported as `UnknownKind`.
        code => Attempt::Refused(Error::Refused {
            code: code.unwrap_or(Code::UnknownKind),
            subject: String::from(subject),
            node: String::from(address),
            text,
            detail: None,
        }),
    }
}

/// Connects to the engine that runs `group` on a node, and prepares the connection for a request of
/// `kind`.
fn open_for_request(
    transport: &Transport,
    address: &str,
    group: u32,
    kind: Kind,
) -> Result<NodeConnection, ConnectionError> {
    // The group's engine depends on the number of engines, which the node reports in its welcome.
    let mut node = open(transport, address, 0)?;
    let engine = engine_of_group(group, node.welcome.engines);
    if engine != 0 {
        node = open(transport, address, engine)?;
    }

    // Before a backup request, tell the node that this client supports shard splits. Otherwise the
    // node refuses to snapshot a shard that has split, because an older client would leave the new
    // shard out of the backup.
    if kind == BackupBegin::KIND {
        node.follow()?;
    }
    Ok(node)
}
