//! Batches of writes that are applied atomically.

use crate::cache::{PutOptions, prepare_delete, prepare_put};
use crate::call::Call;
use crate::convert::{Data, Integer, Seconds};
use crate::local::Local;
use crate::locks::Guard;
use crate::queues::{Message, Outgoing};
use client::Client;
use pyo3::prelude::*;

#[pyclass(module = "tercet._native")]
pub struct Batch(Local<(Client, client::Batch)>);

impl Batch {
    pub fn new(client: &Client) -> Batch {
        Batch(Local::new((client.clone(), client.batch())))
    }

    fn add(
        &mut self,
        write: impl FnOnce(&Client, client::Batch) -> PyResult<client::Batch>,
    ) -> PyResult<()> {
        let (client, batch) = self.0.take()?;
        let batch = write(&client, batch)?;
        self.0 = Local::new((client, batch));
        Ok(())
    }
}

#[pymethods]
impl Batch {
    fn put(&mut self, key: Data<'_>, value: Data<'_>, options: PutOptions) -> PyResult<()> {
        self.add(|client, batch| Ok(batch.put(prepare_put(&client.cache(), key, value, options)?)))
    }

    fn delete(&mut self, key: Data<'_>, if_version: Option<Integer<u64>>) -> PyResult<()> {
        self.add(|client, batch| Ok(batch.delete(prepare_delete(&client.cache(), key, if_version))))
    }

    fn check(&mut self, key: Data<'_>, version: Option<Integer<u64>>) -> PyResult<()> {
        self.add(|_, batch| Ok(batch.check(key, version.map(|it| it.0))))
    }

    fn increment(&mut self, key: Data<'_>, by: Integer<i64>, ttl: Option<Seconds>) -> PyResult<()> {
        self.add(|_, batch| Ok(batch.increment(key, by.0, ttl.map(|ttl| ttl.0))))
    }

    fn push(&mut self, queue: Data<'_>, body: Data<'_>) -> PyResult<()> {
        self.add(|client, batch| Ok(batch.push(&client.queue(queue), body)))
    }

    fn send(&mut self, topic: Data<'_>, message: &Outgoing) -> PyResult<()> {
        self.add(|client, batch| Ok(batch.publish(&client.topic(topic), message.0.clone())))
    }

    fn ack(&mut self, message: &Message) -> PyResult<()> {
        self.add(|_, batch| Ok(batch.ack_received(message.received.get()?)))
    }

    fn commit(&mut self, under: Option<&Guard>) -> PyResult<Call> {
        let (_, mut batch) = self.0.take()?;
        if let Some(guard) = under {
            batch = batch.under(guard.held()?);
        }
        Ok(Call::new(batch.send()))
    }
}
