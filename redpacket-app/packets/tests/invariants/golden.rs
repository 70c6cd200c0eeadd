//! Compares the encodings of commands, replies and rows with fixed bytes, so that no stored format
//! changes by accident.

use std::fmt::Write as _;

use redpacket_packets::directory::{ClaimUsername, DirectoryCommand, DirectoryMachine};
use redpacket_packets::retention::SettledPacket;
use redpacket_packets::{
    AccountId, Audience, ChatId, Command, Credit, Fen, OpenPacket, PacketId, PacketTerms, Refund,
    Refusal, Reply, SetId, UserId,
};
use tercet_machine::{Layout, LogIndex, Machine as _, MemoryStore, ShardId, TimestampMs};

use crate::sets::Sets;
use crate::shard::{
    CHAT, TestShard, direct, exclusive, login, lucky, name, open, orphaned_payment, passphrase,
    put_login,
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

fn assert_golden(actual: impl IntoIterator<Item = String>, golden: &[&str]) {
    let actual: Vec<String> = actual.into_iter().collect();
    assert!(actual == golden, "the bytes have changed to {actual:#?}");
}

fn hex_rows(store: &MemoryStore) -> impl Iterator<Item = String> {
    // Keys below 0x10 belong to the `Host` that runs the state machine.
    let rows = store.rows().filter(|(key, _)| key.first().is_some_and(|tag| *tag >= 0x10));
    rows.map(|(key, value)| format!("{} = {}", hex(key), hex(value)))
}

#[test]
fn commands_have_golden_bytes() {
    let (packet, user) = (PacketId::new(0x0a00), UserId(2));
    let all_terms_set = PacketTerms {
        cover: "gold".to_owned(),
        passphrase: Some(passphrase(0xee)),
        ..lucky(10, 300, 3)
    };
    let opening = OpenPacket {
        packet,
        user,
        membership: None,
        name: name(),
        passphrase: Some(passphrase(0xdd)),
    };
    let commands = [
        Command::RegisterUser { user, name: "li".to_owned() },
        Command::CreateChat {
            chat: ChatId(4),
            owner: user,
            owner_name: name(),
            name: "us".to_owned(),
            id: None,
        },
        Command::JoinChat { chat: ChatId(4), user, invitation: 1, name: name(), id: None },
        Command::CreatePacket {
            packet,
            terms: Box::new(all_terms_set),
            fence: 0,
            audience: Audience { last_membership: 3, sets: [SetId(1), SetId(2)].into() },
        },
        Command::CreatePacket {
            packet,
            terms: Box::new(direct(10, 2, 1)),
            fence: 0,
            audience: Audience::default(),
        },
        Command::CreatePacket {
            packet,
            terms: Box::new(exclusive(10, &[2, 3], 4)),
            fence: 0,
            audience: Audience::default(),
        },
        open(packet, 2),
        Command::OpenPacket(opening),
        Command::MarkQueued { packet, share: 1 },
        Command::MarkCredited { packet, share: 1 },
        Command::MarkRefunded { packet },
        Command::DropPackets {
            packets: vec![SettledPacket { packet, taken: 3, luckiest: Some((user, 2026)) }],
            audited: 5,
        },
        Command::Tick { packets: vec![packet] },
        Command::RefundOrphanedPayment(orphaned_payment(10, 300)),
        put_login(2, login("li", 1)),
        Command::LeaveChat { chat: ChatId(4), user, successor: Some(UserId(3)), id: None },
        Command::RemoveFromChat { chat: ChatId(4), owner: user, user: UserId(3), id: None },
        Command::ReplaceInvitation { chat: ChatId(4), owner: user, id: None },
        Command::VoidPacket {
            packet: Some(SettledPacket { packet, taken: 3, luckiest: None }),
            audited: 5,
        },
    ];
    let actual = commands.iter().map(|command| hex(&command.to_bytes()));
    assert_golden(actual, &COMMANDS);
}

#[test]
fn replies_have_golden_bytes() {
    let (packet, at) = (PacketId::new(0x0a00), TimestampMs(9));
    let payer = AccountId(1);
    let credit = Credit { packet, share: 3, fen: Fen(4), claimed: at, payer, user: UserId(5) };
    let replies = [
        Reply::Refused(Refusal::Expired),
        Reply::Done,
        Reply::Created { created: at, expires: TimestampMs(10) },
        Reply::Opened(credit),
        Reply::Closed(vec![Refund { packet, payer, fen: Fen(6), ended: at, is_undone: false }]),
    ];
    let actual = replies.iter().map(|reply| hex(&reply.to_bytes()));
    assert_golden(actual, &REPLIES);
    for reply in replies {
        assert_eq!(Reply::from_bytes(&reply.to_bytes()), Ok(reply));
    }
}

#[test]
fn rows_have_golden_bytes() {
    let mut shard = TestShard::with_users(2);
    shard.settle(4);
    shard.advance(1);
    shard.drop_settled();
    let settled = shard.send(direct(5, 2, 1));
    shard.open(settled, 2).expect("a share is left");
    shard.run(&Command::MarkCredited { packet: settled, share: 1 });
    let sold_out = shard.send(lucky(1, 2, 2));
    let expired = shard.send(PacketTerms { lifetime_ms: 1, ..direct(2, 2, 7) });
    for user in 1..=2 {
        shard.open(sold_out, user).expect("a share is left");
    }
    shard.send(exclusive(3, &[2], 5));
    shard.run(&Command::MarkCredited { packet: sold_out, share: 2 });
    shard.advance(1);
    shard.run(&Command::Tick { packets: vec![expired] });
    shard.run(&put_login(2, login("li", 1)));
    assert_eq!(CHAT, ChatId(0xc0));
    assert_golden(hex_rows(&shard.store), &ROWS);
}

#[test]
fn notices_have_golden_bytes() {
    assert_golden(Sets::example().delivered_to(SetId(1)).map(|notice| hex(notice)), &NOTICES);
}

#[test]
fn copies_have_golden_bytes() {
    assert_golden(hex_rows(&Sets::example().shards[1].store), &COPIES);
}

#[test]
fn usernames_have_golden_bytes() {
    let claim = DirectoryCommand::ClaimUsername(ClaimUsername {
        username: "li".to_owned(),
        user: UserId(SetId(1).id(2)),
    });
    let mut store = MemoryStore::default();
    let mut host = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("it loads");
    let reply = store.run(&mut host, LogIndex(1), TimestampMs(1), &claim).expect("it is applied");
    let messages = [hex(&claim.to_bytes()), hex(&reply.to_bytes())];
    assert_golden(messages.into_iter().chain(hex_rows(&store)), &USERNAMES);
}

const NOTICES: [&str; 12] = [
    "155f0510[15]c005370510[15]010480e78ba8b632040205026c6904010480efbdc8b83204030480e78ba8b63205040001010105100001[13]020403",
    "155f0510[15]c005370510[15]010480e78ba8b632040305026c6904010480efbdc8b83204040480e78ba8b63205040001010205100001[13]050404",
    "058b000510[14]010005770481e78ba8b63205600510[14]01000510[15]010510[12]acc0000105140d120510[15]c0040404020509676f6f64206c75636b0c80b798280401050204040506757365722031",
    "09310510[14]010005100001[13]02050b040104020481e78ba8b632",
    "09310510[14]010005100001[13]05050b040204020481e78ba8b632",
    "0d270510[14]010005100001[13]0204ea0e",
    "11480510[14]0100051901100001[13]020481e78ba8b632011901100001[13]050481e78ba8b632",
    "058b000510[14]020005770483e78ba8b63205600510[14]02000510[15]010510[12]acc0000105140d120510[15]c0040404020509676f6f64206c75636b0c80b798280402050204040506757365722031",
    "09310510[14]020005100001[13]02050b040104020483e78ba8b632",
    "09310510[14]020005100001[13]05050b040204020483e78ba8b632",
    "0d270510[14]020005100001[13]0204ea0e",
    "0587000510[14]030005730483e78ba8b63205600510[14]03000510[15]010510[12]acc000010514051205100001[13]02040e04010509676f6f64206c75636b0c80b7982804030906757365722031",
];
const COPIES: [&str; 16] = [
    "100001[13]02 = 05277573657220353139323239363835383533343832373632383533303439363332393232303039380480e78ba8b6320507ea0e040c020404",
    "100001[13]05 = 05277573657220353139323239363835383533343832373632383533303439363332393232303130310480e78ba8b6320507ea0e040c020404",
    "130001[13]02[15]c0 = [7]03",
    "130001[13]05[15]c0 = [7]04",
    "16[15]c0 = 0510[15]010480e78ba8b632040305026c6904010480efbdc8b83204040480e78ba8b632050400010102",
    "24[14]0200 = 0483e78ba8b63205600510[14]02000510[15]010510[12]acc0000105140d120510[15]c0040404020509676f6f64206c75636b0c80b798280402050204040506757365722031",
    "24[14]0300 = 0483e78ba8b63205600510[14]03000510[15]010510[12]acc000010514051205100001[13]02040e04010509676f6f64206c75636b0c80b7982804030906757365722031",
    "25[14]02000001[13]02 = 050b040104020483e78ba8b6320401",
    "25[14]02000001[13]05 = 050b040204020483e78ba8b632",
    "410001[13]020000019b75233403[14]0200 = ",
    "410001[13]050000019b75233403[14]0200 = ",
    "420001[13]020000019b75233403[14]0300 = ",
    "43[15]c00000019b75233403[14]0200 = ",
    "440001[13]0207ea = [7]02",
    "50 = 04023504040404080402",
    "530000 = 0000019b75233401",
];
const USERNAMES: [&str; 4] =
    ["051605026c6905100001[13]02", "05100001[13]02", "106c69 = 05100001[13]02", "11 = 05020101"];

const COMMANDS: [&str; 19] = [
    "05160510[15]0205026c69",
    "092c0510[15]040510[15]020502757305026c69",
    "0d2a0510[15]040510[15]02040105026c69",
    "11a6000510[14]0a000589000510[14]0a000510[15]010510[12]acc0000105140d120510[15]c004d80304030509676f6f64206c75636b0504676f6c640520eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee0480b798280906040304010002",
    "11740510[14]0a0005600510[14]0a000510[15]010510[12]acc00001051405120510[15]02040204010509676f6f64206c75636b0c80b79828",
    "1199000510[14]0a000584000510[14]0a000510[15]010510[12]acc00001053811360510[15]c00510[15]020110[15]03040804020509676f6f64206c75636b0c80b79828",
    "152a0510[14]0a000510[15]02040009026c69",
    "154a0510[14]0a000510[15]020920dddddddddddddddddddddddddddddddddddddddddddddddddddddddddddddddd05026c69",
    "19140510[14]0a000401",
    "1d140510[14]0a000401",
    "21120510[14]0a00",
    "252f052b0510[14]0a00040305150110[15]0204ea0e0405",
    "29120510[14]0a00",
    "2d390510[14]0a000510[15]010510[12]acc0000104d803",
    "314a0510[15]020536040105026c690501b109100501a10501a20501a30501700404040505190510[15]0605017304070408",
    "35360510[15]040510[15]020510[15]03",
    "39360510[15]040510[15]020510[15]03",
    "3d240510[15]040510[15]02",
    "411805140510[14]0a0004030405",
];
const REPLIES: [&str; 5] = [
    "0015",
    "0500",
    "09040409040a",
    "0d3c0510[14]0a000403040804090510[15]010510[15]05",
    "1129280510[14]0a000510[15]01040c0409",
];
const ROWS: [&str; 46] = [
    "10[15]01 = 05067573657220310480e78ba8b632050cea0e09040504e60004020410",
    "10[15]02 = 05067573657220320480e78ba8b6320508ea0e050c0304be00",
    "11[15]c0 = 0510[15]010480e78ba8b632040205086e6577207965617204010480efbdc8b83204030480e78ba8b63205020002",
    "12[15]c0[15]01 = 04020480e78ba8b63205026c69",
    "12[15]c0[15]02 = 04030480e78ba8b63205026c69",
    "13[15]01[15]c0 = [7]02",
    "13[15]02[15]c0 = [7]03",
    "14[14]0100 = 0110[14]0100",
    "14[14]0200 = 0110[14]0200",
    "14[14]0300 = 0110[14]0300",
    "14[14]0500 = 0110[14]0500",
    "15[15]02 = 040105026c690501b109100501a10501a20501a30501700404040505190510[15]0605017304070408",
    "20[14]0100 = 0481e78ba8b63205600510[14]01000510[15]010510[12]acc0000105140d120510[15]c0040404020509676f6f64206c75636b0c80b798280403050204030506757365722031",
    "20[14]0200 = 0481e78ba8b632055d0510[14]02000510[15]010510[12]acc00001051405120510[15]02040e04010509676f6f64206c75636b0c0104040906757365722031",
    "20[14]0300 = 0481e78ba8b63205720510[14]03000510[15]010510[12]acc00001052611240510[15]c00510[15]02040a04010509676f6f64206c75636b0c80b798280405050204030506757365722031",
    "20[14]0500 = 0481e78ba8b63205600510[14]05000510[15]010510[12]acc00001051405120510[15]02040204010509676f6f64206c75636b0c80b7982804020906757365722031",
    "21[14]0100 = 04020c020481e78ba8b6320516040104020510[15]010401",
    "21[14]0200 = 0c0e04030482e78ba8b632",
    "21[14]0300 = 080a",
    "21[14]0500 = 04010c020481e78ba8b6320516040104020510[15]020401050904020481e78ba8b632",
    "22[14]01[16]01 = 040104020481e78ba8b632",
    "22[14]01[16]02 = 040204020481e78ba8b632",
    "22[14]05[16]02 = 040104020481e78ba8b632",
    "23[14]01000001 = 0510[15]0104020481e78ba8b6320881e78ba8b63205026c69",
    "23[14]01000002 = 0510[15]0204020481e78ba8b63204030481e78ba8b63205026c69",
    "23[14]05000001 = 0510[15]0204020481e78ba8b63204030481e78ba8b63205026c69",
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
    "50 = 0402040104050401040504010401050c04e600040a04ce000402040e04020401",
    "51 = 05100c0108020d0604c80008c800040104010401040104010409",
    "52 = [7]03",
];

#[test]
fn refusal_numbers_never_change() {
    // The names from number 1 on. A new refusal is appended.
    let golden = "\
        PacketUnknown ClaimUnknown AlreadyExists BadName GreetingTooLong CoverTooLong BadShares \
        TooManyShares ShareBelowOneFen ShareAboveLimit BadTotal BadLifetime SenderIsRecipient \
        UserUnknown ChatUnknown NotMember ChatFull NotRecipient WrongPassphrase SoldOut Expired \
        CreationTooLate NothingToRefund LoginChanged UsernameTaken InvitationInvalid NotOwner \
        SuccessorNeeded TooLarge";
    for (number, name) in (1..).zip(golden.split(' ')) {
        let actual = Refusal::from_number(number).map(|refusal| format!("{refusal:?}"));
        assert_eq!(actual.as_deref(), Some(name), "{number}");
    }
    assert_eq!(golden.split(' ').count(), Refusal::ALL.len());
}

#[test]
fn dense_key_range_never_changes() {
    assert_eq!(redpacket_packets::PacketsMachine::DENSE_KEYS, None);
}
