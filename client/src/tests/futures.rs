//! Tests that the library's futures do not block, even when they hold the client's last handle.

use super::connect;
use super::fake::{Act, Fake, refuse};
use crate::core::Phase;
use crate::{Cache, Client};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;
use wire::Code;
use wire::message::{CacheFill, CacheLookup, SessionClose};

/// Checks that `end`, which disposes of the client, does not block: it must return while the
/// session is still being closed. The client must stop afterwards.
fn returns_before_the_client_stops(end: impl Fn(Client)) {
    let fake = Fake::new(1, 1);
    fake.rule(|seen| if seen.kind == SessionClose::KIND { Act::Swallow } else { Act::Serve });
    // Retry, because on a busy host the shutdown may time out before this thread reads the client's
    // phase.
    wait::until("it returns first", || {
        let client = connect(&fake);
        client.cache().put("k", "v").wait().unwrap();
        let shared = Arc::clone(client.handle.shared());
        let phase = || shared.with(|inner, _| inner.core.phase());
        end(client);
        let returned_in = phase();
        wait::until("the client stops", || phase() == Phase::Gone);
        returned_in == Phase::Leaving
    });
}

/// Starts `call` and drops `client`, so that the returned future holds the last handle to the
/// client.
fn last<F: Future>(client: Client, call: impl FnOnce(&Cache) -> F) -> F {
    call(&client.cache())
}

/// Creates a future that holds the client's last handle, and polls it to completion.
fn finish<F: Future>(client: Client, call: impl FnOnce(&Cache) -> F) {
    let (mut future, mut context) = (pin!(last(client, call)), Context::from_waker(Waker::noop()));
    wait::until("it completes", || future.as_mut().poll(&mut context).is_ready());
}

#[test]
fn a_future_that_completes_with_the_last_handle_does_not_wait_for_the_shutdown() {
    returns_before_the_client_stops(|client| finish(client, |cache| cache.get("k")));
    returns_before_the_client_stops(|client| finish(client, |cache| cache.put("k", "w")));
    returns_before_the_client_stops(|client| finish(client, |cache| cache.delete("k")));
    returns_before_the_client_stops(|client| {
        finish(client, |cache| cache.get_or_fill("k", Duration::ZERO))
    });
}

#[test]
fn a_future_that_is_dropped_with_the_last_handle_does_not_wait_for_the_shutdown() {
    returns_before_the_client_stops(|client| drop(last(client, |cache| cache.get("k"))));
    returns_before_the_client_stops(|client| {
        drop(last(client, |cache| cache.get_or_fill("k", Duration::ZERO)))
    });
}

#[test]
fn a_near_cache_falls_back_to_the_request_that_older_nodes_know() {
    let fake = Fake::new(1, 1);
    let near = connect(&fake).near_cache(1 << 20).unwrap();
    fake.rule(|seen| match seen.kind {
        CacheLookup::KIND => refuse(Code::UnknownKind),
        CacheFill::KIND => refuse(Code::KeyUnknown),
        _ => Act::Swallow,
    });
    assert_eq!((near.get("a"), near.get("a")), (Ok(None), Ok(None)));
    assert_eq!((fake.seen(CacheLookup::KIND).len(), fake.seen(CacheFill::KIND).len()), (1, 2));
}
