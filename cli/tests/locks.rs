//! Tests of the output of `tercet lock ls`, `show`, `why` and `graph`.

use crate::fake::Fake;
use crate::fake::locks::party;
use crate::tool::{code, json, run};
use std::process::Output;
use std::sync::Arc;

/// Builds a fake cluster in which two transactions are deadlocked and a third waits behind them.
/// One further lock is held and has no waiters.
fn deadlocked() -> Arc<Fake> {
    let fake = Fake::new(1, 4);
    let mut memory = fake.memory.lock().unwrap();
    let [first, second, third] = [0xa, 0xb, 0xc];
    let waits = |owner, transaction, number| party(owner, transaction, number, 0);
    memory.looks.set("a", party(first, 1, 10, 1), &[waits(second, 2, 21), waits(third, 3, 30)]);
    memory.looks.set("b", party(second, 2, 20, 1), &[waits(first, 1, 11)]);
    memory.looks.set("c", party(third, 4, 29, 1), &[]);
    drop(memory);
    fake
}

fn text(output: &Output) -> String {
    assert!(output.stderr.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn locks_are_listed_with_who_holds_them_and_how_many_wait() {
    let fake = deadlocked();
    let all = text(&run(&fake, &["lock", "ls"]));
    assert_eq!(all.lines().count(), 4, "{all}");
    assert!(all.contains("000000000000000a  a  web-3 4711"), "{all}");
    let awaited = text(&run(&fake, &["lock", "ls", "--waiters", "--json"]));
    assert_eq!(awaited.lines().count(), 2, "{awaited}");
    let lock: serde_json::Value = serde_json::from_str(awaited.lines().next().unwrap()).unwrap();
    assert_eq!(lock["oldest"]["since_ms"], 1_500);
    assert_eq!(
        text(&run(&fake, &["lock", "ls", "--prefix", "x"])).lines().count(),
        1,
        "the head alone"
    );
}

#[test]
fn a_lock_is_shown_and_a_free_one_has_its_own_exit_status() {
    let fake = deadlocked();
    let shown = text(&run(&fake, &["lock", "show", "a"]));
    let lines: Vec<&str> = shown.lines().collect();
    assert_eq!(lines[0], "a is held");
    assert_eq!(lines[1], "  000000000000000a/1, exclusive, fence 10, for 1.5s  web-3 4711");
    assert_eq!(lines[2], "2 waiters");
    assert!(lines[3].starts_with("  1. 000000000000000b/2, exclusive"), "{shown}");
    let shown = json(&run(&fake, &["lock", "show", "b", "--json"]));
    assert_eq!((&shown["held"][0]["fence"], &shown["waiters"]), (&20.into(), &1.into()));
    let free = run(&fake, &["lock", "show", "x"]);
    assert_eq!((code(&free), text(&free)), (3, "x is free\n".into()));
}

#[test]
fn a_chain_of_waits_is_followed_to_its_cycle() {
    let fake = deadlocked();
    let why = text(&run(&fake, &["lock", "why", "a"]));
    assert!(why.contains("a is held, with 2 waiters, the first waiting for 1.5s"), "{why}");
    assert!(why.contains("which waits for b, for 1.5s"), "{why}");
    assert!(
        why.contains("a deadlock cycle: 000000000000000a/1, 000000000000000b/2: they wait"),
        "{why}"
    );
    let why = json(&run(&fake, &["lock", "why", "c", "--json"]));
    // The client that holds `c` waits for `a` in a different transaction. `why` must follow that
    // wait to the deadlock between `a` and `b`.
    assert_eq!(why["waits"][0]["same_transaction"], false);
    assert_eq!(why["circles"][0].as_array().unwrap().len(), 2);
    assert_eq!(why["locks"].as_array().unwrap().len(), 3);
    assert_eq!(code(&run(&fake, &["lock", "why", "x"])), 3);
}

#[test]
fn the_graph_is_text_a_document_graphviz_or_a_picture() {
    let fake = deadlocked();
    let plain = text(&run(&fake, &["lock", "graph"]));
    assert!(plain.contains("3 waiter(s) on 2 lock(s)"), "{plain}");
    assert_eq!(plain.matches("in a deadlock cycle").count(), 2, "{plain}");
    let document = json(&run(&fake, &["lock", "graph", "--json"]));
    assert_eq!(document["waits"].as_array().unwrap().len(), 3);
    let dot = text(&run(&fake, &["lock", "graph", "--dot"]));
    assert!(dot.starts_with("digraph") && dot.matches(" -> ").count() == 3, "{dot}");
    let svg = text(&run(&fake, &["lock", "graph", "--svg"]));
    assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"), "{svg}");
    assert_eq!(svg.matches("<rect ").count(), 3, "{svg}");
    assert_eq!(code(&run(&fake, &["lock", "graph", "--svg", "--json"])), 2);
}
