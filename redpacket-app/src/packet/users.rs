//! The users of a set.

use redpacket_ledger::Fen;
use redpacket_packets::{Command, Refusal, UserId, read};

use crate::failure::{self, Failure, after_commit};
use crate::packet::RedPacket;
use crate::packet::chats::commit;
use crate::sets::{SetCall, SetShards};

impl RedPacket {
    /// Registers a user and opens a wallet with `fund_fen` in it. Refuses: as the packet command
    /// `RegisterUser` and the ledger operations `OpenAccount` and `Fund`. Errors: `Unknown` if the
    /// user may exist without a wallet. A repeat then completes the registration.
    pub(crate) async fn register(
        &self,
        user: UserId,
        name: &str,
        fund_fen: i64,
    ) -> Result<(), Failure> {
        // A user is never removed or renamed, so the ledger is asked before anything is written.
        let wallet = self.tenpay.accounts.check_can_open_wallet(user).await?;
        if fund_fen > 0
            && let Some(wallet) = wallet
            && let Err(refusal) = wallet.check_max_balance(Fen(fund_fen))
        {
            // If the user exists, this is a repeat, and the balance may include the funding.
            let row = self.shards.packets.read_linearizable(|state| read::user(state.rows, user));
            if row.await?.is_none() {
                return Err(refusal.into());
            }
        }

        // Register the user first: the name may be refused, which would leave a funded wallet
        // without an owner.
        commit(&self.shards.packets, &Command::RegisterUser { user, name: name.to_owned() })
            .await?;
        self.tenpay.accounts.open_wallet(user, fund_fen).await.map_err(after_commit)
    }
}

/// The displayed name of a user of this set. Users are never removed or renamed, so a local row is
/// enough. Refuses: `UserUnknown`.
pub(crate) async fn name_of(shards: &SetShards, user: UserId) -> Result<String, Failure> {
    let row = match shards.packets.read_local(|state| read::user(state.rows, user))? {
        None => shards.packets.read_linearizable(|state| read::user(state.rows, user)).await?,
        row => row,
    };
    Ok(row.ok_or(Refusal::UserUnknown)?.name)
}

/// Checks that a user exists. Refuses: `UserUnknown`.
#[derive(bilrost::Message)]
pub(crate) struct GetUser {
    #[bilrost(1)]
    pub(crate) user: UserId,
}

impl SetCall for GetUser {
    type Service = SetShards;
    type Reply = ();
    const UNKNOWN_SET: failure::Refusal = failure::Refusal::Packets(Refusal::UserUnknown);

    async fn run(self, shards: &SetShards) -> Result<(), Failure> {
        name_of(shards, self.user).await.map(drop)
    }
}
