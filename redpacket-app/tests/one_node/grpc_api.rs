//! The gRPC API of one node: packets and the ledger.

use std::time::{Duration, Instant};

use proto::admin::v1::AuditRequest;
use proto::admin::v1::admin_client::AdminClient;
use proto::ledger::v1::ledger_client::LedgerClient;
use proto::ledger::v1::{
    AccountKind, BalanceAtRequest, BatchRequest, CloseAccountRequest, FollowJournalRequest,
    FundRequest, GetAccountRequest, GetPaymentLimitsRequest, GetTransferRequest, HoldRequest,
    LimitPaymentsRequest, OpenAccountRequest, PostRequest, RestrictAccountRequest,
    StatementLineKind, StatementRequest, TransferRequest, TransferState, VoidRequest,
    WatchAccountRequest, WithdrawRequest,
};
use proto::outcome::{Outcome, outcome_of};
use proto::packet::v1::red_packet_client::RedPacketClient;
use proto::packet::v1::{
    BalanceRequest, CreateChatRequest, CreditState, GetPacketRequest, GrabRequest, JoinChatRequest,
    OpenRequest, OrderRequest, OrderState, PacketKind, RegisterUserRequest, SendPacketRequest,
};
use tonic::transport::Channel;

use crate::node::{START_DEADLINE, id, start};

fn new_packet(order: u128, sender: u128) -> SendPacketRequest {
    SendPacketRequest {
        order: id(order),
        sender: id(sender),
        kind: PacketKind::GroupLucky.into(),
        chat: id(9),
        total_fen: 1000,
        shares: 3,
        ..SendPacketRequest::default()
    }
}

#[tokio::test]
async fn packets_are_sent_opened_and_audited() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut phone = RedPacketClient::new(channel.clone());
    for user in 1..=3 {
        let request =
            RegisterUserRequest { user: id(user), name: format!("user {user}"), fund_fen: 10_000 };
        phone.register_user(request.clone()).await.expect("registered");
        phone.register_user(request).await.expect("a repeat changes nothing");
    }
    phone
        .create_chat(CreateChatRequest { chat: id(9), name: "chat".to_owned(), owner: id(1) })
        .await
        .expect("made");
    for user in 2..=3 {
        let joined =
            phone.join_chat(JoinChatRequest { chat: id(9), user: id(user) }).await.expect("joined");
        assert_eq!(u128::from(joined.into_inner().members), user);
    }
    let sent = phone.send_packet(new_packet(0x500, 1)).await.expect("sent").into_inner();
    assert_eq!(sent.state(), OrderState::Sent);
    assert_eq!(phone.send_packet(new_packet(0x500, 1)).await.expect("the same").into_inner(), sent);

    let mut shares = [0; 3];
    for (user, share) in (1..).zip(&mut shares) {
        let grab = phone
            .grab(GrabRequest { user: id(user), packet: sent.packet.clone() })
            .await
            .expect("a share is left");
        assert!(grab.into_inner().shares_left > 0);
        let open =
            OpenRequest { user: id(user), packet: sent.packet.clone(), password: String::new() };
        let claim =
            phone.open(open.clone()).await.expect("opened").into_inner().claim.expect("a share");
        assert_eq!(claim.credit(), CreditState::Arrived);
        let again = phone.open(open).await.expect("opened").into_inner().claim.expect("a share");
        assert_eq!(
            (again.share, again.fen),
            (claim.share, claim.fen),
            "a repeat gets the same share"
        );
        *share = claim.fen;
    }
    assert_eq!(shares.iter().sum::<i64>(), 1000);
    for (user, share) in (1..).zip(shares) {
        let balance =
            phone.balance(BalanceRequest { user: id(user) }).await.expect("a wallet").into_inner();
        let paid = if user == 1 { 1000 } else { 0 };
        assert_eq!(
            (balance.balance_fen, balance.pending_fen),
            (10_000 - paid + share, 0),
            "user {user}"
        );
    }
    let shown = phone
        .get_packet(GetPacketRequest { user: id(2), packet: sent.packet })
        .await
        .expect("shown")
        .into_inner();
    let most = shares.iter().max().copied().expect("three shares");
    let luckiest = shown
        .claims
        .iter()
        .find(|claim| claim.share == shown.luckiest_share)
        .expect("the luckiest");
    assert_eq!(luckiest.fen, most);

    // The status of a credit is logged with the group's next entry.
    let (mut admin, until) = (AdminClient::new(channel), Instant::now() + START_DEADLINE);
    let mut audit = admin.audit(AuditRequest {}).await.expect("audited").into_inner();
    while audit.credits_now < 3 && Instant::now() < until {
        audit = admin.audit(AuditRequest {}).await.expect("audited").into_inner();
    }
    assert!(audit.ok, "{:?}", audit.items);
    assert_eq!((audit.packets, audit.fen_in, audit.fen_out, audit.credits_now), (1, 1000, 1000, 3));
}

#[tokio::test]
async fn refused_requests_have_no_effect() {
    // Shares outside the permitted average are refused.
    let (_node, channel) =
        start(&["--open-registration", "--max-share-fen", "399", "--max-shares", "4"]).await;
    let mut phone = RedPacketClient::new(channel);
    let register = RegisterUserRequest { user: id(1), name: "one".to_owned(), fund_fen: 500 };
    phone.register_user(register).await.expect("registered");
    phone
        .create_chat(CreateChatRequest { chat: id(9), name: "chat".to_owned(), owner: id(1) })
        .await
        .expect("made");
    let change = |change: fn(&mut SendPacketRequest)| {
        let mut request = new_packet(0x500, 1);
        change(&mut request);
        request
    };
    let table = [
        (change(|request| request.order = bytes::Bytes::new()), 20_001),
        (change(|request| request.kind = 0), 20_003),
        (change(|request| request.shares = 5), 8),
        (change(|request| request.total_fen = 2), 9),
        (change(|request| request.total_fen = 1200), 10),
        (change(|request| request.sender = id(2)), 14),
        (change(|request| request.chat = id(8)), 15),
        (change(|_| {}), 21_034),
    ];
    for (request, number) in table {
        let status = phone.send_packet(request.clone()).await.expect_err("it is refused");
        assert_eq!(outcome_of(&status), Outcome::Refused { number }, "{request:?}: {status}");
    }
    let order = phone
        .order(OrderRequest { order: id(0x500), sender: id(1) })
        .await
        .expect("reply")
        .into_inner();
    assert_eq!(order.state(), OrderState::Absent);
}

type LedgerApi = LedgerClient<Channel>;

/// Opens `account` with 1,000 fen. Returns its group.
async fn open_account(ledger_client: &mut LedgerApi, account: u128) -> u32 {
    let open =
        OpenAccountRequest { account: id(account), kind: AccountKind::User.into(), currency: 0 };
    let group = ledger_client.open_account(open).await.expect("opened").into_inner().group;
    let fund =
        FundRequest { id: id(account << 64), account: id(account), amount_fen: 1_000, currency: 0 };
    ledger_client.fund(fund).await.expect("funded");
    group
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
async fn wait_for(ledger_client: &mut LedgerApi, account: u128, fen: i64) {
    let until = Instant::now() + START_DEADLINE;
    while balance(ledger_client, account).await != fen {
        assert!(Instant::now() < until, "the money arrives in time");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Two accounts of one group, and one of the other.
async fn three_accounts(ledger_client: &mut LedgerApi) -> (u128, u128, u128) {
    let mut homes = [Vec::new(), Vec::new()];
    for account in 1..=32 {
        let group = open_account(ledger_client, account).await;
        homes[usize::try_from(group - 1).expect("two groups")].push(account);
    }
    match homes {
        [one, other] if one.len() > 1 && !other.is_empty() => (one[0], one[1], other[0]),
        homes => panic!("accounts spread over the groups: {homes:?}"),
    }
}

#[tokio::test]
async fn transfers_within_and_between_shards() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel.clone());
    let (ann, ben, far) = three_accounts(&mut ledger_client).await;
    let booked = ledger_client.transfer(pay(1, ann, ben, 100)).await.expect("booked").into_inner();
    assert_eq!(
        ledger_client.transfer(pay(1, ann, ben, 100)).await.expect("a repeat").into_inner(),
        booked
    );
    assert!(booked.booked_ms > 0 && !booked.in_transit);
    let sent = ledger_client.transfer(pay(2, ann, far, 50)).await.expect("sent").into_inner();
    assert!(sent.in_transit);
    wait_for(&mut ledger_client, far, 1_050).await;

    // To an unknown account of the other group: the transfer is returned, with the reason.
    let nobody = (1_000_u128..)
        .find(|account| ledger::shard_for(ledger::AccountId(*account), &GROUPS) != shard_of(ann));
    ledger_client.transfer(pay(3, ann, nobody.expect("endless"), 70)).await.expect("sent");
    wait_for(&mut ledger_client, ann, 850).await;
    let reply = GetTransferRequest { id: id(3), account: id(ann) };
    let until = Instant::now() + START_DEADLINE;
    let back = loop {
        let back = ledger_client.get_transfer(reply.clone()).await.expect("known").into_inner();
        if back.state() != TransferState::Sent || Instant::now() > until {
            break back;
        }
    };
    assert_eq!((back.state(), back.refusal), (TransferState::Returned, 22));

    let hold = HoldRequest { transfer: Some(pay(4, ann, ben, 40)), timeout_ms: 60_000 };
    ledger_client.hold(hold).await.expect("held");
    ledger_client
        .post(PostRequest { id: id(5), hold: id(4), amount_fen: 30 })
        .await
        .expect("posted");
    let posted = ledger_client
        .get_transfer(GetTransferRequest { id: id(4), account: id(ann) })
        .await
        .expect("known");
    assert_eq!(posted.into_inner().state(), TransferState::Posted);

    let hold = HoldRequest { transfer: Some(pay(7, ann, far, 20)), timeout_ms: 60_000 };
    ledger_client.hold(hold).await.expect("held for an account of the other group");
    let post = PostRequest { id: id(8), hold: id(7), amount_fen: 15 };
    let sent = ledger_client.post(post.clone()).await.expect("sent").into_inner();
    assert!(sent.in_transit);
    assert_eq!(ledger_client.post(post).await.expect("a repeat").into_inner(), sent);

    // Each request changes only the field that it names.
    for (ceiling_fen, frozen, expected) in [
        (None, Some(true), (0, true)),
        (Some(1_130), None, (1_130, true)),
        (None, Some(false), (1_130, false)),
    ] {
        let restrict = RestrictAccountRequest { account: id(ben), ceiling_fen, frozen };
        ledger_client.restrict_account(restrict).await.expect("the account is updated");
        let request = GetAccountRequest { account: id(ben), max_stale_ms: 0 };
        let account = ledger_client.get_account(request).await.expect("it exists").into_inner();
        assert_eq!((account.ceiling_fen, account.frozen), expected);
    }
    let status = ledger_client.transfer(pay(6, ann, ben, 1)).await.expect_err("it is full");
    assert_eq!(outcome_of(&status), Outcome::Refused { number: 35 });
    let status = ledger_client
        .close_account(CloseAccountRequest { account: id(ben) })
        .await
        .expect_err("it holds money");
    assert_eq!(outcome_of(&status), Outcome::Refused { number: 40 });

    let mut packed = Vec::new();
    for (number, credit) in [(10_u128, far), (11, ben), (12, ann)] {
        for part in [number, ann, credit, 0] {
            packed.extend_from_slice(&part.to_be_bytes());
        }
        packed.extend_from_slice(&5_i64.to_be_bytes());
        packed.extend_from_slice(&[0; 8]);
    }
    let batch = BatchRequest { packed: packed.into(), ..BatchRequest::default() };
    let results = ledger_client.batch(batch).await.expect("answered").into_inner().packed;
    let refusals: Vec<u8> = results.chunks(16).map(|result| result[9]).collect();
    assert_eq!((refusals, results[11]), (vec![0, 35, 13], 1), "under way, too full, to itself");
    wait_for(&mut ledger_client, far, 1_070).await;

    let audit =
        AdminClient::new(channel).audit(AuditRequest {}).await.expect("audited").into_inner();
    assert!(audit.ok, "{:?}", audit.items);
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
    let void = |number: u128, hold: u128| VoidRequest { id: id(number), hold: id(hold) };
    for time in ["first", "again"] {
        ledger_client.void(void(10, 1)).await.expect(time);
    }
    let post = PostRequest { id: id(11), hold: id(3), amount_fen: 0 };
    let posted = ledger_client.post(post.clone()).await.expect("posted").into_inner();
    assert_eq!(ledger_client.post(post).await.expect("a repeat").into_inner(), posted);
    let table = [
        ("an id that voided another hold", 10, 2, 4),
        ("the same, and a hold that was posted", 10, 3, 20_009),
        ("a hold that was voided", 12, 1, 20_009),
        ("no hold at all", 10, 99, 20_008),
    ];
    for (what, number, hold, refusal) in table {
        let status = ledger_client.void(void(number, hold)).await.expect_err(what);
        assert_eq!(outcome_of(&status), Outcome::Refused { number: refusal }, "{what}");
    }
    let held = GetAccountRequest { account: id(ann), max_stale_ms: 0 };
    assert_eq!(
        ledger_client.get_account(held.clone()).await.expect("shown").into_inner().held_fen,
        200,
        "the second stays held"
    );
    ledger_client.void(void(12, 2)).await.expect("free again");
    assert_eq!(ledger_client.get_account(held).await.expect("shown").into_inner().held_fen, 0);
}

#[tokio::test]
async fn transfer_uses_the_requested_currency() {
    const DOLLARS: u32 = 840;
    const DIFFERS: Outcome = Outcome::Refused { number: 29 };
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel.clone());
    let (ann, ben) = (1, (2..).find(|account| shard_of(*account) == shard_of(1)).expect("endless"));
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
        assert_eq!(outcome_of(&status), DIFFERS);
        ledger_client.fund(fund(account, DOLLARS)).await.expect("funded");
    }
    let status =
        ledger_client.transfer(pay(1, ann, ben, 100)).await.expect_err("they hold no yuan");
    assert_eq!(outcome_of(&status), DIFFERS);
    ledger_client
        .transfer(TransferRequest { currency: DOLLARS, ..pay(1, ann, ben, 100) })
        .await
        .expect("booked");
    let known = ledger_client
        .get_transfer(GetTransferRequest { id: id(1), account: id(ann) })
        .await
        .expect("known");
    assert_eq!(known.into_inner().transfer.map(|transfer| transfer.currency), Some(DOLLARS));
    let out = WithdrawRequest { id: id(2), account: id(ben), amount_fen: 1_100, currency: DOLLARS };
    ledger_client.withdraw(out).await.expect("withdrawn");
    assert_eq!(
        (balance(&mut ledger_client, ann).await, balance(&mut ledger_client, ben).await),
        (900, 0)
    );
    let audit =
        AdminClient::new(channel).audit(AuditRequest {}).await.expect("audited").into_inner();
    assert!(audit.ok, "{:?}", audit.items);
}

#[tokio::test]
async fn daily_limit_applies_to_packets() {
    let (_node, channel) =
        start(&["--open-registration", "--max-payment-fen", "1000", "--max-day-fen", "5000"]).await;
    let mut phone = RedPacketClient::new(channel.clone());
    let mut ledger_client = LedgerClient::new(channel);
    let register = RegisterUserRequest { user: id(1), name: "user 1".to_owned(), fund_fen: 10_000 };
    phone.register_user(register.clone()).await.expect("registered");
    phone
        .create_chat(CreateChatRequest { chat: id(9), name: "chat".to_owned(), owner: id(1) })
        .await
        .expect("made");
    let send =
        |order: u128, total_fen: i64| SendPacketRequest { total_fen, ..new_packet(order, 1) };
    let status = phone
        .send_packet(send(0x4f00, 1_001))
        .await
        .expect_err("a new wallet has the limits of the flags");
    assert_eq!(outcome_of(&status), Outcome::Refused { number: 21_041 });
    for (max_payment_fen, max_day_fen) in [(Some(1_500), None), (None, Some(1_800))] {
        let limit = LimitPaymentsRequest { account: id(1), max_payment_fen, max_day_fen };
        ledger_client.limit_payments(limit).await.expect("limited");
    }
    phone
        .register_user(register)
        .await
        .expect("registered again, with the limits that a program has set");
    for (order, fen, refusal) in [
        (0x5000, 1_501, Some(21_041)),
        (0x5100, 1_000, None),
        (0x5200, 801, Some(21_042)),
        (0x5200, 800, None),
    ] {
        let answer = phone.send_packet(send(order, fen)).await;
        let found = answer.err().map(|status| outcome_of(&status));
        assert_eq!(
            found,
            refusal.map(|number| Outcome::Refused { number }),
            "{order:x}: {fen} fen"
        );
    }
    let shown = ledger_client
        .get_payment_limits(GetPaymentLimitsRequest { account: id(1) })
        .await
        .expect("shown")
        .into_inner();
    assert_eq!(
        (shown.max_payment_fen, shown.max_day_fen, shown.day_fen_spent),
        (1_500, 1_800, 1_800)
    );
}

const GROUPS: [machine::GroupId; 2] = [machine::GroupId(1), machine::GroupId(2)];

fn shard_of(account: u128) -> machine::GroupId {
    ledger::shard_for(ledger::AccountId(account), &GROUPS)
}

#[tokio::test]
async fn statements_and_journals_are_filtered_and_streamed() {
    let (_node, channel) = start(&["--open-registration"]).await;
    let mut ledger_client = LedgerClient::new(channel);
    let (ann, ben, _) = three_accounts(&mut ledger_client).await;
    let watched = WatchAccountRequest { account: id(ben), after: 0 };
    let mut pushed = ledger_client.watch_account(watched).await.expect("a stream").into_inner();
    let first = ledger_client.transfer(pay(1, ann, ben, 10)).await.expect("booked").into_inner();
    for number in 2..=40 {
        ledger_client.transfer(pay(number, ann, ben, 10)).await.expect("booked");
    }
    let mut seen = Vec::new();
    while seen.len() < 40 {
        let more = pushed.message().await.expect("it goes on").expect("it does not end");
        seen.extend(more.lines.into_iter().map(|line| (line.amount_fen, line.balance_fen)));
    }
    assert_eq!(seen, (1..=40).map(|number| (10, 1_000 + 10 * number)).collect::<Vec<_>>());

    let statement =
        StatementRequest { account: id(ann), limit: 100, ..StatementRequest::default() };
    let of_kind =
        StatementRequest { kinds: vec![StatementLineKind::Funded.into()], ..statement.clone() };
    let funded = ledger_client.statement(of_kind).await.expect("shown").into_inner().lines;
    assert_eq!(funded.iter().map(|line| line.amount_fen).collect::<Vec<_>>(), [1_000]);
    let early = StatementRequest {
        before_ms: first.booked_ms,
        oldest_first: true,
        max_stale_ms: 60_000,
        ..statement
    };
    assert_eq!(ledger_client.statement(early).await.expect("shown").into_inner().lines, funded);
    let at = BalanceAtRequest { account: id(ann), before_ms: first.booked_ms };
    assert_eq!(ledger_client.balance_at(at).await.expect("shown").into_inner().balance_fen, 1_000);

    let follow = FollowJournalRequest { group: shard_of(ann).0, from: first.journal };
    let mut journal = ledger_client.follow_journal(follow).await.expect("a stream").into_inner();
    let mut numbers = Vec::new();
    while numbers.len() < 41 {
        let page = journal.message().await.expect("it goes on").expect("it does not end");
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
