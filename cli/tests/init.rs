//! Tests of `tercet init` and `tercet provision nodes`, which need no cluster.

use crate::rotation::Dir;
use crate::tool::{code, json};
use client::ConnectionString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use tls::NodeSecret;

/// Builds a `tercet` command that runs in `dir` with an empty environment.
pub fn tool(dir: &Dir, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tercet"));
    command.args(args).current_dir(&dir.0).env_clear();
    command
}

/// Returns a command's standard output followed by its standard error.
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into()
}

fn run(dir: &Dir, args: &[&str]) -> Output {
    tool(dir, args).output().unwrap()
}

fn read(dir: &Dir, name: &str) -> String {
    fs::read_to_string(dir.path(name)).unwrap()
}

pub fn mode(dir: &Dir, name: &str) -> u32 {
    fs::metadata(dir.path(name)).unwrap().permissions().mode() & 0o777
}

/// Checks that the files of `tercet init` agree on the token and the CA, and returns the admin's
/// connection string.
fn consistent(dir: &Dir) -> ConnectionString {
    let secret = NodeSecret::parse(&read(dir, "node-secret.pem")).unwrap();
    let admin = ConnectionString::parse(&read(dir, "admin.tercet")).unwrap();
    assert_eq!(secret.admin_hashes(), [tls::sha256(admin.token().unwrap().as_bytes())]);
    assert_eq!(admin.fingerprints(), Vec::from_iter(secret.fingerprints().iter().map(|it| it.0)));
    assert_eq!(read(dir, "ca.pem"), secret.ca_pem());
    admin
}

#[test]
fn init_writes_three_files_and_prints_the_next_steps_without_the_token() {
    let dir = Dir::new("init");
    let done = run(&dir, &["init", "--servers", "a,b:7401"]);
    let (text, admin) = (printed(&done), consistent(&dir));
    assert_eq!(admin.addresses(), ["a:7400", "b:7401"]);
    assert_eq!(dir.names(), ["admin.tercet", "ca.pem", "node-secret.pem"]);
    assert_eq!(Vec::from_iter(dir.names().iter().map(|it| mode(&dir, it))), [0o600, 0o644, 0o600]);
    assert!(text.contains("tercetd --node-secret node-secret.pem"), "{text}");
    assert!(text.contains("tercet --servers @admin.tercet status"), "{text}");
    assert!(!text.contains(admin.token().unwrap()));
}

#[test]
fn init_writes_nothing_if_any_of_its_files_exists() {
    for name in ["admin.tercet", "ca.pem", "node-secret.pem"] {
        let dir = Dir::new("init-exists");
        fs::write(dir.path(name), "mine").unwrap();
        let refused = run(&dir, &["init"]);
        assert!(code(&refused) == 1 && printed(&refused).contains(name), "{refused:?}");
        assert_eq!((dir.names(), read(&dir, name)), (vec![name.into()], "mine".into()));
    }
}

#[test]
fn of_concurrent_inits_exactly_one_succeeds() {
    let dir = Dir::new("init-race");
    let codes = std::thread::scope(|scope| {
        let each = [(); 4].map(|()| scope.spawn(|| code(&run(&dir, &["init"]))));
        each.map(|it| it.join().unwrap())
    });
    assert_eq!(codes.iter().filter(|code| **code == 0).count(), 1, "{codes:?}");
    consistent(&dir);
}

#[test]
fn a_ca_rotation_keeps_the_token_and_the_mode_of_each_file() {
    let dir = Dir::new("init-rotate");
    let step = |flags: &[&str]| {
        json(&run(&dir, &[&["init", "--json"], flags].concat()))["fingerprints"].clone()
    };
    let (old, admin) = (step(&[])[0].clone(), consistent(&dir));
    fs::set_permissions(dir.path("node-secret.pem"), Permissions::from_mode(0o640)).unwrap();
    assert_eq!(code(&run(&dir, &["init", "--retire-ca"])), 1);
    let new = step(&["--add-ca"])[1].clone();
    assert_eq!(consistent(&dir).fingerprints().len(), 2);
    assert_eq!(code(&run(&dir, &["init", "--add-ca"])), 1);
    assert_eq!(step(&["--promote-ca"]), serde_json::json!([new, old]));
    assert_eq!(step(&["--retire-ca"]), serde_json::json!([new]));
    assert_eq!(consistent(&dir).token(), admin.token());
    assert_eq!(mode(&dir, "node-secret.pem"), 0o640);
    assert_eq!(code(&run(&dir, &["init", "--add-ca", "--reset-admin"])), 2);
}

#[test]
fn a_lost_admin_token_is_replaced_under_the_same_ca() {
    let dir = Dir::new("init-reset");
    run(&dir, &["init", "--servers", "a"]);
    let first = consistent(&dir);
    run(&dir, &["init", "--reset-admin"]);
    let second = consistent(&dir);
    assert!(second.token() != first.token() && second.addresses() == first.addresses());
    fs::remove_file(dir.path("admin.tercet")).unwrap();
    let mut reset = tool(&dir, &["init", "--reset-admin"]);
    let refused = reset.env("TERCET_SERVERS", "@admin.tercet").output().unwrap();
    assert!(code(&refused) == 2 && printed(&refused).contains("--servers HOST"), "{refused:?}");
    assert_eq!(code(&reset.args(["--servers", "b"]).output().unwrap()), 0);
    assert_eq!(consistent(&dir).fingerprints(), first.fingerprints());
}

/// Runs `tercet provision nodes` as Compose's `init` service does, with `TERCET_SECURITY` set to
/// `security`. Returns true if the nodes are configured with a node secret.
fn provision(dir: &Dir, security: &str) -> bool {
    let flags = ["--dir=.", "--scraper-dir=scraper", "--defaults=image.toml", "--data-dir=data"];
    let mut command = tool(dir, &["provision", "nodes", "--servers=a", "--json"]);
    let done = command.args(flags).env("TERCET_SECURITY", security).output().unwrap();
    let secure = json(&done)["secure"] == true;
    let settings = read(dir, "defaults.toml");
    assert!(settings.starts_with("cores = 1"), "{settings}");
    assert_eq!(settings.contains("\nnode-secret = \"/"), secure);
    assert_eq!(read(dir, "servers").starts_with("tercets://"), secure);
    assert_eq!(dir.0.join("scraper/ca.pem").exists(), secure);
    secure
}

fn volumes(test: &str) -> Dir {
    let dir = Dir::new(test);
    fs::create_dir_all(dir.path("data/lost+found")).unwrap();
    fs::create_dir(dir.path("scraper")).unwrap();
    fs::write(dir.path("image.toml"), "cores = 1").unwrap();
    dir
}

#[test]
fn empty_volumes_become_secure_and_keep_their_secret() {
    let dir = volumes("provision-new");
    assert!(provision(&dir, ""));
    let admin = consistent(&dir);
    dir.plant("data/manifest");
    assert!(provision(&dir, ""));
    assert_eq!((consistent(&dir), mode(&dir, "node-secret.pem")), (admin, 0o640));
}

#[test]
fn volumes_with_data_stay_open_until_security_is_asked_for() {
    let dir = volumes("provision-old");
    dir.plant("data/manifest");
    assert!(!provision(&dir, "") && !dir.0.join("node-secret.pem").exists());
    assert!(provision(&dir, "optional"));
    assert!(!provision(&dir, "open"));
}
