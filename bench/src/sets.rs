//! The ids of users, accounts, merchants and chats. Their first 16 bits are the number of their set.

use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use rand::Rng;
use serde::Deserialize;
use tercet_bench::http;
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::connection;
use tercet_cli::error::Error;
use tokio::time::sleep;

use crate::limits::{POLL_INTERVAL, READY_TIMEOUT};
use crate::packet_client::Id;

/// The next node is asked after this time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of the app's sets, as `GET /api/settings` reports it.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Sets {
    #[serde(rename = "sets", default = "one")]
    pub(crate) count: NonZeroU16,
}

const fn one() -> NonZeroU16 {
    NonZeroU16::MIN
}

impl Sets {
    /// Asks the app's nodes in turn until one responds.
    pub(crate) async fn of(cluster: &ClusterFile) -> Result<Self, Error> {
        let (connector, deadline) = (connection::connector(), Instant::now() + READY_TIMEOUT);
        for node in cluster.app.iter().cycle() {
            let response = http::get(&connector, &node.http, "/api/settings", ATTEMPT_TIMEOUT);
            let reason = match response.await {
                Ok(response) if response.status == 200 => {
                    let sets = serde_json::from_slice(&response.body);
                    return sets.map_err(Error::call("read the app's settings"));
                }
                Ok(response) => format!("status {}", response.status),
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline {
                return Err(Error::call("read the app's settings")(reason));
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::NoApp)
    }

    /// A random id. Consecutive values of `turn` select the sets in turn.
    pub(crate) fn id(self, turn: usize, rng: &mut impl Rng) -> Id {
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

/// One of `count` choices, such as a node. It is the same for each id, and independent of its set.
pub(crate) fn choice_of(id: Id, count: usize) -> usize {
    usize::from(u16::from_be_bytes([id[14], id[15]])) % count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_name_the_sets_in_turn() {
        for (settings, expected) in [("{}", [0, 0, 0, 0]), (r#"{"sets": 3}"#, [0, 1, 2, 0])] {
            let sets: Sets = serde_json::from_str(settings).expect("valid settings");
            assert_eq!([0, 1, 2, 3].map(|turn| set_of(sets.id(turn, &mut rand::rng()))), expected);
        }
        assert_eq!(id_in_set(0x0102, &mut rand::rng())[..2], [1, 2]);
    }
}
