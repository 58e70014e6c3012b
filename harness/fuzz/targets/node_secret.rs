//! Fuzzes PEM parsing with arbitrary bytes, and with a real node secret that the fuzzer's input
//! mutates. The mutated secret reaches the certificate and key parsers.
#![no_main]

use libfuzzer_sys::fuzz_target;
use std::sync::LazyLock;
use tls::{Connector, Fingerprint, NodeSecret, Trust};

static SECRET: LazyLock<String> = LazyLock::new(|| NodeSecret::generate().0.to_pem());

fn read(file: &[u8]) {
    if let Ok(secret) = NodeSecret::from_bytes(file) {
        let text = secret.to_pem();
        assert!(NodeSecret::parse(&text).expect("it was just written").to_pem() == text);
    }
    let _ = Connector::new(Trust::CaPem(file.to_vec()), None);
    let pinned = Trust::Fingerprints(vec![Fingerprint([0; 32])]);
    let _ = Connector::new(pinned, Some((file.to_vec(), file.to_vec())));
}

fuzz_target!(|bytes: &[u8]| {
    read(bytes);
    let mut edited = SECRET.as_bytes().to_vec();
    for &[high, low, byte] in bytes.as_chunks::<3>().0.iter().take(8) {
        let at = usize::from(u16::from_be_bytes([high, low])) % edited.len();
        edited[at] = byte;
    }
    read(&edited);
});
