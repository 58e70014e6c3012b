//! In-memory tests of TLS sessions between connectors and nodes.
#![allow(clippy::unwrap_used)] // Every function here is part of a test.

mod credentials;
mod exit;
mod files;
mod handshakes;

use crate::issue::authority::unix_ms;
use crate::testing::{Ca, Cluster, converse};
use crate::*;

/// Runs a handshake and one exchange. Returns both sessions, or the errors of the client and the
/// server.
fn connect(
    connector: &Connector,
    host: &str,
    mut server: Session,
) -> Result<(Session, Session), [Error; 2]> {
    let mut client = connector.connect(host).unwrap();
    client.send(b"ping");
    server.send(b"pong");
    match converse(&mut client, &mut server) {
        [Ok(at_client), Ok(at_server)] => {
            assert_eq!([at_client, at_server], [b"pong", b"ping"]);
            Ok((client, server))
        }
        [Err(at_client), Err(at_server)] => Err([at_client, at_server]),
        one_sided => panic!("only one side knows of the failure: {one_sided:?}"),
    }
}

fn by_file(ca_pem: impl Into<Vec<u8>>) -> Connector {
    Connector::new(Trust::CaPem(ca_pem.into()), None).unwrap()
}

#[track_caller]
fn assert_says(error: &impl ToString, words: &str) {
    assert!(error.to_string().contains(words), "`{words}` is not in: {}", error.to_string());
}
