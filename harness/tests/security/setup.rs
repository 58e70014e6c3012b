//! Tests of setting up a secure cluster, regaining access to it, and restoring it.

use super::secure::{Secure, printed, secret_in, tercet, tercet_ok};
use super::steady::assert_held;
use age::secrecy::ExposeSecret;
use fixture::{Setup, program, servers};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use wire::Code;

#[test]
fn three_commands_give_a_secure_cluster() {
    // Start and stop the nodes once, only to learn their ports, which `tercet init --servers`
    // needs.
    let mut cluster = Setup::replicated(3).start();
    cluster.kill_all();
    let (dir, addresses) = (cluster.data_dir().to_owned(), servers(&cluster).join(","));

    tercet_ok(&dir, "", &format!("init --servers {addresses}"));
    let secret = dir.join("node-secret.pem").to_string_lossy().into_owned();
    for node in 1..=3 {
        cluster.lose_disk(node).expect("its data is removed");
        cluster.spawn(node, &["--node-secret", &secret]).expect("the node starts");
    }
    for node in 1..=3 {
        cluster.wait_ready(node).expect("the node is ready");
    }
    tercet_ok(&dir, "", "--servers @admin.tercet cache put greeting hello");

    for file in ["node-secret.pem", "admin.tercet"] {
        let mode = fs::metadata(dir.join(file)).expect("it exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
    assert!(!tercet(&dir, "", "init").status.success(), "init overwrites nothing");
    let plain = tercet(&dir, &addresses, "cache get greeting");
    assert!(
        !plain.status.success() && printed(&plain).contains("credential"),
        "{}",
        printed(&plain)
    );

    let admin = "@admin.tercet";
    tercet_ok(&dir, admin, "status");
    tercet_ok(&dir, admin, "auth principal add shop --allow cache:read,cache:write=shop/");
    let shop = tercet_ok(&dir, admin, "auth token create shop");
    tercet_ok(&dir, &shop, "cache put shop/price 3");
    assert_eq!(tercet_ok(&dir, &shop, "cache get shop/price"), "3");
    assert!(tercet_ok(&dir, &shop, "auth whoami").contains("shop"));
    let denied = tercet(&dir, &shop, "cache get greeting");
    assert!(
        !denied.status.success() && printed(&denied).contains("cache:read"),
        "{}",
        printed(&denied)
    );
    tercet_ok(&dir, admin, "auth can shop cache:read shop/price");
    assert!(!tercet(&dir, admin, "auth can shop cache:read greeting").status.success());
}

#[test]
fn a_lost_admin_token_is_replaced_without_a_restart() {
    let mut secure = Secure::start(Setup::one_node());
    let (lost, client) = (secure.admin().clone(), secure.client(&secure.tenant("app")));
    let guard = client.lock("app/lock").acquire().wait().expect("the lock is free");
    let mut connection = secure.hello(1, &lost).expect("the token is valid");
    fs::remove_file(secure.dir.join("admin.tercet")).expect("the token is lost");

    tercet_ok(&secure.dir, "", "init --reset-admin");
    secure.cluster.secure_with(secret_in(&secure.dir));
    wait::until("the new token is accepted", || secure.refusal(secure.admin()).is_none());
    assert_eq!(secure.refusal(&lost), Some(Code::CredentialRevoked));
    wait::until("the old token's connection is closed", || connection.topology().is_err());
    assert!(secure.tool("auth principal list").contains("app"));
    assert_held(&client, &guard);
}

#[test]
fn an_encrypted_backup_is_restored_with_its_policy() {
    const VALUE: &str = "a value that only the key reveals";
    let mut secure = Secure::start(Setup::one_node());
    let tenant = secure.tenant("app");
    secure.is(200, &tenant, "PUT /v1/cache/app/key", VALUE);
    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    let [identity, other] = [(); 2].map(|()| age::x25519::Identity::generate());
    for (file, identity) in [("right.key", &identity), ("wrong.key", &other)] {
        fs::write(secure.dir.join(file), identity.to_string().expose_secret())
            .expect("it is written");
    }
    secure.tool(&format!("cluster backup all.age --encrypt-to {}", identity.to_public()));
    let encrypted = fs::read(secure.dir.join("all.age")).expect("the backup is written");
    assert!(!String::from_utf8_lossy(&encrypted).contains(VALUE));
    secure.tool("cluster backup --verify all.age --identity right.key");

    secure.cluster.stop_node(1).expect("the node stops");
    secure.cluster.lose_disk(1).expect("its data is removed");
    let restore = |flags: &[&str]| {
        let mut command = Command::new(program("tercetd"));
        command
            .current_dir(&secure.dir)
            .args("restore all.age --data-dir node-1 --cores 1".split(' '));
        command
            .args(["--listen", &servers(&secure.cluster)[0]])
            .args(flags)
            .output()
            .expect("it starts")
    };
    for flags in [&[][..], &["--identity", "wrong.key"]] {
        let refused = restore(flags);
        assert!(
            !refused.status.success() && printed(&refused).contains("identity"),
            "{}",
            printed(&refused)
        );
    }
    let restored = restore(&["--identity", "right.key"]);
    assert!(restored.status.success(), "{}", printed(&restored));
    secure.cluster.restart(1, &[]).expect("the node starts from the backup");
    assert_eq!(secure.is(200, &tenant, "GET /v1/cache/app/key", "").body, VALUE.as_bytes());
    secure.is(403, &tenant, "GET /v1/cache/other/key", "");
    assert_eq!(secure.refusal(&tenant), None);
}

#[test]
fn the_benchmark_takes_a_connection_string() {
    let secure = &Secure::start(Setup::one_node());
    let admin = secure.cluster.servers().connection_string();
    fs::write(secure.dir.join("bench.tercet"), &admin).expect("it is written");
    std::thread::scope(|scope| {
        for (via, servers) in
            [("wire", &*admin), ("library", "@bench.tercet"), ("http", "@bench.tercet")]
        {
            scope.spawn(move || {
                let report = format!("{via}.json");
                let mut command = Command::new(program("tercet-bench"));
                command.current_dir(&secure.dir).args([
                    "run",
                    "--servers",
                    servers,
                    "--via",
                    via,
                    "--json",
                    &report,
                ]);
                command.args(
                    "--scenario mixed --connections 2 --keys 20 --warmup 0 --seconds 0.5"
                        .split(' '),
                );
                let output = command.output().expect("tercet-bench starts");
                assert!(output.status.success(), "{via}: {}", printed(&output));
                let report =
                    fs::read_to_string(secure.dir.join(report)).expect("the report is written");
                assert!(!(printed(&output) + &report).contains(secure.admin().token()));
                let report: serde_json::Value = serde_json::from_str(&report).expect("it is JSON");
                assert!(report["scenarios"][0]["operations"].as_u64() > Some(0), "{report}");
            });
        }
    });
}
