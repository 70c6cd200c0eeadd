//! A pending credit is a share of a red packet that a user has opened, but that is not booked to
//! the user's account yet. The user can already spend it: the payment books it first.
//!
//! Normally workers book such credits from the queue. This node has no queue, so only payments and
//! repeated opens book them.

use std::time::Duration;

use redpacket_client::phone::{Balance, CreditState, Page, PhoneClient};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    BatchRequest, BatchTransfer, HoldRequest, ListSuspenseItemsRequest, RestrictAccountRequest,
    RetrySuspenseItemRequest, TransferRequest, WithdrawRequest,
};
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_wait::Wait;
use tonic::transport::Channel;

use crate::codes::INSUFFICIENT_FUNDS;
use crate::grpc_helpers::{OTHER_SET, assert_audit_passes, degrade};
use crate::node::{Node, WAIT_TIMEOUT, id, start};
use crate::phone::{acting_for, create_chat, lucky_packet, register};

const SENDER: u128 = 1;
/// The two users of a batch. They are in another set than the sender.
const PAYER: u128 = OTHER_SET + 2;
const PAYEE: u128 = OTHER_SET + 3;
/// Each packet has one share of this amount.
const SHARE_FEN: i64 = 250;
/// The opening balance of every user.
const FUND_FEN: i64 = 100_000;
const POLL_INTERVAL: Duration = Duration::from_millis(80);

async fn balance(phone: &PhoneClient, user: u128) -> Balance {
    phone.balance(&acting_for(user)).await.expect("a wallet")
}

/// Sends a packet with one share, and opens it as `user`.
async fn send_and_open(phone: &PhoneClient, order: u128, user: u128) -> CreditState {
    let sent = phone.send(&acting_for(SENDER), &lucky_packet(order, SHARE_FEN, 1), "").await;
    let packet = sent.expect("sent").packet;
    phone.open(&acting_for(user), packet, "").await.expect("opened").credit
}

/// Whether the last share of `user` is listed as arrived.
async fn is_last_share_arrived(phone: &PhoneClient, user: u128) -> bool {
    let page = Page { limit: 1, ..Page::default() };
    // A busy node may reject lists.
    let Ok(listed) = phone.received(&acting_for(user), page).await else { return false };
    listed.received.last().is_some_and(|received| received.claim.credit == CreditState::Arrived)
}

/// Registers the sender and `users`, and adds them to a chat.
async fn fixture(phone: &PhoneClient, users: &[u128]) {
    for user in [&[SENDER], users].concat() {
        register(phone, user, FUND_FEN).await;
    }
    create_chat(phone, SENDER, users).await;
}

/// Each user opens a share, and its credit stays pending. Returns the balances after these credits.
async fn open_pending_shares(phone: &PhoneClient, users: &[u128]) -> Vec<i64> {
    // The packet's id is that of its order, without the lowest byte.
    let orders = (5_u128..).map(|number| number << 8);
    for (user, order) in users.iter().zip(orders) {
        let credit = send_and_open(phone, order, *user).await;
        assert_eq!(
            credit,
            CreditState::Waiting,
            "the claim is stored, although no queue confirms the credit"
        );
    }
    // Pending credits are indexed asynchronously.
    let wait = Wait::up_to(WAIT_TIMEOUT).every(POLL_INTERVAL);
    let mut spendable = Vec::new();
    for user in users {
        let expected_pending_fen =
            SHARE_FEN * users.iter().map(|other| i64::from(other == user)).sum::<i64>();
        let mut actual = balance(phone, *user).await;
        while actual.pending_fen != expected_pending_fen {
            wait.sleep(format!("user {user}: {actual:?}, expected {expected_pending_fen} pending"))
                .await;
            actual = balance(phone, *user).await;
        }
        spendable.push(actual.balance_fen + expected_pending_fen);
    }
    spendable
}

/// This node has no queue.
#[tokio::test]
async fn a_late_credit_that_the_queue_does_not_take_is_booked_without_it() {
    let (node, channel) = start(&["--open-registration", "--resend-after-ms=500"]).await;
    let (phone, user) = (node.phone(), 2);
    fixture(&phone, &[user]).await;
    degrade(channel, "credits=queued").await.expect("the setting is changed");
    send_and_open(&phone, 0x90_0000, user).await;
    let arrival = async {
        while !is_last_share_arrived(&phone, user).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, arrival).await.expect("the share arrives");
}

#[tokio::test]
async fn pending_credits_are_booked_before_a_payment_is_refused() {
    let (node, channel) = start(&["--open-registration"]).await;
    let phone = node.phone();
    let mut ledger = LedgerClient::new(channel.clone());
    let (payer, holder, sender, withdrawer, buyer) = (2, 3, 4, 5, 6);
    fixture(&phone, &[payer, holder, sender, withdrawer, buyer]).await;
    degrade(channel.clone(), "credits=queued").await.expect("the setting is changed");
    let spendable =
        open_pending_shares(&phone, &[payer, holder, sender, withdrawer, buyer, payer]).await;

    let transfer = |transfer_id: u128, debit: u128, fen: i64| TransferRequest {
        id: id(transfer_id),
        debit: id(debit),
        credit: id(SENDER),
        amount_fen: fen,
        ..TransferRequest::default()
    };
    let too_much = ledger
        .transfer(transfer(0x700, payer, spendable[0] + 1))
        .await
        .expect_err("it exceeds the balance and the pending credits");
    assert_eq!(outcome_of(&too_much), Outcome::Refused { number: INSUFFICIENT_FUNDS });
    assert_eq!(
        balance(&phone, payer).await.pending_fen,
        2 * SHARE_FEN,
        "no credit is booked for a payment that the credits cannot cover"
    );

    ledger
        .transfer(transfer(0x701, payer, spendable[0]))
        .await
        .expect("both shares are booked first");
    let held_transfer = transfer(0x702, holder, spendable[1]);
    let hold = HoldRequest { transfer: Some(held_transfer), timeout_ms: 60_000 };
    ledger.hold(hold).await.expect("the share is booked first");
    let packet = lucky_packet(0x90_0000, spendable[2], 10);
    phone.send(&acting_for(sender), &packet, "").await.expect("the share is booked first");
    let withdrawal = WithdrawRequest {
        id: id(0x703),
        account: id(withdrawer),
        amount_fen: spendable[3],
        currency: 0,
    };
    ledger.withdraw(withdrawal).await.expect("the share is booked first");
    // The buyer's second transfer needs the pending share. The last transfer fails, because the
    // payer has already spent everything.
    let transfers = [(0x704, buyer, 200), (0x705, buyer, spendable[4] - 200), (0x706, payer, 1)];
    let transfers = transfers.map(|(id, debit, fen)| BatchTransfer {
        transfer: Some(transfer(id, debit, fen)),
        linked: false,
    });
    let batch = BatchRequest { transfers: transfers.to_vec(), ..BatchRequest::default() };
    let results = ledger.batch(batch).await.expect("answered").into_inner().results;
    let refusals: Vec<u32> = results.iter().map(|result| result.refusal).collect();
    assert_eq!(
        refusals,
        [0, 0, u32::from(INSUFFICIENT_FUNDS)],
        "the share is booked, and the transfer is repeated"
    );
    for (user, expected_fen) in
        [(payer, 0), (holder, spendable[1]), (sender, 0), (withdrawer, 0), (buyer, 0)]
    {
        let actual = balance(&phone, user).await;
        assert_eq!((actual.balance_fen, actual.pending_fen), (expected_fen, 0), "user {user}");
    }
    assert_audit_passes(channel).await;
}

/// Starts a node on which the payer has a pending share. Also returns what the payer can spend.
async fn start_with_pending_share() -> (Node, LedgerClient<Channel>, i64) {
    let (node, channel) = start(&["--open-registration"]).await;
    let phone = node.phone();
    fixture(&phone, &[PAYER, PAYEE]).await;
    degrade(channel.clone(), "credits=queued").await.expect("the setting is changed");

    let spendable = open_pending_shares(&phone, &[PAYER]).await;
    (node, LedgerClient::new(channel), spendable[0])
}

fn transfer_to_payee(transfer_id: u128, amount_fen: i64) -> BatchTransfer {
    let transfer = TransferRequest {
        id: id(transfer_id),
        debit: id(PAYER),
        credit: id(PAYEE),
        amount_fen,
        ..TransferRequest::default()
    };
    BatchTransfer { transfer: Some(transfer), linked: false }
}

#[tokio::test]
async fn a_batch_is_not_refused_while_its_pending_credits_cannot_be_booked() {
    let (node, mut ledger, spendable_fen) = start_with_pending_share().await;
    let transfers = vec![transfer_to_payee(0x700, spendable_fen)];
    let batch = BatchRequest { transfers, ..BatchRequest::default() };

    // This ledger has the packet's escrow.
    node.make_read_only(&[1]);
    let status = ledger.batch(batch.clone()).await.expect_err("the share cannot be booked");
    assert!(matches!(outcome_of(&status), Outcome::Unknown(_)), "{status}");

    node.unlock();
    let wait = Wait::up_to(WAIT_TIMEOUT).every(POLL_INTERVAL);
    let results = loop {
        match ledger.batch(batch.clone()).await {
            Ok(reply) => break reply.into_inner().results,
            Err(status) => wait.sleep(format!("the repeat fails: {status}")).await,
        }
    };
    assert_eq!(results[0].refusal, 0);
}

#[tokio::test]
async fn a_batch_does_not_wait_for_pending_credits_that_cannot_cover_its_transfer() {
    let (node, mut ledger, spendable_fen) = start_with_pending_share().await;
    let transfers = vec![transfer_to_payee(0x700, spendable_fen + 1), transfer_to_payee(0x800, 1)];

    // This ledger has the packet's escrow.
    node.make_read_only(&[1]);
    let reply = ledger.batch(BatchRequest { transfers, ..BatchRequest::default() }).await;
    let results = reply.expect("no credit is needed").into_inner().results;
    assert_eq!(results[0].refusal, u32::from(INSUFFICIENT_FUNDS));
    assert_eq!(results[1].refusal, 0);
}

/// Waits until a credit for `account` has become a suspense item: money that the account cannot
/// accept, which the ledger keeps until it is retried. Returns the item's shard and
/// number.
pub(crate) async fn wait_for_suspense_item(
    ledger_client: &mut LedgerClient<Channel>,
    account: u128,
) -> (u32, u64) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(POLL_INTERVAL);
    loop {
        for shard in [1, 3] {
            let listed = ledger_client
                .list_suspense_items(ListSuspenseItemsRequest { shard, after: 0, limit: 0 })
                .await;
            let items = listed.expect("listed").into_inner().items;
            if let Some(credit) = items.iter().find(|credit| credit.account == id(account)) {
                return (shard, credit.number);
            }
        }
        wait.sleep("the credit is suspended in time").await;
    }
}

#[cfg(feature = "slow")]
#[tokio::test]
async fn share_for_a_full_wallet_arrives_by_itself_even_without_a_queue() {
    let (node, channel) = start(&["--open-registration"]).await;
    let phone = node.phone();
    let mut ledger_client = LedgerClient::new(channel.clone());
    let recipients = [2, OTHER_SET + 2];
    fixture(&phone, &recipients).await;
    for (order, recipient) in [0x500, 0x600].into_iter().zip(recipients) {
        let max_balance = |ceiling_fen| {
            let ceiling_fen = Some(ceiling_fen);
            RestrictAccountRequest {
                account: id(recipient),
                ceiling_fen,
                frozen: None,
                ..Default::default()
            }
        };
        ledger_client
            .restrict_account(max_balance(FUND_FEN))
            .await
            .expect("the maximum balance is set");
        assert_ne!(
            send_and_open(&phone, order, recipient).await,
            CreditState::Arrived,
            "user {recipient}"
        );
        wait_for_suspense_item(&mut ledger_client, recipient).await;
        assert_eq!(balance(&phone, recipient).await.suspended_fen, SHARE_FEN);

        ledger_client
            .restrict_account(max_balance(0))
            .await
            .expect("the maximum balance is removed");
        let wait = Wait::up_to(WAIT_TIMEOUT).every(POLL_INTERVAL);
        while !is_last_share_arrived(&phone, recipient).await {
            wait.sleep(format!("user {recipient} has the share in time")).await;
        }
        assert_eq!(
            send_and_open(&phone, order, recipient).await,
            CreditState::Arrived,
            "user {recipient}"
        );
        assert_eq!(balance(&phone, recipient).await.balance_fen, FUND_FEN + SHARE_FEN);
    }
    assert_audit_passes(channel).await;
}

#[tokio::test]
async fn share_that_is_booked_to_another_account_never_shows_as_arrived() {
    let (node, channel) = start(&["--open-registration"]).await;
    let phone = node.phone();
    let mut ledger_client = LedgerClient::new(channel.clone());
    let recipients = [2, OTHER_SET + 2];
    fixture(&phone, &recipients).await;
    for (order, recipient) in [0x500, 0x600].into_iter().zip(recipients) {
        let ceiling_fen = Some(FUND_FEN);
        let restrict = RestrictAccountRequest {
            account: id(recipient),
            ceiling_fen,
            frozen: None,
            ..Default::default()
        };
        ledger_client.restrict_account(restrict).await.expect("the maximum balance is set");
        assert_eq!(send_and_open(&phone, order, recipient).await, CreditState::Waiting);
        let (shard, number) = wait_for_suspense_item(&mut ledger_client, recipient).await;
        let retry = RetrySuspenseItemRequest { id: id(order), shard, number, account: id(SENDER) };
        let first =
            ledger_client.retry_suspense_item(retry.clone()).await.expect("the credit is booked");
        let repeat = ledger_client.retry_suspense_item(retry).await.expect("a repeat succeeds");
        assert_eq!(repeat.into_inner(), first.into_inner());

        let session = acting_for(recipient);
        // The list of a user in another set follows a moment later.
        let wait = Wait::up_to(WAIT_TIMEOUT).every(POLL_INTERVAL);
        let listed = loop {
            match phone.received(&session, Page::default()).await {
                Ok(page) if !page.received.is_empty() => break page.received,
                _ => wait.sleep(format!("user {recipient} sees the share in time")).await,
            }
        };
        let details = phone.packet(&session, listed[0].packet).await.expect("the details");
        let opened = send_and_open(&phone, order, recipient).await;
        let shown = [listed[0].claim.credit, details.claims[0].credit, opened];
        assert_eq!(shown, [CreditState::Redirected; 3], "user {recipient}");
        let wallet = balance(&phone, recipient).await;
        assert_eq!((wallet.balance_fen, wallet.pending_fen), (FUND_FEN, 0));
    }
    assert_audit_passes(channel).await;
}
