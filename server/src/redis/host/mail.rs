//! The messages from other threads to the [`Host`](super::Host) of a data thread.

use super::links::Dial;
use crate::redis::Conditions;
use crate::redis::guest::Guest;
use crate::security::Caller;
use async_channel::{Receiver, Sender};
use engine::effects::RoundId;
use front::core::Moment;
use front::{Connection, Finished, Ticket};
use keyspace::job::Effects;
use node::data_plane::DataPlane;
use node::net::Socket;
use resp::Reply;
use std::io;
use std::sync::OnceLock;

/// The channels to the data threads.
pub struct Hosts {
    /// The inbox of each thread, and the number of the first threads that take connections.
    inboxes: OnceLock<(Vec<Sender<Message>>, usize)>,
    bells: OnceLock<Vec<Box<dyn Fn() + Send + Sync>>>,
    /// The connections that data threads want. Any gateway thread opens them.
    pub(super) dials: (Sender<Dial>, Receiver<Dial>),
}

/// A message to a data thread. Their number is bounded by that of connections and rounds.
pub enum Message {
    Arrived(Box<Arrival>),
    /// The result of an errand of the client with this id.
    Done(u64, Box<Done>),
    Order(u64, Order),
    /// The reply for a client's blocked command.
    Unblock(u64, Reply),
    Emulated(Ticket, Result<Vec<u8>, Reply>),
    Dialed(Box<Dial>, io::Result<Socket>),
    /// A round of scripts needs a key.
    Asks(RoundId, Box<[u8]>),
    RoundEnded(RoundId, Vec<Effects>),
}

/// A new connection.
pub struct Arrival {
    pub socket: Socket,
    pub connection: Connection<Guest>,
}

/// The result of an errand.
pub struct Done {
    pub finished: Finished,
    pub caller: Caller,
    /// The conditions under which the caller was checked.
    pub conditions: Conditions,
}

/// A way to end a connection.
#[derive(Clone, Copy)]
pub enum Order {
    /// Answer the commands that have started, and then close it.
    Finish,
    Close,
}

impl Default for Hosts {
    fn default() -> Hosts {
        Hosts {
            inboxes: OnceLock::new(),
            bells: OnceLock::new(),
            dials: async_channel::unbounded(),
        }
    }
}

impl Hosts {
    /// Creates an inbox for each data thread. The first `serving` threads take connections.
    pub fn open(&self, threads: u32, serving: usize) -> Vec<Receiver<Message>> {
        let (senders, receivers) = (0..threads).map(|_| async_channel::unbounded()).unzip();
        self.inboxes.get_or_init(|| (senders, serving));
        receivers
    }

    pub fn attach(&self, plane: &DataPlane) {
        let threads = self.inboxes.get().map_or(0, |(inboxes, _)| inboxes.len());
        self.bells.get_or_init(|| (0..threads).map(|it| Box::new(plane.ring(it)) as _).collect());

        // A round of scripts may have ended already.
        self.bells.get().into_iter().flatten().for_each(|ring| ring());
    }

    /// True once the data threads take connections.
    pub fn have_started(&self) -> bool {
        self.bells.get().is_some()
    }

    /// Sends a message to the thread that serves the client with this id.
    pub fn send_to(&self, client: u64, message: Message) {
        let (_, serving) = self.inboxes.get().expect("the data threads have started");
        self.send((client % *serving as u64) as usize, message);
    }

    pub(super) fn send(&self, thread: usize, message: Message) {
        let (inboxes, _) = self.inboxes.get().expect("the data threads have started");
        let _has_stopped = inboxes[thread].try_send(message);
        if let Some(bells) = self.bells.get() {
            bells[thread]();
        }
    }
}

impl Done {
    /// Passes the result to its connection.
    pub fn deliver(self, now: Moment, connection: &mut Connection<Guest>) {
        connection.guest.set_caller(self.caller);
        connection.on_errand_finished(now, self.finished);
    }
}
