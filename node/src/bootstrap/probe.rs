//! Address probes. Before an address is added to the member list, a [`wire::peer::Reach`] request
//! asks this node to connect to it and report which node listens there.
//!
//! Resolving and connecting can take seconds, so each probe has its own thread. A probe's hello
//! omits this node's id. Otherwise the probed node would take the connection for a new peer link,
//! and replace its established link to this node.

use super::exchange::{self, ANONYMOUS_HELLO, Exchange};
use crate::mailbox::Question;
use crate::net::Socket;
use std::sync::Arc;
use std::time::Duration;
use tls::Security;
use wire::Code;

/// The maximum number of concurrent probes.
const PROBES_MAX: usize = 4;
/// The timeout for connecting to the probed address. The wait for the reply has the same timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs each probe on its own thread.
pub struct Prober {
    /// Counts the running probes, each of which holds a clone.
    running: Arc<()>,
    security: Option<Arc<Security>>,
}

impl Prober {
    /// Creates a prober, which connects with the node's certificate if the node has one.
    pub fn new(security: Option<Arc<Security>>) -> Prober {
        Prober { running: Arc::default(), security }
    }

    /// Starts a probe, which finds out which node listens at `question.address`, and returns at
    /// once. The probe's thread replies to `asker`.
    pub fn send(&self, asker: Socket, question: Question) {
        let Question { request, address } = question;
        // If the socket cannot be set up, drop the request. That only closes the asker's
        // connection.
        let Ok(mut asker) = Exchange::over(asker, PROBE_TIMEOUT) else { return };

        // Every reference except `self.running` itself belongs to a running probe.
        let probes = Arc::strong_count(&self.running) - 1;
        if probes >= PROBES_MAX {
            let _ = asker.refuse(request, Code::Busy);
            return;
        }

        // This probe counts as running until it drops this reference, just before it replies.
        let running_ref = Arc::clone(&self.running);
        let security = self.security.clone();
        let probe = move || {
            let identified =
                exchange::identify(security.as_deref(), &address, &ANONYMOUS_HELLO, PROBE_TIMEOUT);
            drop(running_ref);
            let _ = match identified {
                Ok(hello) => asker.answer_hello(request, &hello),
                Err(why) => asker.refuse_with(request, Code::Unavailable, &why.to_string()),
            };
        };

        if let Err(error) = std::thread::Builder::new().name("tercet-scout".into()).spawn(probe) {
            tracing::warn!(%error, "cannot start a thread to probe an address; closing the connection that requested the probe");
        }
    }
}
