//! Runs the asynchronous procedures of the `resp` crate on a client core, in simulated time.

use super::wires::{Network, Wires, settings};
use crate::clients::encoded::Encoded;
use std::ops::Range;

use bytes::Bytes;
use client::core::{
    CallId, Caller, Core, Failure, Finished, Moment, Outcome, Reply, SessionKey, Submission,
};
use resp::{Fault, Shards};
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use wire::layout::Layout;
use wire::message::CacheRequest;
use wire::random::Random;
use wire::{Code, Request};

const CALL_LIMIT: Duration = Duration::from_millis(1_500);

type Answer = Result<(u64, Bytes), Fault>;

/// A client that runs tasks, each of which yields a `T`.
pub(super) struct Runner<T> {
    pub client: Client,
    wires: Wires,
    tasks: Vec<Pin<Box<dyn Future<Output = T>>>>,
}

#[derive(Clone)]
pub(super) struct Client(Rc<RefCell<Calls>>);

struct Calls {
    core: Core<Encoded>,
    now: Moment,
    /// The calls that a task still awaits, with their results.
    awaited: Vec<(CallId, Option<Answer>)>,
}

/// A call in flight. Dropping it abandons the call.
struct Pending(Client, CallId);

impl<T> Runner<T> {
    /// The client's connections take their indexes from `indexes`.
    pub fn new(rng: &mut Random, indexes: Range<u32>) -> Runner<T> {
        let calls = Calls {
            core: Core::new(Moment(0), settings(rng)),
            now: Moment(0),
            awaited: Vec::new(),
        };
        Runner {
            client: Client(Rc::new(calls.into())),
            wires: Wires::new(rng.u64(..), indexes),
            tasks: Vec::new(),
        }
    }

    pub fn knows_cluster(&self) -> bool {
        self.client.0.borrow().core.map().is_some()
    }

    /// True if the client knows the cluster, and has no task.
    pub fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.knows_cluster()
    }

    pub fn start(&mut self, task: impl Future<Output = T> + 'static) {
        self.tasks.push(Box::pin(task));
    }

    /// Drops the tasks, as a server's crash would. Returns false if there was none.
    pub fn kill(&mut self) -> bool {
        !std::mem::take(&mut self.tasks).is_empty()
    }

    /// Runs the client and its tasks, until one has a result. Returns that.
    pub fn step(&mut self, network: &mut Network) -> Option<T> {
        let now = Moment(network.now.0);
        {
            let Calls { core, awaited, now: clock } = &mut *self.client.0.borrow_mut();
            let mut finish = |Finished { call, outcome, .. }: Finished<'_, Encoded>| {
                awaited
                    .iter_mut()
                    .filter(|it| it.0 == call)
                    .for_each(|it| _ = it.1.get_or_insert_with(|| answer(&outcome)));
            };
            *clock = now;
            core.tick(now);
            for (link, header, body) in self.wires.exchange(network, core) {
                core.on_frame(now, link, &header, &body).map(&mut finish);
            }
            std::iter::from_fn(|| core.next_finished()).for_each(finish);
        }

        let context = &mut Context::from_waker(Waker::noop());
        for at in 0..self.tasks.len() {
            if let Poll::Ready(result) = self.tasks[at].as_mut().poll(context) {
                drop(self.tasks.remove(at));
                return Some(result);
            }
        }
        None
    }
}

fn answer(outcome: &Outcome<'_>) -> Answer {
    let code = match outcome {
        Outcome::Done { reply, .. } => {
            let (number, rows) = match reply {
                Reply::Queue(it) => (it.cursor, it.rows),
                Reply::Lines(it) => (it.cursor, it.rows),
                Reply::Changes(it) => (it.cursor, it.rows),
                Reply::Values(it) => (it.mark, it.rows),
                Reply::Value { version, value } => (*version, *value),
                other => panic!("no procedure asks for {other:?}"),
            };
            return Ok((number, Bytes::copy_from_slice(rows)));
        }
        Outcome::Refused { code, .. } => *code,
        Outcome::Failed(Failure::Unknown(_)) => Code::OutcomeUnknown,
        Outcome::Failed(_) => Code::DeadlineExceeded,
    };
    Err(Fault { code, text: format!("{outcome:?}") })
}

impl Client {
    pub fn layout(&self) -> Layout {
        self.0.borrow().core.shard_layout()
    }

    fn submit(&self, shard: Option<u32>, request: CacheRequest<'_>) -> Pending {
        let submission = Submission {
            ask: Encoded::of(Request::Cache(request)),
            session: SessionKey(0),
            shard,
            limit: CALL_LIMIT,
            bound: None,
            caller: Caller::Waits,
        };

        let calls = &mut *self.0.borrow_mut();
        let call = calls.core.submit(calls.now, submission);
        calls.awaited.push((call, None));
        Pending(self.clone(), call)
    }
}

impl Shards for Client {
    fn request(
        &self,
        shard: Option<u32>,
        request: CacheRequest<'_>,
    ) -> impl Future<Output = Answer> + use<> {
        // The caller may learn of a split before this client does. The library then refuses the
        // request too.
        let shards = self.0.borrow().core.layout().count();
        let pending = shard.is_none_or(|it| it < shards).then(|| self.submit(shard, request));

        async move {
            let Some(pending) = pending else {
                return Err(Fault {
                    code: Code::BadMessage,
                    text: "there is no such shard".into(),
                });
            };
            poll_fn(|_| pending.answer().map_or(Poll::Pending, Poll::Ready)).await
        }
    }

    async fn pause(&self, duration: Duration) {
        let until = self.0.borrow().now + duration;
        poll_fn(|_| if self.0.borrow().now < until { Poll::Pending } else { Poll::Ready(()) })
            .await;
    }
}

impl Pending {
    fn answer(&self) -> Option<Answer> {
        self.0.0.borrow().awaited.iter().find(|it| it.0 == self.1)?.1.clone()
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let Calls { core, now, awaited } = &mut *self.0.0.borrow_mut();
        if awaited.extract_if(.., |it| it.0 == self.1).any(|it| it.1.is_none()) {
            core.abandon(*now, self.1);
        }
    }
}
