//! Usernames, which the directory shard maps to users, and the choice of a new user's set.

use futures::future::try_join_all;
use redpacket_packets::directory::{ClaimUsername, DirectoryCommand, user_named};
use redpacket_packets::{SetId, UserId};

use super::{GetReadOnly, Sets};
use crate::failure::{Failure, unexpected};
use crate::limits::COMMAND_TIMEOUT;

/// Sets count as equally large if their numbers of usernames differ by at most this.
const MAX_EVEN_DIFFERENCE: u64 = 50;

impl Sets {
    /// The owner of a username, according to this node's replica.
    pub(crate) fn find_username_locally(&self, username: &str) -> Result<Option<UserId>, Failure> {
        self.directory.read_local(|state| user_named(state.rows, username))
    }

    /// The owner of a username. An owner never changes, so users sign in while the directory has
    /// no leader.
    pub(crate) async fn find_username(&self, username: &str) -> Result<Option<UserId>, Failure> {
        match self.find_username_locally(username)? {
            None => {
                self.directory.read_linearizable(|state| user_named(state.rows, username)).await
            }
            owner => Ok(owner),
        }
    }

    /// Assigns a free username to a new user, whose home is a set that is up and, if possible,
    /// writable; see [`order_for_new_user`]. Returns the owner of the username, who may be another
    /// user.
    pub(crate) async fn claim_username(&self, username: &str) -> Result<UserId, Failure> {
        if let Some(owner) = self.find_username(username).await? {
            return Ok(owner);
        }

        self.directory.raft.check_disk_space()?;
        let user = UserId(self.set_for_new_user().await?.id(rand::random()));

        let claim = ClaimUsername { username: username.to_owned(), user };
        let owner = self
            .directory
            .propose(&DirectoryCommand::ClaimUsername(claim), COMMAND_TIMEOUT)
            .await?
            .reply;
        owner.user.ok_or_else(|| unexpected(&owner))
    }

    async fn set_for_new_user(&self) -> Result<SetId, Failure> {
        let sets: Vec<SetId> = self.ids().collect();
        let sizes = self.directory.raft.with_machine(|directory| {
            sets.iter().map(|set| (directory.usernames(*set), *set)).collect()
        })?;

        let mut read_only = None;
        for (_, set) in order_for_new_user(sizes, rand::random_range(0..=sets.len())) {
            let shards = [set.ledger_shard(), set.packet_shard()];
            let is_up = shards.iter().all(|shard| self.replica.may_have_leader(*shard))
                && try_join_all(shards.map(|shard| self.replica.find_leader(shard))).await.is_ok();
            if !is_up {
                continue;
            }

            match self.call(set, GetReadOnly {}).await {
                Ok(reply) if reply.shards.is_empty() => return Ok(set),
                _ => read_only = read_only.or(Some(set)),
            }
        }

        read_only.ok_or_else(|| Failure::NotApplied("no set has a leader".to_owned()))
    }
}

/// Orders sets, each with its number of usernames, by how well they suit a new user.
///
/// While they are equally large, the emptiest comes first. Otherwise `turn`, from 0 to the number
/// of sets, selects the first one, and the emptiest has two turns. So a new set catches up without
/// getting all new users, who are the most active ones.
fn order_for_new_user(mut sets: Vec<(u64, SetId)>, turn: usize) -> Vec<(u64, SetId)> {
    sets.sort_unstable();

    if let [(emptiest, _), .., (fullest, _)] = sets[..]
        && fullest > emptiest + MAX_EVEN_DIFFERENCE
    {
        let chosen = turn % sets.len();
        sets[..=chosen].rotate_right(1);
    }
    sets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_set_gets_twice_as_many_new_users_as_another() {
        for (sizes, expected) in [([9, 8, 9], [1, 1, 1, 1]), ([900, 901, 0], [2, 0, 1, 2])] {
            let sets: Vec<_> = sizes.into_iter().zip((0..).map(SetId)).collect();
            let chosen = [0, 1, 2, 3].map(|turn| order_for_new_user(sets.clone(), turn)[0].1);
            assert_eq!(chosen, expected.map(SetId));
        }
    }
}
