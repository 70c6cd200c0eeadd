//! Usernames, which the directory shard maps to users, and the choice of a new user's set.

use futures::future::try_join_all;
use redpacket_packets::directory::{ClaimUsername, user_named};
use redpacket_packets::{SetId, UserId};

use super::Sets;
use crate::failure::{Failure, unexpected};
use crate::limits::COMMAND_TIMEOUT;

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

    /// Gives a free username to a new user. That user's home is the set
    /// with the fewest usernames among those that are up. Returns the owner, who may be another user.
    pub(crate) async fn claim_username(&self, username: &str) -> Result<UserId, Failure> {
        if let Some(owner) = self.find_username(username).await? {
            return Ok(owner);
        }
        self.directory.raft.check_disk_space()?;
        let user = UserId(self.emptiest_set().await?.id(rand::random()));
        let claim = ClaimUsername { username: username.to_owned(), user };
        let owner = self.directory.propose(&claim, COMMAND_TIMEOUT).await?.reply;
        owner.user.ok_or_else(|| unexpected(&owner))
    }

    async fn emptiest_set(&self) -> Result<SetId, Failure> {
        let mut sets: Vec<SetId> = self.ids().collect();
        self.directory
            .raft
            .with_machine(|directory| sets.sort_by_key(|set| directory.usernames(*set)))?;
        for set in sets {
            let shards = [set.ledger_shard(), set.packet_shard()];
            if shards.iter().all(|shard| self.replica.may_have_leader(*shard))
                && try_join_all(shards.map(|shard| self.replica.find_leader(shard))).await.is_ok()
            {
                return Ok(set);
            }
        }
        Err(Failure::NotApplied("no set has a leader".to_owned()))
    }
}
