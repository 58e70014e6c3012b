//! Tests of how often the client fetches the topology.

use super::fake::{Act, Fake};
use super::{DEADLINE, connect, connect_with_deadline, ms};

use wire::message::Topology;

#[test]
fn a_shard_without_a_leader_is_asked_for_less_and_less_often() {
    let fake = Fake::new(3, 2);
    let client = connect_with_deadline(&fake, DEADLINE);
    client.cache().put("k", "v").wait().unwrap();
    let shard = wire::name::shard(b"x", 2);
    fake.memory.lock().unwrap().leaders[shard as usize] = 0;
    let before = fake.seen(Topology::KIND).len();
    // The number of topology fetches must not grow with the number of waiting calls.
    let puts: Vec<_> = (0..50).map(|_| client.cache().put("x", "v").send()).collect();
    for put in puts {
        put.wait().unwrap_err();
    }
    let asked = fake.seen(Topology::KIND).len() - before;
    assert!((3..=14).contains(&asked), "{asked} topologies in two seconds");
}

#[test]
fn one_topology_is_asked_for_at_a_time() {
    let fake = Fake::new(3, 2);
    let client = connect_with_deadline(&fake, ms(800));
    let shard = wire::name::shard(b"x", 2);
    fake.memory.lock().unwrap().leaders[shard as usize] = 0;
    fake.rule(|seen| match seen.kind {
        Topology::KIND => Act::Late(ms(300)),
        _ => Act::Serve,
    });
    let before = fake.seen(Topology::KIND).len();
    let puts: Vec<_> = (0..50).map(|_| client.cache().put("x", "v").send()).collect();
    for put in puts {
        put.wait().unwrap_err();
    }
    assert!(fake.seen(Topology::KIND).len() - before <= 3);
}

#[test]
fn a_new_leader_is_found_after_a_long_time_without_one() {
    let fake = Fake::new(3, 2);
    let client = connect(&fake);
    let shard = wire::name::shard(b"x", 2);
    fake.memory.lock().unwrap().leaders[shard as usize] = 0;
    let put = client.cache().put("x", "v").send();
    let before = fake.seen(Topology::KIND).len();
    wait::until("it asks rarely", || fake.seen(Topology::KIND).len() >= before + 6);
    fake.memory.lock().unwrap().leaders[shard as usize] = 2;

    put.wait().unwrap();
}

#[test]
fn a_timeout_names_the_advertised_address_and_why_it_fails() {
    let fake = Fake::new(3, 1);
    fake.stop(1, 1);
    let config = crate::Config::new([&fake.addresses()[1]]).deadline(DEADLINE);
    let client = wait::until_ok("a client connects", || config.clone().connect());
    let error = client.cache().get("k").wait().unwrap_err().to_string();
    assert!(error.contains(&fake.addresses()[0]) && error.contains("--advertise"), "{error}");
    assert!(
        error.contains("closed") || error.contains("reset") || error.contains("pipe"),
        "{error}"
    );
}
