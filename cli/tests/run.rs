//! Tests `tercet lock run` with real commands: every process started under a lock must exit before
//! the lock can be granted again.
//!
//! These tests check which processes end, and in which order. The supervisor's unit tests check
//! when they do.

use crate::fake::{Act, Fake, refuse};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;
use wire::message::{Heartbeat, LockAcquireFor, LockRelease, LockWatch};

/// The options of a lock that expires during its test. Other locks outlast every wait.
const EXPIRES: [&str; 2] = ["--ttl", "5s"];
const TTL: Duration = Duration::from_secs(5);

/// A temporary directory in which the test's command records its progress.
struct TestDir(PathBuf);

impl TestDir {
    fn new(test: &str) -> TestDir {
        let path = std::env::temp_dir().join(format!("tercet-run-{test}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        TestDir(path)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.file(name)).unwrap_or_default()
    }

    fn lines(&self, name: &str) -> usize {
        self.text(name).lines().count()
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Builds a `tercet lock run` of a shell script that runs in the test's directory.
fn lock_run(fake: &Fake, dir: &TestDir, options: &[&str], script: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tercet"));
    command.args(["lock", "run", "demo"]).args(options);
    if !options.contains(&"--ttl") {
        command.args(["--ttl", "10m"]);
    }
    under(command, fake, dir, script)
}

fn under(mut command: Command, fake: &Fake, dir: &TestDir, script: &str) -> Command {
    unignore_signals();
    command.args(["--", "sh", "-c", script]).current_dir(&dir.0);
    command.env("TERCET_SERVERS", fake.addresses().join(","));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

/// Ensures that child processes do not ignore SIGINT or SIGHUP.
///
/// Under `make test &` or `nohup`, the test process starts with one of these signals ignored, and
/// its children would inherit that. This function installs a handler instead, which `exec` resets
/// to the signal's default action.
pub fn unignore_signals() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
        let mask = u64::from_str_radix(mask.trim(), 16).unwrap();
        let signals = [Signal::INT, Signal::HUP].map(Signal::as_raw).into_iter();
        for signal in signals.filter(|signal| mask & (1 << (signal - 1)) != 0) {
            signal_hook::flag::register(signal, Arc::default()).unwrap();
        }
    });
}

/// Makes the fake cluster stop responding.
fn cut_off(fake: &Fake) {
    fake.rule(|_| Act::Swallow);
}

/// Waits until a process has exited.
#[track_caller]
pub fn status(child: &mut Child) -> ExitStatus {
    wait::until_ok("the tool ends", || child.try_wait().unwrap().ok_or("it runs"))
}

fn output(mut child: Child) -> Output {
    let status = status(&mut child);
    let mut stderr = Vec::new();
    child.stderr.take().unwrap().read_to_end(&mut stderr).unwrap();
    Output { status, stdout: Vec::new(), stderr }
}

fn send(pid: Pid, signal: Signal) {
    kill_process(pid, signal).unwrap();
}

fn pid(dir: &TestDir, file: &str) -> Pid {
    Pid::from_raw(dir.text(file).trim().parse().unwrap()).unwrap()
}

/// True if the process exists and is not a zombie.
fn runs(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_pid()));
    stat.is_ok_and(|stat| !stat[stat.rfind(')').unwrap()..].starts_with(") Z"))
}

/// A script with four processes that each append to a file for as long as they run: the shell
/// itself, a child, a grandchild, and a process in its own session. All ignore SIGTERM.
const STUBBORN: &str = "trap '' TERM
    write() { while :; do echo x >> $1; sleep 0.01; done; }
    echo $$ > zero.pid
    write one & echo $! > one.pid
    (write two & echo $! > two.pid; wait) &
    setsid sh -c 'trap \"\" TERM; echo $$ > three.pid; while :; do echo x >> three; sleep 0.01; done' &
    write zero";
const WRITERS: [&str; 4] = ["zero", "one", "two", "three"];

fn all_write(dir: &TestDir) {
    wait::until("all write", || {
        WRITERS.iter().all(|it| dir.lines(it) > 0 && dir.lines(&format!("{it}.pid")) > 0)
    });
}

/// Returns the [`WRITERS`] that still run.
fn writers(dir: &TestDir) -> Vec<&'static str> {
    WRITERS.into_iter().filter(|it| runs(pid(dir, &format!("{it}.pid")))).collect()
}

#[track_caller]
fn await_no_writers(dir: &TestDir) {
    wait::until_seen("all writers have ended", || writers(dir), Vec::is_empty);
}

#[test]
fn processes_that_ignore_sigterm_are_killed_when_the_lock_is_not_renewed() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("cut"));
    let child =
        lock_run(&fake, &dir, &[&EXPIRES[..], &["--json"]].concat(), STUBBORN).spawn().unwrap();
    all_write(&dir);
    cut_off(&fake);
    let ended = output(child);
    assert_eq!(ended.status.code(), Some(124));
    assert_eq!(writers(&dir), [""; 0]);
    let reported: serde_json::Value = serde_json::from_slice(&ended.stderr).unwrap();
    assert_eq!((&reported["lost"], &reported["exit"]), (&true.into(), &124.into()), "{reported}");
    assert!(reported["why"].as_str().unwrap().contains("confirmed"), "{reported}");
}

#[test]
fn a_command_can_clean_up_before_it_is_killed() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("grace"));
    let script =
        "trap 'sleep 0.5; date > cleaned; exit 3' TERM; echo up > up; while :; do sleep 0.02; done";
    let child = lock_run(&fake, &dir, &["--ttl", "16s", "--grace", "5s"], script).spawn().unwrap();
    wait::until("it runs", || dir.lines("up") == 1);
    cut_off(&fake);
    assert_eq!(output(child).status.code(), Some(124));
    assert!(dir.file("cleaned").exists());
}

#[test]
fn a_command_is_ended_at_once_when_somebody_takes_its_lock_away() {
    let script =
        "trap 'sleep 0.3; date > cleaned; exit 3' TERM; echo up > up; while :; do sleep 0.02; done";
    for (how, cleans) in [("term", true), ("kill", false)] {
        let (fake, dir) = (Fake::new(1, 1), TestDir::new(how));
        // The TTL is so long that nothing expires during the test.
        let options = ["--ttl", "10m", "--grace", "3m", "--on-lost", how, "--json"];
        let child = lock_run(&fake, &dir, &options, script).spawn().unwrap();
        wait::until("it runs", || dir.lines("up") == 1);
        wait::until("it wants to be told", || !fake.seen(LockWatch::KIND).is_empty());
        fake.take_locks();
        let ended = output(child);
        assert_eq!(ended.status.code(), Some(124), "{ended:?}");
        assert_eq!(dir.file("cleaned").exists(), cleans, "{how}");
        // The shell also reports its killed `sleep`, so parse only the last line.
        let printed = String::from_utf8(ended.stderr).unwrap();
        let reported: serde_json::Value =
            serde_json::from_str(printed.lines().last().unwrap()).unwrap();
        assert_eq!(reported["lost"], true, "{reported}");
        assert!(reported["why"].as_str().unwrap().contains("taken"), "{reported}");
    }
}

#[test]
fn a_command_ends_when_the_tool_is_stopped() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("stopped"));
    let child =
        lock_run(&fake, &dir, &[&EXPIRES[..], &["--json"]].concat(), STUBBORN).spawn().unwrap();
    all_write(&dir);
    send(Pid::from_child(&child), Signal::STOP);
    await_no_writers(&dir);
    send(Pid::from_child(&child), Signal::CONT);
    let ended = output(child);
    assert_eq!(ended.status.code(), Some(124));
    let reported: serde_json::Value = serde_json::from_slice(&ended.stderr).unwrap();
    assert_eq!(reported["lost"], true, "{reported}");
}

#[test]
fn a_command_ends_when_the_tool_is_killed() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("killed"));
    let mut child = lock_run(&fake, &dir, &EXPIRES, STUBBORN).spawn().unwrap();
    all_write(&dir);
    child.kill().unwrap();
    child.wait().unwrap();
    await_no_writers(&dir);
}

#[test]
fn a_command_is_killed_when_its_supervisor_dies() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("keeper"));
    let child = lock_run(&fake, &dir, &[], "echo $PPID > keeper; exec sleep 600").spawn().unwrap();
    wait::until("it runs", || dir.lines("keeper") == 1);
    send(pid(&dir, "keeper"), Signal::KILL);
    let ended = output(child);
    assert_eq!(ended.status.code(), Some(124), "{ended:?}");
    assert_eq!(fake.seen(LockRelease::KIND).len(), 1, "and then the lock is released");
}

#[test]
fn what_a_command_leaves_running_is_ended_before_the_release() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("left"));
    let script = "setsid sh -c 'echo $$ > left; sleep 600' & while [ ! -s left ]; do sleep 0.01; done; exit 5";
    let left = Arc::new(Mutex::new(None));
    let (at, file) = (Arc::clone(&left), dir.file("left"));
    fake.rule(move |seen| {
        if seen.kind == LockRelease::KIND {
            let pid = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
            *at.lock().unwrap() = Some(runs(Pid::from_raw(pid).unwrap()));
        }
        Act::Serve
    });
    let ended = output(lock_run(&fake, &dir, &["--linger", "100ms"], script).spawn().unwrap());
    assert_eq!(ended.status.code(), Some(5));
    assert_eq!(*left.lock().unwrap(), Some(false), "it is gone when the lock is released");
    assert!(String::from_utf8_lossy(&ended.stderr).contains("--linger"), "{ended:?}");
}

#[test]
fn a_process_substitution_finishes_under_the_lock() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("substitution"));
    let lines = Arc::new(Mutex::new(None));
    let (at, file) = (Arc::clone(&lines), dir.file("copy"));
    fake.rule(move |seen| {
        if seen.kind == LockRelease::KIND {
            *at.lock().unwrap() = std::fs::read_to_string(&file).ok().map(|it| it.lines().count());
        }
        Act::Serve
    });
    let script = "exec bash -c 'seq 1000 > >(sleep 0.5; cat > copy)'";
    let ended = output(lock_run(&fake, &dir, &["--linger", "2m"], script).spawn().unwrap());
    assert_eq!((ended.status.code(), &ended.stderr[..]), (Some(0), &b""[..]));
    assert_eq!(*lines.lock().unwrap(), Some(1_000), "all is written when the lock is released");
}

#[test]
fn a_signal_does_not_wait_for_what_a_command_leaves_running() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("linger"));
    let options = ["--linger", "10m", "--grace", "10ms", "--json"];
    let script = "trap '' TERM; sleep 600 & echo $$ > command";
    let child = lock_run(&fake, &dir, &options, script).spawn().unwrap();
    wait::until("the command ends", || dir.lines("command") == 1 && !runs(pid(&dir, "command")));
    send(Pid::from_child(&child), Signal::TERM);
    let reported: serde_json::Value = serde_json::from_slice(&output(child).stderr).unwrap();
    assert_eq!(
        (&reported["leftovers_ended"], &reported["exit"]),
        (&true.into(), &0.into()),
        "{reported}"
    );
}

#[test]
fn a_standby_waits_on_after_an_outage_that_ends_its_session() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("standby"));
    fake.rule(|seen| if seen.kind == LockAcquireFor::KIND { Act::Swallow } else { Act::Serve });
    let child = lock_run(&fake, &dir, &EXPIRES, "exit 6").spawn().unwrap();
    wait::until("it waits", || !fake.seen(LockAcquireFor::KIND).is_empty());
    cut_off(&fake);
    std::thread::sleep(TTL + Duration::from_millis(300));
    fake.rule(|_| Act::Serve);
    assert_eq!(output(child).status.code(), Some(6));
    let asked = fake.seen(LockAcquireFor::KIND);
    assert_ne!(asked[0].session, asked[asked.len() - 1].session);
}

#[test]
fn a_lock_that_was_taken_away_meanwhile_is_no_success() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("taken"));
    let script = "echo up > up; while [ ! -e go ]; do sleep 0.01; done";
    let child = lock_run(&fake, &dir, &["--json"], script).spawn().unwrap();
    wait::until("it runs", || dir.lines("up") == 1);
    fake.once(LockRelease::KIND, refuse(wire::Code::NotHolder));
    File::create(dir.file("go")).unwrap();
    let ended = output(child);
    assert_eq!(ended.status.code(), Some(124), "{ended:?}");
    let reported: serde_json::Value = serde_json::from_slice(&ended.stderr).unwrap();
    assert_eq!((&reported["lost"], &reported["status"]), (&true.into(), &0.into()), "{reported}");
}

#[test]
fn a_document_says_how_a_command_ended() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("document"));
    let reported = |script: &str| -> (Option<i32>, serde_json::Value) {
        let ended = output(lock_run(&fake, &dir, &["--json"], script).spawn().unwrap());
        (ended.status.code(), serde_json::from_slice(&ended.stderr).unwrap())
    };
    let (code, document) = reported("exit 7");
    assert_eq!((code, &document["status"], &document["lost"]), (Some(7), &7.into(), &false.into()));
    let (code, document) = reported("kill -USR1 $$");
    assert_eq!((code, &document["signal"]), (Some(128 + 10), &10.into()), "{document}");
}

#[test]
fn a_command_under_nohup_outlives_its_terminal() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("nohup"));
    let mut command = Command::new("nohup");
    command.args([env!("CARGO_BIN_EXE_tercet"), "lock", "run", "demo"]);
    let script =
        "kill -HUP $$ $PPID; echo alive > alive; echo > up; while [ ! -e go ]; do sleep 0.01; done";
    let child = under(command, &fake, &dir, script).spawn().unwrap();
    wait::until("it lives on", || dir.lines("up") == 1);
    send(Pid::from_child(&child), Signal::HUP);
    File::create(dir.file("go")).unwrap();
    assert_eq!(output(child).status.code(), Some(0));
    assert_eq!(dir.text("alive"), "alive\n");
}

/// A script that counts SIGINTs until the file `go` exists. It busy-waits, because a shell defers
/// traps during `sleep`, and would count two signals in one sleep as one.
const COUNTER: &str = "trap 'echo x >> got' INT; echo $$ > up; while [ ! -e go ]; do :; done";

/// Stops the [`COUNTER`] script, and returns the number of SIGINTs that it received.
fn interrupts(dir: &TestDir) -> usize {
    wait::until("it got one", || dir.lines("got") > 0);
    // Give a second signal, which would be wrong, the time to arrive.
    std::thread::sleep(Duration::from_millis(200));
    File::create(dir.file("go")).unwrap();
    dir.lines("got")
}

/// Opens a pseudo-terminal. Returns the master end, to which the test writes keystrokes, and the
/// slave's path.
fn terminal() -> (File, PathBuf) {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let path = PathBuf::from(ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap());
    (File::from(terminal), path)
}

#[test]
fn job_control_does_not_keep_a_command_running_without_its_lock() {
    // Three rounds simulate Ctrl-Z (`None`), `kill -STOP %1` and `kill -9 %1`.
    for (round, signal) in [None, Some(Signal::STOP), Some(Signal::KILL)].into_iter().enumerate() {
        let (fake, dir) = (Fake::new(1, 1), TestDir::new(&format!("job-{round}")));
        let (mut keys, path) = terminal();
        let side = || File::options().read(true).write(true).open(&path).unwrap();
        // `set -m` enables job control, so that the shell runs `tercet` as a foreground process
        // group. The final loop keeps the shell running after `tercet` is stopped, until the test
        // removes the file `tool`.
        let shell = "set -m; sh -c 'echo $$ > tool; exec \"$@\"' sh \"$@\"; while [ -e tool ]; do sleep 0.05; done";
        let mut command = Command::new("setsid");
        command.args(["--ctty", "--wait", "bash", "-c", shell, "bash"]);
        command.args([env!("CARGO_BIN_EXE_tercet"), "lock", "run", "demo"]).args(EXPIRES);
        let mut command = under(command, &fake, &dir, STUBBORN);
        let mut child = command.stdin(side()).stdout(side()).stderr(side()).spawn().unwrap();
        all_write(&dir);
        let tool = pid(&dir, "tool");
        match signal {
            None => keys.write_all(b"\x1a").unwrap(),
            Some(signal) => kill_process_group(tool, signal).unwrap(),
        }

        // The third writer is in its own session, so only the supervisor can terminate it.
        await_no_writers(&dir);
        let _killed = kill_process_group(tool, Signal::KILL);
        std::fs::remove_file(dir.file("tool")).unwrap();
        status(&mut child);
    }
}

#[test]
fn an_interrupt_reaches_a_command_in_a_terminal_once() {
    let (mut keys, path) = terminal();
    let side = || File::options().read(true).write(true).open(&path).unwrap();
    // Three cases: Ctrl-C with and without the terminal as standard input, and SIGINT from another
    // process.
    for (round, from) in ["<&0", "</dev/null", "<&0"].into_iter().enumerate() {
        let (fake, dir) = (Fake::new(1, 1), TestDir::new(&format!("terminal-{round}")));
        let mut command = Command::new("setsid");
        let script = format!("echo $$ > tool; exec \"$@\" {from}");
        command.args(["--ctty", "--wait", "sh", "-c", &script, "sh"]);
        command.args([env!("CARGO_BIN_EXE_tercet"), "lock", "run", "demo"]);
        let mut command = under(command, &fake, &dir, COUNTER);
        let mut child = command.stdin(side()).stdout(side()).stderr(side()).spawn().unwrap();
        wait::until("it runs", || dir.lines("up") == 1);
        match round {
            2 => send(pid(&dir, "tool"), Signal::INT),
            _ => keys.write_all(b"\x03").unwrap(),
        }
        assert_eq!(interrupts(&dir), 1, "round {round}");
        assert_eq!(status(&mut child).code(), Some(0));
    }
}

#[test]
fn an_interrupt_to_the_tool_or_its_group_reaches_the_command_once() {
    for to_group in [false, true] {
        let (fake, dir) = (Fake::new(1, 1), TestDir::new(&format!("interrupt-{to_group}")));
        let mut command = Command::new("setsid");
        command.args(["--wait", "sh", "-c", "echo $$ > tool; exec \"$@\"", "sh"]);
        command.args([env!("CARGO_BIN_EXE_tercet"), "lock", "run", "demo"]);
        let mut child = under(command, &fake, &dir, COUNTER).spawn().unwrap();
        wait::until("it runs", || dir.lines("up") == 1);
        let tool = pid(&dir, "tool");
        match to_group {
            true => kill_process_group(tool, Signal::INT).unwrap(),
            false => send(tool, Signal::INT),
        }
        assert_eq!(interrupts(&dir), 1, "to its group: {to_group}");
        assert_eq!(status(&mut child).code(), Some(0));
    }
}

#[test]
fn a_signal_reaches_what_the_command_began() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("all"));
    // The outer shell forwards no signals, so the inner shell gets SIGTERM only if the tool signals
    // all descendants.
    let script = "trap : TERM; sh -c 'trap \"echo x > got; exit\" TERM; echo > up; while :; do sleep 0.01; done'; exit 4";
    let child = lock_run(&fake, &dir, &[], script).spawn().unwrap();
    wait::until("it runs", || dir.lines("up") == 1);
    send(Pid::from_child(&child), Signal::TERM);
    assert_eq!(output(child).status.code(), Some(4));
    assert_eq!(dir.text("got"), "x\n");
}

#[test]
fn a_lock_that_is_confirmed_is_held_for_as_long_as_the_command_runs() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("long"));
    let child = lock_run(&fake, &dir, &EXPIRES, "sleep 7; exit 6").spawn().unwrap();
    assert_eq!(output(child).status.code(), Some(6));
    assert!(fake.seen(Heartbeat::KIND).len() > 1);
}

/// A command that runs until it is signalled.
const SLEEPER: &str = "echo $$ > up; exec sleep 600";

#[test]
fn a_closed_terminal_ends_the_command_and_frees_the_lock() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("hangup"));
    let (keys, path) = terminal();
    let side = || File::options().read(true).write(true).open(&path).unwrap();
    let mut command = Command::new("setsid");
    command.args(["--ctty", "--wait", env!("CARGO_BIN_EXE_tercet"), "lock", "run", "demo"]);
    let mut command = under(command, &fake, &dir, SLEEPER);
    let mut child = command.stdin(side()).stdout(side()).stderr(side()).spawn().unwrap();
    wait::until("it runs", || dir.lines("up") == 1);

    drop(keys);

    assert_eq!(status(&mut child).code(), Some(128 + 1));
    assert_eq!(fake.seen(LockRelease::KIND).len(), 1);
}

#[test]
fn the_tool_dies_of_an_interrupt_only_together_with_its_command() {
    let cases = [
        (Signal::INT, true, (None, Some(2))),
        (Signal::INT, false, (Some(128 + 2), None)),
        (Signal::TERM, true, (Some(128 + 15), None)),
    ];
    for (round, (signal, to_tool, expected)) in cases.into_iter().enumerate() {
        let (fake, dir) = (Fake::new(1, 1), TestDir::new(&format!("dies-{round}")));
        let mut child = lock_run(&fake, &dir, &[], SLEEPER).spawn().unwrap();
        wait::until("it runs", || dir.lines("up") == 1);

        send(if to_tool { Pid::from_child(&child) } else { pid(&dir, "up") }, signal);

        let status = status(&mut child);
        assert_eq!((status.code(), status.signal()), expected, "round {round}");
        assert_eq!(fake.seen(LockRelease::KIND).len(), 1, "round {round}");
    }
}

#[test]
fn a_script_without_an_interpreter_line_gets_its_arguments() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("plain-script"));
    // Another process writes the file. A child that another test forks could otherwise keep it open
    // for writing.
    let write = "echo 'echo \"$1\" > got; exit 5' > job; chmod +x job";
    assert!(output(lock_run(&fake, &dir, &[], write).spawn().unwrap()).status.success());

    let mut command = Command::new(env!("CARGO_BIN_EXE_tercet"));
    command.args(["lock", "run", "demo", "--", "./job", "two $words"]).current_dir(&dir.0);
    let mut child = command.env("TERCET_SERVERS", fake.addresses().join(",")).spawn().unwrap();

    assert_eq!(status(&mut child).code(), Some(5));
    assert_eq!(dir.text("got"), "two $words\n");
}

#[test]
fn a_command_under_two_locks_gets_a_signal_once() {
    // In the second round, the outer command is a shell that dies of the signal, and leaves the
    // inner tool behind.
    for (round, wrapper) in ["exec \"$@\"", "\"$@\"; exit"].into_iter().enumerate() {
        let (fake, dir) = (Fake::new(1, 1), TestDir::new(&format!("nested-{round}")));
        let tool = env!("CARGO_BIN_EXE_tercet");
        let mut command = Command::new(tool);
        command.args(["lock", "run", "outer", "--ttl", "10m", "--linger", "10m"]);
        command
            .args(["--", "sh", "-c", wrapper, "sh", tool, "lock", "run", "inner", "--ttl", "10m"]);
        let counter = COUNTER.replace("INT", "TERM");
        let mut child = under(command, &fake, &dir, &counter).spawn().unwrap();
        wait::until("it runs", || dir.lines("up") == 1);

        send(Pid::from_child(&child), Signal::TERM);

        assert_eq!(interrupts(&dir), 1, "round {round}");
        assert_eq!(status(&mut child).code(), Some([0, 128 + 15][round]));
    }
}

#[test]
fn a_signal_can_be_forwarded_to_the_command_alone() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("alone"));
    let script = "sleep 600 & trap 'kill -USR1 $!; wait $!; exit $?' TERM; echo > up; wait";
    let child = lock_run(&fake, &dir, &["--forward-to", "command"], script).spawn().unwrap();
    wait::until("it runs", || dir.lines("up") == 1);

    send(Pid::from_child(&child), Signal::TERM);

    assert_eq!(output(child).status.code(), Some(128 + 10), "the command has ended its own child");
}

#[test]
fn a_command_of_another_user_is_reported_and_not_called_stopped() {
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("other-user"));
    // Only root can start a process of another user. It then gives up the right to signal that
    // process.
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set", "-kill", env!("CARGO_BIN_EXE_tercet")]);
    command.args(["lock", "run", "demo", "--ttl", "10m", "--on-lost", "kill"]);
    let mut command = under(command, &fake, &dir, "exec setpriv --reuid 65534 cat");
    command.stdin(Stdio::piped()).stderr(File::create(dir.file("said")).unwrap());
    let mut child = command.spawn().unwrap();

    wait::until("it warns in advance", || dir.text("said").contains("cannot be stopped if"));
    wait::until("it wants to be told", || !fake.seen(LockWatch::KIND).is_empty());
    fake.take_locks();
    wait::until("it warns at the loss", || dir.text("said").contains("It is still running"));
    drop(child.stdin.take());

    assert_eq!(status(&mut child).code(), Some(124));
    let said = dir.text("said");
    assert!(said.contains("ran on without the lock") && !said.contains("was stopped"), "{said}");
}

#[test]
fn a_shell_sees_the_same_as_with_flock() {
    let scripts = [
        "run sh -c 'exit 7'",
        "run sh -c 'kill $$' 2>/dev/null",
        "echo input | run cat",
        "run yes | head -1; echo ${PIPESTATUS[0]}",
        "run sh -c 'echo third >&3' 3>&1",
        "run printf '%s|' '' 'two words' --json '$HOME'",
        "umask 027; run sh -c umask",
        "trap '' INT; run sh -c 'kill -INT $$; echo ignored'",
        "echo 'echo plain $1' > job; chmod +x job; run ./job script",
    ];
    let (fake, dir) = (Fake::new(1, 1), TestDir::new("flock"));
    let seen = |wrapper: &str, script: &str| {
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(format!("run() {{ {wrapper} \"$@\"; }}; {script}"));
        shell.env("TOOL", env!("CARGO_BIN_EXE_tercet")).current_dir(&dir.0);
        let ended = shell.env("TERCET_SERVERS", fake.addresses().join(",")).output().unwrap();
        (ended.status, String::from_utf8(ended.stdout).unwrap())
    };

    for script in scripts {
        let with_flock = seen("flock file", script);
        assert_eq!(seen("\"$TOOL\" lock run demo --", script), with_flock, "{script}");
    }
}
