//! Pending credits: a user can spend a share before the queue's workers have booked it. The queue
//! of this node is not available, so only payments and repeated opens book credits.

use std::time::{Duration, Instant};

use proto::admin::v1::AuditRequest;
use proto::admin::v1::admin_client::AdminClient;
use proto::ledger::v1::ledger_client::LedgerClient;
use proto::ledger::v1::{
    AccountKind, BatchRequest, BatchTransfer, HoldRequest, ListSuspenseItemsRequest,
    OpenAccountRequest, RestrictAccountRequest, RetrySuspenseItemRequest, TransferRequest,
    WithdrawRequest,
};
use proto::outcome::{Outcome, outcome_of};
use proto::packet::v1::red_packet_client::RedPacketClient;
use proto::packet::v1::{
    BalanceReply, BalanceRequest, CreateChatRequest, CreditState, JoinChatRequest,
    ListReceivedRequest, OpenRequest, PacketKind, RegisterUserRequest, SendPacketRequest,
};
use tonic::transport::Channel;

use crate::node::{id, start};

const SENDER: u128 = 1;
const CHAT: u128 = 9;
/// Each packet has one share of this amount.
const SHARE_FEN: i64 = 250;
/// The first balance of every user.
const FUND_FEN: i64 = 100_000;
/// Refusal of the ledger: insufficient funds.
const SHORT: u16 = 34;
/// Longest wait for a condition.
const DEADLINE: Duration = Duration::from_secs(30);
/// Polling interval.
const LOOK_EVERY: Duration = Duration::from_millis(80);

type Phone = RedPacketClient<Channel>;

async fn balance(phone: &mut Phone, user: u128) -> BalanceReply {
    phone.balance(BalanceRequest { user: id(user) }).await.expect("a wallet").into_inner()
}

/// Sends a packet with one share, and opens it as `user`.
async fn open(phone: &mut Phone, order: u128, user: u128) -> CreditState {
    let packet = SendPacketRequest {
        order: id(order),
        sender: id(SENDER),
        kind: PacketKind::GroupLucky.into(),
        chat: id(CHAT),
        total_fen: SHARE_FEN,
        shares: 1,
        ..SendPacketRequest::default()
    };
    let sent = phone.send_packet(packet).await.expect("sent").into_inner();
    let request = OpenRequest { user: id(user), packet: sent.packet, password: String::new() };
    phone.open(request).await.expect("opened").into_inner().claim.expect("a share").credit()
}

/// Whether the last share of `user` is listed as arrived.
async fn is_listed(phone: &mut Phone, user: u128) -> bool {
    let request =
        ListReceivedRequest { user: id(user), limit: 1, ..ListReceivedRequest::default() };
    // A busy node may reject lists.
    let Ok(listed) = phone.list_received(request).await else { return false };
    let claim = listed.into_inner().received.pop().and_then(|received| received.claim);
    claim.is_some_and(|claim| claim.credit() == CreditState::Arrived)
}

async fn fixture(phone: &mut Phone, users: &[u128]) {
    for user in [&[SENDER], users].concat() {
        let request = RegisterUserRequest {
            user: id(user),
            name: format!("user {user}"),
            fund_fen: FUND_FEN,
        };
        phone.register_user(request).await.expect("registered");
    }
    let chat = CreateChatRequest { chat: id(CHAT), name: "chat".to_owned(), owner: id(SENDER) };
    phone.create_chat(chat).await.expect("made");
    for user in users {
        phone.join_chat(JoinChatRequest { chat: id(CHAT), user: id(*user) }).await.expect("joined");
    }
}

/// An account in the shard of `account`, so that a hold stays within the shard.
async fn account_in_same_shard(ledger: &mut LedgerClient<Channel>, account: u128) -> u128 {
    let mut home = None;
    for number in std::iter::once(account).chain(0x800..) {
        let open =
            OpenAccountRequest { account: id(number), kind: AccountKind::User.into(), currency: 0 };
        let group = ledger.open_account(open).await.expect("opened").into_inner().group;
        if number != account && home == Some(group) {
            return number;
        }
        home.get_or_insert(group);
    }
    unreachable!("there are many accounts")
}

/// Each user opens a share, and its credit stays pending. Returns the balances after these credits.
async fn draw(phone: &mut Phone, users: &[u128]) -> Vec<i64> {
    // The packet's id is that of its order, without the lowest byte.
    let (mut orders, until) = ((5_u128..).map(|number| number << 8), Instant::now() + DEADLINE);
    for user in users {
        // The degradation file is read every second; earlier credits arrive immediately.
        let credit = loop {
            let credit = open(phone, orders.next().expect("endless"), *user).await;
            if credit != CreditState::Arrived {
                break credit;
            }
            assert!(Instant::now() < until, "the switch is seen in time");
            // Each attempt costs the sender a share, and there is money for 400.
            tokio::time::sleep(LOOK_EVERY).await;
        };
        assert_eq!(credit, CreditState::Unknown, "no queue says that it keeps a credit");
    }
    // Pending credits are indexed asynchronously.
    let mut standing = Vec::new();
    for user in users {
        let waiting = SHARE_FEN * users.iter().map(|other| i64::from(other == user)).sum::<i64>();
        let mut seen = balance(phone, *user).await;
        while seen.pending_fen != waiting {
            assert!(Instant::now() < until, "user {user} sees {seen:?}, and {waiting} wait");
            tokio::time::sleep(LOOK_EVERY).await;
            seen = balance(phone, *user).await;
        }
        standing.push(seen.balance_fen + waiting);
    }
    standing
}

#[tokio::test]
async fn pending_credits_are_booked_before_a_payment_is_refused() {
    let (node, channel) = start(&["--open-registration"]).await;
    let (mut phone, mut ledger) =
        (RedPacketClient::new(channel.clone()), LedgerClient::new(channel.clone()));
    let (payer, holder, sender, leaver, buyer) = (2, 3, 4, 5, 6);
    fixture(&mut phone, &[payer, holder, sender, leaver, buyer]).await;
    std::fs::write(node.data.path().join("degradation"), "credits queued\n")
        .expect("the file is written");
    let standing = draw(&mut phone, &[payer, holder, sender, leaver, buyer, payer]).await;

    let transfer = |id_of: u128, debit: u128, fen: i64| TransferRequest {
        id: id(id_of),
        debit: id(debit),
        credit: id(SENDER),
        amount_fen: fen,
        ..TransferRequest::default()
    };
    let too_much = ledger
        .transfer(transfer(0x700, payer, standing[0] + 1))
        .await
        .expect_err("more than there will be");
    assert_eq!(outcome_of(&too_much), Outcome::Refused { number: SHORT });
    assert_eq!(
        balance(&mut phone, payer).await.pending_fen,
        2 * SHARE_FEN,
        "nothing is forced for what cannot do"
    );

    ledger
        .transfer(transfer(0x701, payer, standing[0]))
        .await
        .expect("both shares are booked first");
    let credit = id(account_in_same_shard(&mut ledger, holder).await);
    let held = TransferRequest { credit, ..transfer(0x702, holder, standing[1]) };
    let hold = HoldRequest { transfer: Some(held), timeout_ms: 60_000 };
    ledger.hold(hold).await.expect("the share is booked first");
    let packet = SendPacketRequest {
        order: id(0x90_0000),
        sender: id(sender),
        kind: PacketKind::GroupLucky.into(),
        chat: id(CHAT),
        total_fen: standing[2],
        shares: 10,
        ..SendPacketRequest::default()
    };
    phone.send_packet(packet).await.expect("the share is booked first");
    let out = WithdrawRequest {
        id: id(0x703),
        account: id(leaver),
        amount_fen: standing[3],
        currency: 0,
    };
    ledger.withdraw(out).await.expect("the share is booked first");
    // The second transfer needs the pending share, and the last one needs everything.
    let many = [(0x704, buyer, 200), (0x705, buyer, standing[4] - 200), (0x706, payer, 1)];
    let many = many.map(|(id, debit, fen)| BatchTransfer {
        transfer: Some(transfer(id, debit, fen)),
        linked: false,
    });
    let batch = BatchRequest { transfers: many.to_vec(), ..BatchRequest::default() };
    let results = ledger.batch(batch).await.expect("answered").into_inner().results;
    let refusals: Vec<u32> = results.iter().map(|result| result.refusal).collect();
    assert_eq!(
        refusals,
        [0, 0, u32::from(SHORT)],
        "the share is booked, and the transfer is repeated"
    );
    for (user, left) in [(payer, 0), (holder, standing[1]), (sender, 0), (leaver, 0), (buyer, 0)] {
        let seen = balance(&mut phone, user).await;
        assert_eq!((seen.balance_fen, seen.pending_fen), (left, 0), "user {user}");
    }
    let audit =
        AdminClient::new(channel).audit(AuditRequest {}).await.expect("audited").into_inner();
    assert!(audit.ok, "{:?}", audit.items);
}

const GROUPS: [machine::GroupId; 2] = [machine::GroupId(1), machine::GroupId(2)];

/// Whether `user` is in the sender's shard.
fn is_near(user: u128) -> bool {
    let shard_of = |account| ledger::shard_for(ledger::AccountId(account), &GROUPS);
    shard_of(user) == shard_of(SENDER)
}

/// Waits for the suspense item of `account`. Returns its group and number.
async fn parked(ledger_client: &mut LedgerClient<Channel>, account: u128) -> (u32, u64) {
    let until = Instant::now() + DEADLINE;
    loop {
        for group in [1, 2] {
            let listed = ledger_client
                .list_suspense_items(ListSuspenseItemsRequest { group, after: 0, limit: 0 })
                .await;
            let parked = listed.expect("listed").into_inner().items;
            if let Some(credit) = parked.iter().find(|credit| credit.account == id(account)) {
                return (group, credit.number);
            }
        }
        assert!(Instant::now() < until, "the credit is parked in time");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[tokio::test]
async fn share_in_suspense_arrives_after_a_manual_retry() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let (mut phone, mut ledger_client) =
        (RedPacketClient::new(channel.clone()), LedgerClient::new(channel.clone()));
    let takers =
        [true, false].map(|near| (2..).find(|user| is_near(*user) == near).expect("endless"));
    fixture(&mut phone, &takers).await;
    for (order, taker) in [0x500, 0x600].into_iter().zip(takers) {
        let bound = |ceiling_fen| {
            let ceiling_fen = Some(ceiling_fen);
            RestrictAccountRequest { account: id(taker), ceiling_fen, frozen: None }
        };
        ledger_client.restrict_account(bound(FUND_FEN)).await.expect("it can hold no more");
        assert_ne!(open(&mut phone, order, taker).await, CreditState::Arrived, "user {taker}");
        let (group, number) = parked(&mut ledger_client, taker).await;

        ledger_client.restrict_account(bound(0)).await.expect("it can hold more");
        let retry =
            RetrySuspenseItemRequest { id: id(order), group, number, account: bytes::Bytes::new() };
        ledger_client.retry_suspense_item(retry).await.expect("landed");
        // The retry itself updates the claim: nothing opens the packet again, and there is no
        // queue.
        let until = Instant::now() + DEADLINE;
        while !is_listed(&mut phone, taker).await {
            assert!(Instant::now() < until, "user {taker} has the share in time");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        assert_eq!(open(&mut phone, order, taker).await, CreditState::Arrived, "user {taker}");
        assert_eq!(balance(&mut phone, taker).await.balance_fen, FUND_FEN + SHARE_FEN);
    }
    let audit =
        AdminClient::new(channel).audit(AuditRequest {}).await.expect("audited").into_inner();
    assert!(audit.ok, "{:?}", audit.items);
}
