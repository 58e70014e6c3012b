//! Turns the feature `edge` on for Linux, so that `default-features = false` gives `Client` there.
//!
//! Cargo has no default features by target. The manifest lists the feature's dependencies for Linux to match.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-cfg=feature=\"edge\"");
    }
}
