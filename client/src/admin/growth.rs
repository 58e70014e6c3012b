//! Reading and changing the cluster's settings and its number of shards.

use super::in_parallel;
use super::leader::{Tried, attempt, with_retries};
use crate::limits::ADMIN_CALL_MAX;
use crate::runtime::error::Error;
use crate::runtime::net::transport::Transport;
use wire::cluster::{Change, State};
use wire::message::{ClusterConfigure, ClusterRead, ClusterSplit, ClusterState};

impl Transport {
    /// Like [`cluster_state`](super::cluster_state), through this transport.
    pub fn cluster_state(&self, addresses: &[String]) -> Result<State, Error> {
        let subject = "read the cluster's state";
        let read = |address: &str| {
            let (kind, answer) = (ClusterRead::KIND, ClusterState::KIND);
            match attempt(self, address, subject, 0, kind, answer, |out| {
                ClusterRead { reserved: 0 }.encode(out)
            }) {
                Tried::Done((_, body)) => {
                    let state = ClusterState::decode(&body).and_then(|it| State::decode(it.state));
                    state.map_or_else(|why| Tried::NotYet(why.to_string()), Tried::Done)
                }
                // A read changes nothing, so an unanswered read can simply be retried.
                Tried::NotYet(why) | Tried::Unanswered(why) => Tried::NotYet(why),
                Tried::Redirect(at) => Tried::Redirect(at),
                Tried::Denied(error) => Tried::Denied(error),
                Tried::Refused(error) => Tried::Refused(error),
            }
        };
        let answers = in_parallel(addresses, |address| read(address)).into_iter();
        let states =
            answers.filter_map(|it| if let Tried::Done(state) = it { Some(state) } else { None });
        match states.max_by_key(|state| state.epoch) {
            Some(newest) => Ok(newest),
            None => with_retries(addresses, subject, ADMIN_CALL_MAX, read),
        }
    }

    /// Like [`cluster_configure`](super::cluster_configure), through this transport.
    pub fn cluster_configure(&self, addresses: &[String], changes: &[Change]) -> Result<(), Error> {
        let subject = changes.iter().map(Change::name).collect::<Vec<_>>().join(", ");
        let changes = &Change::encode_all(changes);
        self.call(addresses, &format!("set {subject}"), 0, ClusterConfigure::KIND, |out| {
            ClusterConfigure { changes }.encode(out)
        })
    }

    /// Like [`cluster_split`](super::cluster_split), through this transport.
    pub fn cluster_split(&self, addresses: &[String], shards: u32) -> Result<(), Error> {
        self.call(addresses, &format!("split to {shards} shards"), 0, ClusterSplit::KIND, |out| {
            ClusterSplit { shards }.encode(out)
        })
    }
}
