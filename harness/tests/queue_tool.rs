//! Tests of `tercet queue` against a real node.

use crate::queues::{TestResult, start};
use fixture::{Nodes, program, servers};
use serde_json::Value;

#[test]
fn the_tool_follows_a_message_from_its_push_to_its_replay() {
    let on = &start();
    text(on, "create t/a --partitions 3 --deliveries-max 1 --retain 1h", 0);
    text(on, "create t/a --partitions 4", 1);
    let id = text(on, "push t/a hello --group g --header k=v --delay 1h --tag soon", 0);
    text(on, "pop t/a", 3);
    assert!(text(on, "peek t/a --state delayed", 0).ends_with("group g, tag soon: hello"));
    assert_eq!(text(on, "reschedule t/a --tag soon --delay 0 --priority 3", 0), "1 changed");
    text(on, "pause t/a", 0);
    text(on, "pop t/a", 3);
    assert!(text(on, "ls t/", 0).ends_with("t/a, 3 partition(s) (halted: paused)"));
    text(on, "resume t/a", 0);
    let popped = json(on, "pop t/a --wait 2m");
    assert!(popped["headers"]["k"] == "v" && popped["priority"] == 3);
    assert!(text(on, "stats t/a --over 1ms", 0).contains("group \"g\": 1 message(s)"));
    text(on, &format!("nack t/a {id} --delivery 1"), 0);
    assert_eq!(json(on, "dlq t/a")["history"][0]["event"], "nacked");
    assert_eq!(json(on, "redrive t/a --rate 100")["redriven"], 1);
    assert_eq!(text(on, "pop t/a --ack", 0), "hello");
    let trace = text(on, &format!("trace t/a {id}"), 0);
    assert!(
        ["pushed", "dead-lettered", "redriven", "acked", "in the retained sub-queue"]
            .iter()
            .all(|it| trace.contains(it))
    );
    assert_eq!(json(on, "tail t/a --last 99 --count 1")["event"], "pushed");
    assert_eq!(json(on, "replay t/a --reader r --since 1h")["payload"], "hello");
    assert_eq!(text(on, "replay t/a --reader r", 0), "");
    text(on, "schedule set t/a sweep go --every 1d", 0);
    assert_eq!(json(on, "schedule ls t/a")["label"], "sweep");
    assert!(text(on, "delete t/b", 0).starts_with("t/b does not exist"));
    assert_eq!(text(on, "delete t/a", 0), "t/a is deleted");
    assert!(!text(on, "ls t/", 0).contains("partition"));
}

#[test]
fn the_tool_pushes_and_removes_nothing_by_an_oversight() {
    let on = &start();
    text(on, "pause slip", 3);
    // Push an empty message in two ways: from an empty stdin, and from an empty last argument (note
    // the trailing space).
    text(on, "push slip", 0);
    text(on, "push slip ", 0);
    assert_eq!(json(on, "stats slip")["ready"], 2);
    text(on, "push slip x --priority 256", 2);
    let id = text(on, "push slip -", 0);
    text(on, "cancel slip", 2);
    assert_eq!(text(on, "purge slip --tag ", 0), "0 purged");
    assert_eq!(text(on, &format!("cancel slip --id {id}"), 0), "1 cancelled");
    text(on, "quota strict --auto-create false --partitions 2", 0);
    text(on, "push strict/typo x --topic", 3);
    assert_eq!(json(on, "create strict/known")["partitions"], 2);
    text(on, "push strict/known x", 0);
}

#[test]
fn work_acknowledges_on_success_and_extends_while_its_command_runs() -> TestResult {
    let on = &start();
    text(on, "create work --partitions 1 --deliveries-max 1", 0);
    on.client().topic("work").send_all(["exit 1", "sleep 5.2; echo $TERCET_QUEUE"]).wait()?;
    text(on, "work work -- ./no-such-command", 127);
    assert_eq!(text(on, "work work --visibility 5s --count 2 -- sh", 0), "work");
    assert_eq!(text(on, "pop work --dead --ack", 0), "exit 1");
    let stats = json(on, "stats work");
    assert!(stats["dead"] == 0 && stats["bytes"] == 0);
    text(on, "work work --idle 1ms -- sh", 0);
    Ok(())
}

#[test]
fn work_kills_all_of_a_command_whose_message_is_gone_and_fails() -> TestResult {
    let on = &start();
    let tool = program("tercet");
    let servers = servers(on).join(",");
    let script = format!(
        "(sleep 120; echo survived) & {tool:?} --servers {servers} queue purge gone >&2; wait"
    );
    on.client().queue("gone").push(script).wait()?;
    assert_eq!(text(on, "work gone --visibility 6s --count 1 -- sh", 3), "");
    Ok(())
}

#[test]
fn work_lets_its_command_finish_after_a_signal() -> TestResult {
    let on = &start();
    let topic = on.client().topic("ended").without_creating();
    topic.send_all(["kill $PPID; sleep 0.3; echo finished", "echo begun"]).wait()?;
    assert_eq!(text(on, "work ended -- sh", 0), "finished");
    assert_eq!(json(on, "peek ended")["payload"], "echo begun");
    Ok(())
}

/// Runs `tercet queue`, checks its exit status, and returns its output.
pub fn text(on: &Nodes, words: &str, status: i32) -> String {
    let output = on.tool().arg("queue").args(words.split(' ')).output().expect("the tool runs");
    assert_eq!(output.status.code(), Some(status), "{words}: {output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    println!("$ tercet queue {words}\n{text}");
    text.trim_end().into()
}

/// Runs `tercet queue` with these words, and returns what it printed to standard error.
pub fn notes(on: &Nodes, words: &str) -> String {
    let output = on.tool().arg("queue").args(words.split(' ')).output().expect("the tool runs");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub fn json(on: &Nodes, words: &str) -> Value {
    serde_json::from_str(&text(on, &format!("{words} --json"), 0)).expect("it is one document")
}
