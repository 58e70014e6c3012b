//! Runs `docs/examples/raw_client.py` against real nodes. That client is written only from the
//! protocol reference, so this tests the reference. The test fails if python3 is missing.

use fixture::{Setup, servers};
use std::path::Path;
use std::process::Command;

/// Runs `raw_client.py`. Returns its standard output, or its standard error on failure.
fn python(arguments: &[&str]) -> Result<String, String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/raw_client.py");
    let ran = Command::new("python3").arg(script).args(arguments).output();
    let ran =
        ran.unwrap_or_else(|why| panic!("NOT TESTED: python3 can't be run ({why}). Install it"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    match ran.status.success() {
        true => Ok(text(&ran.stdout)),
        false => Err(text(&ran.stderr)),
    }
}

#[test]
fn a_client_made_from_the_document_alone_agrees_with_the_golden_vectors() {
    let vectors = Path::new(env!("CARGO_MANIFEST_DIR")).join("../wire/tests/vectors.txt");
    python(&["check", vectors.to_str().expect("a path of this tree is text")])
        .expect("it agrees with the golden vectors");
}

#[test]
fn a_client_made_from_the_document_alone_is_served_by_every_node() {
    let cluster = Setup::replicated(3).cores(2).shards(6).start();
    let servers = servers(&cluster);
    // Start the script at each node in turn. It must find each key's leader from there.
    let mut fence = 0;
    for (at, server) in servers.iter().enumerate() {
        for key in 0..6 {
            let (key, value) = (format!("raw/{at}/{key}"), format!("value {at} {key}"));
            let version = python(&[server, "put", &key, &value]).expect("a put is done");
            version.parse::<u64>().expect("it prints the version");
            let other = &servers[(at + 1) % servers.len()];
            assert_eq!(python(&[other, "get", &key]), Ok(value));
        }
        let next = python(&[server, "lock", "raw"]).expect("a lock is acquired and released");
        let next: u64 = next.parse().expect("it prints the fence");
        assert!(next > fence, "fences rise: {fence}, {next}");
        fence = next;
    }
    // The Rust client and the script read each other's writes.
    let client = cluster.client();
    let entry = client.cache().get("raw/2/5").wait().expect("a get is answered");
    assert_eq!(entry.expect("the script wrote it").value, "value 2 5");
    client.cache().put("from-rust", "seen").wait().expect("a put is done");
    assert_eq!(python(&[&servers[0], "get", "from-rust"]), Ok("seen".into()));
    let refused =
        python(&[&servers[0], "get", "nobody-wrote-it"]).expect_err("there is no such line");
    assert!(refused.contains("key-unknown") || refused.contains("40"), "{refused}");
    let held = client.lock("raw").exclusive().acquire().wait().expect("the lock is free again");
    assert!(held.fence() > fence);
    held.release().wait().expect("its holder releases it");
}
