//! Runs a proxy with its configuration file from `deploy/proxy`, changing only the addresses in
//! that file.

use super::ROOT;
use fixture::{TestDir, program};
use harness::cluster::http::Http;
use harness::cluster::launch::Launch;
use harness::cluster::reserve;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Child;
use wait::TIMEOUT;

/// The addresses that the tests replace in the `deploy/proxy` files: the proxy's listen address,
/// then those of the three nodes.
const ADDRESSES: [&str; 4] =
    ["127.0.0.1:8480", "127.0.0.1:7480", "127.0.0.1:7481", "127.0.0.1:7482"];

/// The main nginx configuration, used instead of `/etc/nginx/nginx.conf`. It makes nginx run as a
/// single process under the current user, and write only to the test's directory.
const NGINX_MAIN: &str = "daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    uwsgi_temp_path temp; scgi_temp_path temp;
    include tercet.conf;
}";

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Nginx,
    Haproxy,
}

impl Kind {
    pub fn program(self) -> &'static str {
        match self {
            Kind::Nginx => "nginx",
            Kind::Haproxy => "haproxy",
        }
    }

    /// Finds the proxy's executable. Debian installs nginx and HAProxy in `/usr/sbin`, which an
    /// ordinary user's `PATH` lacks.
    fn path(self) -> PathBuf {
        let dirs = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let mut paths = std::env::split_paths(&dirs).map(|dir| dir.join(self.program()));
        paths.find(|it| it.is_file()).unwrap_or_else(|| panic!("install {}", self.program()))
    }
}

/// A running proxy. Dropping it ends the process.
pub struct Proxy {
    pub address: SocketAddr,
    child: Child,
    dir: TestDir,
    _reserved: Vec<OwnedFd>,
}

impl Proxy {
    pub fn start(kind: Kind, nodes: &[SocketAddr]) -> Proxy {
        let dir = TestDir::create();
        let write = |name: &str, text: &str| {
            fs::write(dir.join(name), text).expect("the file is written");
            dir.join(name).display().to_string()
        };
        let mut reserved = Vec::new();
        let address = reserve(0, &mut reserved).expect("a port is free");
        let addresses = [&[address], nodes].concat();
        let arguments = match kind {
            Kind::Nginx => {
                write("tercet.conf", &configuration("nginx.conf", &addresses));
                let (main, prefix) = (write("nginx.conf", NGINX_MAIN), dir.display().to_string());
                ["-e", "stderr", "-p", &prefix, "-c", &main].map(String::from).to_vec()
            }
            Kind::Haproxy => {
                let file = write("haproxy.cfg", &configuration("haproxy.cfg", &addresses));
                ["-db", "-n", "200", "-f", &file].map(String::from).to_vec()
            }
        };
        let launch =
            Launch { program: kind.path(), arguments, log: dir.join("log"), cpus: Vec::new() };
        let child = launch.start(Some(&program("tercet-bench"))).expect("the proxy starts");
        let mut proxy = Proxy { address, child, dir, _reserved: reserved };
        wait::until_ok(&format!("{kind:?} listens"), || {
            assert_eq!(
                proxy.child.try_wait().expect("it is our child"),
                None,
                "{kind:?} has ended"
            );
            TcpStream::connect(address)
        });
        proxy
    }

    pub fn connect(&self) -> Http {
        Http::connect(self.address, TIMEOUT).expect("the proxy listens")
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Print the proxy's log. The test runner shows it only if the test fails.
        println!("{}", fs::read_to_string(self.dir.join("log")).unwrap_or_default());
    }
}

fn configuration(file: &str, addresses: &[SocketAddr]) -> String {
    assert_eq!(addresses.len(), ADDRESSES.len());
    let text = fs::read_to_string(format!("{ROOT}/deploy/proxy/{file}")).expect("it exists");
    ADDRESSES.iter().zip(addresses).fold(text, |text, (old, new)| {
        assert_eq!(text.matches(old).count(), 1, "{old} in {file}");
        text.replace(old, &new.to_string())
    })
}
