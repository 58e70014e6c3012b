//! Tests `tercet-bench run --servers` as a tenant of a secure cluster.

use super::secure::{Secure, printed};
use fixture::{Setup, program};
use std::process::{Command, Output};

/// Adds a principal with the permissions `allowed`, and runs a short load as that principal.
fn bench(secure: &Secure, name: &str, allowed: &str, flags: &str) -> Output {
    secure.tool(&format!("auth principal add {name} --allow {allowed}"));
    let servers = secure.tool(&format!("auth token create {name}"));

    let mut command = Command::new(program("tercet-bench"));
    command.args(["run", "--servers", &servers]);
    command.args("--connections 4 --keys 200 --warmup 0 --seconds 300ms".split(' '));
    command.args(flags.split(' ')).output().expect("it runs")
}

#[test]
fn a_tenant_of_the_cache_measures_under_its_prefix_and_evictions_are_no_losses() {
    let secure = Secure::start(Setup::one_node().flags(&["--cache-size", "1MiB"]));

    let flags = "--prefix shop/ --scenario cache-get --payload 100kB";
    let ran = bench(&secure, "shop", "cache:read,cache:write=shop/", flags);

    let text = printed(&ran);
    assert!(ran.status.success(), "{text}");
    assert!(text.contains("probably evicted keys") && text.contains("under shop/bench-"), "{text}");
}

#[test]
fn a_load_without_permission_fails_and_names_it() {
    let secure = Secure::start(Setup::one_node());

    for (scenario, permission) in [("cache-get", "cache:write"), ("locks", "lock:use")] {
        let ran = bench(&secure, scenario, "cache:read=bench-", &format!("--scenario {scenario}"));

        assert_eq!(ran.status.code(), Some(1), "{}", printed(&ran));
        assert!(printed(&ran).contains(permission), "{}", printed(&ran));
    }
}
