//! `tercet-bench run --servers`, which runs a load against an existing cluster that may contain
//! other data.
//!
//! The names of all the run's keys, queues and locks begin with one random prefix. When the run
//! ends, for whatever reason, the keys and queues under that prefix are deleted, and nothing else.
//! The loads release their locks themselves, by closing their sessions.

use super::Failure;
use crate::cluster::ask::{Ask, Topology};
use crate::cluster::{Credentials, Servers};
use crate::load::clients::library::delete_all;
use crate::load::{Access, LoadError};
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
    /// `@FILE`.
    pub fn find(given: &[String]) -> Result<Existing, Failure> {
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
        let prefix = format!("bench-{:08x}/", RandomState::new().hash_one(names) as u32);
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

    /// Deletes the keys and queues that the run created.
    pub fn clean_up(&self) -> Result<(), Failure> {
        let prefix = &self.prefix;
        let deleted = delete_all(&Access { prefix, ..Access::of(&self.servers) });
        let failed = |why| Failure::CleanUp { prefix: prefix.clone(), why: Box::new(why) };
        let (keys, queues) = deleted.map_err(failed)?;
        eprintln!("deleted {keys} keys and {queues} queues under {prefix}");
        Ok(())
    }
}
