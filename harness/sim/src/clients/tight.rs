//! A client that fills and empties the names of one hash tag, one call at a time.
//!
//! It knows exactly what it has stored. So it detects data that was lost, a refused write that took
//! effect, and a removal that was refused.

use super::sends::encode;
use std::ops::Range;
use wire::Header;
use wire::layout::Layout;

use engine::time::{Duration, Time};
use std::collections::VecDeque;
use wire::cache::namespaces::Policy;
use wire::message::{
    CacheDelete, CachePut, Delivery, Done, Error, Expect, LockAcquire, LockMode, LockRelease,
    OnFull, QueueAck, QueuePop, QueuePush, SessionOpen,
};
use wire::random::Random;
use wire::{Call, Code, Request};

/// A TTL that outlasts the run.
const FOREVER_MS: u32 = 600_000;
/// The id of the first worker's session is this byte, repeated.
const FIRST_SESSION: u8 = 0x70;
/// The same for the sessions of their administrators.
const FIRST_ADMINISTRATOR_SESSION: u8 = 0x80;
const RETRY_AFTER: Duration = Duration::from_millis(10);
const RESEND_AFTER: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Service {
    Queue,
    /// Keys in a namespace that never evicts.
    Pinned,
    Evictable,
    Locks,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Aim {
    /// Fill and empty in turn.
    Cycle {
        fills: bool,
    },
    /// Add until the first refusal.
    Fill,
    Empty,
    Rest,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Open,
    /// Opens the session in which an administrator pins the namespace.
    OpenAsAdministrator,
    Pin,
    Add(Item),
    Pop(Item),
    /// Removes an item. A message needs its delivery number.
    Remove(Item, u32),
}

#[derive(Clone, Copy, Debug)]
struct Item {
    number: u64,
    bytes: usize,
    /// The version, message id or fencing token.
    token: u64,
}

/// A worker's request, for the leader of `shard`.
pub(crate) struct Ask {
    pub shard: u32,
    pub frame: Vec<u8>,
    /// True if only an administrator may make the request.
    pub is_privileged: bool,
}

pub(crate) struct Worker {
    id: u8,
    pub service: Service,
    pub aim: Aim,
    /// The number of items at which the worker turns back, if it was not refused before.
    pub items_max: usize,
    pub calls: u64,
    pub namespace: &'static str,
    /// The error of the last write that was refused for lack of room, until it is taken.
    pub refusal: Option<Code>,
    /// True if the worker gives a write up when its tenant has used its share. That is safe only
    /// while no attempt can be late.
    pub heeds_share: bool,
    /// The id of the first attempt of the current call, and of the last attempt so far.
    attempts: Range<u64>,
    prefix: String,
    items: VecDeque<Item>,
    added: u64,
    action: Option<Action>,
    send_at: Time,
    rng: Random,
}

/// True if an error's text says that the caller's share has no room.
fn is_for_share(text: &[u8]) -> bool {
    text.starts_with(b"this principal has used its share")
        || text.starts_with(b"other principals have filled")
}

impl Worker {
    pub fn new(id: u8, service: Service, namespace: &'static str, seed: u64) -> Worker {
        let prefix = format!("{namespace}/{{{seed:x}}}");
        let rng = Random::new(seed);
        let (items, action, aim) = (VecDeque::new(), Some(Action::Open), Aim::Rest);
        Worker {
            id,
            service,
            aim,
            items_max: 0,
            calls: 1,
            namespace,
            refusal: None,
            heeds_share: false,
            attempts: 1..1,
            prefix,
            items,
            added: 0,
            action,
            send_at: Time::ZERO,
            rng,
        }
    }

    pub fn rests(&self) -> bool {
        self.aim == Aim::Rest && self.action.is_none()
    }

    /// The shard that has the worker's names.
    pub fn shard(&self, layout: Layout) -> u32 {
        layout.shard(self.prefix.as_bytes())
    }

    pub fn describe(&self) -> String {
        format!("{:?} of {}", self.action, self.prefix)
    }

    /// The size of the stored values or messages.
    pub fn bytes(&self) -> u64 {
        self.items.iter().map(|it| it.bytes as u64).sum()
    }

    /// Handles a reply, unless it is for another worker or an earlier call.
    pub fn on_reply(&mut self, now: Time, header: &Header, body: &[u8]) -> Result<(), String> {
        let is_own =
            header.request as u8 == self.id && self.attempts.contains(&(header.request >> 8));
        let Some(action) = self.action.filter(|_| is_own) else { return Ok(()) };
        self.send_at = now;

        let error = Error::decode(body).ok().filter(|_| header.kind == Error::KIND);
        let code = error.and_then(|it| Code::from_number(it.code));
        let is_at_share = self.heeds_share && error.is_some_and(|it| is_for_share(it.text));
        let is_retried = matches!(
            code,
            Some(
                Code::NotLeader
                    | Code::WrongShard
                    | Code::Unavailable
                    | Code::Busy
                    | Code::LevelTooLow
                    | Code::UnknownKind
            )
        );
        if is_retried && !(is_at_share && code == Some(Code::Busy)) {
            self.send_at = now + RETRY_AFTER;
            return Ok(());
        }

        self.action = self.on_outcome(action, code, body)?;
        self.calls += 1;
        self.attempts = self.attempts.end..self.attempts.end;
        Ok(())
    }

    /// Returns the next attempt of a call, if one is due.
    pub fn step(&mut self, now: Time, layout: Layout) -> Option<Ask> {
        self.action = self.action.or_else(|| self.choose());
        let action = self.action.filter(|_| self.send_at <= now)?;

        self.send_at = now + RESEND_AFTER;
        self.attempts.end += 1;
        Some(self.ask(action, layout))
    }

    fn choose(&mut self) -> Option<Action> {
        match (self.aim, self.items.front().copied()) {
            (Aim::Rest, _) => return None,
            (Aim::Fill | Aim::Cycle { fills: true }, _) if self.items.len() < self.items_max => {
                return Some(Action::Add(Item {
                    number: self.added,
                    bytes: self.rng.usize(2_000..7_000),
                    token: 0,
                }));
            }
            (Aim::Empty | Aim::Cycle { fills: false }, Some(item)) => {
                return Some(if self.service == Service::Queue {
                    Action::Pop(item)
                } else {
                    Action::Remove(item, 0)
                });
            }
            _ => self.turn_back(),
        }
        None
    }

    fn turn_back(&mut self) {
        self.aim = if let Aim::Cycle { fills } = self.aim {
            Aim::Cycle { fills: !fills }
        } else {
            Aim::Rest
        };
    }

    /// Checks a call's outcome, and returns the action that must follow it.
    fn on_outcome(
        &mut self,
        action: Action,
        code: Option<Code>,
        body: &[u8],
    ) -> Result<Option<Action>, String> {
        match (action, code) {
            (Action::Open, None) if self.service == Service::Pinned => {
                return Ok(Some(Action::OpenAsAdministrator));
            }
            (Action::OpenAsAdministrator, None) => return Ok(Some(Action::Pin)),
            (Action::Open | Action::Pin, None) => {}
            // A split took the worker's names to the child just before its session opened in the
            // parent.
            (Action::Pin | Action::Add(_), Some(Code::SessionUnknown)) if self.added == 0 => {
                return Ok(Some(Action::Open));
            }
            (Action::Add(item), None) => {
                let token = Done::decode(body).map_err(|why| why.to_string())?.token;
                self.items.push_back(Item { token, ..item });
                self.added += 1;
            }
            // Keep pressing for a while, so that a limit is tested under faults.
            (
                Action::Add(_),
                Some(
                    Code::StateFull
                    | Code::QueueMemory
                    | Code::QueueDisk
                    | Code::NamespaceFull
                    | Code::Busy,
                ),
            ) => {
                self.refusal = code;
                if self.aim == Aim::Fill || self.rng.u32(..20) == 0 {
                    self.turn_back();
                }
            }
            (Action::Pop(item), None) => {
                let it = Delivery::decode(body).map_err(|why| why.to_string())?;
                hold!(
                    it.id == item.token && it.payload == value(item),
                    "message {} came in place of {item:?}",
                    it.id
                );
                return Ok(Some(Action::Remove(item, it.delivery)));
            }
            (Action::Remove(..), None) => _ = self.items.pop_front(),
            (Action::Remove(..), Some(Code::KeyUnknown)) if self.service == Service::Evictable => {
                _ = self.items.pop_front()
            }
            _ => return Err(format!("{action:?} of {} got {code:?}", self.prefix)),
        }
        Ok(None)
    }

    fn ask(&self, action: Action, layout: Layout) -> Ask {
        let is_privileged = matches!(action, Action::OpenAsAdministrator | Action::Pin);
        let first_session = if is_privileged { FIRST_ADMINISTRATOR_SESSION } else { FIRST_SESSION };
        let session = [first_session + self.id; 16];
        let name = self.prefix.as_bytes();
        let call = Call { session, sequence: self.calls, answered_below: self.calls };
        let (key, value) = match action {
            Action::Add(it) | Action::Remove(it, _) => {
                (format!("{}{:0200}", self.prefix, it.number), value(it))
            }
            _ => Default::default(),
        };
        let (key, value) = (key.as_bytes(), &value[..]);
        let request: Request<'_> = match (action, self.service) {
            (Action::Open | Action::OpenAsAdministrator, _) => {
                SessionOpen { session, ttl_ms: FOREVER_MS }.into()
            }
            (Action::Pin, _) => {
                Policy::DEFAULT.request_with(OnFull::Refuse, call, self.namespace.as_bytes()).into()
            }
            (Action::Pop(_), _) => {
                QueuePop { call, wait_ms: 0, visibility_ms: FOREVER_MS, name }.into()
            }
            (Action::Add(_), Service::Queue) => {
                QueuePush { call, priority: 0, name, payload: value }.into()
            }
            (Action::Add(_), Service::Locks) => {
                LockAcquire { call, mode: LockMode::Exclusive, wait_ms: 0, lease_ms: 0, name: key }
                    .into()
            }
            (Action::Add(_), _) => {
                CachePut { call, expect: Expect::Absent, version: 0, ttl_ms: 0, key, value }.into()
            }
            (Action::Remove(it, delivery), Service::Queue) => {
                QueueAck { call, id: it.token, delivery, name }.into()
            }
            (Action::Remove(it, _), Service::Locks) => {
                LockRelease { call, fence: it.token, name: key }.into()
            }
            (Action::Remove(it, _), _) => {
                CacheDelete { call, expect: Expect::Version, version: it.token, key }.into()
            }
        };

        let shard = self.shard(layout);
        let frame = encode(shard, (self.attempts.end - 1) << 8 | u64::from(self.id), &request);
        Ask { shard, frame, is_privileged }
    }
}

fn value(item: Item) -> Vec<u8> {
    vec![item.number as u8; item.bytes]
}
