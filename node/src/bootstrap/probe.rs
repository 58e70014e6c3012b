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

/// Questions that are answered at a time.
const PROBES_MAX: usize = 4;
/// How long the address may take to accept a connection, and again to say who is there.
const MET_WITHIN: Duration = Duration::from_secs(2);

/// The threads that look.
pub struct Prober {
    /// Each of them holds it, and so is counted.
    out: Arc<()>,
    security: Option<Arc<Security>>,
}

impl Prober {
    /// A prober that connects with the node's certificate, if it has one.
    pub fn new(security: Option<Arc<Security>>) -> Prober {
        Prober { out: Arc::default(), security }
    }

    /// Has the question answered, and does not wait for that.
    pub fn send(&self, asker: Socket, question: Question) {
        let Question { request, address } = question;
        // Whatever goes wrong with the asker's connection ends that connection, and no more.
        let Ok(mut asker) = Exchange::over(asker, MET_WITHIN) else { return };
        if Arc::strong_count(&self.out) > PROBES_MAX {
            let _ = asker.refuse(request, Code::Busy);
            return;
        }
        let (out, security) = (Arc::clone(&self.out), self.security.clone());
        let look = move || {
            let met = exchange::who_is_at(security.as_deref(), &address, MET_WITHIN);
            drop(out);
            let _ = match met {
                Ok(hello) => asker.answer_hello(request, &hello),
                Err(why) => asker.refuse_with(request, Code::Unavailable, &why.to_string()),
            };
        };
        if let Err(error) = std::thread::Builder::new().name("tercet-scout".into()).spawn(look) {
            tracing::warn!(%error, "cannot start a thread to probe an address; closing the connection that requested the probe");
        }
    }
}
