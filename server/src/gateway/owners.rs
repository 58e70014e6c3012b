//! The two ways in which a gateway acts for a caller's session, lock or delivery.
//!
//! From feature level 15 on it calls on their behalf, in sessions of its own ([`client::gateway`]). Older nodes cannot do that. Until
//! the last one is upgraded, it borrows the caller's session and numbers its calls by the wall clock ([`client::proxy`]).

use super::{Gateway, Problem};
use client::Client;
use client::core::Numbering;
use client::gateway::Delegate;
use client::proxy::ProxiedSession;
use client::topic::Topic;
use engine::level::Level;
use std::mem::ManuallyDrop;
use wire::Code;
use wire::auth::PrincipalId;

/// The number of topic handles that a gateway keeps. Each caches its topic's policy.
const TOPICS_MAX: usize = 1024;

/// The node's client below feature level 15. There is only one, because its calls are numbered by the node's id.
pub(super) struct Legacy {
    /// It is never closed, so the messages that it received stay in flight when the node stops.
    client: ManuallyDrop<Client>,
    proxy: client::proxy::Gateway,
}

impl Gateway {
    /// The client that calls on behalf of others. Below feature level 15 its calls fail, and name the level that they need.
    pub async fn delegate(&self) -> Result<&Delegate, Problem> {
        Ok(&self.link().await?.delegate)
    }

    /// As [`Gateway::delegate`], but returns `None` below feature level 15.
    pub async fn delegate_if_upgraded(&self) -> Result<Option<&Delegate>, Problem> {
        if !self.is_upgraded.get() {
            if (self.serving()?.gather)().await.nodes.level() < Level::GATEWAYS {
                return Ok(None);
            }
            self.is_upgraded.set(true);
            self.topics.borrow_mut().clear();
        }
        self.delegate().await.map(Some)
    }

    /// A caller's session, below feature level 15.
    pub async fn borrowed(
        &self,
        id: [u8; 16],
        numbering: Numbering,
    ) -> Result<ProxiedSession, Problem> {
        Ok(self.legacy().await?.proxy.session(id, numbering))
    }

    /// A queue or a topic for callers without a session. Its deliveries belong to a lease of their own, so they share no credit with
    /// other queues, and outlast this node.
    pub async fn topic(&self, name: &[u8]) -> Result<Topic, Problem> {
        let delegate = self.delegate_if_upgraded().await?;
        if let Some(topic) = self.topics.borrow().get(name) {
            return Ok(topic.clone());
        }
        let topic = match delegate {
            Some(delegate) => delegate.leased_topic(delegate.random(), name),
            None => self.legacy().await?.client.topic(name),
        };
        let mut topics = self.topics.borrow_mut();
        if topics.len() >= TOPICS_MAX {
            topics.clear();
        }
        Ok(topics.entry(name.to_vec()).or_insert(topic.without_creating()).clone())
    }

    async fn legacy(&self) -> Result<&Legacy, Problem> {
        // Below feature level 16 only the built-in principals exist. Both may use all data, so they can share this client.
        if self.principal > PrincipalId::ADMIN {
            return Err(Problem::of(Code::LevelTooLow, Code::LevelTooLow.advice()));
        }
        let principal =
            if self.guard().is_required() { PrincipalId::ADMIN } else { PrincipalId::ANONYMOUS };
        let connect = async || {
            let client = self.client_config(principal)?.start().await?;
            let proxy = client.gateway(self.serving()?.facts.node.0);
            Ok(Legacy { proxy, client: ManuallyDrop::new(client) })
        };
        self.shared.legacy.get_or_try_init(connect).await
    }
}
