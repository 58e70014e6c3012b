//! Finds out which node listens at an address, before the cluster records that address ([`wire::peer::Reach`]).
//!
//! Resolving and connecting can take seconds, so each probe has its own thread. A probe is anonymous: a hello with this
//! node's id would replace an established link.

use super::exchange::{self, Exchange};
use crate::mailbox::Question;
use crate::net::Socket;
use std::sync::Arc;
use std::time::Duration;
use tls::Security;
use wire::Code;

/// The maximum number of concurrent probes.
const PROBES_MAX: usize = 4;
/// The timeout for connecting to the address, and again for its reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs each probe on its own thread.
pub struct Prober {
    /// Each running probe holds a clone, so the reference count limits their number.
    running: Arc<()>,
    security: Option<Arc<Security>>,
}

impl Prober {
    /// A prober that connects with the node's certificate, if it has one.
    pub fn new(security: Option<Arc<Security>>) -> Prober {
        Prober { running: Arc::default(), security }
    }

    /// Starts a probe, and returns at once. The probe's thread replies to `asker`.
    pub fn send(&self, asker: Socket, question: Question) {
        let Question { request, address } = question;
        // An error ends only the asker's connection.
        let Ok(mut asker) = Exchange::over(asker, PROBE_TIMEOUT) else { return };
        if Arc::strong_count(&self.running) > PROBES_MAX {
            let _ = asker.refuse(request, Code::Busy);
            return;
        }
        let (running, security) = (Arc::clone(&self.running), self.security.clone());
        let probe = move || {
            let identified = exchange::identify(security.as_deref(), &address, PROBE_TIMEOUT);
            drop(running);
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
