//! The choice of a replica for reads.

use super::*;

#[test]
fn a_replica_that_answered_slowly_is_used_once_it_answers_quickly() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let picks = |world: &mut World| {
        Vec::from_iter((0..30).filter_map(|_| world.core.replica_link(world.now, 0)))
    };
    picks(&mut world);
    let follower = world.connect();
    world.core.links.get_mut(follower.0).unwrap().round_trip = Some(ms(80));
    for took in [ms(80), ms(1)] {
        assert!(!picks(&mut world).contains(&follower));
        assert_eq!(world.kinds(), [], "it was measured just now");
        world.now = world.now + ms(1_000);
        picks(&mut world);
        let probe = world.only(Heartbeat::KIND);
        world.now = world.now + took;
        world.hear(follower, Alive::KIND, probe.header.request, &[]);
    }
    assert!(picks(&mut world).contains(&follower));
}
