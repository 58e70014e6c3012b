//! A connection's *session*: its task on a gateway thread.
//!
//! The session hands the socket to a data thread once, and keeps the connection's credential. It
//! then runs the errands of the connection's front, which are the commands that are not about
//! single keys, and ends when the data thread has closed the connection.

use super::clients::{self, Registration};
use super::guest::{Guest, Work};
use super::host::mail::{Arrival, Done, Message, Order};
use super::login::Login;
use super::store::Store;
use super::{LOGIN_WITHIN, Port, failure, info, keyspace, scripts, staging, starting};
use crate::gateway::{Gateway, Tenants};
use crate::http::{Stream, sleep, spawn};
use async_channel::Receiver;
use front::{Connection, Emulation, Errand, Finished};
use futures_lite::future::or;
use resp::{Command, Hello, Protocol, Reply, errors};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

const USE_TLS: &str =
    "ERR this node requires TLS. Use rediss://, with the cluster's CA file (ca.pem) and a token";

/// A gateway thread's gateway for each principal.
pub type Gateways = Tenants<Rc<Gateway>>;

/// A connection's state on its gateway thread.
pub struct Session<'a> {
    port: &'a Arc<Port>,
    gateways: Rc<Gateways>,
    client: &'a Registration,
    login: Login<'a>,
    /// The time at which the connection is closed unless its client authenticates.
    login_deadline: Option<Instant>,
}

impl<'a> Session<'a> {
    /// Serves a connection until it ends.
    pub async fn serve(
        port: &'a Arc<Port>,
        gateways: Rc<Gateways>,
        client: &'a Registration,
        mut stream: Stream,
    ) -> io::Result<()> {
        let login = Login::new(&port.site.guard, client, stream.handshake());
        if login.lacks_tls() {
            port.site.guard.on_plain_text();
            return starting::refuse(stream, &Reply::error(USE_TLS)).await;
        }

        let mut session = Session { port, gateways, client, login, login_deadline: None };
        let (sender, work) = async_channel::unbounded();
        let guest = Guest::new(Arc::clone(port), client.entry(), sender);
        let mut connection = Connection::new(guest, !session.note_login(Protocol::Resp2));

        if !port.hosts.have_started() {
            let served = Box::pin(starting::serve(&mut session, &mut stream, connection)).await?;
            let Some(open) = served else { return starting::close(stream).await };
            connection = open;
        } else if port.site.guard.tls().is_none() {
            // On an open node, no credential has to be checked or noted.
            port.keeper.await_start().await;
            connection.set_login(session.login.permit.login());
        }

        // A stopping node waits while this exists. Create it before checking `is_stopping`. In the
        // opposite order, the node could begin to stop in between, and exit while commands run.
        let _answering = port.site.answering();
        if port.site.is_stopping() {
            return Ok(());
        }

        let mut input = Vec::new();
        let socket = stream.into_socket(&mut input)?;
        connection.on_input(&input);
        session.send(Message::Arrived(Box::new(Arrival { socket, connection })));
        session.run_work(&work).await;
        Ok(())
    }

    /// The port of the connection.
    pub fn port(&self) -> &'a Arc<Port> {
        self.port
    }

    /// Runs the data thread's work until it has closed the connection, and tells it when to.
    async fn run_work(&mut self, work: &Receiver<Work>) {
        let Session { port, client, .. } = *self;
        let send = |order| port.hosts.send_to(client.id(), Message::Order(client.id(), order));
        let stopped = async {
            port.site.stopping().await;
            send(Order::Finish);
            std::future::pending().await
        };
        let killed = async {
            client.killed().await;
            send(Order::Close);
            std::future::pending().await
        };

        let working = async {
            loop {
                let too_late = async {
                    self.await_login_deadline().await;
                    None
                };
                match or(async { Some(work.recv().await) }, too_late).await {
                    Some(Ok(Work::Errand(errand))) => {
                        let done = Box::pin(self.run_errand(errand)).await;
                        self.send(Message::Done(client.id(), Box::new(done)));
                    }
                    Some(Ok(Work::Emulation(emulation))) => self.start_emulation(*emulation),
                    Some(Err(_)) => return,
                    None => {
                        self.login_deadline = None;
                        send(Order::Close);
                    }
                }
            }
        };
        or(working, or(stopped, killed)).await;
    }

    /// Waits until the client has failed to authenticate in time, which may be never.
    pub async fn await_login_deadline(&self) {
        match self.login_deadline {
            Some(deadline) => sleep(deadline.saturating_duration_since(Instant::now())).await,
            None => std::future::pending().await,
        }
    }

    /// Runs an emulation in a task of its own, because it may have parts of other connections.
    fn start_emulation(&self, emulation: Emulation) {
        let port = Arc::clone(self.port);
        let permit = self.login.permit.clone();
        let store = self.store();
        let client = self.client.id();
        spawn(async move {
            let rows = async { staging::run(&port, &store?, &permit, &emulation).await };
            let emulated = Message::Emulated(emulation.ticket, rows.await);
            port.hosts.send_to(client, emulated);
        });
    }

    /// Runs an errand of the connection's front.
    pub async fn run_errand(&mut self, errand: Errand) -> Done {
        // Read this before the credential, so that any later change has it checked again.
        let conditions = self.port.conditions();
        self.port.keeper.await_start().await;
        self.login.refresh();

        let is_authorization = errand == Errand::Authorize;
        let mut selected = self.client.protocol();
        let result = match errand {
            Errand::Authorize => self.login.check_command().map(|()| Reply::OK),
            Errand::FindScript(digest) => {
                async { scripts::find(&self.store()?, &digest).await.map(|_| Reply::OK) }.await
            }
            Errand::Run { command, database, protocol } => {
                selected = protocol;
                self.execute(command, database, &mut selected).await
            }
        };

        let login = (is_authorization && result.is_ok()).then(|| self.login.permit.login());
        let is_restricted = !self.note_login(selected);
        let reply = result.unwrap_or_else(|error| error);
        let caller = self.login.permit.caller.clone();
        Done { finished: Finished { reply, login, is_restricted }, caller, conditions }
    }

    /// Runs a command. It updates `protocol` if it selects another.
    async fn execute(
        &mut self,
        command: Command,
        database: u8,
        protocol: &mut Protocol,
    ) -> Result<Reply, Reply> {
        let Session { port, client, .. } = *self;
        let permit = &self.login.permit;
        match command {
            Command::Probe(reply) => {
                port.health.check(&self.gateways.gateway).await?;
                if port.keeper.view().is_converting { Err(errors::CONVERTING) } else { Ok(reply) }
            }
            Command::Wait => port.health.wait(&self.gateways.gateway).await,
            Command::Keyspace(it) => keyspace::run(&self.store()?, permit, database, it).await,
            Command::Script(command) => {
                permit.scripts()?;
                scripts::command(&self.store()?, permit, command).await
            }

            Command::Client(args) => clients::command(client, permit, &args, |id, reply| {
                port.hosts.send_to(id, Message::Unblock(id, reply));
            }),
            Command::PubSub(args) => port.channels.command(permit, &args),
            Command::SlowLog(args) => port.slow_log.command(permit, &args),
            Command::Config(args) => {
                info::config(port, &args, async || self.figures(database).await).await
            }
            Command::Info(sections) => {
                info::info(port, client, &sections, async || self.figures(database).await).await
            }

            Command::Hello(hello) => self.hello(hello, protocol),
            Command::Auth(user, token) => {
                self.login.authenticate(user.as_deref(), &token).map(|()| Reply::OK)
            }
            Command::Reset => {
                self.login.reset();
                client.set_name(b"").map(|()| Reply::status("RESET"))
            }
            other => unreachable!("the front runs {other:?}"),
        }
    }

    async fn figures(&self, database: u8) -> Result<info::Figures, Reply> {
        self.port.health.check(&self.gateways.gateway).await?;
        info::Figures::read(&self.store()?, &self.login.permit, database).await
    }

    fn hello(&mut self, hello: Hello, protocol: &mut Protocol) -> Result<Reply, Reply> {
        if let Some((user, token)) = &hello.auth {
            self.login.authenticate(Some(user), token)?;
        }
        self.login.check()?;
        hello.name.map_or(Ok(()), |name| self.client.set_name(&name))?;

        *protocol = hello.protocol.unwrap_or(*protocol);
        Ok(info::hello(self.client, *protocol))
    }

    /// Returns true if the client is logged in. Otherwise its deadline starts, unless it is
    /// running.
    fn note_login(&mut self, protocol: Protocol) -> bool {
        self.client.publish(&self.login.permit.caller, protocol);

        let is_logged_in = self.login.check().is_ok();
        let deadline = || self.login_deadline.unwrap_or_else(|| Instant::now() + LOGIN_WITHIN);
        self.login_deadline = (!is_logged_in).then(deadline);
        is_logged_in
    }

    /// Returns the caller's access to the cluster.
    fn store(&self) -> Result<Store, Reply> {
        let view = self.port.view();
        if let Some(refusal) = view.refusal {
            return Err(refusal);
        }

        let gateway = self.gateways.of(&self.login.permit.caller).map_err(failure::of)?;
        let scripts = Arc::clone(&self.port.scripts);
        Ok(Store { view, gateway: Rc::clone(&gateway), scripts })
    }

    fn send(&self, message: Message) {
        self.port.hosts.send_to(self.client.id(), message);
    }
}
