//! One process's connection to a cluster. The package's other objects are created from this
//! connection.

use crate::batch::Batch;
use crate::cache::{Cache, NearCache};
use crate::call::Call;
use crate::convert::{Data, Integer, Seconds, Text, failure};
use crate::local::Local;
use crate::locks::{Guard, LockOptions, Transaction};
use crate::queues::Topic;
use client::{Client, Config};
use pyo3::prelude::*;

#[pyclass(frozen, module = "tercet._native")]
pub struct Connection {
    client: Local<Client>,
    #[pyo3(get)]
    cache: Py<Cache>,
}

/// A connected client, which converts to a Python [`Connection`] object.
struct Connected(Client);

impl<'py> IntoPyObject<'py> for Connected {
    type Target = Connection;
    type Output = Bound<'py, Connection>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let cache = Py::new(py, Cache(Local::new(self.0.cache())))?;
        Bound::new(py, Connection { client: Local::new(self.0), cache })
    }
}

#[pymethods]
impl Connection {
    #[staticmethod]
    fn open(
        servers: Option<Vec<String>>,
        name: String,
        session_ttl: Seconds,
        deadline: Seconds,
        outlast_outages: bool,
    ) -> PyResult<Call> {
        let config = servers.map_or_else(Config::from_env, |servers| Ok(Config::new(servers)));
        let config = config.map_err(failure)?.name(name);
        let config = if outlast_outages { config.outlast_outages() } else { config };

        let started = config.session_ttl(session_ttl.0).deadline(deadline.0).start();
        Ok(Call::new(async { started.await.map(Connected) }))
    }

    #[getter]
    fn inherited(&self) -> bool {
        self.client.is_inherited()
    }

    fn close(&self) -> PyResult<Call> {
        let closed = self.client.get()?.clone().close_async();
        Ok(Call::new(async {
            closed.await;
            Ok(())
        }))
    }

    fn acquire(&self, name: Data<'_>, wait: Seconds, options: LockOptions) -> PyResult<Call> {
        Ok(Guard::acquire(self.client.get()?.lock(name), wait, options))
    }

    fn transaction(&self) -> PyResult<Transaction> {
        Ok(Transaction(Local::new(self.client.get()?.transaction())))
    }

    /// Reads the note and the fencing token of a lock's oldest holder.
    fn holder(&self, name: Data<'_>) -> PyResult<Call> {
        let shown = self.client.get()?.locks().show(name);
        Ok(Call::new(async {
            let oldest = shown.await?.held.into_iter().next();
            Ok(oldest.map(|holder| (Text(holder.note), holder.number)))
        }))
    }

    fn push(
        &self,
        queue: Data<'_>,
        body: Data<'_>,
        priority: Integer<u8>,
        under: Option<&Guard>,
    ) -> PyResult<Call> {
        let mut queue = self.client.get()?.queue(queue).priority(priority.0);
        if let Some(guard) = under {
            queue = queue.under(guard.held()?);
        }

        let pushed = queue.push(body.0);
        Ok(Call::new(async { Ok(pushed.await?.to_string()) }))
    }

    /// Returns a handle to a plain queue. It uses the topic API, which treats the queue as a single
    /// partition and can extend a message's visibility timeout.
    fn queue(&self, name: Data<'_>) -> PyResult<Topic> {
        Ok(Topic(Local::new(self.client.get()?.topic(name).without_creating())))
    }

    fn topic(&self, name: Data<'_>) -> PyResult<Topic> {
        Ok(Topic(Local::new(self.client.get()?.topic(name))))
    }

    fn near_cache(&self, bytes_max: Integer<usize>) -> PyResult<NearCache> {
        Ok(NearCache(Local::new(self.client.get()?.near_cache(bytes_max.0).map_err(failure)?)))
    }

    fn batch(&self) -> PyResult<Batch> {
        Ok(Batch::new(self.client.get()?))
    }
}
