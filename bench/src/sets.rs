//! The ids of users, accounts, merchants and chats. Their first 16 bits are the number of their set.

use std::num::NonZeroU16;

use rand::Rng;
use redpacket_client::Id;
use redpacket_client::phone::PhoneClient;
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::connection;
use tercet_cli::error::Error;

use crate::limits::CALL_TIMEOUT;

/// The number of the app's sets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sets {
    pub(crate) count: NonZeroU16,
}

/// A client of the HTTP API of all app nodes.
pub(crate) fn phone_client(cluster: &ClusterFile) -> Result<PhoneClient, Error> {
    let addresses = cluster.app.iter().map(|node| node.http.clone()).collect();
    let client = PhoneClient::new(addresses, &connection::connector()).map_err(|_| Error::NoApp)?;
    Ok(client.with_timeout(CALL_TIMEOUT))
}

impl Sets {
    /// Asks the app.
    pub(crate) async fn of(cluster: &ClusterFile) -> Result<Self, Error> {
        let settings = phone_client(cluster)?.settings().await;
        let sets = settings.map_err(Error::call("read the app's settings"))?.sets;
        Ok(Self { count: NonZeroU16::new(sets).unwrap_or(NonZeroU16::MIN) })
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
