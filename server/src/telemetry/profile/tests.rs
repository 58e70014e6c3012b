use super::*;
use prost::Message;

/// Builds a profile from stacks that list the thread, and then the functions from the outermost.
fn profile_of(bytes_max: usize, stacks: &[(&[&str], u64)]) -> Profile {
    let mut profile = Profile::new(bytes_max);
    for (names, samples) in stacks {
        let thread = profile.intern(names[0]);
        let functions = names[1..].iter().rev().map(|name| profile.intern(name)).collect();
        profile.add(Stack { thread, functions }, *samples);
    }
    profile
}

#[test]
fn stacks_beyond_the_size_limit_still_count_for_their_thread() {
    let stacks: [(&[&str], u64); 4] = [
        (&["core", "run", "put"], 1),
        (&["core", "run", "get"], 2),
        (&["core", "run", "put"], 4),
        (&["core", "idle"], 8),
    ];
    assert_eq!(profile_of(20, &stacks).folded(), "core;[other stacks] 10\ncore;run;put 5\n");
}

#[test]
fn names_stay_text_in_the_flame_graph_and_in_folded_stacks() {
    let profile = profile_of(1000, &[(&["<b>\n", "<[u8; 4] as T>::f", "</text>\u{1b}&é"], 3)]);
    assert_eq!(profile.folded(), "<b>?;<[u8, 4] as T>::f;</text>?&? 3\n");

    let svg = String::from_utf8(profile.svg("<i>").unwrap()).unwrap();
    assert!(svg.contains("<title>&lt;/text&gt;?&amp;? (12 ms, 100.00%)</title>"), "{svg}");
    assert!(!svg.contains("<b>") && !svg.contains("<i>"));
}

#[test]
fn an_idle_node_has_a_picture_that_says_so() {
    let svg = String::from_utf8(profile_of(1000, &[]).svg("idle").unwrap()).unwrap();
    assert!(svg.contains("too little CPU time"));
}

#[test]
fn a_pprof_sample_leads_to_its_functions_and_its_thread() {
    let encoded = profile_of(1000, &[(&["core", "run", "put"], 3)]).pprof();
    let document = pprof::Document::decode(&encoded[..]).unwrap();
    let text = |index: u64| document.strings[index as usize].as_str();
    let name = |id: &u64| {
        let location = document.locations.iter().find(|it| it.id == *id).unwrap();
        let function = document.functions.iter().find(|it| it.id == location.lines[0].function_id);
        text(function.unwrap().name)
    };

    let sample = &document.samples[0];
    assert_eq!(Vec::from_iter(sample.location_ids.iter().map(name)), ["put", "run"]);
    assert_eq!(sample.values, [3, 12_000_000]);
    assert_eq!([sample.labels[0].key, sample.labels[0].text].map(text), ["thread", "core"]);
}
