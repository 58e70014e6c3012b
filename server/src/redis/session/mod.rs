//! Parses and runs the commands of one Redis connection, in order.
//!
//! Consecutive commands of the same kind are collected in a batch (a *run*) and sent together. The
//! kinds are reads, scripts, and blind writes, which need no prior read. A batch completes before a
//! command of another kind starts, so the commands on one key take effect in the order in which
//! they were sent.

mod visiting;

use super::batch::Size;
use super::clients::{self, Registration, Replies};
use super::deadline::Breaker;
use super::host::visit::Patience;
use super::job::Watched;
use super::layout::View;
use super::link::{FREE_BYTES, Link};
use super::login::Login;
use super::multi::{self, Multi, READ_BYTES_MAX, Step};
use super::store::{Store, Stores, size_of_parts};
use super::{LOGIN_WITHIN, Port, failure, info, keyspace, pipeline, scripts};
use crate::gateway::Tenants;
use crate::http::Stream;
use bytes::{Bytes, BytesMut};
use resp::{Class, Combine, Command, Context, Data, Flag, Frame, Hello, Parser, Part};
use resp::{Protocol, Reply, Spec, errors, group_by_tag};
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

/// The maximum total size of the values that a batch of pipelined commands may read, in bytes. A
/// batch that exceeds it is rerun one command at a time, so that its replies need not all be in
/// memory at once.
const RUN_READ_BYTES_MAX: usize = 2 << 20;
const USE_TLS: &str =
    "ERR this node requires TLS. Use rediss://, with the cluster's CA file (ca.pem) and a token";

/// A connection's state.
pub struct Session<'a> {
    port: &'a Port,
    stores: Rc<Tenants<Stores>>,
    client: &'a Registration,
    link: Link<'a>,
    login: Login<'a>,
    protocol: Protocol,
    replies: Replies,
    database: u8,
    run: Run,
    /// The script calls that wait to be sent. This is empty while the `run` field has pending
    /// commands.
    scripts: Vec<Part>,
    multi: Option<Multi>,
    watches: Watches,
    breaker: Breaker,
    /// The state of the databases for which the pending commands were parsed.
    view: View,
    patience: Patience,
    shortcuts: visiting::Shortcuts,
    is_closing: bool,
}

/// The conditions that `WATCH` has set for the next `EXEC`.
#[derive(Default)]
struct Watches {
    keys: Vec<Watched>,
    /// True if a `WATCH` has failed, which aborts the next `EXEC`. A pipelining client sends `EXEC`
    /// before it sees the error, so its transaction would otherwise run unguarded.
    has_failed: bool,
}

/// A batch of consecutive pipelined commands that wait to be sent: either all reads or all blind
/// writes.
#[derive(Default)]
struct Run {
    is_write: bool,
    /// True if the batch contains a write other than a deletion.
    has_update: bool,
    size: Size,
    parts: Vec<Part>,
    commands: Vec<(Combine, Range<usize>)>,
}

impl<'a> Session<'a> {
    pub fn new(
        port: &'a Port,
        stores: Rc<Tenants<Stores>>,
        client: &'a Registration,
        stream: Stream,
    ) -> Self {
        let login = Login::new(&port.site.guard, client, stream.handshake());
        let link = Link::new(stream, &port.site.pool);
        let (protocol, replies, database, run, multi, watches, is_closing) = Default::default();
        Session {
            port,
            stores,
            client,
            link,
            login,
            protocol,
            replies,
            database,
            run,
            scripts: Vec::new(),
            multi,
            watches,
            breaker: Breaker::default(),
            view: View::default(),
            patience: Patience::default(),
            shortcuts: visiting::Shortcuts::default(),
            is_closing,
        }
    }

    /// Serves the connection until it ends.
    pub async fn serve(mut self) {
        if self.login.lacks_tls() {
            self.port.site.guard.on_plain_text();
            Reply::error(USE_TLS).encode(self.protocol, &mut self.link.output);
        } else if let Err(why) = self.converse().await {
            return tracing::debug!("a Redis connection has ended: {why}");
        }
        let _already_closed = self.link.close().await;
    }

    async fn converse(&mut self) -> io::Result<()> {
        let (mut parser, mut has_input) = (Parser::default(), false);
        while !self.is_closing {
            self.publish();
            self.link.held_bytes =
                parser.held_bytes() + self.multi.as_ref().map_or(0, |it| it.bytes);
            if !has_input {
                self.note_login();
                match self.link.read().await {
                    Err(why) if why.kind() == io::ErrorKind::OutOfMemory => {
                        self.refuse_input();
                        break;
                    }
                    read => read?,
                }
                self.port.keeper.await_start().await;
            }
            // A stopping node waits while `_answering` exists. Create it before checking
            // `is_stopping`. In the opposite order, the node could begin to stop between the two
            // steps, and exit while these commands run.
            let _answering = self.port.site.answering();
            if self.port.site.is_stopping() {
                break;
            }
            if self.port.site.guard.tls().is_some() {
                self.login.refresh();
            }
            if !parser.is_inside_command()
                && let Some(visitor) = self.visitor()
            {
                Box::pin(self.visit(visitor)).await?;
                has_input = !self.link.input.is_empty();
                continue;
            }
            self.run_input(&mut parser).await?;
            let unparsed = self.link.input.len();
            self.finish_run().await?;
            if self.breaker.is_tripped() {
                // Look for more of the pipeline before replying, because what arrives afterwards
                // may be a retry.
                self.link.read_arrived().await?;
                if self.link.input.is_empty() && !parser.is_inside_command() {
                    self.breaker.reset();
                }
            }
            self.link.flush().await?;
            has_input = self.link.input.len() > unparsed;
        }
        Ok(())
    }

    /// Frees the input that the pool has no room for, and queues the connection's last reply. All
    /// complete commands have been answered, so the client takes it for that of the next one.
    fn refuse_input(&mut self) {
        failure::short_of_memory(&self.link.share).encode(self.protocol, &mut self.link.output);
        self.multi = None;
        self.link.input = BytesMut::new();
        self.link.held_bytes = 0;
    }

    async fn run_input(&mut self, parser: &mut Parser) -> io::Result<()> {
        let mut context = self.refresh_view();
        while !self.is_closing {
            parser.is_restricted = !self.note_login();
            let parsed = match parser.next(&mut self.link.input) {
                Ok(None) => break,
                Ok(Some(Frame::Command(args))) => self.parse(&args, context),
                Ok(Some(Frame::Oversized)) => Err(errors::COMMAND_TOO_LARGE),
                Err(error) => {
                    self.is_closing = true;
                    Err(error)
                }
            };
            let has_waited = match parsed {
                Ok(Command::Data(data)) if Class::of(&data.parts) != Class::Transaction => {
                    self.add_to_run(data).await?
                }
                Ok(Command::Data(data)) if pipeline::may_join(&data.parts) => {
                    self.add_script(data).await?
                }
                other => Box::pin(self.run_alone(other)).await.map(|()| true)?,
            };
            if has_waited {
                context = self.refresh_view();
                self.login.refresh();
            }
        }
        Ok(())
    }

    /// Returns the context for the next command. It follows the databases' layout unless parsed
    /// commands are pending.
    fn refresh_view(&mut self) -> Context {
        if self.run.parts.is_empty() && self.scripts.is_empty() {
            let before = std::mem::replace(&mut self.view, self.port.keeper.view());
            // A conversion rewrites every key.
            self.watches.has_failed |=
                before.epoch != self.view.epoch && !self.watches.keys.is_empty();
        }
        self.context()
    }

    fn context(&self) -> Context {
        super::context(self.database, self.view.epoch.layout())
    }

    /// Returns true if the client is logged in, and so may run commands.
    ///
    /// It also clears `login_deadline` if the client is logged in, and otherwise sets the deadline
    /// unless one is already running. If the client has authenticated, the connection's buffer
    /// memory is charged to its principal from now on.
    fn note_login(&mut self) -> bool {
        let is_logged_in = self.login.check().is_ok();
        if let Some(identity) = self.login.permit.caller.identity() {
            self.link.share.assign(identity.principal);
        }
        let deadline = || self.link.login_deadline.unwrap_or_else(|| Instant::now() + LOGIN_WITHIN);
        self.link.login_deadline = (!is_logged_in).then(deadline);
        is_logged_in
    }

    /// Checks and parses a command, or queues it after `MULTI`.
    fn parse(&mut self, args: &[Bytes], context: Context) -> Result<Command, Reply> {
        let spec = Spec::of(args).inspect_err(|_| {
            // Close the connection if the input looks like HTTP. A malicious web page could make a
            // browser send a POST to this port, with Redis commands in its body.
            self.is_closing |=
                [&b"post"[..], b"host:"].iter().any(|it| args[0].eq_ignore_ascii_case(it));
        })?;
        self.client.count();
        self.patience.count();
        if !spec.has(Flag::NoAuth) {
            self.login.check_command()?;
        }
        if let Some(multi) = self.multi.as_mut().filter(|_| !spec.has(Flag::NoMulti)) {
            return multi.queue(spec, args).map(Command::Reply);
        }
        let command = spec.parse(args, context);
        self.watches.has_failed |= command.is_err() && spec.name == "watch" && self.multi.is_none();
        let command = command?;
        if let Command::Data(data) = &command {
            data.parts.iter().try_for_each(|part| self.login.permit.part(part))?;
        }
        Ok(command)
    }

    /// Adds a read or a blind write to the pending batch. Returns true if earlier commands had to
    /// be run first.
    async fn add_to_run(&mut self, data: Data) -> io::Result<bool> {
        let (is_write, size) = (data.parts[0].writes(), size_of_parts(&data.parts));
        // `is_apart` is true if the command needs a new batch. Reads and writes never share a
        // batch. Nor does a deletion join a batch that has other kinds of write, because shards
        // apply their parts of a batch independently. If `SET data 1; DEL lock` were one batch
        // across two shards, the lock could be released before the data is written.
        let is_apart = is_write != self.run.is_write || (data.deletes() && self.run.has_update);
        let must_wait = !self.scripts.is_empty()
            || !self.run.parts.is_empty() && (is_apart || !(self.run.size + size).fits());
        if must_wait {
            self.finish_run().await?;
        }
        let run = &mut self.run;
        (run.is_write, run.size) = (is_write, run.size + size);
        run.has_update |= is_write && !data.deletes();
        run.commands.push((data.combine, run.parts.len()..run.parts.len() + data.parts.len()));
        run.parts.extend(data.parts);
        Ok(must_wait)
    }

    /// Adds a script to the pending scripts. Returns true if earlier commands had to be run first.
    async fn add_script(&mut self, data: Data) -> io::Result<bool> {
        let must_wait = !self.run.parts.is_empty() || self.scripts.len() == pipeline::SCRIPTS_MAX;
        if must_wait {
            self.finish_run().await?;
        }
        self.scripts.extend(data.parts);
        Ok(must_wait)
    }

    async fn finish_scripts(&mut self) -> io::Result<()> {
        let parts = std::mem::take(&mut self.scripts);
        let replies = match self.store() {
            Ok(store) => pipeline::run(&store, &self.login.permit, &parts).await,
            Err(error) => vec![Some(error); parts.len()],
        };
        for (part, reply) in parts.into_iter().zip(replies) {
            let reply = match reply {
                Some(reply) => reply,
                None => {
                    let alone = Data { parts: vec![part], combine: Combine::Last };
                    self.execute(Command::Data(alone)).await.unwrap_or_else(|error| error)
                }
            };
            self.reply(reply).await?;
        }
        Ok(())
    }

    async fn finish_run(&mut self) -> io::Result<()> {
        if !self.scripts.is_empty() {
            return Box::pin(self.finish_scripts()).await;
        }
        if self.run.parts.is_empty() {
            return Ok(());
        }
        let run = std::mem::take(&mut self.run);
        // Preallocate for a next batch of similar length. The size limit of a batch bounds this
        // memory.
        self.run.parts.reserve_exact(run.commands.len());
        self.run.commands.reserve_exact(run.commands.len());
        let limit = if run.commands.len() > 1 { RUN_READ_BYTES_MAX } else { READ_BYTES_MAX };
        if self.send(&run, &run.commands, limit).await? {
            return Ok(());
        }
        for command in run.commands.chunks(1) {
            if run.commands.len() == 1 || !self.send(&run, command, READ_BYTES_MAX).await? {
                self.reply(errors::REPLY_TOO_LARGE).await?;
            }
        }
        Ok(())
    }

    /// Runs `commands`, a contiguous slice of `run.commands`, and writes their replies. Returns
    /// false without replying if they read more than `limit` bytes.
    async fn send(
        &mut self,
        run: &Run,
        commands: &[(Combine, Range<usize>)],
        limit: usize,
    ) -> io::Result<bool> {
        let start = commands[0].1.start;
        let parts = &run.parts[start..commands[commands.len() - 1].1.end];
        let within = |range: &Range<usize>| range.start - start..range.end - start;
        let mut members = Vec::with_capacity(parts.len());
        commands.iter().for_each(|(_, range)| group_by_tag(parts, within(range), &mut members));
        let class = if run.is_write { Class::Apply } else { Class::Read };
        let replies = match self.store() {
            Ok(store) => store.run(class, parts, members, limit).await,
            Err(error) => Some(vec![error; parts.len()]),
        };
        let Some(mut replies) = replies else { return Ok(false) };
        for (rule, range) in commands {
            self.encode(failure::combine(*rule, run.is_write, &mut replies[within(range)]));
        }
        drop(replies);

        self.flush_if_large().await?;
        Ok(true)
    }

    async fn run_alone(&mut self, parsed: Result<Command, Reply>) -> io::Result<()> {
        self.finish_run().await?;
        let result = match parsed {
            Ok(Command::Exec) => self.exec().await,
            Ok(command) => self.execute(command).await,
            Err(error) => {
                self.multi.iter_mut().for_each(|multi| multi.is_spoiled = true);
                Err(error)
            }
        };
        self.reply(result.unwrap_or_else(|error| error)).await
    }

    async fn exec(&mut self) -> Result<Reply, Reply> {
        let multi = self.multi.take().ok_or(Reply::error("ERR EXEC without MULTI"))?;
        let (Watches { keys, has_failed }, store) =
            (std::mem::take(&mut self.watches), self.store()?);
        if has_failed && !multi.is_spoiled {
            return Ok(Reply::NullArray);
        }
        let Some(steps) = multi.exec(&store, &self.login.permit, self.database, keys).await? else {
            return Ok(Reply::NullArray);
        };
        let (mut replies, mut due_bytes) = (Vec::new(), 0);
        for step in steps {
            replies.push(match step {
                Step::Done(reply) => reply,
                Step::Due(..) if due_bytes > READ_BYTES_MAX => errors::REPLY_TOO_LARGE,
                Step::Due(spec, args) => {
                    let run = async { self.execute(spec.parse(&args, self.context())?).await };
                    let reply = run.await.unwrap_or_else(|error| error);
                    self.breaker.observe(&reply, Instant::now);
                    due_bytes += reply.size();
                    reply
                }
            });
        }
        Ok(Reply::Array(replies))
    }

    /// Runs a single command, which must not be `EXEC`.
    async fn execute(&mut self, command: Command) -> Result<Reply, Reply> {
        let permit = &self.login.permit;
        match command {
            Command::Reply(reply) => return Ok(reply),
            Command::Probe(reply) => {
                self.port.health.check(&self.stores.gateway).await?;
                return if self.view.is_converting { Err(errors::CONVERTING) } else { Ok(reply) };
            }
            Command::Wait => return self.port.health.wait(&self.stores.gateway).await,
            Command::Data(Data { parts, combine }) => {
                let replies =
                    multi::run_together(&self.store()?, permit, parts, Vec::new()).await?;
                return Ok(combine.of(replies.into_iter().flatten()));
            }
            Command::Keyspace(it) => {
                return keyspace::run(&*self.store()?, permit, self.database, it).await;
            }
            Command::Script(command) => {
                permit.scripts()?;
                return scripts::command(&*self.store()?, permit, command).await;
            }
            Command::Watch(_) if self.multi.is_some() => {
                return Err(Reply::error("ERR WATCH inside MULTI is not allowed"));
            }
            Command::Watch(keys) => {
                let (store, watches) = (self.store(), &mut self.watches);
                let watch = async { multi::watch(&*store?, permit, keys, &mut watches.keys).await };
                return watch.await.inspect_err(|_| watches.has_failed = true);
            }
            Command::Hello(hello) => return self.hello(hello),
            Command::Client(args) => {
                self.publish();
                return clients::command(self.client, &self.login.permit, &mut self.replies, &args);
            }
            Command::Config(args) => {
                return info::config(self.port, &args, async || self.figures().await).await;
            }
            Command::Info(sections) => {
                return info::info(self.port, self.client, &sections, async || {
                    self.figures().await
                })
                .await;
            }
            Command::Multi if self.multi.is_some() => {
                return Err(Reply::error("ERR MULTI calls can not be nested"));
            }
            Command::Multi => self.multi = Some(Multi::default()),
            Command::Exec => unreachable!("it is never queued"),
            Command::Discard => {
                self.multi.take().ok_or(Reply::error("ERR DISCARD without MULTI"))?;
                self.watches = Watches::default();
            }
            Command::Unwatch => self.watches = Watches::default(),
            Command::Select(database) => self.database = database,
            Command::Auth(user, token) => self.login.authenticate(user.as_deref(), &token)?,
            Command::Quit => self.is_closing = true,
            Command::Reset => {
                (self.protocol, self.replies, self.database, self.multi, self.watches) =
                    Default::default();
                self.login.reset();
                self.client.set_name(b"")?;
                return Ok(Reply::status("RESET"));
            }
        }
        Ok(Reply::OK)
    }

    async fn figures(&self) -> Result<info::Figures, Reply> {
        self.port.health.check(&self.stores.gateway).await?;
        info::Figures::read(&*self.store()?, &self.login.permit, self.database).await
    }

    fn hello(&mut self, hello: Hello) -> Result<Reply, Reply> {
        if let Some((user, token)) = &hello.auth {
            self.login.authenticate(Some(user), token)?;
        }
        self.login.check()?;
        hello.name.map_or(Ok(()), |name| self.client.set_name(&name))?;
        self.protocol = hello.protocol.unwrap_or(self.protocol);
        Ok(info::hello(self.client, self.protocol))
    }

    async fn reply(&mut self, reply: Reply) -> io::Result<()> {
        self.encode(reply);
        self.flush_if_large().await
    }

    /// Moves a reply into the output. Only the output is charged to the pool, so no other copy may
    /// remain while a slow client reads it.
    fn encode(&mut self, reply: Reply) {
        self.breaker.observe(&reply, Instant::now);
        if self.replies.admits_next() {
            // Growing in steps would leave a large output with twice the capacity that it needs.
            self.link.output.reserve(reply.size());
            reply.encode(self.protocol, &mut self.link.output);
        }
    }

    async fn flush_if_large(&mut self) -> io::Result<()> {
        if self.link.output.len() >= FREE_BYTES {
            self.link.flush().await?;
        }
        Ok(())
    }

    /// Returns the caller's access to the cluster, for one command or batch.
    fn store(&self) -> Result<Rc<Store>, Reply> {
        if !self.breaker.admits(Instant::now()) {
            return Err(errors::SKIPPED);
        }
        if self.view.is_converting {
            self.stores.gateway.serving().map_err(failure::of)?;
            return Err(errors::CONVERTING);
        }
        Ok(self.stores.of(&self.login.permit.caller).map_err(failure::of)?.at(self.view))
    }

    /// Updates this connection's entry in the `CLIENT LIST` output.
    fn publish(&self) {
        self.client.publish(&self.login.permit.caller, self.database, self.protocol);
    }
}
