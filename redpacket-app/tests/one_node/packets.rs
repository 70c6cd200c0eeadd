//! Sending and opening red packets, with the typed client of the phone's API.

use std::time::Instant;

use redpacket_client::phone::{
    CreditState, NewPacket, PacketOrderState, PacketState, Page, SignUp, StatementLineKind,
};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{GetPaymentLimitsRequest, LimitPaymentsRequest};

use crate::codes::{
    BAD_KIND, BAD_TOKEN, CHAT_UNKNOWN, DAY_LIMIT, INSUFFICIENT_FUNDS, NOT_MEMBER, PAYMENT_LIMIT,
    SHARE_ABOVE_LIMIT, SHARE_BELOW_ONE_FEN, TOO_MANY_SHARES, USER_UNKNOWN, from_ledger,
};
use crate::grpc_helpers::assert_audit_passes;
use crate::node::{WAIT_TIMEOUT, id, start};
use crate::phone::{CHAT, acting_for, create_chat, lucky_packet, refusal, register};

#[tokio::test]
async fn packets_are_sent_opened_and_audited() {
    let (node, channel) = start(&["--open-registration"]).await;
    let phone = node.phone();
    let mut sessions = Vec::new();
    for user in 1..=3 {
        register(&phone, user, 10_000).await;
        // A repeat only begins another session.
        sessions.push(register(&phone, user, 10_000).await);
    }
    create_chat(&phone, 1, &[2, 3]).await;
    let packet = lucky_packet(0x500, 1000, 3);
    let sent = phone.send(&sessions[0], &packet, "").await.expect("sent");
    assert!(sent.is_sent);
    assert_eq!(phone.send(&sessions[0], &packet, "").await, Ok(sent), "a repeat");

    let mut shares = Vec::new();
    for session in &sessions {
        let grabbed = phone.grab(session, sent.packet).await.expect("a share is left");
        assert!(grabbed.shares_left > 0);
        let claim = phone.open(session, sent.packet, "").await.expect("opened");
        assert_eq!(claim.credit, CreditState::Arrived);
        let repeated = phone.open(session, sent.packet, "").await.expect("opened");
        assert_eq!(repeated, claim, "a repeat gets the same share");
        let grabbed = phone.grab(session, sent.packet).await.expect("the user has a share");
        assert_eq!(grabbed.claim.map(|claim| claim.fen), Some(claim.fen));
        shares.push(claim.fen);
    }
    assert_eq!(shares.iter().sum::<i64>(), 1000);
    for ((session, share), paid) in sessions.iter().zip(&shares).zip([1000, 0, 0]) {
        let balance = phone.balance(session).await.expect("a wallet");
        let expected = (10_000 - paid + share, 0);
        assert_eq!((balance.balance_fen, balance.pending_fen), expected, "{session:?}");
    }
    let shown = phone.packet(&sessions[1], sent.packet).await.expect("shown");
    let luckiest = shown.claims.iter().find(|claim| claim.share == shown.luckiest_share);
    assert_eq!(luckiest.map(|claim| &claim.fen), shares.iter().max());

    // A packet shard records that a share was credited only with its next log entry, so the audit
    // may have to be repeated.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut audit = assert_audit_passes(channel.clone()).await;
    while audit.credits_now < 3 && Instant::now() < deadline {
        audit = assert_audit_passes(channel.clone()).await;
    }
    assert_eq!((audit.packets, audit.fen_in, audit.fen_out, audit.credits_now), (1, 1000, 1000, 3));
}

#[tokio::test]
async fn lists_and_the_statement_show_a_packet() {
    let (node, _) = start(&["--open-registration"]).await;
    // With retries, because a busy node may reject lists.
    let phone = node.phone_with_retries();
    assert!(phone.settings().await.expect("shown").can_top_up);
    let account = SignUp {
        username: "ann",
        password: "a long password",
        name: "Ann",
        recovery_code: "0123456789abcdef0123456789abcdef",
        fund_fen: 500,
    };
    phone.sign_up(&account).await.expect("signed up");
    let ann = phone.sign_in(account.username, account.password).await.expect("signed in");
    let chat = phone.create_chat(&ann, CHAT.to_be_bytes(), "chat").await.expect("created");
    assert_eq!(phone.chat(&ann, chat.chat).await.as_ref(), Ok(&chat));
    let packet = phone.send(&ann, &lucky_packet(0x500, 100, 1), "").await.expect("sent").packet;
    phone.open(&ann, packet, "").await.expect("opened");

    let sent = phone.sent(&ann, Page::default()).await.expect("listed");
    assert_eq!((sent.packets[0].packet, sent.packets[0].state), (packet, PacketState::SoldOut));
    assert_eq!((sent.years[0].count, sent.years[0].fen), (1, 100));
    let received = phone.received(&ann, Page::default()).await.expect("listed");
    assert_eq!((received.received[0].claim.fen, received.years[0].fen), (100, 100));
    let timeline = phone.timeline(&ann, chat.chat, Page::default()).await.expect("listed");
    assert_eq!(timeline.items[0].packet, sent.packets[0]);
    let lines = phone.statement(&ann, 0, 0).await.expect("shown").lines;
    assert_eq!(
        lines.iter().map(|line| (line.kind, line.amount_fen, line.packet)).collect::<Vec<_>>(),
        [
            (StatementLineKind::ShareReceived, 100, Some(packet)),
            (StatementLineKind::PacketSent, -100, Some(packet)),
            (StatementLineKind::Funded, 500, None),
        ]
    );

    phone.leave_chat(&ann, chat.chat).await.expect("left");
    assert_eq!(refusal(phone.timeline(&ann, chat.chat, Page::default()).await), Some(NOT_MEMBER));
    phone.sign_out(&ann).await.expect("signed out");
    assert_eq!(refusal(phone.balance(&ann).await), Some(BAD_TOKEN));
}

#[tokio::test]
async fn refused_packet_has_no_effect() {
    let (node, _) =
        start(&["--open-registration", "--max-share-fen", "399", "--max-shares", "4"]).await;
    let phone = node.phone();
    let session = register(&phone, 1, 500).await;
    create_chat(&phone, 1, &[]).await;
    let valid = lucky_packet(0x500, 1000, 3);
    let table = [
        (1, NewPacket { recipients: vec![session.user], ..valid.clone() }, BAD_KIND),
        (1, lucky_packet(0x500, 1000, 5), TOO_MANY_SHARES),
        (1, lucky_packet(0x500, 2, 3), SHARE_BELOW_ONE_FEN),
        (1, lucky_packet(0x500, 1200, 3), SHARE_ABOVE_LIMIT),
        (2, valid.clone(), USER_UNKNOWN),
        (
            1,
            NewPacket { chat: Some(8_u128.to_be_bytes()), ..lucky_packet(0x501, 9, 3) },
            CHAT_UNKNOWN,
        ),
        // The packet costs more than the sender's balance.
        (1, valid.clone(), from_ledger(INSUFFICIENT_FUNDS)),
    ];
    for (sender, packet, code) in table {
        let sent = phone.send(&acting_for(sender), &packet, "").await;
        assert_eq!(refusal(sent), Some(code), "{packet:?}");
    }
    phone.top_up(&session, [1; 16], 1_000).await.expect("topped up");
    let late_copy = phone.send(&session, &valid, "").await;
    assert_eq!(refusal(late_copy), Some(from_ledger(INSUFFICIENT_FUNDS)), "a refusal is final");
    let order = phone.order(&session, valid.order).await.expect("a reply");
    assert_eq!(order.state, PacketOrderState::Cancelled);
}

#[tokio::test]
async fn daily_limit_applies_to_packets() {
    let (node, channel) =
        start(&["--open-registration", "--max-payment-fen", "1000", "--max-day-fen", "5000"]).await;
    let phone = node.phone();
    let mut ledger_client = LedgerClient::new(channel);
    let session = register(&phone, 1, 10_000).await;
    create_chat(&phone, 1, &[]).await;
    assert_eq!(
        refusal(phone.send(&session, &lucky_packet(0x4f00, 1_001, 3), "").await),
        Some(from_ledger(PAYMENT_LIMIT)),
        "a new wallet has the limits of the flags"
    );
    for (max_payment_fen, max_day_fen) in [(Some(1_500), None), (None, Some(1_800))] {
        let limit = LimitPaymentsRequest {
            account: id(1),
            max_payment_fen,
            max_day_fen,
            ..Default::default()
        };
        ledger_client.limit_payments(limit).await.expect("limited");
    }
    // Another registration keeps the limits that a program has set.
    register(&phone, 1, 10_000).await;
    for (order, fen, code) in [
        (0x5000, 1_501, Some(from_ledger(PAYMENT_LIMIT))),
        (0x5100, 1_000, None),
        (0x5200, 801, Some(from_ledger(DAY_LIMIT))),
        (0x5300, 800, None),
    ] {
        let sent = phone.send(&session, &lucky_packet(order, fen, 3), "").await;
        assert_eq!(refusal(sent), code, "{order:x}: {fen} fen");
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
