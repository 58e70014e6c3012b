//! Probing the nodes, for the commands that show their status.

use client::{Code, Error, Node, Probe, Transport};

/// Probes every node, and returns one result per node. A permission error fails the whole call,
/// because as a per-node error it would make the nodes appear to be down.
pub fn probe_all(
    transport: &Transport,
    nodes: &[Node],
) -> Result<Vec<Result<Probe, Error>>, Error> {
    let probes = transport.probe_all(nodes);
    let mut errors = probes.iter().filter_map(|probe| probe.as_ref().err());
    match errors.find(|error| error.code() == Some(Code::NotAllowed)) {
        Some(denial) => Err(denial.clone()),
        None => Ok(probes),
    }
}
