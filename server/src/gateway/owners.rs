//! The two ways in which a gateway acts on an HTTP caller's session, lock or delivery.
//!
//! - From cluster feature level 15 on, the gateway sends requests in its own sessions, on the
//!   caller's behalf (`client::gateway`).
//! - Below that level, some nodes may not support such requests. The gateway then sends requests in
//!   the caller's session, and derives their sequence numbers from the wall clock
//!   (`client::proxy`).

use super::{Gateway, Problem};
use client::Client;
use client::core::Numbering;
use client::gateway::Delegate;
use client::proxy::ProxiedSession;
use client::topic::Topic;
use std::mem::ManuallyDrop;
use wire::Code;
use wire::auth::PrincipalId;

/// The number of topic handles that a gateway keeps. Each caches its topic's policy.
const TOPICS_MAX: usize = 1024;

/// The client that acts for HTTP callers below feature level 15. All of a node's gateways share
/// one. It derives call sequence numbers from the clock and the node's ID, so two such clients on
/// one node could pick the same number.
pub(super) struct Legacy {
    /// The client. It is never closed, so the messages that it received stay in flight when the
    /// node stops.
    client: ManuallyDrop<Client>,
    proxy: client::proxy::Gateway,
}

impl Gateway {
    /// Returns the client that sends requests on behalf of HTTP callers. If the cluster is below
    /// feature level 15, those requests fail with an error that names the required level.
    pub async fn delegate(&self) -> Result<&Delegate, Problem> {
        Ok(&self.link().await?.delegate)
    }

    /// As [`Gateway::delegate`], but returns `None` below feature level 15.
    pub async fn delegate_if_upgraded(&self) -> Result<Option<&Delegate>, Problem> {
        if !self.is_upgraded.get() {
            let is_upgraded = (self.serving()?.gather)().await.nodes.level().rules().gateways;
            if !is_upgraded {
                return Ok(None);
            }

            self.is_upgraded.set(true);
            self.topics.borrow_mut().clear();
        }
        self.delegate().await.map(Some)
    }

    /// Corrects a request's problem if the lost session that it reports was the gateway's and not
    /// the caller's.
    pub fn attribute_session_loss(&self, problem: Problem) -> Problem {
        let uses_callers_sessions = self.shared.legacy.is_initialized() && !self.is_upgraded.get();
        if uses_callers_sessions { problem } else { problem.in_own_session() }
    }

    /// Returns a proxy that acts for the caller's session `id`. Used below feature level 15.
    pub async fn borrowed(
        &self,
        id: [u8; 16],
        numbering: Numbering,
    ) -> Result<ProxiedSession, Problem> {
        Ok(self.legacy().await?.proxy.session(id, numbering))
    }

    /// Returns a queue or topic handle for callers without a session.
    ///
    /// From feature level 15 on, messages received through the handle are owned by a lease that is
    /// created for that handle, not by the gateway's session. They therefore do not count towards
    /// an in-flight limit shared with other queues, and they stay in flight if this node stops.
    pub async fn topic(&self, name: &[u8]) -> Result<Topic, Problem> {
        self.subscription(name, None).await
    }

    /// Like [`Gateway::topic`], for one of the topic's subscriptions if one is named. The handle is
    /// cached for later requests.
    pub async fn subscription(
        &self,
        name: &[u8],
        subscription: Option<&str>,
    ) -> Result<Topic, Problem> {
        // Check the feature level first, because noticing an upgrade drops the cached handles.
        let delegate = self.delegate_if_upgraded().await?;

        let is_wanted = |it: &&Topic| it.subscription_name() == subscription.map(str::as_bytes);
        if let Some(topic) = self.topics.borrow().get(name).and_then(|it| it.iter().find(is_wanted))
        {
            return Ok(topic.clone());
        }

        let topic = match delegate {
            // A new lease owns the messages that are received through this handle.
            Some(delegate) => {
                let lease_id = delegate.random();
                delegate.leased_topic(lease_id, name)
            }
            // Below feature level 15, the session of the node's shared client owns them.
            None => self.legacy().await?.client.topic(name),
        };

        // At the limit, drop all cached handles. Later requests create the ones that they need.
        let mut topics = self.topics.borrow_mut();
        let handle_count: usize = topics.values().map(Vec::len).sum();
        if handle_count >= TOPICS_MAX {
            topics.clear();
        }

        let mut topic = topic.without_creating();
        if let Some(subscription) = subscription {
            topic = topic.subscription(subscription);
        }
        topics.entry(name.to_vec()).or_default().push(topic.clone());
        Ok(topic)
    }

    async fn legacy(&self) -> Result<&Legacy, Problem> {
        // The `Legacy` client is shared, so it cannot enforce each caller's rights. Allow only the
        // built-in anonymous and admin principals, which may both use all data. This excludes
        // nobody who needs the client, because other principals exist only from feature level 16
        // on.
        if self.principal > PrincipalId::ADMIN {
            return Err(Problem::of(Code::LevelTooLow, Code::LevelTooLow.advice()));
        }

        let principal =
            if self.guard().is_required() { PrincipalId::ADMIN } else { PrincipalId::ANONYMOUS };
        let connect = async || {
            let client =
                super::client_config(&self.site, &self.serving()?.facts, principal).start().await?;
            let proxy = client.gateway(self.serving()?.facts.node.0);
            Ok(Legacy { proxy, client: ManuallyDrop::new(client) })
        };
        self.shared.legacy.get_or_try_init(connect).await
    }
}
