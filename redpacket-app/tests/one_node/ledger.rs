//! The gRPC service `Ledger` of one node.
//!
//! The ledger has two shards, each a shard, and an account's id determines its shard. A hold
//! reserves money for a transfer; it is later posted (carried out) or voided.

use std::time::Instant;

use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    AccountKind, BalanceAtRequest, BatchRequest, CloseAccountRequest, FollowJournalRequest,
    FundRequest, GetAccountRequest, GetPaymentLimitsRequest, GetTransferRequest, HoldRequest,
    LimitPaymentsRequest, OpenAccountRequest, PostRequest, RestrictAccountRequest,
    StatementLineKind, StatementRequest, TransferRequest, TransferState, VoidRequest,
    WatchAccountRequest, WithdrawRequest,
};
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_wait::Wait;
use tonic::transport::Channel;

use crate::codes::{
    BALANCE_NOT_ZERO, CREDIT_UNKNOWN, CURRENCY_MISMATCH, HOLD_ENDED, HOLD_UNKNOWN, ID_REUSED,
    MAX_BALANCE_EXCEEDED, SAME_ACCOUNT,
};
use crate::grpc_helpers::{OTHER_SET, assert_audit_passes, assert_refused, shard_of};
use crate::node::{WAIT_TIMEOUT, id, start};

type LedgerApi = LedgerClient<Channel>;

/// Opens `account` with 1,000 fen. Returns its shard.
async fn open_account(ledger_client: &mut LedgerApi, account: u128) -> u32 {
    let open =
        OpenAccountRequest { account: id(account), kind: AccountKind::User.into(), currency: 0 };
    let shard = ledger_client.open_account(open).await.expect("opened").into_inner().shard;
    let fund =
        FundRequest { id: id(account << 64), account: id(account), amount_fen: 1_000, currency: 0 };
    ledger_client.fund(fund).await.expect("funded");
    shard
}

fn pay(number: u128, debit: u128, credit: u128, fen: i64) -> TransferRequest {
    TransferRequest {
        id: id(number),
        debit: id(debit),
        credit: id(credit),
        amount_fen: fen,
        ..TransferRequest::default()
    }
}

async fn balance(ledger_client: &mut LedgerApi, account: u128) -> i64 {
    let request = GetAccountRequest { account: id(account), max_stale_ms: 0 };
    ledger_client.get_account(request).await.expect("it is open").into_inner().balance_fen
}

/// Waits until an account has `fen`: transfers between shards take a moment.
async fn wait_for_balance(ledger_client: &mut LedgerApi, account: u128, fen: i64) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while balance(ledger_client, account).await != fen {
        wait.sleep("the money arrives in time").await;
    }
}

/// Opens accounts. Returns two that are in one shard, and a third that is in the other shard.
async fn three_accounts(ledger_client: &mut LedgerApi) -> (u128, u128, u128) {
    for (account, shard) in [(1, 1), (2, 1), (OTHER_SET + 3, 3)] {
        assert_eq!(open_account(ledger_client, account).await, shard);
    }
    (1, 2, OTHER_SET + 3)
}

#[tokio::test]
async fn transfers_are_booked_within_and_between_shards() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel.clone());
    let (ann, ben, remote) = three_accounts(&mut ledger_client).await;
    let booked = ledger_client.transfer(pay(1, ann, ben, 100)).await.expect("booked").into_inner();
    assert_eq!(
        ledger_client.transfer(pay(1, ann, ben, 100)).await.expect("a repeat").into_inner(),
        booked
    );
    assert!(booked.booked_ms > 0 && !booked.in_transit);
    let sent = ledger_client.transfer(pay(2, ann, remote, 50)).await.expect("sent").into_inner();
    assert!(sent.in_transit);
    wait_for_balance(&mut ledger_client, remote, 1_050).await;

    // A transfer to an unknown account of the other shard is returned, with the reason.
    ledger_client.transfer(pay(3, ann, OTHER_SET + 1_000, 70)).await.expect("sent");
    wait_for_balance(&mut ledger_client, ann, 850).await;
    let get_transfer = GetTransferRequest { id: id(3), account: id(ann) };
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let transfer = loop {
        let transfer =
            ledger_client.get_transfer(get_transfer.clone()).await.expect("known").into_inner();
        if transfer.state() != TransferState::Sent || Instant::now() > deadline {
            break transfer;
        }
    };
    assert_eq!(
        (transfer.state(), transfer.refusal),
        (TransferState::Returned, u32::from(CREDIT_UNKNOWN))
    );

    let hold = HoldRequest { transfer: Some(pay(4, ann, ben, 40)), timeout_ms: 60_000 };
    ledger_client.hold(hold).await.expect("held");
    ledger_client
        .post(PostRequest { id: id(5), debit: id(ann), hold: id(4), amount_fen: 30 })
        .await
        .expect("posted");
    let posted = ledger_client
        .get_transfer(GetTransferRequest { id: id(4), account: id(ann) })
        .await
        .expect("known");
    assert_eq!(posted.into_inner().state(), TransferState::Posted);

    let hold = HoldRequest { transfer: Some(pay(7, ann, remote, 20)), timeout_ms: 60_000 };
    ledger_client.hold(hold).await.expect("held for an account of the other shard");
    let post = PostRequest { id: id(8), debit: id(ann), hold: id(7), amount_fen: 15 };
    let sent = ledger_client.post(post.clone()).await.expect("sent").into_inner();
    assert!(sent.in_transit);
    assert_eq!(ledger_client.post(post).await.expect("a repeat").into_inner(), sent);

    // Each request changes only the field that it names.
    for (ceiling_fen, frozen, expected) in [
        (None, Some(true), (0, true)),
        (Some(1_130), None, (1_130, true)),
        (None, Some(false), (1_130, false)),
    ] {
        let restrict =
            RestrictAccountRequest { account: id(ben), ceiling_fen, frozen, ..Default::default() };
        ledger_client.restrict_account(restrict).await.expect("the account is updated");
        let request = GetAccountRequest { account: id(ben), max_stale_ms: 0 };
        let account = ledger_client.get_account(request).await.expect("it exists").into_inner();
        assert_eq!((account.ceiling_fen, account.frozen), expected);
    }
    let status = ledger_client
        .transfer(pay(6, ann, ben, 1))
        .await
        .expect_err("the maximum balance is reached");
    assert_eq!(outcome_of(&status), Outcome::Refused { number: MAX_BALANCE_EXCEEDED });
    let status = ledger_client
        .close_account(CloseAccountRequest { account: id(ben) })
        .await
        .expect_err("it holds money");
    assert_eq!(outcome_of(&status), Outcome::Refused { number: BALANCE_NOT_ZERO });

    // A packed transfer is id, debit, credit and memo (16 bytes each), the amount, and 8 more bytes
    // that are zero here.
    let mut packed = Vec::new();
    for (number, credit) in [(10_u128, remote), (11, ben), (12, ann)] {
        for part in [number, ann, credit, 0] {
            packed.extend_from_slice(&part.to_be_bytes());
        }
        packed.extend_from_slice(&5_i64.to_be_bytes());
        packed.extend_from_slice(&[0; 8]);
    }
    let batch = BatchRequest { packed: packed.into(), ..BatchRequest::default() };
    let results = ledger_client.batch(batch).await.expect("answered").into_inner().packed;
    // A packed result has 16 bytes. Byte 9 is the low byte of the error code, and byte 11 is 1 if
    // the transfer is in transit.
    let refusals: Vec<u16> = results.chunks(16).map(|result| result[9].into()).collect();
    assert_eq!((refusals, results[11]), (vec![0, MAX_BALANCE_EXCEEDED, SAME_ACCOUNT], 1));
    wait_for_balance(&mut ledger_client, remote, 1_070).await;

    assert_audit_passes(channel).await;
}

#[tokio::test]
async fn void_ends_only_its_own_hold() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel);
    let (ann, ben, _) = three_accounts(&mut ledger_client).await;
    for (number, fen) in [(1, 100), (2, 200), (3, 300)] {
        let hold = HoldRequest { transfer: Some(pay(number, ann, ben, fen)), timeout_ms: 60_000 };
        ledger_client.hold(hold).await.expect("held");
    }
    let void =
        |number: u128, hold: u128| VoidRequest { id: id(number), debit: id(ann), hold: id(hold) };
    for attempt in ["first", "again"] {
        ledger_client.void(void(10, 1)).await.expect(attempt);
    }
    let post = PostRequest { id: id(11), debit: id(ann), hold: id(3), amount_fen: 0 };
    let posted = ledger_client.post(post.clone()).await.expect("posted").into_inner();
    assert_eq!(ledger_client.post(post).await.expect("a repeat").into_inner(), posted);
    let table = [
        ("an id that voided another hold", 10, 2, ID_REUSED),
        ("a used id, and a hold that was posted", 10, 3, HOLD_ENDED),
        ("a hold that was voided", 12, 1, HOLD_ENDED),
        ("an unknown hold", 10, 99, HOLD_UNKNOWN),
        ("an unknown hold, with an id that remains usable", 12, 99, HOLD_UNKNOWN),
    ];
    for (what, number, hold, refusal) in table {
        let status = ledger_client.void(void(number, hold)).await.expect_err(what);
        assert_eq!(outcome_of(&status), Outcome::Refused { number: refusal }, "{what}");
    }
    let get_account = GetAccountRequest { account: id(ann), max_stale_ms: 0 };
    assert_eq!(
        ledger_client.get_account(get_account.clone()).await.expect("shown").into_inner().held_fen,
        200,
        "the second hold remains"
    );
    ledger_client.void(void(12, 2)).await.expect("the second hold is voided");
    assert_eq!(
        ledger_client.get_account(get_account).await.expect("shown").into_inner().held_fen,
        0
    );
}

#[tokio::test]
async fn transfer_uses_the_requested_currency() {
    const DOLLARS: u32 = 840;
    const WRONG_CURRENCY: Outcome = Outcome::Refused { number: CURRENCY_MISMATCH };
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel.clone());
    let (ann, ben) = (1, 2);
    let fund = |account: u128, currency: u32| FundRequest {
        id: id(account << 64),
        account: id(account),
        amount_fen: 1_000,
        currency,
    };
    for account in [ann, ben] {
        let open = OpenAccountRequest {
            account: id(account),
            kind: AccountKind::User.into(),
            currency: DOLLARS,
        };
        ledger_client.open_account(open).await.expect("opened");
        let status = ledger_client.fund(fund(account, 0)).await.expect_err("it holds no yuan");
        assert_eq!(outcome_of(&status), WRONG_CURRENCY);
        ledger_client.fund(fund(account, DOLLARS)).await.expect("funded");
    }
    let status =
        ledger_client.transfer(pay(1, ann, ben, 100)).await.expect_err("they hold no yuan");
    assert_eq!(outcome_of(&status), WRONG_CURRENCY);
    ledger_client
        .transfer(TransferRequest { currency: DOLLARS, ..pay(1, ann, ben, 100) })
        .await
        .expect("booked");
    let reply = ledger_client
        .get_transfer(GetTransferRequest { id: id(1), account: id(ann) })
        .await
        .expect("known");
    assert_eq!(reply.into_inner().transfer.map(|transfer| transfer.currency), Some(DOLLARS));
    let withdrawal =
        WithdrawRequest { id: id(2), account: id(ben), amount_fen: 1_100, currency: DOLLARS };
    ledger_client.withdraw(withdrawal).await.expect("withdrawn");
    assert_eq!(
        (balance(&mut ledger_client, ann).await, balance(&mut ledger_client, ben).await),
        (900, 0)
    );
    assert_audit_passes(channel).await;
}

#[tokio::test]
async fn statements_and_journals_are_filtered_and_streamed() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel);
    let (ann, ben, _) = three_accounts(&mut ledger_client).await;
    let watch = WatchAccountRequest { account: id(ben), after: 0 };
    let mut updates = ledger_client.watch_account(watch).await.expect("a stream").into_inner();
    let first = ledger_client.transfer(pay(1, ann, ben, 10)).await.expect("booked").into_inner();
    for number in 2..=40 {
        ledger_client.transfer(pay(number, ann, ben, 10)).await.expect("booked");
    }
    let mut lines_received = Vec::new();
    while lines_received.len() < 40 {
        let update =
            updates.message().await.expect("the stream works").expect("the stream is open");
        lines_received
            .extend(update.lines.into_iter().map(|line| (line.amount_fen, line.balance_fen)));
    }
    assert_eq!(
        lines_received,
        (1..=40).map(|number| (10, 1_000 + 10 * number)).collect::<Vec<_>>()
    );

    let statement =
        StatementRequest { account: id(ann), limit: 100, ..StatementRequest::default() };
    let of_kind =
        StatementRequest { kinds: vec![StatementLineKind::Funded.into()], ..statement.clone() };
    let funded = ledger_client.statement(of_kind).await.expect("shown").into_inner().lines;
    assert_eq!(funded.iter().map(|line| line.amount_fen).collect::<Vec<_>>(), [1_000]);
    let of_unknown_kind = StatementRequest { kinds: vec![99], ..statement.clone() };
    ledger_client.statement(of_unknown_kind).await.expect_err("the filter is not ignored");
    let early = StatementRequest {
        before_ms: first.booked_ms,
        oldest_first: true,
        max_stale_ms: 60_000,
        ..statement
    };
    assert_eq!(ledger_client.statement(early).await.expect("shown").into_inner().lines, funded);
    let balance_at = BalanceAtRequest { account: id(ann), before_ms: first.booked_ms };
    assert_eq!(
        ledger_client.balance_at(balance_at).await.expect("shown").into_inner().balance_fen,
        1_000
    );

    let follow = FollowJournalRequest { shard: shard_of(ann).0, from: first.journal };
    let mut journal = ledger_client.follow_journal(follow).await.expect("a stream").into_inner();
    let mut numbers = Vec::new();
    while numbers.len() < 41 {
        let page = journal.message().await.expect("the stream works").expect("the stream is open");
        numbers.extend(page.postings.iter().map(|posting| posting.number));
        if numbers.len() == 40 {
            ledger_client.transfer(pay(41, ann, ben, 10)).await.expect("booked");
        }
    }
    assert_eq!(
        numbers,
        (first.journal..first.journal + 41).collect::<Vec<_>>(),
        "no gap, and nothing twice"
    );
}

#[tokio::test]
async fn a_late_copy_of_a_restriction_or_a_limit_undoes_no_later_one() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel.clone());
    let ann = 0x100;
    open_account(&mut ledger_client, ann).await;

    let restrict = |number, frozen| RestrictAccountRequest {
        account: id(ann),
        ceiling_fen: None,
        frozen: Some(frozen),
        id: id(number),
    };
    for request in [restrict(1, false), restrict(2, true), restrict(1, false)] {
        ledger_client.restrict_account(request).await.expect("it is confirmed");
    }
    let request = GetAccountRequest { account: id(ann), max_stale_ms: 0 };
    assert!(ledger_client.get_account(request).await.expect("it exists").into_inner().frozen);

    let limit = |number, fen| LimitPaymentsRequest {
        account: id(ann),
        max_payment_fen: Some(fen),
        max_day_fen: None,
        id: id(number),
    };
    for request in [limit(3, 900), limit(4, 10), limit(3, 900)] {
        ledger_client.limit_payments(request).await.expect("it is confirmed");
    }
    let limits = ledger_client.get_payment_limits(GetPaymentLimitsRequest { account: id(ann) });
    assert_eq!(limits.await.expect("it exists").into_inner().max_payment_fen, 10);

    let reused = ledger_client.restrict_account(restrict(2, false)).await;
    assert_refused(reused, ID_REUSED, "another change under a used id");

    let request = GetTransferRequest { id: id(1), account: id(ann) };
    let transfer = ledger_client.get_transfer(request).await.expect("a reply").into_inner();
    assert_eq!(transfer.state(), TransferState::Absent);
    assert_audit_passes(channel).await;
}
