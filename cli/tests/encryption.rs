//! `tercet cluster backup --encrypt-to` and `--verify --identity`.

#![expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]

use crate::fake::{Fake, refuse};
use crate::init::{mode, printed};
use crate::rotation::{Dir, OURS};
use crate::tool::{code, json, run};
use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use std::fs;
use wire::Code;
use wire::message::BackupBegin;

/// Writes a new secret key to the file `name`, and returns its public key.
fn key(dir: &Dir, name: &str) -> String {
    let identity = Identity::generate();
    let text = format!("# a comment\n{}\n", identity.to_string().expose_secret());
    fs::write(dir.path(name), text).unwrap();
    identity.to_public().to_string()
}

#[test]
fn an_encrypted_backup_is_verified_with_any_of_its_keys_and_with_no_other() {
    let (fake, dir) = (Fake::new(1, 2), Dir::new("age"));
    let ([a, b, _], file) = (["a", "b", "c"].map(|name| key(&dir, name)), dir.path("out"));
    let take = ["cluster", "backup", &file, "--encrypt-to", &a, "--encrypt-to", &b, "--json"];
    let taken = json(&run(&fake, &take));
    assert_eq!((&taken["encrypted"], mode(&dir, "out")), (&true.into(), 0o600));
    assert_eq!(dir.names(), ["a", "b", "c", "out"]);
    let verify = |flags: &[&str]| {
        run(&fake, &[&["cluster", "backup", "--verify", "--json", &file], flags].concat())
    };
    for name in ["a", "b"] {
        assert_eq!(json(&verify(&["--identity", &dir.path(name)]))["bytes"], taken["bytes"]);
    }
    assert!(printed(&verify(&["--identity", &dir.path("c")])).contains("cannot decrypt"));
    assert!(printed(&verify(&[])).contains("is encrypted. Pass its key as --identity"));
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(code(&verify(&["--identity", &dir.path("a")])), 1);
}

#[test]
fn keys_are_read_in_either_case() {
    let (fake, dir, identity) = (Fake::new(1, 1), Dir::new("age-case"), Identity::generate());
    fs::write(dir.path("key"), identity.to_string().expose_secret().to_lowercase()).unwrap();
    let (public, file) = (identity.to_public().to_string().to_uppercase(), dir.path("out"));

    assert_eq!(code(&run(&fake, &["cluster", "backup", &file, "--encrypt-to", &public])), 0);
    let verify = ["cluster", "backup", "--verify", &file, "--identity", &dir.path("key")];
    assert_eq!(code(&run(&fake, &verify)), 0);
}

#[test]
fn a_post_quantum_key_works_but_not_beside_another_kind() {
    let (fake, dir) = (Fake::new(1, 1), Dir::new("age-pq"));
    let identity = age::pq::Identity::generate();
    fs::write(dir.path("pq"), identity.to_string().expose_secret()).unwrap();
    let (public, file) = (identity.to_public().to_string(), dir.path("out"));
    let take = ["cluster", "backup", &file, "--encrypt-to", &public];

    let mixed = run(&fake, &[&take[..], &["--encrypt-to", &key(&dir, "x25519")]].concat());
    assert!(code(&mixed) == 2 && printed(&mixed).contains("cannot mix"), "{mixed:?}");

    assert_eq!(code(&run(&fake, &take)), 0);
    let verify = ["cluster", "backup", "--verify", &file, "--identity", &dir.path("pq")];
    assert_eq!(code(&run(&fake, &verify)), 0);
}

#[test]
fn an_encrypted_stream_decrypts_to_a_plain_backup() {
    let (fake, dir, identity) = (Fake::new(1, 2), Dir::new("age-stream"), Identity::generate());
    let public = identity.to_public().to_string();
    let stream = run(&fake, &["cluster", "backup", "-", "--encrypt-to", &public]).stdout;
    let file = dir.path("plain");
    fs::write(&file, age::decrypt(&identity, &stream).unwrap()).unwrap();
    assert_eq!(client::backup::verify(file.as_ref()).unwrap().head.shards, 2);
    key(&dir, "key");
    let refused =
        run(&fake, &["cluster", "backup", "--verify", &file, "--identity", &dir.path("key")]);
    assert!(code(&refused) == 1 && printed(&refused).contains("not encrypted"), "{refused:?}");
}

#[test]
fn a_failed_encrypted_backup_leaves_the_old_file() {
    let (fake, dir) = (Fake::new(1, 2), Dir::new("age-failed"));
    let (public, file) = (key(&dir, "key"), dir.path("out"));
    fs::write(&file, "old").unwrap();
    fake.once(BackupBegin::KIND, refuse(Code::NotAllowed));
    assert_eq!(code(&run(&fake, &["cluster", "backup", &file, "--encrypt-to", &public])), 1);
    assert_eq!(dir.names(), ["key", "out"]);
    assert_eq!(fs::read(&file).unwrap(), b"old");
}

#[test]
fn a_secret_key_as_recipient_is_refused_and_not_repeated() {
    let (fake, dir) = (Fake::new(1, 1), Dir::new("age-secret"));
    let secret = Identity::generate().to_string();
    let secret = secret.expose_secret();
    let refused = run(&fake, &["cluster", "backup", &dir.path("out"), "--encrypt-to", secret]);
    assert!(code(&refused) == 2 && !printed(&refused).contains(secret), "{refused:?}");
    assert!(dir.names().is_empty());
}

#[test]
fn plain_and_encrypted_backups_form_one_series() {
    let (fake, dir) = (Fake::new(1, 1), Dir::new("age-series"));
    let old = [".backup", ".backup.age", ".backup.age"];
    let old = Vec::from_iter(
        (1..).zip(old).map(|(n, end)| format!("{OURS}-2020010{n}T000000.000Z{end}")),
    );
    old.iter().for_each(|name| dir.plant(name));
    let public = Identity::generate().to_public().to_string();
    let take = ["cluster", "backup", &dir.path(""), "--keep", "2", "--encrypt-to", &public];
    assert_eq!(code(&run(&fake, &take)), 0);
    let names = dir.names();
    assert!(
        names.len() == 2 && names[0] == old[2] && names[1].ends_with("Z.backup.age"),
        "{names:?}"
    );
}
