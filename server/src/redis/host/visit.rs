//! A connection's *visit* to a data thread, as its task on the gateway thread sees it. The task
//! lends its socket, and waits until a [`Host`](super::Host) gives it back with the input that is
//! not answered.
//!
//! A move costs as much as several commands, so a connection whose visits are short tries less and
//! less often.

use crate::http::relay::connect_through;
use crate::http::{Stream, sleep, spawn};
use crate::redis::Port;
use crate::redis::clients::Counter;
use crate::redis::layout::View;
use async_channel::{Receiver, Sender};
use engine::ids::GroupId;
use front::Profile;
use front::core::LinkId;
use futures_lite::future::or;
use node::data_plane::DataPlane;
use node::net::Socket;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use wire::auth::PrincipalId;
use wire::cache::redis::KeyLayout;
use wire::topology::engine_of_group;

/// The number of commands from which a visit was worth its cost. A new connection runs half as many
/// before its first visit.
const WORTHWHILE: u64 = 16;
/// The maximum number of commands between two attempts to visit.
const PATIENCE_MAX: u64 = 8192;
const DIAL_WITHIN: Duration = Duration::from_secs(2);

/// The channels between the gateway threads and the data threads.
pub struct Hosts {
    inboxes: OnceLock<Vec<Sender<Message>>>,
    bells: OnceLock<Vec<Box<dyn Fn() + Send + Sync>>>,
    /// The connections that data threads want. Any gateway thread opens them.
    dials: (Sender<Dial>, Receiver<Dial>),
    /// The number of commands that the data threads have answered in visits that have ended.
    pub commands: AtomicU64,
}

/// A message to a data thread. Their number is bounded by that of connections.
pub enum Message {
    Visit(Box<Visit>),
    Dialed(Box<Dial>, io::Result<Socket>),
    /// A visitor's task has ended, so its connection must be closed.
    Abandoned,
}

/// A connection that begins a visit.
pub struct Visit {
    pub socket: Socket,
    pub input: Vec<u8>,
    pub profile: Profile,
    pub principal: PrincipalId,
    /// The time at which its credential expires; `u64::MAX` = never.
    pub expires_unix_ms: u64,
    /// The conditions under which `profile` was made.
    pub stamp: Stamp,
    pub counter: Counter,
    pub back: Sender<Return>,
}

/// A connection that has ended a visit.
pub struct Return {
    pub socket: Socket,
    pub input: Vec<u8>,
    /// The number of commands that were answered.
    pub commands: u64,
    pub has_timed_out: bool,
}

/// A data thread's request for a connection to an engine.
pub struct Dial {
    pub thread: usize,
    /// The number of the front that wants it, and its link there.
    pub tenant: u64,
    pub link: LinkId,
    pub engine: u32,
    pub address: Arc<str>,
    /// The address of a node to go through.
    pub relay: Option<Arc<str>>,
    /// The credential for TLS, or `None` for plain text.
    pub credential: Option<String>,
}

/// All that a visitor's profile depends on. Every visit ends when it changes.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Stamp {
    pub view: View,
    credentials: u64,
    scripts: u64,
    is_stopping: bool,
}

/// Decides when a connection tries to visit.
pub struct Patience {
    /// The number of commands that are still to run on the general path, and the number after the
    /// last visit.
    left: u64,
    last: u64,
}

impl Default for Hosts {
    fn default() -> Hosts {
        Hosts {
            inboxes: OnceLock::new(),
            bells: OnceLock::new(),
            dials: async_channel::unbounded(),
            commands: 0.into(),
        }
    }
}

impl Hosts {
    /// Creates an inbox for each data thread.
    pub fn open(&self, threads: u32) -> Vec<Receiver<Message>> {
        let (senders, receivers) = (0..threads).map(|_| async_channel::unbounded()).unzip();
        self.inboxes.get_or_init(|| senders);
        receivers
    }

    pub fn attach(&self, plane: &DataPlane) {
        let threads = self.inboxes.get().map_or(0, Vec::len);
        self.bells.get_or_init(|| (0..threads).map(|it| Box::new(plane.ring(it)) as _).collect());
    }

    /// The number of data threads that take visitors.
    pub fn count(&self) -> usize {
        self.bells.get().map_or(0, Vec::len)
    }

    pub fn ask_to_dial(&self, dial: Dial) {
        let _never_closed = self.dials.0.try_send(dial);
    }

    fn send(&self, thread: usize, message: Option<Message>) {
        if let (Some(inboxes), Some(bells)) = (self.inboxes.get(), self.bells.get()) {
            let _has_stopped = message.map(|it| inboxes[thread].try_send(it));
            bells[thread]();
        }
    }
}

impl Port {
    pub(in crate::redis) fn stamp(&self) -> Stamp {
        let (credentials, scripts) = (self.site.guard.generation(), self.scripts.generation());
        Stamp {
            view: self.keeper.view(),
            credentials,
            scripts,
            is_stopping: self.site.is_stopping(),
        }
    }

    /// Chooses a connection's data thread. In the single layout, that is the one with its
    /// database's shard.
    pub(in crate::redis) fn thread_for(
        &self,
        connection: u64,
        database: u8,
        layout: KeyLayout,
    ) -> usize {
        let engines = self.site.serving.get().map_or(1, |it| it.facts.engines);
        let number = match layout {
            KeyLayout::Spread => connection as usize,
            KeyLayout::Single => {
                let shard = self.site.nodes.load().layout().shard(layout.prefix(database));
                engine_of_group(GroupId::of_shard(shard).0, engines) as usize
            }
        };
        number % self.hosts.count()
    }

    /// Hands a connection to a data thread, and waits for it. Returns `None` if it was closed
    /// there.
    pub(in crate::redis) async fn visit(
        &self,
        thread: usize,
        visit: impl FnOnce(Sender<Return>) -> Visit,
    ) -> Option<Return> {
        /// Tells the data thread if the task is dropped, as by `CLIENT KILL`.
        struct Waiting<'a>(&'a Hosts, usize, Receiver<Return>);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                if self.2.close() {
                    self.0.send(self.1, Some(Message::Abandoned));
                }
            }
        }
        let (back, returned) = async_channel::bounded(1);
        self.hosts.send(thread, Some(Message::Visit(Box::new(visit(back)))));
        let waiting = Waiting(&self.hosts, thread, returned);
        let recall = async {
            self.site.stopping().await;
            self.hosts.send(thread, None);
            std::future::pending().await
        };
        let returned = or(waiting.2.recv(), recall).await.ok();
        waiting.2.close();
        returned
    }
}

/// Opens the connections that data threads ask for, so that those never resolve a name or run a TLS
/// handshake.
pub async fn dial(port: Arc<Port>) {
    while let Ok(dial) = port.hosts.dials.1.recv().await {
        let port = Arc::clone(&port);
        spawn(async move {
            let security = port.site.guard.tls().filter(|_| dial.credential.is_some());
            let security = security.map(|it| &**it);
            let credential = dial.credential.as_deref().unwrap_or_default();
            let connect = async {
                let stream = match &dial.relay {
                    Some(relay) => {
                        connect_through(relay, &dial.address, security, credential).await?
                    }
                    None => Stream::connect(&dial.address, security).await?,
                };
                stream.into_socket(&mut Vec::new())
            };
            let too_late = async {
                sleep(DIAL_WITHIN).await;
                Err(io::ErrorKind::TimedOut.into())
            };
            let socket = or(connect, too_late).await;
            port.hosts.send(dial.thread, Some(Message::Dialed(Box::new(dial), socket)));
        });
    }
}

impl Default for Patience {
    fn default() -> Patience {
        Patience { left: WORTHWHILE / 2, last: 0 }
    }
}

impl Patience {
    pub fn is_over(&self) -> bool {
        self.left == 0
    }

    /// Counts a command on the general path.
    pub fn count(&mut self) {
        self.left = self.left.saturating_sub(1);
    }

    /// Records a visit in which `commands` were answered. The command that ended it always runs on
    /// the general path.
    pub fn on_return(&mut self, commands: u64) {
        self.last = if commands >= WORTHWHILE { 1 } else { (2 * self.last).clamp(2, PATIENCE_MAX) };
        self.left = self.last;
    }
}
