//! Commands with oversized fields are refused before a row is read.

use bytes::Bytes;
use redpacket_packets::retention::SettledPacket;
use redpacket_packets::{
    Audience, Command, Login, OpenPacket, PacketId, PacketTerms, PacketType, Refusal, SetId, UserId,
};
use tercet_machine::Machine as _;

use crate::shard::{CHAT, SENDER, TestShard, login, lucky, name, put_login};

const LARGE: u32 = 10_000;

/// Each field of variable size of each command. `Command::check_sizes` has no wildcard, so a new
/// command is not forgotten there.
fn oversized_commands() -> Vec<(Command, Refusal)> {
    fn text() -> String {
        "x".repeat(LARGE as usize)
    }
    let packet = PacketId::new(0x100);
    let create = |terms| Command::CreatePacket {
        packet,
        terms: Box::new(terms),
        fence: 0,
        audience: Audience::default(),
    };
    let users = (0..LARGE).map(|user| UserId(user.into())).collect();
    let settled = SettledPacket { packet, taken: 100, luckiest: None };
    let audience = Audience { last_membership: 0, sets: (0..=500).map(SetId).collect() };
    let opening =
        OpenPacket { packet, user: SENDER, membership: None, passphrase: None, name: text() };
    let mut commands = vec![
        (Command::RegisterUser { user: SENDER, name: text() }, Refusal::BadName),
        (
            Command::CreateChat {
                chat: CHAT,
                owner: SENDER,
                owner_name: name(),
                name: text(),
                id: None,
            },
            Refusal::BadName,
        ),
        (create(PacketTerms { greeting: text(), ..lucky(1, 9, 9) }), Refusal::GreetingTooLong),
        (create(PacketTerms { cover: text(), ..lucky(1, 9, 9) }), Refusal::CoverTooLong),
        (
            create(PacketTerms {
                kind: PacketType::Exclusive { chat: CHAT, users },
                ..lucky(1, 9, 9)
            }),
            Refusal::TooManyShares,
        ),
        (Command::Tick { packets: vec![packet; LARGE as usize] }, Refusal::TooLarge),
        (
            Command::DropPackets { packets: vec![settled; LARGE as usize], audited: 0 },
            Refusal::TooLarge,
        ),
        (
            Command::CreatePacket { packet, terms: Box::new(lucky(1, 9, 9)), fence: 0, audience },
            Refusal::TooLarge,
        ),
        (Command::OpenPacket(opening), Refusal::BadName),
        (
            Command::JoinChat { chat: CHAT, user: SENDER, invitation: 1, name: text(), id: None },
            Refusal::BadName,
        ),
        (
            Command::CreateChat {
                chat: CHAT,
                owner: SENDER,
                name: name(),
                owner_name: text(),
                id: None,
            },
            Refusal::BadName,
        ),
        (put_login(1, login(&text(), 1)), Refusal::BadName),
    ];
    let enlargements: [fn(&mut Login); 8] = [
        |login| login.password_hash = Bytes::from(text()),
        |login| login.passkeys = vec![login.passkeys[0].clone(); LARGE as usize],
        |login| login.passkeys[0].id = Bytes::from(text()),
        |login| login.passkeys[0].public_key = Bytes::from(text()),
        |login| login.passkeys[0].state = Bytes::from(text()),
        |login| login.passkeys[0].device = text(),
        |login| login.sessions = vec![login.sessions[0].clone(); LARGE as usize],
        |login| login.sessions[0].device = text(),
    ];
    commands.extend(enlargements.map(|enlarge| {
        let mut login = login("ann", 1);
        enlarge(&mut login);
        (put_login(1, login), Refusal::TooLarge)
    }));
    commands
}

#[test]
fn an_oversized_command_reads_and_writes_no_row() {
    let mut shard = TestShard::with_users(2);
    shard.send(lucky(1, 9, 9));
    let rows = |shard: &TestShard| {
        shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect::<Vec<_>>()
    };
    let before = rows(&shard);
    for (number, (command, refusal)) in oversized_commands().into_iter().enumerate() {
        let mut keys = Vec::new();
        shard.host.machine().keys(&command, &mut keys);
        assert_eq!((keys.len(), command.check_sizes()), (0, Err(refusal)), "command {number}");
        assert_eq!(shard.expect_refusal(&command), refusal, "command {number}");
    }
    assert_eq!(rows(&shard), before);
}
