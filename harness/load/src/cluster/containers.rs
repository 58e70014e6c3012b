//! Runs a benchmark's nodes in Docker containers, from the release image and with the same security
//! options as the compose files.
//!
//! # How it works
//!
//! A node's [`Home`] can put a command in front of `tercetd`. Here that command is `docker run`,
//! which stays in the foreground and forwards signals. So a [`Cluster`] starts and stops these
//! nodes like local ones. They share an internal network, which the host can reach. Their data is
//! in the same directory as that of local nodes, so both are measured on the same disk.
//!
//! # Left out
//!
//! Fault injection: SIGKILL ends `docker run`, but not its container. Remote Docker daemons are not
//! supported.

use super::{Cluster, ClusterConfig, ClusterError, Home};
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The seccomp profile for the containers. Docker's default profile forbids io_uring.
const SECCOMP: &str = include_str!("../../../../docker/seccomp.json");
/// The path of the server binary inside the image.
const TERCETD: &str = "/usr/bin/tercetd";
/// The number of addresses at the start of the subnet that nodes do not use.
const ADDRESSES_BEFORE: u32 = 10;

/// A Docker network and its containers. Both are removed when this value is dropped.
#[derive(Debug)]
pub struct Containers {
    image: String,
    /// The network's name, which is also the prefix of the container names.
    name: String,
    network: Ipv4Addr,
}

impl Containers {
    /// Checks that the image exists, and creates the Docker network.
    ///
    /// # Errors
    /// [`ClusterError::Io`], with Docker's error message.
    pub fn new(image: &str) -> Result<Containers, ClusterError> {
        docker(&["image", "inspect", image]).map_err(|why| ClusterError::Io {
            what: format!("looking for the image {image}, which `make docker` builds"),
            why: io::Error::other(why),
        })?;
        let name = format!("tercet-bench-{}", std::process::id());
        // The nodes need fixed addresses, which Docker allows only in a network created with
        // `--subnet`. So create the network once to let Docker choose a free subnet, then recreate
        // it with that subnet.
        docker(&["network", "create", "--internal", &name])?;
        let subnet = docker(&["network", "inspect", "-f{{(index .IPAM.Config 0).Subnet}}", &name]);
        docker(&["network", "rm", &name])?;
        let subnet = subnet?;
        let network = parsed(subnet.split('/').next().unwrap_or_default())?;
        docker(&["network", "create", "--internal", "--subnet", &subnet, &name])?;
        Ok(Containers { image: image.to_owned(), name, network })
    }

    /// Starts a cluster in the Docker network. The cluster must be dropped before `self`.
    ///
    /// # Errors
    /// [`ClusterError`] if the data directory cannot be prepared or the cluster does not start.
    pub fn start(&self, mut config: ClusterConfig) -> Result<Cluster, ClusterError> {
        let io = |why| ClusterError::Io { what: "preparing the nodes' directory".into(), why };
        // The limits would apply to `docker run`, and not to the container.
        assert!(config.limits.volume.is_none(), "--docker conflicts with --volume");
        config.data_dir = config.data_dir.canonicalize().map_err(io)?;
        let seccomp = config.data_dir.join("seccomp.json");
        std::fs::write(&seccomp, SECCOMP).map_err(io)?;
        config.tercetd = Some(PathBuf::from(TERCETD));
        config.homes = (1..=config.nodes).map(|it| self.home(it, &config, &seccomp)).collect();
        let started = Cluster::start(config);
        std::fs::remove_file(&seccomp).map_err(io)?;
        let mut cluster = started?;
        for process in &mut cluster.nodes {
            let pid = docker(&["inspect", "-f{{.State.Pid}}", &self.container(process.node)])?;
            process.server = Some(parsed(&pid)?);
        }
        Ok(cluster)
    }

    fn home(&self, node: u32, config: &ClusterConfig, seccomp: &Path) -> Home {
        let ip = Ipv4Addr::from_bits(self.network.to_bits() + ADDRESSES_BEFORE + node);
        let (user, group) = (rustix::process::getuid(), rustix::process::getgid());
        let dir = config.data_dir.display();
        let hardened =
            "docker run --rm --read-only --cap-drop=ALL --security-opt=no-new-privileges";
        let mut enter: Vec<String> = hardened.split(' ').map(String::from).collect();
        enter.extend([
            format!("--security-opt=seccomp={}", seccomp.display()),
            format!("--name={}", self.container(node)),
            format!("--network={}", self.name),
            format!("--ip={ip}"),
            // Run as the current user, who must be able to remove the nodes' files.
            format!("--user={}:{}", user.as_raw(), group.as_raw()),
            format!("--volume={dir}:{dir}"),
            // Disable the image's health check, which would take CPU time from the measurement.
            "--no-healthcheck".into(),
            "--entrypoint=".into(),
            self.image.clone(),
        ]);
        Home { ip: ip.into(), enter }
    }

    fn container(&self, node: u32) -> String {
        format!("{}-{node}", self.name)
    }

    fn remove(&self) -> Result<(), ClusterError> {
        let left = docker(&["ps", "-aq", &format!("--filter=network={}", self.name)])?;
        for container in left.lines() {
            // Ignore errors, because `docker run --rm` may already be removing the container. If
            // the container survives, removing the network below fails and reports it.
            let _ = docker(&["rm", "--force", "--volumes", container]);
        }
        docker(&["network", "rm", &self.name]).map(drop)
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("Docker's network {} is left over: {error}", self.name);
        }
    }
}

/// Runs a Docker command and returns its output.
fn docker(words: &[&str]) -> Result<String, ClusterError> {
    let failed = |why| ClusterError::Io { what: format!("docker {}", words.join(" ")), why };
    let ended = Command::new("docker").args(words).output().map_err(failed)?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    match ended.status.success() {
        true => Ok(text(&ended.stdout)),
        false => Err(failed(io::Error::other(text(&ended.stderr)))),
    }
}

fn parsed<T: std::str::FromStr>(output: &str) -> Result<T, ClusterError> {
    output.parse().map_err(|_| ClusterError::Io {
        what: format!("reading {output:?}, which Docker said"),
        why: io::ErrorKind::InvalidData.into(),
    })
}
