//! Tests that run standard third-party tools against a secure node.

use super::secure::{Secure, printed};
use fixture::Setup;
use std::process::{Command, Output, Stdio};

fn run(secure: &Secure, program: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(program);
    command.current_dir(&secure.dir).args(arguments).stdin(Stdio::null());
    command.output().unwrap_or_else(|why| panic!("{program} is needed: {why}"))
}

#[test]
fn curl_works_with_the_ca_file_and_a_token() {
    let secure = Secure::start(Setup::one_node());
    let header = format!("Authorization: Bearer {}", secure.tenant("app").token());
    std::fs::write(secure.dir.join("header"), header).expect("the header is written");
    let curl = |flags: &str, url: &str| {
        let common = [
            "--silent",
            "--show-error",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--max-time",
            "30",
            url,
        ];
        let arguments: Vec<_> = common.into_iter().chain(flags.split_whitespace()).collect();
        let output = run(&secure, "curl", &arguments);
        (output.status.code(), printed(&output))
    };
    let http = secure.cluster.nodes()[0].http;
    let [by_address, by_name] = ["127.0.0.1", "localhost"]
        .map(|host| format!("https://{host}:{}/v1/cache/app/key", http.port()));
    let (status, put) = curl("--cacert ca.pem -H @header -X PUT -d hello", &by_address);
    assert_eq!(status, Some(0), "{put}");
    assert_eq!(curl("--ipv4 --cacert ca.pem -H @header", &by_name), (Some(0), "hello".into()));

    let (status, refusal) = curl("--cacert ca.pem", &by_address);
    assert!(status == Some(22) && refusal.contains("credential-missing"), "{refusal}");
    assert_eq!(curl("", &by_address).0, Some(60), "the system does not trust the CA");
    assert_eq!(curl("", &format!("http://{http}/readyz")), (Some(0), "ready\n".into()));
}

#[test]
fn openssl_verifies_both_ports_and_gets_only_tls_1_3() {
    let secure = Secure::start(Setup::one_node());
    let node = &secure.cluster.nodes()[0];
    for port in [node.address, node.http].map(|it| it.to_string()) {
        let connect = |version| {
            let verify = [
                "-CAfile",
                "ca.pem",
                "-verify_return_error",
                "-x509_strict",
                "-verify_ip",
                "127.0.0.1",
            ];
            run(
                &secure,
                "openssl",
                &[&["s_client", "-connect", &port, version], &verify[..]].concat(),
            )
        };
        let output = connect("-tls1_3");
        let text = printed(&output);
        assert!(
            output.status.success()
                && text.contains("TLSv1.3")
                && text.contains("Verification: OK"),
            "{text}"
        );
        let older = connect("-tls1_2");
        assert!(
            !older.status.success() && printed(&older).contains("alert"),
            "{}",
            printed(&older)
        );
    }
}
