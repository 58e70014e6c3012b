//! Parsing and printing connection strings.

use crate::{Config, ConnectionString};
use std::path::PathBuf;

const TOKEN: &str = "tercet_Zk3vQ8sPn1XyWm5LcR7tBa2HdE9uGj4oKi6fVw0NqSx";

fn secure(rest: &str) -> String {
    format!("tercets://{TOKEN}@a,[::1]:2?ca={}{rest}", "ab".repeat(32))
}

/// A file that is removed when it is dropped.
struct Temp(PathBuf);

impl Temp {
    fn new(name: &str, content: impl AsRef<[u8]>) -> Temp {
        let path = std::env::temp_dir().join(format!("tercet-{}-{name}", std::process::id()));
        std::fs::write(&path, content).unwrap();
        Temp(path)
    }

    fn parse(&self) -> Result<ConnectionString, crate::Error> {
        format!("@{}", self.0.display()).parse()
    }
}

impl Drop for Temp {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[test]
fn a_list_of_addresses_is_plain_text() {
    let parsed = ConnectionString::parse("a:1, tercet_node_1").unwrap();
    assert_eq!(parsed.to_string(), "a:1,tercet_node_1:7400");
    assert!(!parsed.is_tls() && !parsed.transport().unwrap().is_tls());
}

#[test]
fn only_reveal_shows_the_token_and_its_text_parses_again() {
    let second = ["CD"; 32].join(":");
    let parsed =
        ConnectionString::parse(&secure(&format!(",{second}&cert=/a%20%26b&key=k@1"))).unwrap();
    assert_eq!(parsed.addresses(), ["a:7400", "[::1]:2"]);
    assert_eq!(
        (parsed.token(), parsed.fingerprints()),
        (Some(TOKEN), &[[0xab; 32], [0xcd; 32]][..])
    );
    assert_eq!(parsed.reveal().parse(), Ok(parsed.clone()));
    let shown = format!("{parsed} {parsed:?} {:?}", Config::new([secure("")]));
    assert!(!shown.contains(&TOKEN[7..]), "{shown}");
    let copied = ConnectionString::parse(&parsed.to_string()).unwrap_err();
    assert!(copied.to_string().contains("hides it"), "{copied}");
}

#[test]
fn the_builders_replace_addresses_and_credentials() {
    let built = ConnectionString::pinned(["x"], [[0xab; 32]]).with_addresses(["a", "[::1]:2"]);
    assert_eq!(secure("").parse(), Ok(built.clone().with_token(TOKEN)));
    let certified = ConnectionString::parse(&secure("&cert=c&key=k")).unwrap();
    assert_eq!(certified.without_credentials(), built);
    let untrusted = ConnectionString::parse("a").unwrap().with_token(TOKEN);
    assert!(untrusted.transport().unwrap_err().to_string().contains("no CA"));
}

#[test]
fn an_error_names_the_cause_and_never_the_token() {
    for (text, cause) in [
        (TOKEN.to_owned(), "needs TLS"),
        (format!("{TOKEN}@a:1"), "needs TLS"),
        (format!("tercet://{TOKEN}@a:1"), "needs TLS"),
        (format!("@{TOKEN}"), "path of a file"),
        (format!("@{}", secure("")), "path of a file"),
        (format!("tercets://{TOKEN}"), "address 1"),
        (format!("tercets://a,{TOKEN}:b"), "address 2"),
        (format!("tercets://{TOKEN}@"), "no address"),
        (format!("tercets://{TOKEN}@a"), "no CA"),
        (format!("tercets://{TOKEN} x@a"), "white space"),
        (format!("tercets://{TOKEN}%é@a"), "% escape"),
        (format!("tercets://a?ca={TOKEN}"), "64 hexadecimal digits; got 50"),
        (format!("tercets://a?token-file={TOKEN}"), "path of a file"),
        (format!("tercets://a?{TOKEN}"), "unknown parameter"),
        (secure("0"), "got 65"),
        (secure("&ca-file=c"), "both ca="),
        (secure("&token-file=t"), "both a token"),
        (secure("&cert=c"), "needs both"),
        (secure("&key=a&key=b"), "twice"),
        (String::from("http://a:1"), "URL"),
    ] {
        let error = Config::new([&text]).connect().err().unwrap().to_string();
        assert!(error.contains(cause) && !error.contains(&TOKEN[7..]), "{text}: {error}");
    }
}

#[test]
fn a_file_may_have_a_byte_order_mark_quotes_and_newlines() {
    let text = secure("");
    for content in [format!("{text}\n"), format!("\u{feff}\"{text}\"\r\n"), format!(" '{text}' ")] {
        assert_eq!(Temp::new("wrapped", content).parse(), text.parse());
    }
    assert_eq!(Temp::new("list", "a:1\r\nb\r\n").parse(), "a:1,b".parse());
}

#[test]
fn relative_paths_in_a_file_start_at_its_directory() {
    let file = Temp::new("relative", "tercets://a?ca-file=ca.pem&token-file=/token");
    let text = format!(
        "tercets://a?ca-file={}&token-file=/token",
        file.0.with_file_name("ca.pem").display()
    );
    assert_eq!(file.parse(), text.parse());
}

#[test]
fn an_unusable_file_is_named_and_not_quoted() {
    for (content, cause) in [
        (&b"-----BEGIN KEY-----\nsecret/+=\n"[..], "neither"),
        (b"", "neither"),
        (b"\xff\xfe", "UTF-8"),
    ] {
        let error = Temp::new("unusable", content).parse().unwrap_err().to_string();
        assert!(
            error.contains(cause) && error.contains("unusable") && !error.contains("secret"),
            "{error}"
        );
    }
    let missing = ConnectionString::parse("@/nonexistent/servers").unwrap_err().to_string();
    assert!(missing.contains("cannot read /nonexistent/servers"), "{missing}");
}

#[test]
fn tls_needs_its_feature() {
    match ConnectionString::parse(&secure("")).unwrap().transport() {
        Ok(transport) => assert!(cfg!(feature = "tls") && transport.is_tls()),
        Err(error) => {
            assert!(!cfg!(feature = "tls") && error.to_string().contains("feature `tls`"))
        }
    }
}

#[cfg(feature = "tls")]
#[test]
fn a_token_that_does_not_fit_in_a_hello_is_refused_before_connecting() {
    let servers = ConnectionString::parse(&secure("")).unwrap();
    let transport = |bytes| servers.clone().with_token("x".repeat(bytes)).transport();
    assert!(transport(8_000).is_ok());
    assert!(transport(8_001).unwrap_err().to_string().contains("at most 8000 bytes"));
}

#[test]
fn the_number_of_io_threads_is_a_parameter_with_and_without_tls() {
    for text in ["a:1,b:2?io-threads=4".into(), secure("&io-threads=4")] {
        let parsed = ConnectionString::parse(&text).unwrap();
        assert_eq!(Config::from(&parsed).io_threads, 4);
        assert_eq!(parsed.reveal().parse(), Ok(parsed));
    }
    for wrong in ["", "0", "17", "two", "2&io-threads=2"] {
        for text in [format!("a?io-threads={wrong}"), secure(&format!("&io-threads={wrong}"))] {
            assert!(
                ConnectionString::parse(&text).unwrap_err().to_string().contains("io-threads=")
            );
        }
    }
    assert!(Config::new(["127.0.0.1:1"]).io_threads(0).check().is_err());
    assert!(Config::new(["127.0.0.1:1?io-threads=2"]).start_driven().is_err());
}
