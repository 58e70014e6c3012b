//! `tercet-bench run --servers`: loading a cluster that runs already and may contain other data.
//!
//! Every name of the run begins with a random prefix. When the run ends, for whatever reason, the keys and queues under
//! that prefix are deleted, and nothing else. The loads release their locks themselves, by closing their sessions.

use super::Failure;
use crate::cluster::ask::Topology;
use crate::load::clients::library::delete_all;
use crate::load::{Access, LoadError, Via, router};
use crate::scenario::Scenario;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, ToSocketAddrs};
use wire::text::{PORT, address};

/// A cluster that this program did not start.
pub(super) struct Existing {
    /// The addresses at which a node answered.
    pub addresses: Vec<SocketAddr>,
    pub prefix: String,
    pub topology: Topology,
}

impl Existing {
    /// Finds the cluster. Each of `servers` is `host:port`, or a host for the default port.
    pub fn find(servers: &[String]) -> Result<Existing, Failure> {
        let (mut addresses, mut topology) = (Vec::new(), None);
        for server in servers {
            let server = address(server, PORT).map_err(Failure::Servers)?;
            let unknown = |why| Failure::Servers(format!("{server} cannot be resolved: {why}"));
            let mut resolved = server.to_socket_addrs().map_err(unknown)?;
            match resolved.find_map(|it| Some((it, router::topology(&[it])?))) {
                Some((address, known)) => {
                    addresses.push(address);
                    topology = Some(known);
                }
                None => eprintln!("warning: no node answers at {server}"),
            }
        }
        let silent = || Failure::Servers(format!("no node answers at {}", servers.join(", ")));
        let topology = topology.ok_or_else(silent)?;
        let prefix = format!("bench-{:08x}/", RandomState::new().hash_one(servers) as u32);
        Ok(Existing { addresses, prefix, topology })
    }

    /// Refuses a scenario that cannot stay under the prefix, or that uses no cluster.
    pub fn admit(scenario: Scenario, via: Via) -> Result<(), Failure> {
        let has_fixed_names = scenario.is_by_clients() && via.of(scenario) != Via::Http;
        if has_fixed_names || scenario == Scenario::Floor {
            let why = "this scenario needs a cluster of its own. Run it without --servers";
            return Err(Failure::Load { scenario, why: LoadError::Config(why.into()) });
        }
        Ok(())
    }

    /// Deletes what the run has written.
    pub fn clean_up(&self) -> Result<(), Failure> {
        let prefix = &self.prefix;
        let deleted = delete_all(&Access { prefix, ..Access::new(&self.addresses) });
        let failed = |why| Failure::CleanUp { prefix: prefix.clone(), why: Box::new(why) };
        let (keys, queues) = deleted.map_err(failed)?;
        eprintln!("deleted {keys} keys and {queues} queues under {prefix}");
        Ok(())
    }
}
