//! Tests of `--servers` and `TERCET_SERVERS`: reading them from files, and keeping tokens out of
//! output and child processes.

use crate::fake::{Act, Fake, refuse};
use crate::init::{printed, tool};
use crate::rotation::Dir;
use crate::tool::{code, run};
use std::fs;
use wire::Code;
use wire::message::Status;

const TOKEN: &str = "s3cr3t";

#[test]
fn a_token_on_the_command_line_is_refused_and_not_repeated() {
    let dir = Dir::new("servers-flag");
    let string = format!("tercets://{TOKEN}@127.0.0.1:1?ca={}", "ab".repeat(32));
    let joined = format!("--servers={string}");
    for args in
        [&["-s", &string, "status"][..], &["cache", "get", "k", &joined], &["init", &joined]]
    {
        let refused = tool(&dir, args).output().unwrap();
        let text = printed(&refused);
        assert!(text.contains("@FILE") && text.contains("TERCET_SERVERS"), "{text}");
        assert!(code(&refused) == 2 && !text.contains(TOKEN), "{text}");
    }
    assert!(dir.names().is_empty());
}

#[test]
fn help_and_errors_do_not_show_the_variable() {
    let dir = Dir::new("servers-help");
    let malformed = format!("tercets://{TOKEN}@127.0.0.1:1?ca=1");
    for (args, status) in
        [(&["--help"][..], 0), (&["lock", "run", "-h"], 0), (&["status"], 2), (&["nothing"], 2)]
    {
        let ended = tool(&dir, args).env("TERCET_SERVERS", &malformed).output().unwrap();
        assert!(code(&ended) == status && !printed(&ended).contains(TOKEN), "{ended:?}");
    }
}

#[test]
fn every_command_reads_its_servers_from_a_file() {
    let (fake, dir) = (Fake::new(1, 1), Dir::new("servers-file"));
    fs::write(dir.path("servers"), fake.addresses().join(",") + "\n").unwrap();
    for line in [
        "status",
        "cluster status",
        "cluster backup out",
        "cache put k v",
        "queue push q m",
        "lock run l -- /bin/true",
    ] {
        let mut command = tool(&dir, &["--servers", "@servers"]);
        let ended = command.args(line.split(' ')).output().unwrap();
        assert_eq!(code(&ended), 0, "{line}: {ended:?}");
    }
    let mixed = tool(&dir, &["-s", "@servers", "-s", "127.0.0.1:1", "status"]).output().unwrap();
    assert!(code(&mixed) == 2 && printed(&mixed).contains("the only --servers"), "{mixed:?}");
}

#[test]
fn a_missing_file_stops_only_commands_that_need_a_cluster() {
    let dir = Dir::new("servers-missing");
    let run = |args: &[&str]| tool(&dir, args).env("TERCET_SERVERS", "@gone").output().unwrap();
    let refused = run(&["status"]);
    assert!(code(&refused) == 2 && printed(&refused).contains("cannot read gone"), "{refused:?}");
    assert_eq!(code(&run(&["completions", "bash"])), 0);
}

#[test]
fn a_child_command_does_not_receive_the_content_of_the_file() {
    let (fake, dir) = (Fake::new(1, 1), Dir::new("servers-child"));
    let address = &fake.addresses()[0];
    fs::write(dir.path("servers"), address).unwrap();
    let mut command = tool(&dir, &["-s", "@servers", "lock", "run", "l", "--", "/usr/bin/env"]);
    // The supervisor is also a `tercet` process. It must not try to read the missing file that
    // `TERCET_SERVERS` names.
    let text = printed(&command.env("TERCET_SERVERS", "@gone").output().unwrap());
    assert!(text.contains("TERCET_SERVERS=@gone") && !text.contains(address), "{text}");
}

#[test]
fn a_caller_that_may_not_read_the_status_is_told_so_instead_of_an_outage() {
    let fake = Fake::new(3, 3);
    fake.rule(|it| if it.kind == Status::KIND { refuse(Code::NotAllowed) } else { Act::Serve });
    for command in
        [&["status"][..], &["cluster", "status"], &["top", "--once"], &["cache", "stats"]]
    {
        let refused = run(&fake, command);
        assert!(code(&refused) == 1 && printed(&refused).contains("not-allowed"), "{refused:?}");
    }
}
