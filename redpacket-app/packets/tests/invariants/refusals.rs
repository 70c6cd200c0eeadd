//! Every refusal, and the commands that cause it.

use redpacket_packets::limits::{
    DEFAULT_LIFETIME_MS, MAX_CHAT_MEMBERS, MAX_COVER_BYTES, MAX_GREETING_BYTES, MAX_LIFETIME_MS,
    MAX_NAME_BYTES, MAX_TOTAL_FEN,
};
use redpacket_packets::{
    Audience, ChatId, Command, Fen, OpenPacket, OrphanedPayment, PacketId, PacketTerms, PacketType,
    Refusal, Reply, UserId,
};

use crate::shard::{
    CHAT, SENDER, TestShard, account, direct, exclusive, login, lucky, name, open, order,
    orphaned_payment, passphrase, put_login, register, terms,
};

/// A shard with the packets 1 (random shares, still open), 2 (sold out), 3 (expired), 4 (with a
/// passphrase), 5 (direct to user 2). User 5 is in no chat.
fn shard() -> TestShard {
    let mut shard = TestShard::with_users(4);
    shard.run(&register(UserId(5)));
    shard.send(PacketTerms { lifetime_ms: 1, ..lucky(3, 100, 2) });
    shard.advance(1);
    shard.send(lucky(1, 300, 3));
    let sold_out = shard.send(lucky(2, 100, 1));
    shard.open(sold_out, 2).expect("a share is left");
    shard.send(PacketTerms { passphrase: Some(passphrase(7)), ..lucky(4, 100, 2) });
    shard.send(direct(5, 2, 100));
    shard.run(&put_login(1, login("ann", 1)));
    shard
}

/// Removes one reason for a refusal.
type Fix = fn(&mut PacketTerms);

fn id(number: u128) -> PacketId {
    PacketId::of_order(SENDER, order(number))
}

fn create(terms: PacketTerms) -> Command {
    Command::CreatePacket {
        packet: PacketId::of_order(SENDER, terms.order),
        terms: Box::new(terms),
        fence: 0,
        audience: Audience::default(),
    }
}

fn register_as(user: u128, name: &str) -> Command {
    Command::RegisterUser { user: UserId(user), name: name.to_owned() }
}

fn open_in(number: u128, user: u128, membership: Option<u64>) -> Command {
    Command::OpenPacket(OpenPacket {
        packet: id(number),
        user: UserId(user),
        membership,
        name: name(),
        passphrase: None,
    })
}

/// `CreatePacket` commands that are refused.
fn refused_creates() -> Vec<(Command, Refusal)> {
    let equal = |total, shares| terms(9, PacketType::GroupEqual { chat: CHAT }, total, shares);
    let long = |bytes: usize| "x".repeat(bytes + 1);
    let missing_user = UserId(99);
    vec![
        (create(lucky(1, 301, 3)), Refusal::AlreadyExists),
        (
            Command::CreatePacket {
                packet: id(9),
                terms: Box::new(lucky(1, 300, 3)),
                fence: 0,
                audience: Audience::default(),
            },
            Refusal::AlreadyExists,
        ),
        (
            create(PacketTerms { greeting: long(MAX_GREETING_BYTES), ..lucky(9, 9, 9) }),
            Refusal::GreetingTooLong,
        ),
        (
            create(PacketTerms { cover: long(MAX_COVER_BYTES), ..lucky(9, 9, 9) }),
            Refusal::CoverTooLong,
        ),
        (create(lucky(9, 9, 0)), Refusal::BadShares),
        (create(PacketTerms { shares: 2, ..direct(9, 2, 100) }), Refusal::BadShares),
        (create(PacketTerms { shares: 1, ..exclusive(9, &[2, 3], 100) }), Refusal::BadShares),
        (create(exclusive(9, &[], 100)), Refusal::BadShares),
        (create(lucky(9, 1_000, 101)), Refusal::TooManyShares),
        (create(lucky(9, 9, 10)), Refusal::ShareBelowOneFen),
        (create(lucky(9, -1, 1)), Refusal::ShareBelowOneFen),
        (create(lucky(9, i64::MIN, 1)), Refusal::ShareBelowOneFen),
        (create(lucky(9, 40_001, 2)), Refusal::ShareAboveLimit),
        (create(lucky(9, i64::MAX, 100)), Refusal::ShareAboveLimit),
        (create(equal(100, 3)), Refusal::BadTotal),
        (create(exclusive(9, &[2, 3], 101)), Refusal::BadTotal),
        (create(PacketTerms { lifetime_ms: 0, ..lucky(9, 9, 9) }), Refusal::BadLifetime),
        (
            create(PacketTerms { lifetime_ms: MAX_LIFETIME_MS + 1, ..lucky(9, 9, 9) }),
            Refusal::BadLifetime,
        ),
        (create(direct(9, 1, 100)), Refusal::SenderIsRecipient),
        (create(direct(9, 99, 100)), Refusal::UserUnknown),
        (create(PacketTerms { sender: missing_user, ..lucky(9, 9, 9) }), Refusal::UserUnknown),
    ]
}

/// Other commands that are refused.
fn other_refusals() -> Vec<(Command, Refusal)> {
    let missing_user = UserId(99);
    let leave_to = |successor| Command::LeaveChat { chat: CHAT, user: SENDER, successor, id: None };
    let join = |chat, user, invitation| Command::JoinChat {
        chat,
        user,
        invitation,
        name: name(),
        id: None,
    };

    vec![
        (open(id(9), 2), Refusal::PacketUnknown),
        (Command::MarkRefunded { packet: id(9) }, Refusal::PacketUnknown),
        (Command::MarkCredited { packet: id(1), share: 1 }, Refusal::ClaimUnknown),
        (Command::MarkQueued { packet: id(2), share: 2 }, Refusal::ClaimUnknown),
        (register_as(2, "another"), Refusal::AlreadyExists),
        (
            Command::CreateChat {
                chat: CHAT,
                owner: UserId(2),
                owner_name: name(),
                name: "new year".to_owned(),
                id: None,
            },
            Refusal::AlreadyExists,
        ),
        (register_as(9, ""), Refusal::BadName),
        (register_as(9, &"x".repeat(MAX_NAME_BYTES + 1)), Refusal::BadName),
        (open(id(1), 99), Refusal::UserUnknown),
        (join(CHAT, missing_user, 1), Refusal::UserUnknown),
        (
            Command::CreateChat {
                chat: ChatId(9),
                owner: missing_user,
                owner_name: name(),
                name: "n".to_owned(),
                id: None,
            },
            Refusal::UserUnknown,
        ),
        (join(ChatId(9), UserId(2), 1), Refusal::ChatUnknown),
        (put_login(2, login(&"n".repeat(MAX_NAME_BYTES + 1), 1)), Refusal::BadName),
        (put_login(missing_user.0, login("eve", 1)), Refusal::UserUnknown),
        (put_login(1, login("ann", 3)), Refusal::LoginChanged),
        (join(CHAT, UserId(5), 2), Refusal::InvitationInvalid),
        (Command::ReplaceInvitation { chat: CHAT, owner: UserId(2), id: None }, Refusal::NotOwner),
        (
            Command::RemoveFromChat { chat: CHAT, owner: UserId(2), user: UserId(3), id: None },
            Refusal::NotOwner,
        ),
        (
            Command::RemoveFromChat { chat: CHAT, owner: SENDER, user: SENDER, id: None },
            Refusal::SuccessorNeeded,
        ),
        (leave_to(None), Refusal::SuccessorNeeded),
        (leave_to(Some(SENDER)), Refusal::SuccessorNeeded),
        (leave_to(Some(UserId(5))), Refusal::SuccessorNeeded),
        (open_in(1, 2, None), Refusal::NotRecipient),
        (open_in(1, 2, Some(99)), Refusal::NotRecipient),
        (open_in(5, 3, None), Refusal::NotRecipient),
        (open_in(5, 1, None), Refusal::NotRecipient),
        (open(id(4), 2), Refusal::WrongPassphrase),
        (open(id(2), 3), Refusal::SoldOut),
        (open(id(3), 3), Refusal::Expired),
        (Command::MarkRefunded { packet: id(1) }, Refusal::NothingToRefund),
        (Command::MarkRefunded { packet: id(2) }, Refusal::NothingToRefund),
        (
            Command::RefundOrphanedPayment(OrphanedPayment {
                payer: account(missing_user),
                ..orphaned_payment(1, 300)
            }),
            Refusal::AlreadyExists,
        ),
        (Command::RefundOrphanedPayment(orphaned_payment(9, 0)), Refusal::ShareBelowOneFen),
        (
            Command::RefundOrphanedPayment(orphaned_payment(9, MAX_TOTAL_FEN + 1)),
            Refusal::ShareAboveLimit,
        ),
        (
            Command::RefundOrphanedPayment(OrphanedPayment {
                sender: missing_user,
                ..orphaned_payment(9, 9)
            }),
            Refusal::UserUnknown,
        ),
    ]
}

#[test]
fn every_refusal_has_a_cause_and_changes_nothing() {
    let mut shard = shard();
    // `ChatFull` needs a large chat, so it has a test of its own. So have `CreationTooLate`,
    // `TooLarge` and `NotMember`. Only servers refuse with `UsernameTaken`.
    let mut covered = vec![
        Refusal::ChatFull,
        Refusal::CreationTooLate,
        Refusal::TooLarge,
        Refusal::NotMember,
        Refusal::UsernameTaken,
    ];
    for (command, refusal) in refused_creates().into_iter().chain(other_refusals()) {
        let before: Vec<_> =
            shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
        assert_eq!(shard.expect_refusal(&command), refusal, "{command:?}");
        let after: Vec<_> =
            shard.store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
        assert_eq!(before, after, "a refused command changes nothing");
        covered.push(refusal);
    }
    shard.check();
    covered.sort_unstable();
    covered.dedup();
    assert_eq!(covered, Refusal::ALL, "the table causes every refusal");
}

#[test]
fn a_full_chat_refuses_new_members() {
    let mut shard = TestShard::with_users(u128::from(MAX_CHAT_MEMBERS));
    shard.run(&register(UserId(1_000)));
    assert_eq!(
        shard.expect_refusal(&Command::JoinChat {
            chat: CHAT,
            user: UserId(1_000),
            invitation: 1,
            name: name(),
            id: None
        }),
        Refusal::ChatFull
    );
    assert_eq!(
        shard.run(&Command::JoinChat {
            chat: CHAT,
            user: UserId(2),
            invitation: 1,
            name: name(),
            id: None
        }),
        Reply::Done
    );
    shard.check();
}

#[test]
fn a_create_is_checked_in_the_documented_order() {
    // Each fix removes the reason of the previous refusal.
    let long = "x".repeat(500);
    let mut invalid_terms = PacketTerms {
        order: order(1),
        reference: redpacket_packets::OrderId::default(),
        sender: UserId(99),
        greeting: long.clone(),
        cover: long,
        lifetime_ms: 0,
        ..terms(1, PacketType::GroupEqual { chat: ChatId(9) }, 0, 0)
    };
    let fixes: [(Refusal, Fix); 10] = [
        (Refusal::GreetingTooLong, |terms| terms.greeting.clear()),
        (Refusal::CoverTooLong, |terms| terms.cover.clear()),
        (Refusal::AlreadyExists, |terms| terms.order = order(9)),
        (Refusal::BadShares, |terms| terms.shares = 101),
        (Refusal::TooManyShares, |terms| terms.shares = 3),
        (Refusal::ShareBelowOneFen, |terms| terms.total = Fen(60_001)),
        (Refusal::ShareAboveLimit, |terms| terms.total = Fen(100)),
        (Refusal::BadTotal, |terms| terms.total = Fen(99)),
        (Refusal::BadLifetime, |terms| terms.lifetime_ms = DEFAULT_LIFETIME_MS),
        (Refusal::UserUnknown, |terms| terms.sender = UserId(5)),
    ];
    let mut shard = shard();
    for (refusal, fix) in fixes {
        assert_eq!(shard.expect_refusal(&create(invalid_terms.clone())), refusal);
        fix(&mut invalid_terms);
    }
    assert!(matches!(shard.run(&create(invalid_terms)), Reply::Created { .. }));
}

#[test]
fn an_open_returns_the_refusal_with_the_lowest_number() {
    let mut shard = shard();
    let mut sold_out = PacketTerms { passphrase: Some(passphrase(1)), ..lucky(20, 100, 1) };
    sold_out.lifetime_ms = 1;
    let packet = shard.send(sold_out);
    let attempt = |user, byte| {
        let passphrase = Some(passphrase(byte));
        let membership = (user != 5).then_some(0);
        Command::OpenPacket(OpenPacket {
            packet,
            user: UserId(user),
            membership,
            name: name(),
            passphrase,
        })
    };
    assert!(matches!(shard.run(&attempt(2, 1)), Reply::Opened(_)));
    shard.advance(1);
    assert_eq!(shard.expect_refusal(&attempt(99, 0)), Refusal::UserUnknown);
    assert_eq!(shard.expect_refusal(&attempt(5, 0)), Refusal::NotRecipient);
    assert_eq!(shard.expect_refusal(&attempt(3, 0)), Refusal::WrongPassphrase);
    assert_eq!(shard.expect_refusal(&attempt(3, 1)), Refusal::SoldOut);
    assert!(
        matches!(shard.run(&attempt(2, 0)), Reply::Opened(_)),
        "a repeated open needs no passphrase"
    );
}

#[test]
fn a_repeated_create_returns_the_same_reply() {
    let mut shard = shard();
    let first = shard.run(&create(lucky(30, 300, 3)));
    shard.advance(77);
    shard.open(id(30), 2).expect("a share is left");
    assert_eq!(shard.run(&create(lucky(30, 300, 3))), first);
    shard.check();
}

#[test]
fn refusals_are_numbered_without_gaps_and_have_different_texts() {
    let numbers: Vec<u16> = Refusal::ALL.iter().map(|refusal| refusal.number()).collect();
    assert_eq!(numbers, (1..=29).collect::<Vec<u16>>());
    let mut texts: Vec<String> = Refusal::ALL.iter().map(ToString::to_string).collect();
    texts.sort();
    texts.dedup();
    assert_eq!(texts.len(), Refusal::ALL.len(), "texts are different");
}
