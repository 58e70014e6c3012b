//! Fuzzes the TLS handshake with arbitrary bytes, and with a real ClientHello that the fuzzer's
//! input mutates. Neither may establish a session or yield plaintext.
#![no_main]

use libfuzzer_sys::fuzz_target;
use std::sync::{Arc, LazyLock};
use tls::testing::Cluster;
use tls::{Remote, Security, Session};

static NODE: LazyLock<Arc<Security>> = LazyLock::new(|| Cluster::generate().node(1, true));

fn feed(mut session: Session, bytes: &[u8], piece: usize) {
    let mut plaintext = Vec::new();
    for piece in bytes.chunks(piece) {
        let received = session.receive(piece, &mut plaintext);
        assert_eq!(received.as_ref().err(), session.error());
        session.take_output(&mut Vec::new());
        assert!(!session.wants_write());
    }
    assert!(plaintext.is_empty() && session.is_handshaking());
    assert_eq!(session.remote(), &Remote::Unknown);
}

fuzz_target!(|bytes: &[u8]| {
    let Some((&piece, bytes)) = bytes.split_first() else { return };
    let piece = 1 << (piece % 13);
    let (mut client, mut hello) = (NODE.peer_connector().connect("node").expect("a name"), vec![]);
    client.take_output(&mut hello);
    for &[high, low, byte] in bytes.as_chunks::<3>().0.iter().take(4) {
        let at = usize::from(u16::from_be_bytes([high, low])) % hello.len();
        hello[at] = byte;
    }
    hello.extend_from_slice(bytes);
    feed(client, bytes, piece);
    feed(NODE.accept_http(), bytes, piece);
    feed(NODE.accept(), &hello, piece);
});
