//! The ids of users, accounts, merchants and chats. Their first 16 bits are the number of their
//! set.

use std::num::NonZeroU16;
use std::time::Duration;

use futures::future::try_join_all;
use rand::{Rng, RngExt as _};
use redpacket_client::Id;
use redpacket_client::phone::PhoneClient;
use tercet_cli::cluster_dir::{ClusterFile, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::local::probe;
use tercet_client::Client;
use tokio::time::timeout;

use crate::limits::CALL_TIMEOUT;

/// The timeout for counting the credits. It is short, so that one count does not delay the next.
const COUNT_TIMEOUT: Duration = Duration::from_millis(300);

/// The number of the app's sets.
#[derive(Clone, Copy, Debug)]
pub struct Sets {
    /// The sets have the numbers below this.
    pub count: NonZeroU16,
}

/// A client of the HTTP API of all app nodes. Fails with `NoApp` if the cluster has none.
pub fn phone_client(cluster: &ClusterFile) -> Result<PhoneClient, Error> {
    let addresses = cluster.app.iter().map(|node| node.http.clone()).collect();
    let client = PhoneClient::new(addresses, &connection::connector()).map_err(|_| Error::NoApp)?;
    Ok(client.with_timeout(CALL_TIMEOUT))
}

/// A client of the app's queue cluster, for [`Sets::queued_credits`].
/// Fails if the cluster has no queue node, or an address is invalid.
pub fn queue_client(cluster: &ClusterFile) -> Result<Client, Error> {
    let config = connection::client_config(cluster.addresses(NodeKind::Queue));
    Ok(Client::new(config).map_err(Error::call("queue"))?.with_timeout(COUNT_TIMEOUT))
}

impl Sets {
    /// Reads the number of sets from the app's settings. Fails if no app node answers.
    pub async fn of(cluster: &ClusterFile) -> Result<Self, Error> {
        let settings = phone_client(cluster)?.settings().await;
        let sets = settings.map_err(Error::call("read the app's settings"))?.sets;
        Ok(Self { count: NonZeroU16::new(sets).unwrap_or(NonZeroU16::MIN) })
    }

    /// For each set, the positions in the cluster's file of the nodes that serve it. A load
    /// balancer asks in the same way.
    pub async fn nodes(self, cluster: &ClusterFile) -> Vec<Vec<usize>> {
        let mut nodes_of_sets = Vec::new();
        for set in 0..self.count.get() {
            let path = format!("/readyz?set={set}");
            let mut nodes = Vec::new();
            for (position, node) in cluster.app.iter().enumerate() {
                if timeout(CALL_TIMEOUT, probe(&node.http, &path)).await == Ok(true) {
                    nodes.push(position);
                }
            }
            nodes_of_sets.push(nodes);
        }
        nodes_of_sets
    }

    /// The credits that are in the queues of all sets, in any state. `None` if a queue does not
    /// answer.
    pub async fn queued_credits(self, queues: &Client) -> Option<u64> {
        let names: Vec<_> = (0..self.count.get()).map(|set| format!("credits-{set}")).collect();
        let replies = try_join_all(names.iter().map(|name| queues.get_queue(name))).await.ok()?;
        let counters = replies.into_iter().filter_map(|reply| reply.counters);
        Some(counters.map(|queue| queue.visible + queue.leased + queue.delayed).sum())
    }

    /// A random id. Consecutive values of `turn` select the sets in turn.
    pub fn id(self, turn: usize, rng: &mut impl Rng) -> Id {
        id_in_set(u16::try_from(turn % usize::from(self.count.get())).unwrap_or(0), rng)
    }
}

/// A random id in a set.
pub(crate) fn id_in_set(set: u16, rng: &mut impl Rng) -> Id {
    let mut id: Id = rng.random();
    id[..2].copy_from_slice(&set.to_be_bytes());
    id
}

/// The set that an id names.
pub(crate) const fn set_of(id: Id) -> u16 {
    u16::from_be_bytes([id[0], id[1]])
}

/// An id as 32 hexadecimal digits.
pub(crate) fn hex(id: &Id) -> String {
    format!("{:032x}", u128::from_be_bytes(*id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_name_the_sets_in_turn() {
        for (count, expected) in [(1, [0, 0, 0, 0]), (3, [0, 1, 2, 0])] {
            let sets = Sets { count: NonZeroU16::new(count).expect("it is not 0") };
            assert_eq!([0, 1, 2, 3].map(|turn| set_of(sets.id(turn, &mut rand::rng()))), expected);
        }
        assert_eq!(id_in_set(0x0102, &mut rand::rng())[..2], [1, 2]);
    }
}
