//! The features that a run combines. Each seed draws its own set, so that seeds differ in what runs
//! together as well as in timing.

use std::fmt;
use wire::random::Random;

/// A part of the product that a run may exercise.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Feature {
    /// Clients of the native protocol, which use locks, plain queues and the cache.
    Clients,
    /// Near caches in all of those clients, on a few hot or owned keys.
    NearCaches,
    /// Producers, consumers and an operator of topics.
    Topics,
    /// Subscriptions of those topics.
    Subscriptions,
    /// HTTP gateways and their callers.
    Gateways,
    /// An administrator, and tenants with permissions and quotas. The other features' clients may
    /// be tenants too.
    Auth,
    /// The Redis port's front, its large transactions and its converter.
    Redis,
    /// Little memory and disk space, and clients that fill them.
    Tight,
    /// An operator who doubles the number of shards.
    Splits,
    /// A rolling upgrade from the oldest feature level.
    Upgrades,
}

/// The features that have clients of their own, each with its weight as the first feature of a
/// seed.
const LEADING: [(Feature, u32); 7] = [
    (Feature::Clients, 8),
    (Feature::Topics, 2),
    (Feature::Subscriptions, 2),
    (Feature::Gateways, 2),
    (Feature::Auth, 2),
    (Feature::Redis, 2),
    (Feature::Tight, 2),
];

/// The probabilities, in percent, with which a seed adds each further feature. A seed with few
/// features is quick, and concentrates its faults on them. A seed with many finds their
/// interactions.
const DENSITIES: [u32; 8] = [0, 0, 0, 15, 15, 15, 35, 70];

impl Feature {
    /// All features.
    pub const ALL: [Feature; 10] = [
        Feature::Clients,
        Feature::NearCaches,
        Feature::Topics,
        Feature::Subscriptions,
        Feature::Gateways,
        Feature::Auth,
        Feature::Redis,
        Feature::Tight,
        Feature::Splits,
        Feature::Upgrades,
    ];

    /// The feature's name, which is also the flag that forces it on.
    pub fn name(self) -> &'static str {
        match self {
            Feature::Clients => "clients",
            Feature::NearCaches => "near-caches",
            Feature::Topics => "topics",
            Feature::Subscriptions => "subscriptions",
            Feature::Gateways => "gateways",
            Feature::Auth => "auth",
            Feature::Redis => "redis",
            Feature::Tight => "tight",
            Feature::Splits => "splits",
            Feature::Upgrades => "upgrades",
        }
    }

    /// The feature whose clients this one extends.
    fn base(self) -> Option<Feature> {
        match self {
            Feature::NearCaches => Some(Feature::Clients),
            Feature::Subscriptions => Some(Feature::Topics),
            _ => None,
        }
    }

    /// True if the reference model predicts the replies to this feature's requests. Any other
    /// feature has a checker of its own, and uses names that the model ignores.
    pub(crate) fn is_modelled(self) -> bool {
        !matches!(self, Feature::Gateways | Feature::Auth | Feature::Redis | Feature::Tight)
    }

    /// The least probability, in percent, with which a seed that has `others` adds this feature.
    fn percent_min(self, others: Features) -> u32 {
        match self {
            Feature::NearCaches if others.has(Feature::Clients) => 25,
            Feature::Splits if others.has(Feature::Tight) => 50,
            Feature::Splits => 15,
            Feature::Upgrades => 12,
            _ => 0,
        }
    }
}

/// A set of features.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Features(u16);

impl Features {
    /// The empty set.
    pub const NONE: Features = Features(0);

    /// Draws a seed's features, which include all that are `forced`.
    pub(crate) fn draw(seed: u64, forced: Features) -> Features {
        let mut rng = Random::new(seed ^ 0x6665_6174_7572_6573);
        let density = DENSITIES[rng.usize(..DENSITIES.len())];
        let weighted =
            LEADING.iter().flat_map(|&(feature, weight)| (0..weight).map(move |_| feature));
        let leading = rng.choice(weighted.collect::<Vec<_>>()).expect("some feature leads");

        let mut features = forced.or_clients(leading);
        for feature in Feature::ALL {
            if rng.u32(..100) < density.max(feature.percent_min(features)) {
                features.add(feature);
            }
        }
        features.or_clients(leading)
    }

    /// Completes the set with the features that its members extend. Adds `default` if none of them
    /// has clients.
    pub(crate) fn or_clients(mut self, default: Feature) -> Features {
        for base in self.iter().filter_map(Feature::base) {
            self.add(base);
        }
        if LEADING.iter().any(|(feature, _)| self.has(*feature)) {
            return self;
        }

        self.add(default);
        self.or_clients(default)
    }

    /// True if the set contains `feature`.
    pub fn has(self, feature: Feature) -> bool {
        self.0 & 1 << feature as u16 != 0
    }

    pub(crate) fn add(&mut self, feature: Feature) {
        self.0 |= 1 << feature as u16;
    }

    /// The features of the set, in the order of [`Feature::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Feature> + Clone {
        Feature::ALL.into_iter().filter(move |feature| self.has(*feature))
    }

    /// Each pair of different features in the set.
    pub(crate) fn pairs(self) -> impl Iterator<Item = [Feature; 2]> {
        self.iter().flat_map(move |first| {
            let later = self.iter().filter(move |second| *second > first);
            later.map(move |second| [first, second])
        })
    }

    /// True if the reference model predicts the replies of all clients.
    pub(crate) fn are_modelled(self) -> bool {
        self.iter().all(Feature::is_modelled)
    }
}

impl FromIterator<Feature> for Features {
    fn from_iter<I: IntoIterator<Item = Feature>>(all: I) -> Features {
        let mut features = Features::NONE;
        all.into_iter().for_each(|feature| features.add(feature));
        features
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&Vec::from_iter(self.iter().map(Feature::name)).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forced_feature_is_in_every_seed_with_the_clients_that_it_extends() {
        let forced = Features::from_iter([Feature::Subscriptions, Feature::Splits]);
        for seed in 0..200 {
            let features = Features::draw(seed, forced);
            assert!(forced.iter().all(|feature| features.has(feature)), "{features:?}");
            assert!(features.has(Feature::Topics), "{features:?}");
        }
    }

    #[test]
    fn a_few_hundred_seeds_draw_every_pair_of_features() {
        let drawn = Vec::from_iter((0..300).map(|seed| Features::draw(seed, Features::NONE)));
        for [first, second] in Features::from_iter(Feature::ALL).pairs() {
            let has_both = |features: &Features| features.has(first) && features.has(second);
            assert!(drawn.iter().any(has_both), "{first:?} and {second:?}");
        }
    }
}
