//! Tests of reading and reloading TLS files.

use super::*;

#[test]
fn a_node_secret_is_read_as_editors_and_templates_save_it() {
    let (mut secret, _) = NodeSecret::generate();
    secret.add_ca();
    let text = secret.to_pem();
    for saved in [
        format!("\u{feff}{}", text.replace('\n', "\r\n")),
        format!("{text}\nRotated in May.\n"),
        text.replace('\n', "\n    "),
        text.replace('\n', " "),
        text.trim_end().to_owned(),
    ] {
        assert!(NodeSecret::parse(&saved).unwrap().to_pem() == text);
    }
}

#[test]
fn a_node_secret_that_is_cut_anywhere_is_refused() {
    let (mut secret, _) = NodeSecret::generate();
    secret.add_ca();
    let text = secret.to_pem();
    assert!((0..text.len() - 1).all(|cut| NodeSecret::parse(&text[..cut]).is_err()));
}

#[test]
fn an_unusable_node_secret_is_refused_with_its_path_and_the_cause() {
    let cluster = Cluster::generate();
    let text = cluster.secret.to_pem();
    let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let encrypted = text.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    for (content, cause) in [
        (Vec::new(), "is empty"),
        (utf16, "UTF-16"),
        (cluster.secret.cas[0].certificate.to_vec(), "not PEM"),
        (cluster.secret.ca_pem().into(), "not a node secret"),
        (cluster.token.clone().into(), "no PEM section"),
        (encrypted.into(), "is encrypted"),
        (text.replacen("\nMII", "\n?II", 1).into(), "not valid base64"),
        (vec![b' '; 2 << 20], "larger than 1 MiB"),
    ] {
        let path = cluster.write("node-secret.pem", content);
        let error = Security::load(cluster.settings(true), 1).unwrap_err();
        assert_says(&error, &format!("--node-secret {}: ", path.display()));
        assert_says(&error, cause);
    }
    std::fs::remove_file(cluster.settings(true).node_secret).unwrap();
    assert_says(&Security::load(cluster.settings(true), 1).unwrap_err(), "cannot read the file");
}

#[test]
fn a_half_written_pair_is_ignored_and_does_not_hold_up_the_node_secret() {
    let (mut cluster, old, new) = (Cluster::generate(), Ca::generate(), Ca::generate());
    let (chain, key) = old.issue("old", &["localhost"], 600);
    let certificate = Some((cluster.write("chain.pem", chain), cluster.write("key.pem", key)));
    let node = Security::load(Settings { certificate, ..cluster.settings(true) }, 1).unwrap();
    assert!(!node.reload().unwrap());

    let (chain, key) = new.issue("new", &["localhost"], 600);
    cluster.secret.add_ca();
    cluster.save();
    for (written, cause) in [(&chain[..200], "still being written"), (&chain, "does not belong")] {
        cluster.write("chain.pem", written);
        assert_says(&node.reload().unwrap_err(), cause);
        connect(&by_file(old.pem()), "localhost", node.accept()).unwrap();
        assert_eq!(node.fingerprints().len(), 2);
    }
    cluster.write("key.pem", key);
    assert!(node.reload().unwrap());
    connect(&by_file(new.pem()), "localhost", node.accept()).unwrap();
}

#[test]
fn a_name_with_a_port_is_refused() {
    let cluster = Cluster::generate();
    let settings = Settings { names: vec!["db:7400".into()], ..cluster.settings(true) };
    assert_says(&Security::load(settings, 1).unwrap_err(), "without a port");
}

#[test]
fn a_fingerprint_prints_as_lower_case_hex() {
    assert_eq!(Fingerprint([0xab; 32]).to_string(), "ab".repeat(32));
}

#[test]
fn debug_output_has_no_key_and_no_hash() {
    let cluster = Cluster::generate();
    let fingerprint = cluster.secret.fingerprints()[0];
    assert_eq!(
        format!("{:?}", cluster.secret),
        format!("NodeSecret {{ cas: [{fingerprint:?}], .. }}")
    );
    assert_eq!(format!("{:?}", Trust::CaPem(cluster.secret.to_pem().into())), "CaPem(..)");
}

#[test]
fn an_expired_certificate_does_not_replace_a_valid_one_and_is_a_warning_at_the_start() {
    let (cluster, ca) = (Cluster::generate(), Ca::generate());
    let write = |lifetime_s| {
        let (chain, key) = ca.issue("node", &["localhost"], lifetime_s);
        let certificate = Some((cluster.write("chain.pem", chain), cluster.write("key.pem", key)));
        Settings { certificate, ..cluster.settings(true) }
    };
    let node = Security::load(write(600), 1).unwrap();
    let expired = write(-600);
    assert_says(&node.reload().unwrap_err(), "the certificate expired on");
    connect(&by_file(ca.pem()), "localhost", node.accept()).unwrap();
    assert!(node.warnings().is_empty());
    assert_says(&Security::load(expired, 1).unwrap().warnings().concat(), "expired on");
}

#[test]
fn a_self_signed_certificate_that_is_marked_as_a_ca_is_explained() {
    let (cluster, ca, mut key) = (Cluster::generate(), Ca::generate(), String::new());
    crate::pem::write_key(&mut key, &ca.0.key);
    let certificate = Some((cluster.write("own.pem", ca.pem()), cluster.write("key.pem", key)));
    let node = Security::load(Settings { certificate, ..cluster.settings(true) }, 1).unwrap();
    let [client, _] = connect(&by_file(ca.pem()), "localhost", node.accept()).unwrap_err();
    assert_says(&client, "basicConstraints=CA:FALSE");
}
