//! Compares the encodings of commands, replies and rows with fixed bytes, so that no stored format
//! changes by accident.

use std::fmt::Write as _;

use machine::{GroupId, Layout, Machine as _, TimestampMs};
use packets::retention::SettledPacket;
use packets::{
    AccountId, ChatId, Command, Credit, Fen, OpenPacket, PacketId, PacketTerms, Refund, Refusal,
    Reply, UserId,
};

use crate::group::{
    CHAT, TestGroup, direct, exclusive, login, lucky, open, orphaned_payment, password, put_login,
};

/// Hexadecimal digits. A run of `n` zero bytes is written as `[n]` if `n` is at least 3.
fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for run in bytes.chunk_by(|left, right| left == right) {
        let written = match run {
            [0, 0, 0, ..] => write!(text, "[{}]", run.len()),
            _ => run.iter().try_for_each(|byte| write!(text, "{byte:02x}")),
        };
        written.expect("writing to a string succeeds");
    }
    text
}

fn assert_golden(table: &[(String, &str)]) {
    let changed: Vec<String> = table
        .iter()
        .filter(|(actual, golden)| actual != golden)
        .map(|(actual, _)| actual.clone())
        .collect();
    assert!(changed.is_empty(), "changed bytes:\n{}", changed.join("\n"));
}

#[test]
fn commands_have_golden_bytes() {
    let (packet, user) = (PacketId::new(0x0a00), UserId(2));
    let all_terms_set = PacketTerms {
        cover: "gold".to_owned(),
        password: Some(password(0xee)),
        ..lucky(10, 300, 3)
    };
    let opening = OpenPacket { packet, user, chat: None, password: Some(password(0xdd)) };
    let commands = [
        Command::RegisterUser { user, account: AccountId(3), name: "li".to_owned() },
        Command::CreateChat { chat: ChatId(4), owner: user, name: "us".to_owned() },
        Command::JoinChat { chat: ChatId(4), user },
        Command::CreatePacket { packet, terms: Box::new(all_terms_set), fence: 0 },
        Command::CreatePacket { packet, terms: Box::new(direct(10, 2, 1)), fence: 0 },
        Command::CreatePacket { packet, terms: Box::new(exclusive(10, &[2, 3], 4)), fence: 0 },
        open(packet, 2),
        Command::OpenPacket(opening),
        Command::MarkQueued { packet, share: 1 },
        Command::MarkCredited { packet, share: 1 },
        Command::MarkRefunded { packet },
        Command::DropPackets {
            packets: vec![SettledPacket { packet, taken: 3, luckiest: Some((user, 2026)) }],
            audited: [(GroupId(1), 5)].into(),
        },
        Command::Tick { packets: vec![packet] },
        Command::RefundOrphanedPayment(orphaned_payment(10, 300)),
        put_login(2, login("li", 1)),
    ];
    let actual = commands.iter().map(|command| hex(&command.to_bytes()));
    assert_golden(&actual.zip(COMMANDS).collect::<Vec<_>>());
}

#[test]
fn replies_have_golden_bytes() {
    let (packet, at) = (PacketId::new(0x0a00), TimestampMs(9));
    let (payer, payee) = (AccountId(1), AccountId(2));
    let credit =
        Credit { packet, share: 3, fen: Fen(4), claimed: at, payer, user: UserId(5), payee };
    let replies = [
        Reply::Refused(Refusal::Expired),
        Reply::Done,
        Reply::Created { created: at, expires: TimestampMs(10) },
        Reply::Opened(credit),
        Reply::Closed(vec![Refund { packet, payer, fen: Fen(6), ended: at, is_undone: false }]),
    ];
    let actual = replies.iter().map(|reply| hex(&reply.to_bytes()));
    assert_golden(&actual.zip(REPLIES).collect::<Vec<_>>());
    for reply in replies {
        assert_eq!(Reply::from_bytes(&reply.to_bytes()), Ok(reply));
    }
}

#[test]
fn rows_have_golden_bytes() {
    let mut group = TestGroup::with_users(2);
    group.settle(4);
    group.advance(1);
    group.drop_settled();
    let settled = group.send(direct(5, 2, 1));
    group.open(settled, 2).expect("a share is left");
    group.run(&Command::MarkCredited { packet: settled, share: 1 });
    let sold_out = group.send(lucky(1, 2, 2));
    let expired = group.send(PacketTerms { lifetime_ms: 1, ..direct(2, 2, 7) });
    for user in 1..=2 {
        group.open(sold_out, user).expect("a share is left");
    }
    group.send(exclusive(3, &[2], 5));
    group.run(&Command::MarkCredited { packet: sold_out, share: 2 });
    group.advance(1);
    group.run(&Command::Tick { packets: vec![expired] });
    group.run(&put_login(2, login("li", 1)));
    // Keys below 0x10 belong to the `Host` that runs the state machine.
    let rows = group.store.rows().filter(|(key, _)| key.first().is_some_and(|tag| *tag >= 0x10));
    let actual: Vec<String> =
        rows.map(|(key, value)| format!("{} = {}", hex(key), hex(value))).collect();
    assert_eq!(CHAT, ChatId(0xc0));
    assert_eq!(actual.len(), ROWS.len(), "{actual:#?}");
    assert_golden(&actual.into_iter().zip(ROWS).collect::<Vec<_>>());
}

const COMMANDS: [&str; 15] = [
    "01[15]02[15]03[3]026c69",
    "02[15]04[15]02[3]027573",
    "03[15]04[15]02",
    "04[14]0a[15]0a[16]01[12]acc0000103[15]c0[6]012c0003[3]09676f6f64206c75636b[3]04676f6c6401eeeeeeeeeeeeeee\
     eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee[4]05265c[9]",
    "04[14]0a[15]0a[16]01[12]acc0000101[15]02[7]010001[3]09676f6f64206c75636b[9]05265c[9]",
    "04[14]0a[15]0a[16]01[12]acc0000104[15]c0[3]02[15]02[15]03[7]040002[3]09676f6f64206c75636b[9]05265c[9]",
    "05[14]0a[16]0201[15]c000",
    "05[14]0a[16]020001dddddddddddddddddddddddddddddddddddddddddddddddddddddddddddddddd",
    "06[14]0a000001",
    "07[14]0a000001",
    "08[14]0a00",
    "09[3]01[14]0a00000301[15]0207ea[3]01[3]01[7]05",
    "0a[3]01[14]0a00",
    "0b[14]0a[16]01[12]acc00001[6]012c[8]",
    "0c[15]0201[7]01[3]026c69[3]01b1[35]01[3]01a1[3]01a2[3]01a3[3]0170[7]04[7]05[3]\
     01[15]06[3]0173[7]07[7]08",
];
const REPLIES: [&str; 5] = [
    "000015",
    "01",
    "02[7]09[7]0a",
    "03[14]0a000003[7]04[7]09[15]01[15]05[15]02",
    "04[3]01[14]0a[16]01[7]06[7]0900",
];
const ROWS: [&str; 46] = [
    "10[15]01 = 01[12]acc00001[3]067573657220310000019b752334[4]0107ea[7]05[7]73[7]02[7]08",
    "10[15]02 = 01[12]acc00002[3]067573657220320000019b752334[4]0107ea[23]03[7]5f",
    "11[15]c0 = 01[15]010000019b752334[4]02[3]086e65772079656172",
    "12[15]c0[15]01 = 010000019b75233400",
    "12[15]c0[15]02 = 010000019b75233400",
    "13[15]01[15]c0 = ",
    "13[15]02[15]c0 = ",
    "14[14]0100 = 01[14]0100",
    "14[14]0200 = 01[14]0200",
    "14[14]0300 = 01[14]0300",
    "14[14]0500 = 01[14]0500",
    "15[15]02 = 01[7]01[3]026c69[3]01b1[35]01[3]01a1[3]01a2[3]01a3[3]0170[7]04[7]05[3]01[15]06[\
     3]0173[7]07[7]08",
    "166c69 = 01[15]02",
    "20[14]0100 = 010000019b75233401[14]01[16]01[12]acc0000103[15]c0[7]020002[3]09676f6f64206c7\
     5636b[9]05265c[8]03",
    "20[14]0200 = 010000019b75233401[14]02[16]01[12]acc0000101[15]02[7]070001[3]09676f6f64206c7\
     5636b[12]01[7]04",
    "20[14]0300 = 010000019b75233401[14]03[16]01[12]acc0000104[15]c0[3]01[15]02[7]050001[3]0967\
     6f6f64206c75636b[9]05265c[8]05",
    "20[14]0500 = 010000019b75233401[14]05[16]01[12]acc0000101[15]02[7]010001[3]09676f6f64206c7\
     5636b[9]05265c[8]02",
    "21[14]0100 = 010002[16]020000019b75233401010001[7]01[15]01000100",
    "21[14]0200 = 01[17]07030000019b75233402[4]",
    "21[14]0300 = 01[9]05[8]01[12]",
    "21[14]0500 = 010001[16]020000019b75233401010001[7]01[15]02000101[7]020000019b75233401",
    "22[14]01[16]01 = 010001[7]010000019b75233401",
    "22[14]01[16]02 = 010002[7]010000019b75233401",
    "22[14]05[16]02 = 010001[7]010000019b75233401",
    "23[14]01000001 = 01[15]01[7]010000019b75233401010000019b75233401",
    "23[14]01000002 = 01[15]02[7]010000019b75233401030000019b75233401",
    "23[14]05000001 = 01[15]02[7]010000019b75233401030000019b75233401",
    "300000019b7a499001[14]0300 = ",
    "310000019b75233401[14]01000001 = ",
    "320000019b75233402[14]0200 = ",
    "33[7]02[14]0500 = ",
    "40[15]010000019b75233401[14]0100 = ",
    "40[15]010000019b75233401[14]0200 = ",
    "40[15]010000019b75233401[14]0300 = ",
    "40[15]010000019b75233401[14]0500 = ",
    "41[15]010000019b75233401[14]0100 = ",
    "41[15]020000019b75233401[14]0100 = ",
    "41[15]020000019b75233401[14]0500 = ",
    "42[15]020000019b75233401[14]0200 = ",
    "42[15]020000019b75233401[14]0500 = ",
    "43[15]c00000019b75233401[14]0100 = ",
    "43[15]c00000019b75233401[14]0300 = ",
    "44[15]0107ea[14]0100 = ",
    "44[15]0207ea = [7]01",
    "50 = 01[7]02[7]01[7]05[7]01[7]05[7]01[7]01[7]73[7]05[7]67[7]01[7]07[15]02[7]01[16]",
    "51 = 0101[23]01[15]02[23]64[15]64[31]01[7]01[23]01[7]01[7]01[3]01[3]01[7]09",
];

#[test]
fn refusal_numbers_never_change() {
    // The names from number 1 on. A new refusal is appended.
    let golden = "\
        PacketUnknown ClaimUnknown AlreadyExists BadName GreetingTooLong CoverTooLong BadShares \
        TooManyShares ShareBelowOneFen ShareAboveLimit BadTotal BadLifetime SenderIsRecipient \
        UserUnknown ChatUnknown NotMember ChatFull NotRecipient WrongPassword SoldOut Expired \
        CreationTooLate NothingToRefund LoginChanged UsernameTaken";
    for (number, name) in (1..).zip(golden.split(' ')) {
        let actual = Refusal::from_number(number).map(|refusal| format!("{refusal:?}"));
        assert_eq!(actual.as_deref(), Some(name), "{number}");
    }
    assert_eq!(golden.split(' ').count(), Refusal::ALL.len());
}

#[test]
fn dense_key_range_never_changes() {
    assert_eq!(packets::PacketsMachine::DENSE_KEYS, None);
}
