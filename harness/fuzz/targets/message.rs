//! Fuzzes every message decoder with arbitrary bytes. No decoder may panic. If the server's
//! validating rkyv access accepts a body, the client's decoder must read the same values.
#![no_main]

#[path = "../../../wire/tests/common/mod.rs"]
mod common;

use common::{Example, examples, read};
use libfuzzer_sys::fuzz_target;
use std::sync::LazyLock;
use wire::topology;

static EXAMPLES: LazyLock<Vec<Example>> = LazyLock::new(examples);

fuzz_target!(|bytes: &[u8]| {
    let Some((which, body)) = bytes.split_first() else { return };
    let example = &EXAMPLES[usize::from(*which) % EXAMPLES.len()];
    let decoded = read(example.message.decode, body);
    if let Ok(viewed) = read(example.message.view, body) {
        assert_eq!(decoded, Ok(viewed), "{}", example.message.name);
    }
    let _ = topology::read_nodes(body);
    let _ = topology::read_placement(body);
});
