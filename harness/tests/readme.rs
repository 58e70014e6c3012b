//! Runs the examples of README, the getting-started page and the guides exactly as they are
//! printed.

use fixture::{Elections, TestDir, program};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use wait::TIMEOUT;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns the commands of the first console block under a heading of a page, verbatim.
fn console(page: &str, heading: &str) -> Vec<String> {
    let page = std::fs::read_to_string(Path::new(ROOT).join(page)).expect("the page is there");
    let (_, under) = page.split_once(&format!("\n## {heading}\n")).expect("the heading is there");
    let (_, block) = under.split_once("```console\n").expect("a block is under it");
    let (block, _) = block.split_once("```").expect("the block ends");
    block.lines().filter_map(|line| line.strip_prefix("$ ").map(String::from)).collect()
}

/// Creates a directory that looks like a fully built clone of the repository, with links to this
/// test's build output.
fn clone() -> TestDir {
    let clone = TestDir::create();
    std::fs::create_dir_all(clone.join("target")).expect("a directory");
    let built = program("tercet").parent().expect("a program is somewhere").to_owned();
    let link = |what: &Path, at: &str| {
        std::os::unix::fs::symlink(what, clone.join(at)).expect("a link is made");
    };
    link(&built, "target/release");
    for name in ["Makefile", "docs"] {
        link(&Path::new(ROOT).canonicalize().expect("a root").join(name), name);
    }
    clone
}

/// Returns a command that runs `script` with bash in the directory `clone`.
///
/// The shell runs in a separate network namespace if possible, because the README's ports may be in
/// use on the host. It joins the namespace of the process `inside` if given, and creates one
/// otherwise.
fn shell(clone: &Path, inside: Option<&Child>, script: &str) -> Command {
    let own = Command::new("unshare").args(["-rn", "ip", "link", "set", "lo", "up"]).output();
    let own = own.is_ok_and(|tried| tried.status.success());
    let mut command = match (own, inside) {
        (false, _) => Command::new("bash"),
        (true, None) => {
            let mut command = Command::new("unshare");
            command.args(["-rn", "bash", "-c", "ip link set lo up; exec \"$@\"", "bash", "bash"]);
            command
        }
        (true, Some(other)) => {
            let mut command = Command::new("nsenter");
            command.args(["--preserve-credentials", "-U", "-n", "-t", &other.id().to_string()]);
            command.arg("bash");
            command
        }
    };
    command.args(["-euo", "pipefail", "-c", script]).current_dir(clone);
    // Everything is already built, so replace cargo with a no-op.
    command.env("CARGO", "true").env_remove("CARGO_TARGET_DIR").env_remove("TERCET_SERVERS");
    command.env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[test]
fn the_readme_commands_work_verbatim() {
    let lines = console("README.md", "Try it");
    let (run, rest) = lines.split_first().expect("there is something to try");
    assert!(run.starts_with("make run "), "the first line starts nodes: {run}");
    let out = beside_nodes(rest);
    assert_eq!(out.matches("hello").count(), 2, "{out}");
    assert!(out.contains("\"token\":"), "{out}");
}

#[test]
fn local_nodes_name_a_port_that_is_in_use() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let clone = clone();
    let mut nodes = Command::new(program("tercet-bench"));
    nodes.args(["nodes", "--port", &address.port().to_string()]).current_dir(&*clone);
    let refused = nodes.output().expect("it starts");
    let err = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && err.contains(&format!("{address} is in use")), "{err}");
}

#[test]
fn the_http_guide_commands_work_verbatim() {
    let out = beside_nodes(&console("docs/guide/http.md", "Try it"));
    assert!(out.contains("21.50event: cluster"), "{out}");
}

#[test]
fn the_first_example_of_the_locks_guide_works() {
    assert_example_prints("locks", "skipped with status 3");
}

#[test]
fn the_first_example_of_the_queues_guide_works() {
    assert_example_prints("queues", "sending: welcome, Ada");
}

#[test]
fn the_first_example_of_the_cache_guide_works() {
    assert_example_prints("cache", r#""value":"green""#);
}

#[test]
fn the_first_example_of_the_command_line_guide_works() {
    assert_example_prints("command-line", "holding nightly, fence ");
}

#[test]
fn the_command_of_each_technique_shows_it() {
    let expected = [
        ("Raft", "node 2 leads shard 0"),
        ("Wait-for graph", "refused as a deadlock"),
        ("Consistent hashing", "by the hash tag 42"),
        ("MESI", "A: Modified"),
        ("LRU", "our lru"),
        ("Phi-accrual detector", " phi "),
        ("rkyv frames", "\n"),
        ("io_uring", "io_uring"),
        ("glommio", "tercet-core-0"),
        ("Memory-mapped WAL", "WAL writer"),
    ];
    let page =
        std::fs::read_to_string(Path::new(ROOT).join("docs/techniques.md")).expect("it is there");
    let commands = page.lines().filter_map(|row| row.strip_suffix("` |")?.rsplit_once("| `"));

    // The examples are built already.
    let mut script = vec![
        String::from("export PATH=$PWD/target/release:$PATH"),
        String::from("cargo() { \"target/release/examples/${!#}\"; }"),
    ];
    script.extend(
        commands.map(|(row, command)| format!("echo -n '@@'{:?}; {command}", technique_of(row))),
    );
    let out = beside_nodes(&script);

    let shown: Vec<&str> = out.split("@@").skip(1).collect();
    assert_eq!(shown.len(), expected.len(), "{out}");
    for (shown, (technique, text)) in shown.into_iter().zip(expected) {
        assert!(shown.strip_prefix(technique).is_some_and(|it| it.contains(text)), "{shown}");
    }
}

fn technique_of(row: &str) -> &str {
    row.split('|').nth(1).expect("a row has cells").trim()
}

#[track_caller]
fn assert_example_prints(guide: &str, text: &str) {
    let out = beside_nodes(&console(&format!("docs/guide/{guide}.md"), "Try it"));
    assert!(out.contains(text), "{out}");
}

/// Runs commands in a shell while `make run` is running, and returns their output.
fn beside_nodes(lines: &[String]) -> String {
    let _serialized = serialize_tests();
    let clone = clone();
    let mut run = shell(&clone, None, "make run");
    run.envs(Elections::Never.environment()).process_group(0);
    let mut nodes = run.spawn().expect("a shell starts");
    let output_text =
        BufReader::new(nodes.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let mut output_text = output_text.inspect(|line| println!("{line}"));
    assert!(output_text.any(|line| line.starts_with("Try, in another shell")), "the nodes are up");
    let tried = shell(&clone, Some(&nodes), &lines.join("\n")).output().expect("a shell starts");
    let (out, err) =
        (String::from_utf8_lossy(&tried.stdout), String::from_utf8_lossy(&tried.stderr));
    interrupt(&nodes);
    assert!(tried.status.success(), "{out}{err}");
    wait::until("the nodes stop", || nodes.try_wait().expect("it is waited for").is_some());
    out.into_owned()
}

#[test]
fn the_getting_started_commands_work_verbatim() {
    const HEADINGS: [&str; 6] =
        ["Build", "Start three nodes", "Use it", "Kill a node", "Take a backup", "Stop"];
    let _serialized = serialize_tests();
    let lines = HEADINGS.map(|heading| console("docs/start.md", heading)).concat();
    // Turn on job control, as in an interactive shell. The traps ensure that no node outlives the
    // shell.
    let script = format!(
        "set -m; trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT; trap 'exit 9' TERM\n{}",
        lines.join("\n")
    );
    let clone = clone();
    // `timeout` ends a shell that hangs, so that its output can be shown.
    std::fs::write(clone.join("script"), script).expect("the script is written");
    let limited =
        format!("exec timeout --foreground {} bash -euo pipefail script", TIMEOUT.as_secs());
    let mut run = shell(&clone, None, &limited);
    let tried = run.envs(Elections::Failover.environment()).output().expect("a shell starts");
    let (out, err) =
        (String::from_utf8_lossy(&tried.stdout), String::from_utf8_lossy(&tried.stderr));
    let logs = std::fs::read_dir(clone.join("data")).into_iter().flatten().flatten();
    let logs = logs.filter_map(|entry| std::fs::read_to_string(entry.path()).ok());
    assert!(tried.status.success(), "{out}{err}{}", logs.collect::<String>());
    for output_text in ["hello", "sweep the floor", "I hold nightly under fence"] {
        assert!(out.contains(output_text), "no {output_text:?} in: {out}{err}");
    }
}

/// Takes a file lock that serializes these tests, also across processes. The tests share the limit
/// on locked memory, and they use the same ports if network namespaces are unavailable.
fn serialize_tests() -> File {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("readme.lock");
    let file = File::create(path).expect("the target directory is writable");
    file.lock().expect("the file can be locked");
    file
}

/// Sends SIGINT to the whole process group, as Ctrl-C does.
fn interrupt(nodes: &Child) {
    let group = rustix::process::Pid::from_child(nodes);
    let interrupted = rustix::process::kill_process_group(group, rustix::process::Signal::INT);
    interrupted.expect("the nodes are running");
}
