//! Checks that `client` does not depend on rkyv. Cargo unifies features across a build, so the rkyv
//! features that select Tercet's format would also change the format of an application's own rkyv
//! archives.

use std::path::Path;
use std::process::Command;

/// The output of `cargo tree` for `package`.
fn tree(package: &str) -> String {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let out = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--package", package, "--edges", "normal,build"])
        .args(["--prefix", "none"])
        .current_dir(workspace)
        .output()
        .unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).unwrap()
}

#[test]
fn linking_the_client_brings_no_rkyv() {
    let names = |tree: &str| tree.lines().any(|l| l.starts_with("rkyv "));
    let client = tree("client");
    assert!(client.starts_with("client v"), "{client}");
    assert!(!names(&client), "{client}");
    // As a control, the same check finds rkyv in `engine`.
    assert!(names(&tree("engine")));
}
