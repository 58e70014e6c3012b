use crate::catalog::{self, Change, Detector, Edit};
use crate::detect::Failure;
use crate::inject::{Site, changed_files, inject};
use clap::ValueEnum;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Builds an edit that replaces the text `find` by `with` in the function `f` of `a.rs`.
fn replace(find: &str, with: &str) -> Edit {
    let (file, function, change) = ("a.rs".into(), "f".into(), Change::Replace(with.into()));
    Edit { file, function, after: String::new(), find: find.into(), change }
}

fn injected(code: &str, edits: &[Edit]) -> Result<String, String> {
    let sites = edits.iter().enumerate().map(|(number, edit)| Site { number, name: "Bug", edit });
    Ok(inject(code, &Vec::from_iter(sites))?.replace("wire::is_planted", "on"))
}

#[test]
fn every_planted_bug_still_applies() {
    let catalog = catalog::load(&root()).unwrap();
    if let Err(error) = changed_files(&root(), &catalog) {
        panic!("{error}");
    }
}

#[test]
fn every_detector_has_a_planted_bug() {
    let catalog = catalog::load(&root()).unwrap();
    for detector in Detector::value_variants() {
        assert!(catalog.values().any(|bug| bug.caught_by.contains(detector)), "{detector:?}");
    }
}

#[test]
fn layout_comments_literals_and_other_functions_do_not_affect_a_match() {
    let before = "fn e() { g(a) } fn f() { h(\"\\\"} g(a)\", '}'); // g(a)\n";
    let code = injected(&format!("{before}g(\n a,\n) }}"), &[replace("g(a)", "1")]);
    assert_eq!(code.unwrap(), format!("{before}(if on(0) {{ 1 }} else {{ g(\n a,\n) }}) }}"));
}

#[test]
fn text_that_is_missing_or_ambiguous_is_an_error() {
    let code = "fn f() { a + a + bc }";
    assert!(injected(code, &[replace("b", "1")]).unwrap_err().contains("occurs 0 times"));
    assert!(injected(code, &[replace("a", "1")]).unwrap_err().contains("occurs 2 times"));
    let second = Edit { after: "+".into(), ..replace("a", "1") };
    assert_eq!(
        injected(code, &[second]).unwrap(),
        "fn f() { a + (if on(0) { 1 } else { a }) + bc }"
    );
}

#[test]
fn edits_that_begin_at_one_place_nest() {
    let insert = Edit { change: Change::Insert("return;".into()), ..replace("a", "") };
    let code = injected("fn f() { a.g(); }", &[replace("a", "b"), replace("a.g();", ""), insert]);
    assert_eq!(
        code.unwrap(),
        "fn f() { if on(2) { return; } if on(1) {  } else { (if on(0) { b } else { a }).g(); } }"
    );
}

#[test]
fn only_a_finding_or_a_failed_assertion_counts_as_a_catch() {
    let failure = |seed| Some(Failure { seed, message: "two leaders".into() });
    assert_eq!(Failure::parse("seed 0\n  passed\nseed 1\n  FAILED, two leaders"), failure(Some(1)));
    assert_eq!(Failure::parse("thread 'a' panicked at a.rs:1:\ntwo leaders"), failure(None));
    assert_eq!(Failure::parse("thread 'a' panicked at a.rs:1:\nthe scope is too large"), None);
    assert_eq!(Failure::parse("error: unexpected argument"), None);
}

#[test]
fn a_renewed_seed_replaces_only_the_seed_of_its_bug() {
    let text = "[One]\nseed = 1\n[[One.edit]]\n\n[Two]\nseed = 2\nscope = \"a\"\n[[Two.edit]]\n";
    let renewed = "[One]\nseed = 1\n[[One.edit]]\n\n[Two]\nscope = \"a\"\nseed = 9\n[[Two.edit]]\n";

    assert_eq!(crate::catalog::with_seed(text, "Two", 9).as_deref(), Some(renewed));
    assert_eq!(crate::catalog::with_seed(text, "Three", 9), None);
}
