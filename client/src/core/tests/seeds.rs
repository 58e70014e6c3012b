use super::*;
use crate::Error;
use crate::core::protocol::seeds::{WAIT, WAIT_AFTER_MAJORITY};

const START: Moment = Moment(1_000_000);

/// Creates a client core with three seed addresses. Returns the core and its connections to them.
fn start() -> (Core<CallRequest>, Vec<LinkId>) {
    let addresses = ["a:1", "b:1", "c:1", "a:1"].map(Arc::from).into();
    let settings = Settings { addresses, ready_within: Duration::from_secs(5), ..settings(1) };
    let mut core = Core::new(START, settings);
    let links = connects(&mut core);
    assert_eq!(links.len(), 3);
    (core, links)
}

fn events(core: &mut Core<CallRequest>) -> Vec<Event> {
    std::iter::from_fn(|| core.next_event()).collect()
}

fn connects(core: &mut Core<CallRequest>) -> Vec<LinkId> {
    let link = |event| if let Event::Connect { link, .. } = event { Some(link) } else { None };
    events(core).into_iter().filter_map(link).collect()
}

fn welcome(core: &mut Core<CallRequest>, now: Moment, link: LinkId, cluster: u8) {
    let welcome = Welcome {
        cluster: [cluster; 16],
        node: 1,
        engine: 0,
        engines: 1,
        shards: 1,
        epoch: 1,
        credit_frames: 512,
        credit_bytes: 1 << 20,
        version: 1,
    };
    core.on_connected(now, link, &welcome);
}

fn refusal(core: &mut Core<CallRequest>) -> Option<Error> {
    events(core).into_iter().find_map(|event| match event {
        Event::Unreached { tried } => Some(Error::unreached(&tried)),
        _ => None,
    })
}

#[test]
fn seeds_of_one_cluster_are_used_and_one_connection_stays() {
    let (mut core, links) = start();
    for link in links.iter().rev() {
        assert_eq!(core.next_to_send(), None, "nothing is asked before all have answered");
        welcome(&mut core, START, *link, 7);
    }
    assert_eq!(core.next_to_send(), Some(links[0]));
    assert!(matches!(events(&mut core)[..], [Event::Close { .. }, Event::Close { .. }]));
}

#[test]
fn seeds_of_two_clusters_are_refused_whichever_answers_first() {
    for stranger in 0..3 {
        let (mut core, links) = start();
        for (at, link) in links.iter().enumerate() {
            welcome(&mut core, START, *link, if at == stranger { 8 } else { 7 });
        }
        let error = refusal(&mut core).unwrap();
        assert_eq!(error.code(), Some(Code::WrongCluster));
        let text = error.to_string();
        assert!(text.contains(&"07".repeat(16)) && text.contains(&"08".repeat(16)), "{text}");
        core.tick(START + Duration::from_secs(60));
        assert!(events(&mut core).is_empty() && core.next_to_send().is_none());
    }
}

#[test]
fn silent_seeds_are_awaited_briefly_after_a_majority_and_longer_without() {
    for (answering, wait) in [(2, WAIT_AFTER_MAJORITY), (1, WAIT)] {
        let (mut core, links) = start();
        links[..answering].iter().for_each(|link| welcome(&mut core, START, *link, 7));
        core.tick(START + wait / 2);
        assert_eq!((core.next_to_send(), core.wake_at()), (None, START + wait));
        core.tick(START + wait);
        assert_eq!(core.next_to_send(), Some(links[0]));
    }
}

#[test]
fn seeds_that_refuse_connections_are_not_awaited() {
    let (mut core, links) = start();
    core.on_closed(START, links[0], ConnectionError::io("refused"));
    core.on_closed(START, links[1], ConnectionError::io("refused"));
    welcome(&mut core, START, links[2], 7);
    assert_eq!(core.next_to_send(), Some(links[2]));
}

#[test]
fn seeds_that_all_start_late_are_still_compared() {
    let (mut core, links) = start();
    links.iter().for_each(|link| core.on_closed(START, *link, ConnectionError::io("refused")));
    let later = START + Duration::from_secs(1);
    core.tick(later);
    for (link, cluster) in connects(&mut core).into_iter().zip([8, 7, 7]) {
        welcome(&mut core, later, link, cluster);
    }
    assert_eq!(refusal(&mut core).unwrap().code(), Some(Code::WrongCluster));
}
