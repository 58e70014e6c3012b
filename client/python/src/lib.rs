//! `tercet._native`: the Rust client as Python objects. The public API is the Python code in
//! `client/python/tercet`, and `_native.pyi` there has the types of this module.
//!
//! A method that needs the cluster returns a [`call::Call`], which the blocking API waits for and
//! the `asyncio` API polls.
//!
//! # Invariants
//! - No thread of the client takes the GIL, so busy Python code cannot delay heartbeats.
//! - This module calls no function that is written in Python. Such a function can release the GIL,
//!   and must then take it again. Before Python 3.14, a daemon thread that does so while the
//!   interpreter exits is ended with `pthread_exit`. That would unwind this module's Rust frames,
//!   which aborts the process.
//! - Every value of the Rust client is in a [`local::Local`], so a forked child neither uses nor
//!   drops it.

mod batch;
mod cache;
mod call;
mod connection;
mod convert;
mod local;
mod locks;
mod queues;
mod topics;

use pyo3::prelude::*;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    convert::load_classes(module.py())?;
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<batch::Batch>()?;
    module.add_class::<cache::Cache>()?;
    module.add_class::<cache::Filler>()?;
    module.add_class::<cache::Listing>()?;
    module.add_class::<cache::NearCache>()?;
    module.add_class::<cache::Watch>()?;
    module.add_class::<call::Call>()?;
    module.add_class::<call::Wakeups>()?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<locks::Guard>()?;
    module.add_class::<locks::Transaction>()?;
    module.add_class::<queues::Consumer>()?;
    module.add_class::<queues::Message>()?;
    module.add_class::<queues::Outgoing>()?;
    module.add_class::<queues::Stop>()?;
    module.add_class::<queues::Topic>()?;
    module.add_class::<topics::Manager>()
}
