//! A reverse proxy that serves one node under a path prefix. It supports only requests without a
//! body, which is what the console sends.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

pub struct Proxy {
    pub url: String,
    unprefixed: Receiver<String>,
}

impl Proxy {
    pub fn start(node: SocketAddr, prefix: &'static str) -> Proxy {
        let listener = TcpListener::bind((node.ip(), 0)).expect("a port is free");
        let url = format!("http://{}{prefix}", listener.local_addr().expect("it is bound"));
        let (report, unprefixed) = channel();
        thread::spawn(move || {
            for browser in listener.incoming().flatten() {
                let report = report.clone();
                thread::spawn(move || forward(&browser, node, prefix, &report));
            }
        });
        Proxy { url, unprefixed }
    }

    /// Returns the requests that lacked the proxy's path prefix, except browsers' automatic
    /// requests for `/favicon.ico`.
    pub fn unprefixed(&self) -> Vec<String> {
        self.unprefixed.try_iter().filter(|line| !line.contains("/favicon.ico")).collect()
    }
}

fn forward(
    browser: &TcpStream,
    node: SocketAddr,
    prefix: &str,
    report: &Sender<String>,
) -> io::Result<()> {
    let mut node = TcpStream::connect(node)?;
    let (mut from, mut to) = (node.try_clone()?, browser.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));
    for line in BufReader::new(browser).lines() {
        let mut line = line?;
        if line.ends_with(" HTTP/1.1") {
            if !line.contains(&format!(" {prefix}/")) {
                report.send(line.clone()).ok();
            }
            line = line.replacen(prefix, "", 1);
        }
        node.write_all(format!("{line}\r\n").as_bytes())?;
    }
    node.shutdown(Shutdown::Both)
}
