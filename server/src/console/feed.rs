//! A value that a background task recomputes for as long as the value has subscribers. It lets all
//! viewers of a console page share one computation.
//!
//! Only the newest value is kept, so a slow subscriber skips values and builds no backlog.

use crate::http::spawn;
use event_listener::Event;
use futures_lite::{Stream, stream};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

pub struct Feed<T> {
    newest: RefCell<Option<Rc<T>>>,
    /// The number of values produced so far.
    count: Cell<u64>,
    published: Event,
}

impl<T: 'static> Feed<T> {
    /// Starts a task that calls `produce` in a loop and publishes each result. The task ends once
    /// the feed has had no subscriber for the time that `linger` returns. The loop never sleeps, so
    /// `produce` must do its own waiting.
    pub fn start(
        linger: impl Fn() -> Duration + 'static,
        mut produce: impl AsyncFnMut() -> T + 'static,
    ) -> Rc<Feed<T>> {
        let feed = Rc::new(Feed {
            newest: RefCell::new(None),
            count: Cell::new(0),
            published: Event::default(),
        });

        let producer = Rc::clone(&feed);
        spawn(async move {
            let mut last_subscribed_at = Instant::now();
            loop {
                producer.publish(produce().await);

                // Every reference other than this task's own is a subscriber.
                let has_subscribers = Rc::strong_count(&producer) > 1;
                if has_subscribers {
                    last_subscribed_at = Instant::now();
                } else if last_subscribed_at.elapsed() >= linger() {
                    break;
                }
            }
        });
        feed
    }

    /// Returns the newest value, waiting if none has been produced yet.
    pub async fn newest(&self) -> Rc<T> {
        self.after(&mut 0).await
    }

    /// Waits until more than `seen` values have been produced. Updates `seen`, and returns the
    /// newest value.
    pub async fn after(&self, seen: &mut u64) -> Rc<T> {
        while self.count.get() == *seen {
            self.published.listen().await;
        }
        *seen = self.count.get();
        self.newest.borrow().clone().expect("one was counted")
    }

    /// Returns a stream that yields the newest value, and then later values as they are produced.
    pub fn follow(self: Rc<Self>) -> impl Stream<Item = Rc<T>> {
        stream::unfold((self, 0), async |(feed, mut seen)| {
            let value = feed.after(&mut seen).await;
            Some((value, (feed, seen)))
        })
    }

    /// Makes `value` the newest, and wakes all subscribers.
    fn publish(&self, value: T) {
        self.newest.replace(Some(Rc::new(value)));
        self.count.set(self.count.get() + 1);
        self.published.notify(usize::MAX);
    }
}
