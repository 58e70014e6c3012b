//! `tercet-bench run --servers`, which runs a load against an existing cluster that may contain
//! other data.
//!
//! The names of all the run's keys, queues and locks begin with one random prefix. When the run
//! ends, for whatever reason, the keys and queues under that prefix are deleted, and nothing else.
//! The loads release their locks themselves, by closing their sessions.

use super::Failure;
use crate::cluster::ask::{Ask, Topology};
use crate::cluster::{Credentials, Servers};
use crate::load::clients::library::{delete_keys, delete_queues};
use crate::load::{Access, LoadConfig, LoadError};
use crate::scenario::{Interfaces, Scenario};
use client::ConnectionString;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use wire::text::{PORT, address};

/// The timeout for a node's reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A cluster that this program did not start.
pub(super) struct Existing {
    /// The addresses at which a node answered.
    pub servers: Servers,
    pub prefix: String,
    pub topology: Topology,
}

impl Existing {
    /// Finds the cluster. Each element of `given` is `host:port`, or just a host to use the default
    /// port. Alternatively, `given` is a connection string that was split at its commas, or
    /// `@FILE`. The run's prefix will begin with `within`.
    pub fn find(given: &[String], within: &str) -> Result<Existing, Failure> {
        let invalid = |why: client::Error| Failure::Servers(why.to_string());
        let string = ConnectionString::parse(&given.join(",")).map_err(invalid)?;
        let (names, credentials) = (string.addresses(), Credentials::of(&string).map_err(invalid)?);
        let (mut addresses, mut topology) = (Vec::new(), None);
        let ask = |it| Ask::connect_as(it, &credentials, 0, [0; 16], REQUEST_TIMEOUT)?.0.topology();
        for name in names {
            let name = address(name, PORT).map_err(Failure::Servers)?;
            let unknown = |why| Failure::Servers(format!("{name} cannot be resolved: {why}"));
            for it in credentials.resolve(&name).map_err(unknown)? {
                match ask(it) {
                    Ok(known) => {
                        addresses.push(it);
                        topology = Some(known);
                        break;
                    }
                    Err(why) => eprintln!("warning: no node answers at {name}: {why}"),
                }
            }
        }
        let silent = || Failure::Servers(format!("no node answers at {}", names.join(", ")));
        let topology = topology.ok_or_else(silent)?;
        let prefix = format!("{within}bench-{:08x}/", RandomState::new().hash_one(names) as u32);
        Ok(Existing { servers: Servers { addresses, credentials }, prefix, topology })
    }

    /// Rejects a scenario whose names cannot be confined to the run's prefix, or that uses no
    /// cluster.
    pub fn admit(scenario: Scenario) -> Result<(), Failure> {
        if matches!(scenario.facts().interfaces, Interfaces::Library | Interfaces::None) {
            let why = "this scenario needs a cluster of its own. Run it without --servers";
            return Err(Failure::Load { scenario, why: LoadError::Config(why.into()) });
        }
        Ok(())
    }

    /// Deletes the keys and queues that `loads` created. It touches no service that they do not
    /// use, because the caller may have no permission for it.
    pub fn clean_up(&self, loads: &[LoadConfig]) -> Result<(), Failure> {
        let prefix = &self.prefix;
        let access = Access { prefix, ..Access::of(&self.servers) };
        let failed = |why| Failure::CleanUp { prefix: prefix.clone(), why: Box::new(why) };

        let has_keys = loads.iter().any(|load| load.scenario.uses_keys());
        let keys = if has_keys { delete_keys(&access).map_err(failed)? } else { 0 };
        let has_queues = loads.iter().any(|load| load.scenario.pushes());
        let queues = if has_queues { delete_queues(&access).map_err(failed)? } else { 0 };

        eprintln!("deleted {keys} keys and {queues} queues under {prefix}");
        Ok(())
    }
}
