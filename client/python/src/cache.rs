//! Python bindings for the cache, including listings, watches, fills and near caches.

use crate::call::{Call, lock};
use crate::convert::{Binary, Data, Integer, Results, Seconds, Text, error, failure};
use crate::local::Local;
use crate::locks::Guard;
use client::cache::{Change, ChangeKind, List, Position};
use client::namespaces::{OnFull, Policy};
use client::{Delete, Entry, Error, Filled, Freshness, LostWrites, Put};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

/// The options of a put: the TTL, whether the key must be absent, and the version that the key must
/// have.
pub type PutOptions = (Option<Seconds>, bool, Option<Integer<u64>>);

#[pyclass(frozen, module = "tercet._native")]
pub struct Cache(pub Local<client::Cache>);

/// The remaining pages of a listing.
#[pyclass(module = "tercet._native")]
pub struct Listing(Local<List>);

/// The right to fill a missing key.
#[pyclass(module = "tercet._native")]
pub struct Filler(Local<client::Filler>);

#[pyclass(module = "tercet._native")]
pub struct Watch(Local<Arc<Mutex<Watching>>>);

struct Watching {
    watch: client::cache::Watch,
    /// A change that Python has not received yet, and the watch's position before that change. It
    /// is stored here so that an interrupted call does not lose it.
    next: Option<(Change, Position)>,
}

/// The result of a call that has found a change. Converting it to a Python object takes the change
/// out of `Watching::next`.
struct Changed(Arc<Mutex<Watching>>);

#[pyclass(frozen, module = "tercet._native")]
pub struct NearCache(pub Local<client::NearCache>);

pub fn prepare_put(
    cache: &client::Cache,
    key: Data<'_>,
    value: Data<'_>,
    (ttl, if_absent, if_version): PutOptions,
) -> PyResult<Put> {
    let mut put = cache.put(key, value.0);
    if let Some(ttl) = ttl {
        put = put.ttl(ttl.0);
    }

    match (if_absent, if_version) {
        (false, None) => Ok(put),
        (true, None) => Ok(put.if_absent()),
        (false, Some(version)) => Ok(put.if_version(version.0)),
        (true, Some(_)) => {
            Err(error("InvalidArgument", "if_absent and if_version conflict. Pass only one"))
        }
    }
}

pub fn prepare_delete(
    cache: &client::Cache,
    key: Data<'_>,
    if_version: Option<Integer<u64>>,
) -> Delete {
    match if_version {
        Some(version) => cache.delete(key).if_version(version.0),
        None => cache.delete(key),
    }
}

#[pymethods]
impl Cache {
    fn get(&self, key: Data<'_>) -> PyResult<Call> {
        let cache = self.0.get()?.clone();
        let key = key.0.into_owned();

        // Call `get` inside the future, so that the request is sent on the first poll instead of
        // here. A blocking caller releases the GIL before it polls, so other Python threads can run
        // during the send.
        Ok(Call::new(async move { Ok(cache.get(key).await?.map(|entry| Binary(entry.value))) }))
    }

    fn get_many(&self, keys: Vec<Bound<'_, PyAny>>) -> PyResult<Call> {
        let keys = keys.iter().map(|key| key.extract()).collect::<PyResult<Vec<Data<'_>>>>()?;
        let read = self.0.get()?.get_many(keys);
        Ok(Call::new(async {
            Ok(Results::of(read.await?, |found| found.map(|entry| Binary(entry.value))))
        }))
    }

    fn put_many(
        &self,
        entries: Vec<(Bound<'_, PyAny>, Bound<'_, PyAny>)>,
        ttl: Option<Seconds>,
    ) -> PyResult<Call> {
        let entries = entries.iter().map(|(key, value)| Ok((key.extract()?, value.extract()?)));
        let entries = entries.collect::<PyResult<Vec<(Data<'_>, Data<'_>)>>>()?;
        let written = self.0.get()?.put_many(entries, ttl.map(|ttl| ttl.0));
        Ok(Call::new(async { Ok(Results::of(written.await?, |version| version)) }))
    }

    fn read(&self, keys: Vec<Bound<'_, PyAny>>) -> PyResult<Call> {
        let keys = keys.iter().map(|key| key.extract()).collect::<PyResult<Vec<Data<'_>>>>()?;
        let read = self.0.get()?.read(keys, Freshness::Linearizable);
        Ok(Call::new(async {
            let pair = |Entry { value, version }| (Binary(value), version);
            Ok(read.await?.into_iter().map(|entry| entry.map(pair)).collect::<Vec<_>>())
        }))
    }

    fn put(
        &self,
        key: Data<'_>,
        value: Data<'_>,
        options: PutOptions,
        under: Option<&Guard>,
    ) -> PyResult<Call> {
        let put = prepare_put(self.0.get()?, key, value, options)?;
        Ok(Call::new(match under {
            Some(guard) => put.under(guard.held()?),
            None => put,
        }))
    }

    fn delete(
        &self,
        key: Data<'_>,
        if_version: Option<Integer<u64>>,
        under: Option<&Guard>,
    ) -> PyResult<Call> {
        let mut delete = prepare_delete(self.0.get()?, key, if_version);
        if let Some(guard) = under {
            delete = delete.under(guard.held()?);
        }
        Ok(Call::new(async { Ok(delete.await?.is_some()) }))
    }

    fn increment(&self, key: Data<'_>, by: Integer<i64>, ttl: Option<Seconds>) -> PyResult<Call> {
        Ok(Call::new(self.0.get()?.increment(key, by.0, ttl.map(|ttl| ttl.0))))
    }

    fn append(&self, key: Data<'_>, value: Data<'_>) -> PyResult<Call> {
        Ok(Call::new(self.0.get()?.append(key, value)))
    }

    fn touch(&self, key: Data<'_>, ttl: Option<Seconds>) -> PyResult<Call> {
        let touched = self.0.get()?.touch(key, ttl.map(|ttl| ttl.0));
        Ok(Call::new(async { Ok(touched.await?.is_some()) }))
    }

    fn listing(&self, prefix: Data<'_>) -> PyResult<Listing> {
        Ok(Listing(Local::new(self.0.get()?.list().prefix(prefix))))
    }

    /// Reads whether no shard evicts a namespace's keys. The result is `None` if
    /// [`Cache::forbid_eviction`] would replace no setting.
    fn never_evicts(&self, namespace: Data<'_>) -> PyResult<Call> {
        let listed = self.0.get()?.namespaces().list_with_on_full();
        let name = namespace.0.to_vec();

        Ok(Call::new(async move {
            let found = listed.await?.into_iter().find(|(namespace, _)| namespace.name == name);
            Ok(match found {
                Some((namespace, OnFull::Refuse)) if namespace.shards_apart == 0 => Some(true),
                Some((namespace, _)) if namespace.policy != Policy::DEFAULT => Some(false),
                _ => None,
            })
        }))
    }

    fn forbid_eviction(&self, namespace: Data<'_>) -> PyResult<Call> {
        let namespaces = self.0.get()?.namespaces();
        Ok(Call::new(namespaces.set_with(namespace, Policy::DEFAULT, OnFull::Refuse)))
    }

    fn own_key(&self, key: Data<'_>) -> PyResult<Call> {
        let key = self.0.get()?.own_key(key);
        Ok(Call::new(async { Ok(Binary(key.await?)) }))
    }

    /// Reads a key, or obtains the right to fill it. The call's result is a (value, filler) pair,
    /// of which at most one is present.
    fn get_or_fill(&self, key: Data<'_>, wait: Seconds) -> PyResult<Call> {
        let filled = self.0.get()?.get_stale_or_fill(key, wait.0);
        Ok(Call::new(async {
            Ok(match filled.await? {
                Filled::Line(entry) | Filled::Stale(entry) => (Some(Binary(entry.value)), None),
                Filled::Missing(filler) => (None, Some(Filler(Local::new(filler)))),
                Filled::Absent => (None, None),
            })
        }))
    }

    fn watch(&self, prefix: Data<'_>, position: Option<&str>) -> PyResult<Call> {
        let started = match position.map(str::parse::<Position>) {
            None => self.0.get()?.watch(prefix),
            Some(Ok(position)) => self.0.get()?.watch_from(prefix, &position),
            Some(Err(why)) => return Err(failure(why)),
        };

        Ok(Call::new(async {
            let watching = Watching { watch: started.await?, next: None };
            Ok(Watch(Local::new(Arc::new(Mutex::new(watching)))))
        }))
    }
}

#[pymethods]
impl Listing {
    fn page(&mut self) -> PyResult<Call> {
        let page = self.0.take()?.page();
        Ok(Call::new(async {
            let page = page.await?;
            let keys: Vec<_> = page.lines.into_iter().map(|entry| Text(entry.key)).collect();
            Ok((keys, page.rest.map(|rest| Listing(Local::new(rest)))))
        }))
    }
}

#[pymethods]
impl Filler {
    fn put(
        &mut self,
        value: Data<'_>,
        ttl: Option<Seconds>,
        keep_stale: Option<Seconds>,
    ) -> PyResult<Call> {
        let mut filler = self.0.take()?;
        if let Some(ttl) = keep_stale {
            filler = filler.keep_stale(ttl.0);
        }

        let put = filler.put(value.0, ttl.map(|ttl| ttl.0));
        Ok(Call::new(async { Ok(Binary(put.await?.value)) }))
    }

    /// Passes the right to fill the key to the next waiting caller.
    fn discard(&mut self) {
        self.0.clear();
    }
}

#[pymethods]
impl Watch {
    #[getter]
    fn position(&self) -> PyResult<String> {
        let Watching { watch, next } = &*lock(self.0.get()?);
        Ok(match next {
            Some((_, before)) => before.to_string(),
            None => watch.position().to_string(),
        })
    }

    fn next(&self) -> PyResult<Call> {
        let watching = Arc::clone(self.0.get()?);
        Ok(Call::new(async move {
            poll_fn(|context| lock(&watching).poll(context)).await?;
            Ok(Changed(watching))
        }))
    }

    /// Waits for a change like `next`, but yields `None` if all shards are confirmed to be
    /// reachable first.
    fn confirm(&self) -> PyResult<Call> {
        let watching = Arc::clone(self.0.get()?);
        let mut confirmed = lock(&watching).watch.confirm();

        Ok(Call::new(async move {
            poll_fn(|context| {
                let next = lock(&watching).poll(context);
                if next.is_ready() { next } else { Pin::new(&mut confirmed).poll(context) }
            })
            .await?;
            Ok(Changed(watching))
        }))
    }
}

impl Watching {
    /// Polls the watch until `self.next` contains a change.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.next.is_none() {
            let before = self.watch.position();
            let change = ready!(pin!(self.watch.changed_or_error()).poll(context))?;
            self.next = Some((change, before));
        }
        Poll::Ready(Ok(()))
    }
}

impl<'py> IntoPyObject<'py> for Changed {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let next = lock(&self.0).next.take();
        let fields = next.map(|(change, _)| {
            let kind = match change.became {
                ChangeKind::Written => "written",
                ChangeKind::Passed => "superseded",
                ChangeKind::Deleted => "deleted",
                ChangeKind::Expired => "expired",
                ChangeKind::Evicted => "evicted",
                ChangeKind::Lost => "lost",
                _ => "other",
            };
            let value = (change.became == ChangeKind::Written).then_some(Binary(change.value));
            (Text(change.key), kind, value, change.number)
        });
        fields.into_bound_py_any(py)
    }
}

#[pymethods]
impl NearCache {
    #[getter]
    fn inherited(&self) -> bool {
        self.0.is_inherited()
    }

    /// Returns the value directly on a hit, or a `Call` to wait for on a miss.
    fn get(&self, py: Python<'_>, key: Data<'_>) -> PyResult<Py<PyAny>> {
        let near = self.0.get()?;
        if let Some(entry) = near.get_cached(&key) {
            return Binary(entry.value).into_py_any(py);
        }

        let near = near.clone();
        let key = key.0.into_owned();
        let mut call =
            Call::new(async move { Ok(near.get_async(key).await?.map(|it| Binary(it.value))) });

        // Poll once before returning a `Call`. The read completes immediately if this near cache
        // owns the key, or has cached that the key does not exist.
        match call.advance(py, Waker::noop())? {
            Some(value) => Ok(value),
            None => call.into_py_any(py),
        }
    }

    fn put(&self, key: Data<'_>, value: Data<'_>, ttl: Option<Seconds>) -> PyResult<Call> {
        let near = self.0.get()?;
        let near = ttl.map_or_else(|| near.clone(), |ttl| near.with_ttl(ttl.0));
        let key = key.0.into_owned();
        let value = value.0.into_owned();
        Ok(Call::new(async move { near.put_async(key, value).await }))
    }

    fn delete(&self, key: Data<'_>) -> PyResult<Call> {
        let near = self.0.get()?.clone();
        let key = key.0.into_owned();
        Ok(Call::new(async move { near.delete_async(key).await }))
    }

    fn flush(&self) -> PyResult<Call> {
        let near = self.0.get()?.clone();
        let raise = |lost: LostWrites| error("WritesLost", &lost.to_string());
        Ok(Call::with_errors(async move { near.flush_async().await }, raise))
    }

    fn state(&self, key: Data<'_>) -> PyResult<&'static str> {
        Ok(self.0.get()?.state(key).as_str())
    }

    /// Returns the numbers of hits and misses.
    fn stats(&self) -> PyResult<(u64, u64)> {
        let stats = self.0.get()?.stats();
        Ok((stats.hits_shared + stats.hits_exclusive + stats.hits_modified, stats.misses))
    }
}
