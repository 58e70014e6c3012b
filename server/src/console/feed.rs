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
    made: Event,
}

impl<T: 'static> Feed<T> {
    /// Starts a task that calls `make` in a loop and publishes each result. The task ends once the
    /// feed has had no subscriber for the time that `linger` returns. The loop never sleeps, so
    /// `make` must do its own waiting.
    pub fn start(
        linger: impl Fn() -> Duration + 'static,
        mut make: impl AsyncFnMut() -> T + 'static,
    ) -> Rc<Feed<T>> {
        let feed = Rc::new(Feed {
            newest: RefCell::new(None),
            count: Cell::new(0),
            made: Event::default(),
        });

        let producer = Rc::clone(&feed);
        spawn(async move {
            let mut last_subscribed_at = Instant::now();
            loop {
                let value = Rc::new(make().await);
                producer.newest.replace(Some(value));
                producer.count.set(producer.count.get() + 1);
                producer.made.notify(usize::MAX);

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
            self.made.listen().await;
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
}
