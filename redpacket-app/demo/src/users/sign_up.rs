//! Creates the users' accounts and chats.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use redpacket_client::Id;
use redpacket_client::phone::{PhoneClient, PhoneError, SignUp};
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;

use super::{Phone, SimulatedChat, SimulatedUsers, UserSettings};
use crate::limits::CONCURRENT_USER_CALLS;
use crate::sets::{Sets, hex, id_in_set, phone_client, set_of};

/// Opening balance: 10,000 yuan.
const BALANCE_FEN: i64 = 1_000_000;
/// The payment password of all users that have one.
const PAY_PASSWORD: &str = "739154";
/// Concurrent sign-ups. Each makes a server hash a password, so more would only wait there.
const CONCURRENT_SIGN_UPS: usize = 12;

impl SimulatedUsers {
    /// Signs up users with an opening balance, and creates their chats.
    ///
    /// Fails if the cluster has no app node, or if a call is refused or not answered in time. The
    /// users and chats that were created until then remain.
    pub async fn sign_up(
        cluster: &ClusterFile,
        settings: UserSettings,
    ) -> Result<Arc<Self>, Error> {
        let UserSettings {
            chats,
            users_per_chat,
            has_account_passwords,
            has_pay_passwords,
            is_routed,
            seed,
        } = settings;
        let client = phone_client(cluster)?;
        let pay_password = if has_pay_passwords { PAY_PASSWORD } else { "" };
        let sets = client.settings().await.map_err(Error::call("read the settings"))?.sets;

        let concurrency =
            if has_account_passwords { CONCURRENT_SIGN_UPS } else { CONCURRENT_USER_CALLS };
        let phones = stream::iter(0..chats * users_per_chat)
            .map(|number| {
                let set = if has_account_passwords {
                    None
                } else {
                    Some(rand::random_range(0..sets.max(1)))
                };
                sign_up(&client, number, set, pay_password)
            })
            .buffer_unordered(concurrency);
        let mut phones: Vec<Phone> = phones.try_collect().await.map_err(Error::call("sign up"))?;
        if is_routed {
            route_by_set(cluster, &mut phones).await?;
        }

        let ids: Vec<Id> = phones.iter().map(|phone| phone.session.user).collect();
        let mut users = Self {
            phones: ids.iter().copied().zip(phones).collect::<HashMap<_, _>>(),
            chats: Vec::new(),
            pay_password,
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            model: Mutex::default(),
            unopened: Mutex::default(),
            recent: Mutex::default(),
            unanswered: Mutex::default(),
        };
        for user in &ids {
            users.model.get_mut().add_user(*user, BALANCE_FEN);
        }

        let groups = spread_over_sets(ids, chats, users.rng.get_mut());
        let created = stream::iter(groups.into_iter().enumerate())
            .map(|(number, members)| users.create_chat(format!("Chat {}", number + 1), members))
            .buffered(CONCURRENT_USER_CALLS);
        users.chats = created.try_collect().await?;
        Ok(Arc::new(users))
    }

    /// Creates a chat in the set of its owner, which is the first member. The others join it.
    async fn create_chat(
        &self,
        name: String,
        members: Vec<Id>,
    ) -> Result<Arc<SimulatedChat>, Error> {
        let owner = &self.phones[&members[0]];
        // The id does not follow the seed, so that a seed can be used twice on one cluster.
        let id = id_in_set(set_of(owner.session.user), &mut rand::rng());
        let created = owner.client.create_chat(&owner.session, id, &name).await;
        let invitation = created.map_err(Error::call("create a chat"))?.invitation;
        let invitation =
            invitation.ok_or_else(|| Error::Other("a new chat has no invitation".to_owned()))?;

        for member in &members[1..] {
            let phone = &self.phones[member];
            let joined = phone.client.join_chat(&phone.session, id, invitation).await;
            joined.map_err(Error::call("join a chat"))?;
        }
        Ok(Arc::new(SimulatedChat { id, invitation, members }))
    }
}

/// Signs up the user with this number. With a `set`, registers the user there without a password
/// instead. The phone's node is chosen at random.
async fn sign_up(
    client: &PhoneClient,
    number: usize,
    set: Option<u16>,
    pay_password: &str,
) -> Result<Phone, PhoneError> {
    let node = usize::from(rand::random::<u16>());
    let client = client.starting_at(node);
    let account = SignUp {
        username: &format!("sim-{:016x}", rand::random::<u64>()),
        password: &format!("pass-{}", hex(&rand::random())),
        name: &format!("User {}", number + 1),
        recovery_code: &hex(&rand::random()),
        fund_fen: BALANCE_FEN,
    };

    let session = match set {
        None => client.sign_up(&account).await?,
        Some(set) => {
            let user = id_in_set(set, &mut rand::rng());
            client.register(None, user, account.name, BALANCE_FEN).await?
        }
    };

    if !pay_password.is_empty() {
        // A repeated call finds the password set, and needs it as the current one.
        client.set_pay_password(&session, pay_password, pay_password).await?;
    }
    Ok(Phone { session, node, client })
}

/// Gives each phone a random node of those that serve its set.
async fn route_by_set(cluster: &ClusterFile, phones: &mut [Phone]) -> Result<(), Error> {
    let nodes_of_sets = Sets::of(cluster).await?.nodes(cluster).await;
    for phone in phones {
        let nodes = nodes_of_sets.get(usize::from(set_of(phone.session.user)));
        if let Some(node) = nodes.and_then(|nodes| nodes.choose(&mut rand::rng())) {
            phone.node = *node;
            phone.client = phone.client.starting_at(*node);
        }
    }
    Ok(())
}

/// Divides users into the members of `chats` chats. The sets provide the owners in turn, so that
/// they have equally many chats. The other members are chosen at random.
fn spread_over_sets(mut users: Vec<Id>, chats: usize, rng: &mut StdRng) -> Vec<Vec<Id>> {
    let mut users_of_set = BTreeMap::<u16, usize>::new();
    users.sort_by_cached_key(|user| {
        let rank = users_of_set.entry(set_of(*user)).or_default();
        *rank += 1;
        (*rank, set_of(*user))
    });

    users[chats..].shuffle(rng);
    (0..chats).map(|chat| users.iter().skip(chat).step_by(chats).copied().collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_is_in_one_chat_and_the_sets_own_the_chats_in_turn() {
        let rng = &mut StdRng::seed_from_u64(1);
        let mut users: Vec<Id> = (0..12).map(|number| id_in_set(number / 4, rng)).collect();
        let chats = spread_over_sets(users.clone(), 4, rng);
        let sets: Vec<u16> = chats.iter().map(|members| set_of(members[0])).collect();
        assert_eq!(sets, [0, 1, 2, 0]);
        assert!(chats.iter().all(|members| members.len() == 3));
        let mut members = chats.concat();
        members.sort_unstable();
        users.sort_unstable();
        assert_eq!(members, users);
    }
}
