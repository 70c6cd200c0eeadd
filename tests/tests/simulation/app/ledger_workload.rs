//! The ledger workload of the app simulation: transfers, holds, linked transfers and cross-shard
//! payments, and audits of random replicas during the faults.
//!
//! A shard holds a part of the accounts. A hold reserves money, like a card
//! authorization. It is later posted (booked) or voided, or it expires.

use std::sync::Arc;

use rand::Rng as _;
use redpacket_ledger::{
    AccountId, AccountKey, BatchItem, Command, CrossShardTransfer, Effect, ExternalTransfer, Fen,
    Hold, LedgerView, Money, Operation, PostHold, ReplyBody, Transfer, TransferId, VoidHold,
};
use tercet_machine::ShardId;

use super::client::AppClient;
use super::environment::{ACCOUNTS, Environment, INITIAL_BALANCE_FEN, account};
use super::harness::NODES;

/// An account that is never opened. Payments to it are reversed.
const MISSING_ACCOUNT: u128 = 99;

struct Payer {
    env: Arc<Environment>,
    client: AppClient,
    client_id: u64,
    id_count: u64,
    /// Successful operations, for [`Self::repeat_earlier`].
    succeeded: Vec<(ShardId, Operation)>,
}

/// Runs random operations until the faults are healed.
pub(crate) async fn pay(env: Arc<Environment>, client_id: u64, client: AppClient) {
    let mut payer = Payer { env, client, client_id, id_count: 0, succeeded: Vec::new() };
    while !payer.env.is_healed() {
        let shard = payer.env.random_ledger(&mut payer.client.rng);
        match payer.client.rng.random_range(0..13) {
            0..=4 => payer.transfer(shard).await,
            5..=6 => payer.hold(shard).await,
            7 => payer.chain(shard).await,
            8..=9 => payer.cross_shard_transfer(shard).await,
            10 => payer.fund_or_withdraw(shard).await,
            _ => payer.repeat_earlier().await,
        }
        payer.client.sleep_random_ms(1..80).await;
    }
}

impl Payer {
    fn next_id(&mut self) -> TransferId {
        self.id_count += 1;
        TransferId(u128::from(self.client_id) << 64 | u128::from(self.id_count))
    }

    fn random_amount(&mut self) -> i64 {
        // Some amounts exceed every balance.
        if self.client.rng.random_range(0..8) == 0 {
            1_000_000
        } else {
            self.client.rng.random_range(1..400)
        }
    }

    fn random_account(&mut self, shard: ShardId) -> AccountId {
        account(shard, self.client.rng.random_range(1..=ACCOUNTS))
    }

    fn other_shard(&mut self, shard: ShardId) -> ShardId {
        let others: Vec<ShardId> =
            self.env.ledger_shards().filter(|other| *other != shard).collect();
        others[self.client.rng.random_range(0..others.len())]
    }

    fn random_transfer(&mut self, shard: ShardId) -> Transfer {
        let (id, debit, credit) =
            (self.next_id(), self.random_account(shard), self.random_account(shard));
        Transfer { id, debit, credit, money: Money::cny(self.random_amount()), code: 1, memo: 0 }
    }

    async fn execute(&mut self, shard: ShardId, operation: Operation) {
        if let Some(Ok(_)) = self.client.execute(&self.env, shard, operation.clone()).await {
            self.succeeded.push((shard, operation));
        }
    }

    async fn transfer(&mut self, shard: ShardId) {
        let transfer = self.random_transfer(shard);
        self.execute(shard, Operation::Transfer(transfer)).await;
    }

    async fn cross_shard_transfer(&mut self, shard: ShardId) {
        let other_shard = self.other_shard(shard);
        let mut transfer = self.random_transfer(shard);
        let is_missing = self.client.rng.random_range(0..4) == 0;
        transfer.credit = if is_missing {
            account(other_shard, MISSING_ACCOUNT)
        } else {
            self.random_account(other_shard)
        };
        self.execute(
            shard,
            Operation::CrossShardTransfer(CrossShardTransfer { transfer, to_shard: other_shard }),
        )
        .await;
    }

    async fn fund_or_withdraw(&mut self, shard: ShardId) {
        let (id, account) = (self.next_id(), self.random_account(shard));
        let external = ExternalTransfer {
            id,
            account,
            money: Money::cny(self.client.rng.random_range(1..200)),
            memo: 0,
        };
        let is_funding = self.client.rng.random_range(0..2) == 0;
        self.execute(
            shard,
            if is_funding { Operation::Fund(external) } else { Operation::Withdraw(external) },
        )
        .await;
    }

    /// Repeats a successful operation, like a client that lost the reply.
    async fn repeat_earlier(&mut self) {
        if !self.succeeded.is_empty() {
            let position = self.client.rng.random_range(0..self.succeeded.len());
            let (shard, operation) = self.succeeded[position].clone();
            self.client.execute(&self.env, shard, operation).await;
        }
    }

    /// Places a hold. Then leaves it to expire, voids it, or posts all or half of its amount.
    async fn hold(&mut self, shard: ShardId) {
        let Transfer { id: hold, debit, mut credit, money, code, memo } =
            self.random_transfer(shard);
        let to_shard = if self.client.rng.random() { shard } else { self.other_shard(shard) };
        if to_shard != shard {
            credit = self.random_account(to_shard);
        }
        let hold_ms = self.client.rng.random_range(300..4_000);
        let operation =
            Operation::Hold(Hold { id: hold, debit, credit, to_shard, money, hold_ms, code, memo });
        let result = self.client.execute(&self.env, shard, operation).await;
        if matches!(result, Some(Err(_))) {
            return;
        }
        self.client.sleep_random_ms(1..600).await;
        let id = self.next_id();
        let credit = if to_shard == shard {
            AccountKey::Customer(credit)
        } else {
            AccountKey::Clearing(to_shard, money.currency)
        };
        match self.client.rng.random_range(0..4) {
            // The hold expires.
            0 => {}
            1 => {
                self.client
                    .execute(
                        &self.env,
                        shard,
                        Operation::VoidHold(VoidHold { id, hold, debit, credit }),
                    )
                    .await;
            }
            choice => {
                let fen =
                    if choice == 2 { money.amount.0 } else { money.amount.0 - money.amount.0 / 2 };
                self.execute(
                    shard,
                    Operation::PostHold(PostHold {
                        id,
                        hold,
                        debit,
                        credit,
                        amount: Some(Fen(fen)),
                    }),
                )
                .await;
            }
        }
    }

    /// Requests a chain of linked transfers, which must be booked completely or not at all.
    async fn chain(&mut self, shard: ShardId) {
        let count = self.client.rng.random_range(2..=3);
        let operations: Vec<Operation> =
            (0..count).map(|_| Operation::Transfer(self.random_transfer(shard))).collect();
        let to_batch_item = |(position, operation): (usize, &Operation)| BatchItem {
            is_linked: position + 1 < count,
            ..BatchItem::single(operation.clone())
        };
        let items = operations.iter().enumerate().map(to_batch_item).collect();
        {
            let mut history = self.env.history.lock();
            operations.iter().for_each(|operation| history.record_request(shard, operation));
            history
                .chains
                .push((shard, operations.iter().filter_map(Operation::idempotency_key).collect()));
        }
        let response =
            self.client.call(&self.env, self.env.ledger(shard), &Command::Batch(items)).await;
        let mut history = self.env.history.lock();
        match response.map(|response| (response.is_only_attempt, response.reply.body)) {
            None => {
                operations.iter().for_each(|operation| history.record_unknown(shard, operation));
            }
            Some((is_only_attempt, ReplyBody::Batch(results)))
                if results.len() == operations.len() =>
            {
                operations.iter().zip(results).for_each(|(operation, result)| {
                    history.record_result(shard, operation, result, is_only_attempt);
                });
            }
            Some((_, body)) => {
                history.violations.push(format!("unexpected reply to a chain: {body:?}"));
            }
        }
    }
}

/// Audits random replicas until the faults are healed. The audit must pass at every log index.
pub(crate) async fn audit_replicas(env: Arc<Environment>, mut client: AppClient) {
    while !env.is_healed() {
        let shard = env.random_ledger(&mut client.rng);
        if let Some(replica) = env.ledger(shard).cluster.shard(client.rng.random_range(NODES))
            && let Ok(audit) = replica.read_stale(|view| LedgerView::over(view.rows).audit())
        {
            let result = audit.map_err(|error| error.to_string()).and_then(|audit| {
                let discrepancies = audit.discrepancies;
                if discrepancies.is_empty() {
                    Ok(())
                } else {
                    Err(format!("audit: shard {} during the run: {discrepancies:?}", shard.0))
                }
            });
            env.report_if_err(result);
        }
        client.sleep_random_ms(300..1_500).await;
    }
}

/// Whether the effect is a journal entry under the request's idempotency key.
pub(crate) const fn is_booked(effect: Effect) -> bool {
    matches!(effect, Effect::Booked(_) | Effect::Sent(_))
}

pub(crate) fn initial_funding(account: AccountId) -> Operation {
    Operation::Fund(ExternalTransfer {
        id: TransferId(account.0),
        account,
        money: Money::cny(INITIAL_BALANCE_FEN),
        memo: 0,
    })
}
