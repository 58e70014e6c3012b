//! Parses a connection's next command, and starts it.
//!
//! A command that must wait stays in the input, and is parsed again later.

use super::answers::{Answer, Muting};
use super::multi::{Multi, Watches};
use super::routing::Class;
use super::{Connection, Ending, Surroundings};
use crate::driver::{Errand, Finished, Guest};
use client_core::core::Moment;
use lua::Script;
use resp::{
    Args, Command, Context, Eval, Flag, Form, Frame, Plan, Protocol, Reply, ReplyMode, Shape, Spec,
    errors,
};
use std::sync::Arc;
use wire::auth::{Denial, Need, Scope, Verb};
use wire::cache::steps::DIGEST_BYTES;

/// The number of words for which parsing a command allocates nothing.
const USUAL_WORDS: usize = 12;

/// Whether a command has left the input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Started,
    Waits,
}

/// The errand for which a connection waits.
pub(super) enum Running {
    /// The next command needs its caller or its script.
    Preparation,
    /// A command, its start, and the protocol that it selects if it succeeds.
    Command(&'static Spec, Moment, Option<Protocol>),
}

impl<G: Guest> Connection<G> {
    /// Starts the next command of the input, or of a transaction's tail. Returns false if there is
    /// none that can start now.
    #[inline]
    pub(super) fn start_next<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
    ) -> bool {
        if !self.tail.is_empty() {
            self.continue_tail(cx, plan);
            return true;
        }
        if self.blocked.is_some() {
            return self.continue_blocked(cx, plan);
        }
        if self.ending == Ending::Closing {
            return false;
        }
        self.is_draining = false;

        let frame = self.parser.next(self.input.unread());
        let bytes = match frame {
            Ok(Frame::Command(bytes)) => {
                if self.start_parsed(cx, plan) == Start::Waits {
                    return false;
                }
                self.prepared = None;
                bytes
            }
            Ok(Frame::Incomplete) => {
                self.is_starved = true;
                self.parser.trim();
                return false;
            }
            Ok(Frame::Skipped(bytes)) => bytes,
            Ok(Frame::Oversized(bytes)) => {
                self.reject(cx.now, None, errors::COMMAND_TOO_LARGE);
                bytes
            }
            Err(error) => {
                self.refuse(error);
                return false;
            }
        };
        self.input.consume(bytes);
        true
    }

    /// Starts the command that the parser has just found.
    #[inline(always)]
    fn start_parsed<L: Default>(&mut self, cx: &mut Surroundings<'_, L>, plan: &mut Plan) -> Start {
        // The words borrow from the input and the parser, while the command changes the connection.
        let input = std::mem::take(&mut self.input);
        let parser = std::mem::take(&mut self.parser);

        let words = parser.words(input.unread());
        let start = if words.len() <= USUAL_WORDS {
            let count = words.len();
            let mut usual = [&[][..]; USUAL_WORDS];
            usual.iter_mut().zip(words).for_each(|(slot, word)| *slot = word);
            self.start_words(cx, plan, &usual[..count])
        } else {
            self.start_words(cx, plan, &Vec::from_iter(words))
        };

        self.input = input;
        self.parser = parser;
        start
    }

    pub(super) fn start_words<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        words: Args<'_>,
    ) -> Start {
        let spec = match Spec::of(words) {
            Ok(spec) => spec,
            Err(error) => {
                // A malicious web page could make a browser send a POST to this port, with Redis
                // commands in its body.
                if [&b"post"[..], b"host:"].iter().any(|it| words[0].eq_ignore_ascii_case(it)) {
                    self.close();
                }
                return self.reject(cx.now, None, error);
            }
        };

        if let Some(Err(error)) = self.prepared.take_if(|it| it.is_err()) {
            return self.reject(cx.now, Some(spec), error);
        }
        if self.login.is_none() && !spec.has(Flag::NoAuth) {
            return self.prepare(cx, Errand::Authorize);
        }

        if self.subscriber.is_some()
            && let Some(reply) = self.reply_to_subscriber(spec, words)
        {
            self.answer(cx.now, Some(spec), reply);
            return Start::Started;
        }

        plan.reset(self.context(cx));
        if self.multi.is_some() && !spec.has(Flag::NoMulti) {
            return self.queue(cx, plan, spec, words);
        }
        self.run(cx, plan, spec, words)
    }

    /// Runs a command that is not queued.
    #[inline(always)]
    pub(super) fn run<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        words: Args<'_>,
    ) -> Start {
        let started = match spec.parse(words, plan) {
            Ok(Command::Data(shape)) => self.check_rights(plan).and_then(|()| {
                let class = Class::of(plan);
                self.start_plan(cx, plan, spec, class, Answer::Shaped(shape), Vec::new())
            }),
            Ok(Command::Eval(eval)) => self.start_script(cx, plan, spec, eval, words),
            Ok(Command::Blocking(it)) => self.start_attempt(cx, plan, spec, it, words),
            Ok(Command::Publish) => self.publish(cx, plan, spec, words),
            Ok(command) => self.run_control(cx, plan, spec, command),
            Err(error) => return self.reject(cx.now, Some(spec), error),
        };

        started.unwrap_or_else(|error| {
            self.answer(cx.now, Some(spec), error);
            Start::Started
        })
    }

    #[inline(never)]
    fn publish<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        words: Args<'_>,
    ) -> Result<Start, Reply> {
        self.check_rights(plan)?;
        let answer = Answer::Shaped(self.shape_of_publish(words));
        self.start_plan(cx, plan, spec, Class::Deletion, answer, Vec::new())
    }

    pub(super) fn shape_of_publish(&self, words: Args<'_>) -> Shape {
        Shape::of_one(Form::Constant(self.guest.count_receivers(words[1])))
    }

    fn start_script<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        eval: Eval,
        words: Args<'_>,
    ) -> Result<Start, Reply> {
        self.check_need(Need { verbs: Verb::ScriptRun.into(), scope: Scope::Cluster })?;
        let Some(script) = self.find_script(eval, words) else {
            return self.look_for_script(cx, eval, words).ok_or(errors::NOSCRIPT);
        };

        if !eval.is_read_only
            && let ([key], args) = eval.keys_and_args(words)
            && let Some(shortcut) = script.shortcut()
            && let Some(limit) = shortcut.plan(key, args, plan)
        {
            // If a permission is missing, Lua finds out whether this call needs it.
            if self.may_read_and_write(plan) {
                let answer = Answer::Shortcut(Arc::clone(shortcut), limit);
                return self.start_plan(cx, plan, spec, Class::Script, answer, Vec::new());
            }
            plan.truncate(0);
        }

        let shape = eval.plan(words, script.digest(), self.protocol, plan)?;
        self.check_rights(plan)?;
        self.start_plan(cx, plan, spec, Class::Script, Answer::Shaped(shape), vec![script])
    }

    /// Returns the script of a call, if the node has it.
    pub(super) fn find_script(&mut self, eval: Eval, words: Args<'_>) -> Option<Script> {
        if !eval.is_digest {
            return Some(self.guest.learn(eval.script(words)));
        }

        let mut digest = <[u8; DIGEST_BYTES]>::try_from(eval.script(words)).ok()?;
        digest.make_ascii_lowercase();
        self.guest.script(&digest)
    }

    /// Has the cluster searched for a script that the node lacks. Returns `None` if that was done.
    pub(super) fn look_for_script<L>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        eval: Eval,
        words: Args<'_>,
    ) -> Option<Start> {
        let digest = eval.script(words);
        let is_worthwhile = self.prepared.is_none() && digest.len() == DIGEST_BYTES;
        is_worthwhile
            .then(|| self.prepare(cx, Errand::FindScript(digest.to_ascii_lowercase().into())))
    }

    /// Runs a command that is not about keys.
    #[inline(never)]
    fn run_control<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        plan: &mut Plan,
        spec: &'static Spec,
        command: Command,
    ) -> Result<Start, Reply> {
        let reply = match command {
            Command::Reply(reply) => reply,
            Command::Probe(reply) if cx.view.refusal.is_none() && self.guest.is_healthy() => reply,
            Command::Select(database) => {
                self.select(database);
                Reply::OK
            }
            Command::Quit => {
                self.close();
                Reply::OK
            }
            Command::Multi if self.multi.is_some() => {
                return Err(Reply::error("ERR MULTI calls can not be nested"));
            }
            Command::Multi => {
                self.multi = Some(Multi::default());
                Reply::OK
            }
            Command::Exec => return self.exec(cx, plan, spec),
            Command::Discard => {
                self.multi.take().ok_or(Reply::error("ERR DISCARD without MULTI"))?;
                self.watches = Watches::default();
                Reply::OK
            }
            Command::Unwatch => {
                self.watches = Watches::default();
                Reply::OK
            }

            // The other commands change how replies are sent, or must see all earlier commands.
            _ if !self.pending.is_empty() => return Ok(self.drain()),
            Command::Watch(keys) => return self.watch(cx, plan, spec, &keys),
            Command::Subscription(it) => return self.change_subscriptions(cx, spec, it),
            Command::Replies(mode) => {
                self.muting = match mode {
                    ReplyMode::On => Muting::None,
                    ReplyMode::Skip if self.muting != Muting::All => Muting::Next(2),
                    ReplyMode::Skip | ReplyMode::Off => Muting::All,
                };
                Reply::OK
            }
            command => return self.start_errand(cx, spec, command),
        };

        self.answer(cx.now, Some(spec), reply);
        Ok(Start::Started)
    }

    fn start_errand<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        spec: &'static Spec,
        command: Command,
    ) -> Result<Start, Reply> {
        let mut selected_protocol = None;
        match &command {
            Command::Keyspace(_) | Command::Script(_) if self.is_skipping(cx.now) => {
                return Err(errors::SKIPPED);
            }
            Command::Auth(..) => self.forget_login(),
            Command::Hello(hello) => {
                selected_protocol = hello.protocol;
                self.forget_login();
            }
            Command::Reset => {
                self.select(0);
                self.protocol = Protocol::Resp2;
                self.muting = Muting::None;
                self.leave_feed(cx.id, cx.tenants);
                self.forget_login();
                self.multi = None;
                self.watches = Watches::default();
            }
            _ => {}
        }

        let errand = Errand::Run { command, database: self.database, protocol: self.protocol };
        cx.errands.push_back((cx.id, errand));
        self.errand = Some(Running::Command(spec, cx.now, selected_protocol));
        Ok(Start::Started)
    }

    /// Starts an errand that the next command needs, once all earlier commands are answered.
    pub(super) fn prepare<L>(&mut self, cx: &mut Surroundings<'_, L>, errand: Errand) -> Start {
        if self.pending.is_empty() {
            cx.errands.push_back((cx.id, errand));
            self.errand = Some(Running::Preparation);
        }
        self.drain()
    }

    pub(super) fn finish_errand(&mut self, now: Moment, running: Running, finished: Finished) {
        let Finished { reply, login, .. } = finished;
        match running {
            Running::Preparation if login.is_some() => self.login = login,
            Running::Preparation if reply.is_error() => self.prepared = Some(Err(reply)),
            Running::Preparation => self.prepared = Some(Ok(())),
            Running::Command(spec, since, protocol) => {
                self.protocol = protocol.filter(|_| !reply.is_error()).unwrap_or(self.protocol);
                self.note_failure(now, since, &reply);
                self.send_reply(now, since, Some(spec), &reply);
            }
        }
    }

    /// Has the next command wait until all pending ones are answered.
    pub(super) fn drain(&mut self) -> Start {
        self.is_draining = true;
        Start::Waits
    }

    /// Answers a command that cannot run. That makes an open transaction fail, or the next one if
    /// the command is `WATCH`.
    pub(super) fn reject(
        &mut self,
        now: Moment,
        spec: Option<&'static Spec>,
        error: Reply,
    ) -> Start {
        match &mut self.multi {
            Some(multi) => multi.is_spoiled = true,
            None => self.watches.has_failed |= spec.is_some_and(|it| it.name == "watch"),
        }
        self.answer(now, spec, error);
        Start::Started
    }

    #[inline]
    pub(super) fn context<L>(&self, cx: &Surroundings<'_, L>) -> Context {
        Context { database: self.database, layout: cx.view.epoch.layout(), now_us: cx.unix_us }
    }

    fn select(&mut self, database: u8) {
        self.database = database;
        self.guest.on_selected(database);
    }

    /// Checks the permissions for a plan's steps. The engines check them too, but they refuse a
    /// request as a whole, so one forbidden command would fail every command in its batch.
    #[inline]
    pub(super) fn check_rights(&mut self, plan: &Plan) -> Result<(), Reply> {
        let rights = self.login.as_ref().and_then(|login| login.rights.as_ref());
        rights.and_then(|it| plan.lacking(it)).map_or(Ok(()), |need| self.check_need(need))
    }

    #[inline]
    pub(super) fn check_need(&mut self, need: Need<'_>) -> Result<(), Reply> {
        let rights = self.login.as_ref().and_then(|login| login.rights.as_ref());
        if rights.is_none_or(|it| it.meets(need)) {
            return Ok(());
        }

        let denial = Denial::Lacks(need).to_string();
        self.guest.on_denied(&denial);
        Err(errors::denied(&denial))
    }

    /// True if the caller may both read and write the key of a plan's first step.
    fn may_read_and_write(&self, plan: &Plan) -> bool {
        let Some(rights) = self.login.as_ref().and_then(|it| it.rights.as_ref()) else {
            return true;
        };
        let name = plan.steps().next().expect("a plan has a step").key.name;
        rights.allows(Verb::CacheRead, name) && rights.allows(Verb::CacheWrite, name)
    }
}
