//! `SUBSCRIBE` and its like, and the messages that a connection gets from its tenant's feed.

use super::commands::Start;
use super::{Connection, Ending, Surroundings};
use crate::driver::{Errand, Guest, Id, Topic};
use crate::tenant::{Feed, PATTERNS_MAX, Tenants};
use resp::staged::Support;
use resp::{Args, Protocol, Reply, Spec, Subscription, errors};
use std::collections::BTreeSet;
use std::time::Duration;
use wire::auth::{Need, PrincipalId, Scope, rules};

/// The size of the unread output at which a subscriber is disconnected, in bytes.
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// The memory that a subscription counts as, in bytes, and that of each byte of its channel or
/// pattern. The connection, the feed and the driver each have a copy.
const TOPIC_BYTES: usize = 256;
const BYTES_PER_CHANNEL_BYTE: usize = 3;
const BYTES_PER_PATTERN_BYTE: usize = 256;
/// The commands that a subscriber may send in RESP2, where a message looks like a reply.
const ALLOWED_IN_RESP2: [&str; 7] =
    ["subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit", "reset"];

/// The state of a member of a feed.
pub(super) struct Subscriber {
    /// The principal of the feed, and the position of its tenant.
    principal: PrincipalId,
    tenant: usize,
    topics: BTreeSet<Topic>,
    topics_bytes: usize,
    catch_up: CatchUp,
    /// The messages that wait until a transaction's reply is complete.
    held: Vec<u8>,
    /// False if the topics must be checked against the caller's rights.
    pub is_checked: bool,
}

/// The feed's progress for the next command, if that changes subscriptions.
enum CatchUp {
    Unasked,
    Asked,
    Done(Result<(), Reply>),
}

impl Subscriber {
    /// The memory of its subscriptions and held messages, in bytes.
    pub fn bytes(&self) -> usize {
        self.topics_bytes + self.held.len()
    }
}

impl Topic {
    fn bytes(&self) -> usize {
        let each = if self.is_pattern { BYTES_PER_PATTERN_BYTE } else { BYTES_PER_CHANNEL_BYTE };
        TOPIC_BYTES + each * self.name.len()
    }

    /// The start that all of its channels have, on which it needs its permission.
    fn literal_start(&self) -> Vec<u8> {
        self.pattern().map_or_else(|| self.name.to_vec(), |it| it.prefix().collect())
    }
}

impl<G: Guest> Connection<G> {
    /// Runs a command that changes subscriptions. No command may be pending.
    pub(super) fn change_subscriptions<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        spec: &'static Spec,
        Subscription { joins, is_pattern, names }: Subscription,
    ) -> Result<Start, Reply> {
        let topic = |name: &[u8]| Topic { is_pattern, name: name.into() };
        let mut topics = Vec::from_iter(names.iter().map(|name| topic(name)));
        if joins {
            self.check_may_subscribe(cx, &topics)?;
        } else if topics.is_empty() {
            let all = self.subscriber.iter().flat_map(|it| &it.topics);
            topics.extend(all.filter(|it| it.is_pattern == is_pattern).cloned());
        }

        if joins || self.subscriber.is_some() {
            let Some(result) = self.catch_up(cx)? else { return Ok(Start::Waits) };
            if joins {
                result.and_then(|()| self.check_room(cx, &topics))?;
            }
        }

        for topic in &topics {
            self.set_subscribed(cx.id, cx.tenants, topic, joins);
            self.confirm(spec, Reply::bulk(topic.name.to_vec()));
        }
        if topics.is_empty() {
            self.confirm(spec, Reply::Null);
        }
        self.guest.on_answered(spec, Duration::ZERO, false, &[]);
        Ok(Start::Started)
    }

    /// Returns the reply to a command that a subscriber may not run as usual.
    #[cold]
    pub(super) fn reply_to_subscriber(&self, spec: &Spec, words: Args<'_>) -> Option<Reply> {
        if self.protocol == Protocol::Resp3 || self.count_topics() == 0 {
            return None;
        }
        if spec.name == "ping" && words.len() <= 2 {
            let text = words.get(1).map(|it| it.to_vec()).unwrap_or_default();
            return Some(Reply::Array(vec![Reply::bulk("pong"), Reply::bulk(text)]));
        }

        (!ALLOWED_IN_RESP2.contains(&spec.name)).then(|| {
            Reply::error(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                spec.name
            ))
        })
    }

    /// Does what a member of a feed must do without any command.
    #[cold]
    pub(super) fn attend_to_subscriber<L: Default>(&mut self, cx: &mut Surroundings<'_, L>) {
        self.release_messages();
        let subscriber = self.subscriber.as_mut().expect("it is a member");
        let is_done =
            subscriber.topics.is_empty() && matches!(subscriber.catch_up, CatchUp::Unasked);
        if is_done || self.ending == Ending::Closing {
            return self.leave_feed(cx.id, cx.tenants);
        }

        match &self.login {
            Some(_) => self.check_topics(),
            None if matches!(self.prepared, Some(Err(_))) => self.close(),
            None if self.errand.is_none() => drop(self.prepare(cx, Errand::Authorize)),
            None => {}
        }
    }

    /// Ends all subscriptions without a reply.
    pub(super) fn leave_feed<L: Default>(&mut self, id: Id, tenants: &mut Tenants<L>) {
        let Some(subscriber) = &self.subscriber else { return };
        for topic in subscriber.topics.clone() {
            self.set_subscribed(id, tenants, &topic, false);
        }

        if let Some(feed) = self.feed(tenants) {
            feed.leave(id);
        }
        self.subscriber = None;
    }

    pub(super) fn on_caught_up(&mut self, result: Result<(), Reply>) {
        if let Some(subscriber) = &mut self.subscriber {
            subscriber.catch_up = CatchUp::Done(result);
        }
    }

    /// Ends the connection if it has subscribed, because it could miss a message. Otherwise its
    /// next command fails with `error`, or asks again.
    pub(super) fn on_feed_ended(&mut self, error: Option<&Reply>) {
        if self.count_topics() > 0 {
            return self.close();
        }
        if let Some(subscriber) = &mut self.subscriber {
            subscriber.catch_up =
                error.map_or(CatchUp::Unasked, |it| CatchUp::Done(Err(it.clone())));
        }
    }

    /// Adds a message to the output. Returns false if the connection ends instead.
    pub(super) fn on_message(&mut self, words: &[&[u8]]) -> bool {
        let bytes = self.memory_bytes() + words.iter().map(|it| it.len()).sum::<usize>();
        let is_keeping_up =
            self.output().len() < BACKLOG_BYTES_MAX && self.guest.reserve(bytes).is_ok();
        if !is_keeping_up || self.ending == Ending::Closing {
            self.close();
            return false;
        }

        let subscriber = self.subscriber.as_mut().expect("the feed has only members");
        resp::push(words, &[], self.protocol, &mut subscriber.held);
        self.release_messages();
        true
    }

    fn release_messages(&mut self) {
        if let Some(subscriber) = &mut self.subscriber
            && !self.tail.is_unfinished()
        {
            self.output.bytes.append(&mut subscriber.held);
            subscriber.held.shrink_to(super::KEPT_BYTES);
        }
    }

    fn check_may_subscribe<L>(
        &mut self,
        cx: &Surroundings<'_, L>,
        topics: &[Topic],
    ) -> Result<(), Reply> {
        let checked = match &cx.view.refusal {
            Some(refusal) => Err(refusal.clone()),
            None if cx.view.support < Support::Steps => Err(errors::NEEDS_STEPS),
            None => topics.iter().try_for_each(|topic| self.check_topic(topic)),
        };
        if checked.is_err()
            && let Some(subscriber) = &mut self.subscriber
        {
            subscriber.catch_up = CatchUp::Unasked;
        }
        checked
    }

    fn check_topic(&mut self, topic: &Topic) -> Result<(), Reply> {
        let scope = Scope::Name(&topic.literal_start());
        self.check_need(Need { verbs: rules::CHANNEL_READ, scope })
    }

    /// Ends the connection if its caller has changed, or may no longer read one of its topics.
    fn check_topics(&mut self) {
        let subscriber = self.subscriber.as_mut().expect("it is a member");
        if std::mem::replace(&mut subscriber.is_checked, true) {
            return;
        }

        let is_same = self.login.as_ref().is_some_and(|it| it.principal == subscriber.principal);
        let topics = subscriber.topics.clone();
        if !is_same || topics.iter().any(|topic| self.check_topic(topic).is_err()) {
            self.close();
        }
    }

    fn check_room<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        topics: &[Topic],
    ) -> Result<(), Reply> {
        let patterns = topics.iter().filter(|it| it.is_pattern).map(|it| &it.name[..]);
        if !self.feed(cx.tenants).is_some_and(|feed| feed.has_room_for(patterns)) {
            let text = format!("ERR a user may subscribe to {PATTERNS_MAX} different patterns");
            return Err(Reply::error(text));
        }
        self.guest.reserve(self.memory_bytes() + topics.iter().map(Topic::bytes).sum::<usize>())
    }

    /// Has the feed catch up. Returns the result once there is one.
    fn catch_up<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
    ) -> Result<Option<Result<(), Reply>>, Reply> {
        match self.subscriber.as_mut().map(|it| &mut it.catch_up) {
            Some(CatchUp::Asked) => return Ok(None),
            Some(state @ CatchUp::Done(_)) => {
                let CatchUp::Done(result) = std::mem::replace(state, CatchUp::Unasked) else {
                    unreachable!("it was just matched")
                };
                return Ok(Some(result));
            }
            Some(CatchUp::Unasked) | None => {}
        }

        if self.enter_tenant(cx)?.is_none() {
            return Ok(None);
        }
        let (principal, tenant) = self.parts.tenant;
        let subscriber = self.subscriber.get_or_insert_with(|| {
            Box::new(Subscriber {
                principal,
                tenant,
                topics: BTreeSet::new(),
                topics_bytes: 0,
                catch_up: CatchUp::Unasked,
                held: Vec::new(),
                is_checked: true,
            })
        });

        subscriber.catch_up = CatchUp::Asked;
        if subscriber.topics.is_empty() {
            subscriber.tenant = tenant;
        }
        if let Some(feed) = self.feed(cx.tenants) {
            feed.catch_up(cx.id);
        }
        Ok(None)
    }

    fn set_subscribed<L: Default>(
        &mut self,
        id: Id,
        tenants: &mut Tenants<L>,
        topic: &Topic,
        joins: bool,
    ) {
        let feed = self.feed(tenants);
        let Some(subscriber) = &mut self.subscriber else { return };
        if joins && subscriber.topics.insert(topic.clone()) {
            subscriber.topics_bytes += topic.bytes();
            feed.expect("it has just caught up").subscribe(id, topic);
            self.guest.on_subscribed(topic, true);
        } else if !joins && subscriber.topics.remove(topic) {
            subscriber.topics_bytes -= topic.bytes();
            feed.into_iter().for_each(|feed| feed.unsubscribe(id, topic));
            self.guest.on_subscribed(topic, false);
        }
    }

    /// Tells the client that a command has dealt with one of its names.
    fn confirm(&mut self, spec: &Spec, name: Reply) {
        let last = [name, Reply::Integer(self.count_topics() as i64)];
        resp::push(&[spec.name.as_bytes()], &last, self.protocol, &mut self.output.bytes);
    }

    fn count_topics(&self) -> usize {
        self.subscriber.as_ref().map_or(0, |it| it.topics.len())
    }

    /// Returns the feed of which the connection is a member, unless its tenant has ended.
    fn feed<'t, L: Default>(&self, tenants: &'t mut Tenants<L>) -> Option<&'t mut Feed> {
        let subscriber = self.subscriber.as_ref()?;
        let tenant = tenants.get(subscriber.tenant)?;
        (tenant.principal == subscriber.principal).then_some(&mut tenant.feed)
    }
}
