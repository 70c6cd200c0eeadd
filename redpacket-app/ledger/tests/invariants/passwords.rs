//! Attempts at payment passwords.

use ledger::limits::{PASSWORD_DELAYS_MS, PASSWORD_FREE_ATTEMPTS};
use ledger::{AccountId, Effect, Operation, OperationResult, PasswordCheck, Refusal};

use crate::shard::{ANN, BEN, HERE, Shard, hex, refused};

const COUNTED: OperationResult = Ok(Effect::Counted);

fn check(account: u128, scope: u128) -> PasswordCheck {
    PasswordCheck { account: AccountId(account), scope, slot: None }
}

fn begin(shard: &mut Shard, account: u128, scope: u128) -> OperationResult {
    shard.one(Operation::BeginPasswordCheck(check(account, scope)))
}

#[test]
fn delays_grow_until_a_password_matches() {
    let mut shard = Shard::with_accounts(HERE);
    let locked = refused(Refusal::PasswordLocked);
    for round in ["first", "after a correct password"] {
        // Concurrent checks share one count.
        let at_once = vec![(false, Operation::BeginPasswordCheck(check(ANN, 0))); 7];
        let answers = shard.batch(at_once);
        let free = usize::try_from(PASSWORD_FREE_ATTEMPTS).expect("a few");
        assert!(answers[..free].iter().all(|answer| *answer == COUNTED), "{round}: {answers:?}");
        assert!(answers[free..].iter().all(|answer| *answer == locked), "{round}: {answers:?}");
        assert_eq!(begin(&mut shard, ANN, 1), COUNTED, "another scope has its own count");
        assert_eq!(begin(&mut shard, BEN, 0), COUNTED, "another account has its own count");
        let [.., longest] = PASSWORD_DELAYS_MS;
        for delay in PASSWORD_DELAYS_MS.into_iter().chain([longest, longest]) {
            shard.now += delay - 1;
            assert_eq!(begin(&mut shard, ANN, 0), locked, "{round}, {delay} ms");
            shard.now += 1;
            assert_eq!(begin(&mut shard, ANN, 0), COUNTED, "{round}, {delay} ms");
        }
        shard = Shard::with_rows_of(&shard);
        assert_eq!(begin(&mut shard, ANN, 0), locked, "{round}, after a restart");
        shard.one(Operation::ClearPasswordChecks(check(ANN, 0))).expect("cleared");
    }
    shard.check();
}

#[test]
fn counts_are_bounded_by_their_slots() {
    let mut shard = Shard::with_accounts(HERE);
    let attempt = |account, slot| {
        Operation::BeginPasswordCheck(PasswordCheck { slot: Some(slot), ..check(account, 1) })
    };
    let rows_before = shard.money_rows().len();
    for _ in 0..PASSWORD_FREE_ATTEMPTS {
        assert_eq!(begin(&mut shard, ANN, 0), COUNTED);
        assert_eq!(shard.one(attempt(BEN, 9)), COUNTED);
    }
    let strangers = || (100..200).zip((0..4).cycle()).map(|(account, slot)| attempt(account, slot));
    for operation in strangers() {
        assert_eq!(shard.one(operation), COUNTED);
    }
    let results = shard.batch(strangers().map(|operation| (false, operation)).collect());
    assert_eq!(results, [COUNTED; 100]);
    assert_eq!(shard.money_rows().len(), rows_before + 1 + 2 * 5, "one count and five slots");
    let locked = refused(Refusal::PasswordLocked);
    assert_eq!((begin(&mut shard, ANN, 0), shard.one(attempt(BEN, 0))), (locked, locked));

    // A cleared count frees its slot, so the next owner of the slot evicts nothing.
    shard.one(Operation::ClearPasswordChecks(check(BEN, 1))).expect("cleared");
    for _ in 0..PASSWORD_FREE_ATTEMPTS {
        assert_eq!(shard.one(attempt(BEN, 8)), COUNTED);
    }
    assert_eq!((shard.one(attempt(300, 9)), shard.one(attempt(BEN, 0))), (COUNTED, locked));
    assert_eq!((shard.one(attempt(301, 8)), shard.one(attempt(BEN, 0))), (COUNTED, COUNTED));
    shard.check();
}

#[test]
fn commands_and_rows_have_golden_bytes() {
    let mut shard = Shard::with_accounts(HERE);
    let names = format!("{:032x}{:032x}", ANN, 5);
    let in_slot = PasswordCheck { slot: Some(7), ..check(ANN, 5) };
    let checks =
        [Operation::BeginPasswordCheck(in_slot), Operation::ClearPasswordChecks(check(ANN, 5))];
    assert_eq!(
        checks.each_ref().map(hex),
        [format!("18{names}0100000007"), format!("19{names}00")]
    );
    shard.one(Operation::BeginPasswordCheck(in_slot)).expect("counted");
    for (tag, key, value) in [
        (0x1c, format!("1c{names}"), "0101e8070100000007".to_owned()),
        (0x1e, "1e00000007".to_owned(), format!("01{names}0100000007")),
    ] {
        let row = shard.store.rows().find(|(key, _)| key.first() == Some(&tag));
        let row = row.map(|(key, value)| (crate::shard::hex_of(key), crate::shard::hex_of(value)));
        assert_eq!(row, Some((key, value)));
    }
}
