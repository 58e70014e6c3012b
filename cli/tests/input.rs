//! Tests of the tool's input (arguments, environment and standard input), and of its output to a
//! terminal.

use crate::fake::Fake;
use crate::tool::{code, json, run, tercet};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

/// Opens a pseudo-terminal. Returns the master end for the test, and the slave end for the program.
fn terminal() -> (File, File) {
    let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&screen).and_then(|()| unlockpt(&screen)).unwrap();
    let path = ptsname(&screen, Vec::new()).unwrap().into_string().unwrap();
    (File::from(screen), File::options().read(true).write(true).open(path).unwrap())
}

#[test]
fn a_push_reads_piped_input_and_takes_an_empty_payload() {
    let fake = Fake::new(1, 1);
    let mut push = tercet(&fake, &["queue", "push", "q"]);
    let mut push = push.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    push.stdin.take().unwrap().write_all(b"piped\n").unwrap();
    assert!(push.wait().unwrap().success());
    assert_eq!(code(&run(&fake, &["queue", "push", "q", ""])), 0);
    assert_eq!(code(&run(&fake, &["queue", "push", "q"])), 0);
    let (_screen, keyboard) = terminal();
    assert_eq!(code(&tercet(&fake, &["queue", "push", "q"]).stdin(keyboard).output().unwrap()), 2);
    let memory = fake.memory.lock().unwrap();
    let pushed: Vec<_> = memory.queues[&b"q"[..]].iter().map(|(_, it)| &it[..]).collect();
    assert_eq!(pushed, [&b"piped\n"[..], b"", b""]);
}

#[test]
fn every_server_of_a_list_is_tried_however_the_list_is_written() {
    let fake = Fake::new(1, 1);
    for separator in [", ", " ", "\r\n"] {
        let list = format!("127.0.0.1:1{separator}{}{separator}", fake.addresses()[0]);
        let mut put = tercet(&fake, &["cache", "put", "k", "v"]);
        let put = put.env("TERCET_SERVERS", &list).env("TERCET_DEADLINE", "").output().unwrap();
        assert_eq!(code(&put), 0, "{put:?}");
        client::Client::connect([list]).unwrap().close();
    }
}

#[test]
fn a_malformed_server_is_refused_with_its_source() {
    let fake = Fake::new(1, 1);
    let list = format!("{},http://a:1", fake.addresses()[0]);
    let refused = tercet(&fake, &["status"]).env("TERCET_SERVERS", &list).output().unwrap();
    let printed = String::from_utf8_lossy(&refused.stderr);
    assert!(printed.contains("TERCET_SERVERS") && printed.contains("is a URL"), "{printed}");
    assert_eq!(code(&refused), 2);
    assert!(matches!(client::Client::connect([list]), Err(client::Error::Invalid { .. })));
}

#[test]
fn a_value_is_escaped_for_a_terminal_and_raw_for_a_pipe() {
    let (fake, value) = (Fake::new(1, 1), "größe\x1b[2J\u{9b}");
    assert_eq!(code(&run(&fake, &["cache", "put", "k", value])), 0);
    assert_eq!(run(&fake, &["cache", "get", "k"]).stdout, value.as_bytes());
    let (screen, side) = terminal();
    let mut get = tercet(&fake, &["cache", "get", "k"]);
    assert!(get.stdout(side).status().unwrap().success());
    let line = BufReader::new(screen).lines().next().unwrap().unwrap();
    assert_eq!(line, r"größe\x1b[2J\u{9b}");
}

#[test]
fn an_argument_that_is_cut_says_so() {
    let (fake, long) = (Fake::new(1, 1), "x".repeat(128));
    for (options, says) in [
        (&["--grace", "1m30s"][..], "is cut to 20.0s"),
        (&["--note", long.as_str()], "--note has 128 bytes"),
        (&[], ""),
    ] {
        let ran =
            run(&fake, &[&["lock", "run", "l", "--ttl", "1m"], options, &["--", "true"]].concat());
        let printed = String::from_utf8_lossy(&ran.stderr);
        assert!(printed.contains(says) && printed.is_empty() == says.is_empty(), "{printed}");
    }
}

#[test]
fn a_name_is_one_line_of_readable_text_in_results_and_errors() {
    let (fake, name) = (Fake::new(1, 1), "größe\x1b[31m\nb");
    for command in [["cache", "get"], ["cache", "del"], ["queue", "pop"], ["lock", "acquire"]] {
        let ended = run(&fake, &[&command[..], &[name]].concat());
        let printed = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
        assert!(printed.contains(r"größe\x1b[31m\nb") && !printed.contains('\x1b'), "{printed}");
    }
}

#[test]
fn the_suggested_release_works_when_pasted() {
    let fake = Fake::new(1, 1);
    for name in ["monthly report", "it's $HOME; exit 9", "-n", "a\nb"] {
        let printed =
            String::from_utf8(run(&fake, &["lock", "acquire", "--", name]).stdout).unwrap();
        let (_, arguments) = printed.trim_end().split_once("release it with: tercet").unwrap();
        let script = format!("\"$0\" --json{arguments}");
        let mut shell = Command::new("bash");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_tercet")]);
        let released = shell.env("TERCET_SERVERS", &fake.addresses()[0]).output().unwrap();
        assert_eq!(json(&released)["lock"], name);
    }
}
