//! The counters that limit attempts at payment passwords. A counter for an unknown username takes
//! one of a fixed number of slots, and evicts the previous counter in that slot.

use redpacket_ledger::limits::{PASSWORD_DELAYS_MS, PASSWORD_FREE_ATTEMPTS};
use redpacket_ledger::{AccountId, Effect, Operation, OperationResult, PasswordCheck, Refusal};

use crate::shard::{ANN, BEN, HERE, Shard, UNLINKED, hex, refused};

const COUNTED: OperationResult = Ok(Effect::Counted);

fn check(account: u128, scope: u128) -> PasswordCheck {
    PasswordCheck { account: AccountId(account), scope, slot: None }
}

fn begin(shard: &mut Shard, account: u128, scope: u128) -> OperationResult {
    shard.apply(Operation::BeginPasswordCheck(check(account, scope)))
}

#[test]
fn delays_grow_until_a_password_matches() {
    let mut shard = Shard::with_accounts(HERE);
    let locked = refused(Refusal::PasswordLocked);
    for round in ["first", "after a correct password"] {
        // Concurrent checks share one counter.
        let attempts = vec![(UNLINKED, Operation::BeginPasswordCheck(check(ANN, 0))); 7];
        let results = shard.batch(attempts);
        let free_attempts = usize::try_from(PASSWORD_FREE_ATTEMPTS).expect("a few");
        assert!(
            results[..free_attempts].iter().all(|result| *result == COUNTED),
            "{round}: {results:?}"
        );
        assert!(
            results[free_attempts..].iter().all(|result| *result == locked),
            "{round}: {results:?}"
        );
        assert_eq!(begin(&mut shard, ANN, 1), COUNTED, "another scope has its own counter");
        assert_eq!(begin(&mut shard, BEN, 0), COUNTED, "another account has its own counter");
        let [.., longest] = PASSWORD_DELAYS_MS;
        for delay in PASSWORD_DELAYS_MS.into_iter().chain([longest, longest]) {
            shard.now += delay - 1;
            assert_eq!(begin(&mut shard, ANN, 0), locked, "{round}, {delay} ms");
            shard.now += 1;
            assert_eq!(begin(&mut shard, ANN, 0), COUNTED, "{round}, {delay} ms");
        }
        shard = Shard::with_rows_of(&shard);
        assert_eq!(begin(&mut shard, ANN, 0), locked, "{round}, after a restart");
        shard.apply(Operation::ClearPasswordChecks(check(ANN, 0))).expect("cleared");
    }
    shard.check();
}

#[test]
fn slots_bound_the_number_of_counters() {
    let mut shard = Shard::with_accounts(HERE);
    let attempt = |account, slot| {
        Operation::BeginPasswordCheck(PasswordCheck { slot: Some(slot), ..check(account, 1) })
    };
    let rows_before = shard.money_rows().len();
    for _ in 0..PASSWORD_FREE_ATTEMPTS {
        assert_eq!(begin(&mut shard, ANN, 0), COUNTED);
        assert_eq!(shard.apply(attempt(BEN, 9)), COUNTED);
    }
    let unknown_user_attempts =
        || (100..200).zip((0..4).cycle()).map(|(account, slot)| attempt(account, slot));
    for operation in unknown_user_attempts() {
        assert_eq!(shard.apply(operation), COUNTED);
    }
    let results =
        shard.batch(unknown_user_attempts().map(|operation| (UNLINKED, operation)).collect());
    assert_eq!(results, [COUNTED; 100]);
    assert_eq!(
        shard.money_rows().len(),
        rows_before + 1 + 2 * 5,
        "there is one counter without a slot, and five counters with their slots"
    );
    let locked = refused(Refusal::PasswordLocked);
    assert_eq!((begin(&mut shard, ANN, 0), shard.apply(attempt(BEN, 0))), (locked, locked));

    // A cleared counter frees its slot, so the next owner of the slot evicts nothing.
    shard.apply(Operation::ClearPasswordChecks(check(BEN, 1))).expect("cleared");
    for _ in 0..PASSWORD_FREE_ATTEMPTS {
        assert_eq!(shard.apply(attempt(BEN, 8)), COUNTED);
    }
    assert_eq!((shard.apply(attempt(300, 9)), shard.apply(attempt(BEN, 0))), (COUNTED, locked));
    assert_eq!((shard.apply(attempt(301, 8)), shard.apply(attempt(BEN, 0))), (COUNTED, COUNTED));
    shard.check();
}

#[test]
fn commands_and_rows_have_golden_bytes() {
    let mut shard = Shard::with_accounts(HERE);
    let account_and_scope = format!("{:032x}{:032x}", ANN, 5);
    let fields = format!("0510{ANN:032x}0510{:032x}", 5);
    let in_slot = PasswordCheck { slot: Some(7), ..check(ANN, 5) };
    let checks =
        [Operation::BeginPasswordCheck(in_slot), Operation::ClearPasswordChecks(check(ANN, 5))];
    assert_eq!(checks.each_ref().map(hex), [format!("6126{fields}0407"), format!("6524{fields}")]);
    shard.apply(Operation::BeginPasswordCheck(in_slot)).expect("counted");
    for (tag, key, value) in [
        (0x1c, format!("1c{account_and_scope}"), "040104e8060407".to_owned()),
        (0x1e, "1e00000007".to_owned(), format!("0126{fields}0407")),
    ] {
        let row = shard.store.rows().find(|(key, _)| key.first() == Some(&tag));
        let row = row.map(|(key, value)| (crate::shard::hex_of(key), crate::shard::hex_of(value)));
        assert_eq!(row, Some((key, value)));
    }
}
