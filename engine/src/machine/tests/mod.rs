//! Claims about the machine, each a test; random histories against a dumb twin in [`oracle`].

mod batch;
mod bounded;
mod cache;
mod circles;
mod clock;
mod crowded;
mod deadlocks;
mod kit;
mod limits;
mod locks;
mod mail;
mod namespaces;
mod notices;
mod oracle;
mod outages;
mod owners;
mod past;
mod queues;
mod random;
mod reborn;
mod script;
mod sessions;
mod show;
mod slices;
mod timing;
mod topics;
