//! The network of a chaos run, in which links can be cut. Each node has its own network namespace,
//! and a bridge in a further namespace joins them.
//!
//! ```text
//!   namespace sw:  bridge  <- veth ->  namespace n1: eth0 10.251.X.1, nft table "chaos"
//!                          <- veth ->  namespace n2: eth0 10.251.X.2
//!                          <- veth ->  namespace c0: eth0 10.251.X.100, a client's machine that will vanish
//!                          <- veth ->  this machine:      10.251.X.254, where the other clients are
//! ```
//!
//! The bridge has a namespace of its own so that no rule of this machine's firewall applies to it.
//! With [`Network::make_isolated`] a namespace stands in for this machine, too.

mod wire;

pub use self::wire::Impairment;

use self::wire::Wire;
use super::ChaosError;
use super::tool::{is_running, tool, tool_with_input};
use crate::cluster::Home;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};

/// The prefix of all namespace names. The creator's process id follows it.
const PREFIX: &str = "tercet-chaos-";
/// The directory in which `ip netns` registers named namespaces.
const NAMES: &str = "/run/netns";
/// The last octet of this machine's IP address. In a [`Cut`], it stands for the clients here.
pub const HOST: u32 = 254;
/// The last octet of the first client host's IP address.
const MACHINES_FROM: u8 = 100;
/// The number of client hosts after which addresses are reused.
const MACHINES: u8 = 100;

/// A one-way network cut: packets from one node to another are dropped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Cut {
    /// The sender of the dropped packets.
    pub from: u32,
    /// The receiver of the dropped packets.
    pub to: u32,
}

/// A test network of Linux network namespaces and the links between them. Dropping it removes them
/// all.
#[derive(Debug)]
pub struct Network {
    /// A number that distinguishes this network from the others that this process creates.
    number: u32,
    nodes: u32,
    net: u8,
    cuts: BTreeSet<Cut>,
    /// The number of client hosts created so far.
    machines: u32,
    /// The links that add delay and packet loss.
    wires: Vec<Wire>,
}

/// A simulated client host. Dropping it removes its link at once, so no FIN or RST reaches the
/// nodes.
#[derive(Debug)]
pub struct Machine {
    /// The host's IP address.
    pub ip: IpAddr,
    space: String,
    switch: String,
    port: String,
}

impl Machine {
    /// Runs a closure on a thread in the network namespace of this simulated client host.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if the thread cannot enter the namespace.
    pub fn within<T: Send>(&self, action: impl FnOnce() -> T + Send) -> Result<T, ChaosError> {
        within(&self.space, action)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = tool(&["ip", "-n", &self.switch, "link", "del", &self.port]);
        let _ = tool(&["ip", "netns", "del", &self.space]);
    }
}

impl Network {
    /// Creates the namespaces and the links.
    ///
    /// # Errors
    /// [`ChaosError::Tool`], usually for lack of privileges. Nothing is left behind.
    pub fn make(nodes: u32) -> Result<Network, ChaosError> {
        Network::new(nodes).join()
    }

    /// Like [`Network::make`], but without a link to the host's network. The calling thread and its
    /// future children move permanently to a new namespace, so any number of such networks can
    /// exist at once.
    ///
    /// # Errors
    /// As [`Network::make`].
    pub fn make_isolated(nodes: u32) -> Result<Network, ChaosError> {
        let network = Network::new(nodes);
        let host = network.name("host");
        tool(&["ip", "netns", "add", &host])?;
        tool(&["ip", "-n", &host, "link", "set", "lo", "up"])?;
        enter(&host)?;
        network.join()
    }

    /// Creates a network that has no namespaces yet. Dropping the network removes the namespaces
    /// that were added to it.
    fn new(nodes: u32) -> Network {
        static MADE: AtomicU32 = AtomicU32::new(0);
        sweep();
        let (number, net) =
            (MADE.fetch_add(1, Ordering::Relaxed), (std::process::id() % 250) as u8);
        Network { number, nodes, net, cuts: BTreeSet::new(), machines: 0, wires: Vec::new() }
    }

    /// Creates the network bridge, and connects the calling thread's namespace and each node's
    /// namespace to it.
    fn join(self) -> Result<Network, ChaosError> {
        let switch = self.name("sw");
        tool(&["ip", "netns", "add", &switch])?;
        tool(&["ip", "-n", &switch, "link", "add", "bridge0", "type", "bridge"])?;
        tool(&["ip", "-n", &switch, "link", "set", "bridge0", "up"])?;
        let ours = format!("tct{}", std::process::id());
        tool(&[
            "ip", "link", "add", &ours, "type", "veth", "peer", "name", "host", "netns", &switch,
        ])?;
        tool(&["ip", "-n", &switch, "link", "set", "host", "master", "bridge0", "up"])?;
        let host = format!("{}/24", self.ip(HOST as u8));
        tool(&["ip", "addr", "add", &host, "dev", &ours])?;
        tool(&["ip", "link", "set", &ours, "up"])?;
        for node in 1..=self.nodes {
            self.add(node)?;
        }
        Ok(self)
    }

    fn add(&self, node: u32) -> Result<(), ChaosError> {
        let (space, port) = (self.space(node), format!("n{node}"));
        self.connect(&space, &port, self.ip(node as u8))?;
        let chain = "add table inet chaos\n\
             add chain inet chaos arriving { type filter hook input priority 0 ; }\n";
        tool_with_input(&["ip", "netns", "exec", &space, "nft", "-f", "-"], chain)
    }

    /// Returns the IP address in this network whose last byte is `host`. A node's initial address
    /// ends in the node's id.
    pub fn ip(&self, host: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 251, self.net, host))
    }

    /// Creates a client host, with an address that has not been used recently.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if a command that sets up the host's network fails.
    pub fn machine(&mut self) -> Result<Machine, ChaosError> {
        let port = format!("c{}", self.machines);
        let ip = self.ip(MACHINES_FROM + (self.machines % u32::from(MACHINES)) as u8);
        self.machines += 1;
        // Create the `Machine` first, so that dropping it cleans up if a step below fails.
        let machine = Machine { ip, space: self.name(&port), switch: self.name("sw"), port };
        self.connect(&machine.space, &machine.port, ip)?;
        Ok(machine)
    }

    /// Returns each node's address and the command that enters its namespace.
    pub fn homes(&self) -> Vec<Home> {
        let home = |node: u32| Home {
            ip: self.ip(node as u8),
            enter: ["ip", "netns", "exec", &self.space(node)].map(String::from).into(),
        };
        (1..=self.nodes).map(home).collect()
    }

    /// Blocks exactly the directions in `cuts`, and restores all others.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if a command that updates the packet filter fails.
    pub fn cut(&mut self, cuts: BTreeSet<Cut>) -> Result<(), ChaosError> {
        for node in 1..=self.nodes {
            let into = |cuts: &BTreeSet<Cut>| -> Vec<u32> {
                cuts.iter().filter(|cut| cut.to == node).map(|cut| cut.from).collect()
            };
            let (now, wanted) = (into(&self.cuts), into(&cuts));
            if now == wanted {
                continue;
            }
            let mut rules = String::from("flush chain inet chaos arriving\n");
            for from in wanted {
                let ip = self.ip(from as u8);
                rules += &format!("add rule inet chaos arriving ip saddr {ip} drop\n");
            }
            let space = self.space(node);
            tool_with_input(&["ip", "netns", "exec", &space, "nft", "-f", "-"], &rules)?;
        }
        self.cuts = cuts;
        Ok(())
    }

    /// Takes a node's network link down, or brings it up again.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if the `ip` command fails.
    pub fn link(&self, node: u32, state: Link) -> Result<(), ChaosError> {
        let word = if state == Link::Up { "up" } else { "down" };
        tool(&["ip", "-n", &self.name("sw"), "link", "set", &format!("n{node}"), word])
    }

    /// Limits a node's link to `megabits` per second in each direction, or with `None` removes the
    /// limit.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if the `tc` command fails.
    pub fn limit(&self, node: u32, megabits: Option<u32>) -> Result<(), ChaosError> {
        let ends =
            [(self.space(node), String::from("eth0")), (self.name("sw"), format!("n{node}"))];
        for (space, device) in ends {
            let command = match megabits {
                Some(rate) => {
                    format!("replace dev {device} root tbf rate {rate}mbit burst 16kb latency 50ms")
                }
                None => format!("del dev {device} root"),
            };
            let words = ["tc", "-n", &space, "qdisc"].into_iter().chain(command.split(' '));
            tool(&Vec::from_iter(words))?;
        }
        Ok(())
    }

    /// Changes a node's address. [`Network::cut`] and [`Network::homes`] still use the initial one.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if a command that changes the address fails.
    pub fn readdress(&self, node: u32, ip: IpAddr) -> Result<(), ChaosError> {
        let space = self.space(node);
        tool(&["ip", "-n", &space, "-4", "addr", "flush", "dev", "eth0"])?;
        tool(&["ip", "-n", &space, "addr", "add", &format!("{ip}/24"), "dev", "eth0"])
    }

    /// Adds the delay and loss in `impairment` to packets between nodes. Such a packet crosses two
    /// nodes' links, so each link adds half. A packet between a node and a client crosses only one
    /// of them, and gets half.
    ///
    /// # Errors
    /// [`ChaosError::Tool`], most often because `vde_switch` or `wirefilter` is not installed.
    pub fn impair(&mut self, impairment: Impairment) -> Result<(), ChaosError> {
        (1..=self.nodes).try_for_each(|node| self.impair_node(node, impairment.half()))
    }

    /// Adds the delay and loss in `impairment` to all packets to and from `node`.
    ///
    /// # Errors
    /// As [`Network::impair`].
    pub fn impair_node(&mut self, node: u32, impairment: Impairment) -> Result<(), ChaosError> {
        self.wires.push(Wire::insert(&self.name("sw"), &format!("n{node}"), impairment)?);
        Ok(())
    }

    /// Runs a closure on a thread in a node's namespace. Threads that it starts inherit the
    /// namespace.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if the thread cannot enter the namespace.
    pub fn within_node<T: Send>(
        &self,
        node: u32,
        action: impl FnOnce() -> T + Send,
    ) -> Result<T, ChaosError> {
        within(&self.space(node), action)
    }

    fn name(&self, what: &str) -> String {
        format!("{PREFIX}{}-{}-{what}", std::process::id(), self.number)
    }

    fn space(&self, node: u32) -> String {
        self.name(&format!("n{node}"))
    }

    /// Makes a namespace and its link to the bridge.
    fn connect(&self, space: &str, port: &str, ip: IpAddr) -> Result<(), ChaosError> {
        let switch = self.name("sw");
        tool(&["ip", "netns", "add", space])?;
        tool(&[
            "ip", "-n", &switch, "link", "add", port, "type", "veth", "peer", "name", "eth0",
            "netns", space,
        ])?;
        tool(&["ip", "-n", &switch, "link", "set", port, "master", "bridge0", "up"])?;
        tool(&["ip", "-n", space, "addr", "add", &format!("{ip}/24"), "dev", "eth0"])?;
        tool(&["ip", "-n", space, "link", "set", "lo", "up"])?;
        tool(&["ip", "-n", space, "link", "set", "eth0", "up"])
    }
}

/// The state of a node's network link: up or down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Link {
    /// The link carries packets.
    Up,
    /// The link carries no packets.
    Down,
}

impl Drop for Network {
    fn drop(&mut self) {
        // Deleting a namespace deletes its links. Errors are expected for namespaces that were
        // never created.
        for node in 1..=self.nodes {
            let _ = tool(&["ip", "netns", "del", &self.space(node)]);
        }
        for what in ["sw", "host"] {
            let _ = tool(&["ip", "netns", "del", &self.name(what)]);
        }
    }
}

fn within<T: Send>(space: &str, action: impl FnOnce() -> T + Send) -> Result<T, ChaosError> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| enter(space).map(|()| action()));
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Moves the calling thread to a namespace.
fn enter(space: &str) -> Result<(), ChaosError> {
    let path = format!("{NAMES}/{space}");
    let entered = fs::File::open(&path).and_then(|link| {
        let network = Some(LinkNameSpaceType::Network);
        move_into_link_name_space(link.as_fd(), network).map_err(io::Error::from)
    });
    entered.map_err(|why| ChaosError::Tool { what: format!("entering {path}"), why })
}

/// Removes the namespaces of runs whose process is gone.
fn sweep() {
    for entry in fs::read_dir(NAMES).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !is_running(pid)) {
            let _ = tool(&["ip", "netns", "del", &name]);
        }
    }
}
