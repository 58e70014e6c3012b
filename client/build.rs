//! Always enables the `edge` feature on Linux, so that `Client` is available there even with
//! `default-features = false`.
//!
//! This needs a build script because Cargo cannot enable a feature for one target only. A build
//! script cannot add dependencies, so `Cargo.toml` also lists the feature's dependencies for Linux.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-cfg=feature=\"edge\"");
    }
}
