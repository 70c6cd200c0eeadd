//! The counters that limit attempts at payment passwords. A counter for an unknown username takes
//! one of a fixed number of slots, and evicts the previous counter in that slot.

use redpacket_ledger::limits::{PASSWORD_DELAYS_MS, PASSWORD_FREE_ATTEMPTS};
use redpacket_ledger::{
    AccountId, Effect, Fingerprint, Operation, OperationResult, PasswordAttempt, PasswordCheck,
    PasswordHash, Refusal, SetPasswordHash,
};

use crate::shard::{ANN, BEN, HERE, LINKED, Shard, UNLINKED, booked, hex, pay, refused};

const ACCEPTED: OperationResult = Ok(Effect::Counted);
const COUNTED: OperationResult = Err(Refusal::PasswordWrong);

fn guess(counter: PasswordCheck) -> Operation {
    Operation::CheckPassword(PasswordAttempt { counter, compared_with: None, is_correct: false })
}

/// An attempt at Ann's payment password, by a server that has read the hash `compared_with`.
fn verdict(compared_with: Fingerprint, is_correct: bool) -> Operation {
    let (counter, compared_with) = (check(ANN, 0), Some(compared_with));
    Operation::CheckPassword(PasswordAttempt { counter, compared_with, is_correct })
}

fn check(account: u128, scope: u128) -> PasswordCheck {
    PasswordCheck { account: AccountId(account), scope, slot: None }
}

fn begin(shard: &mut Shard, account: u128, scope: u128) -> OperationResult {
    shard.apply(guess(check(account, scope)))
}

#[test]
fn delays_grow_until_a_password_matches() {
    let mut shard = Shard::with_accounts(HERE);
    let locked = refused(Refusal::PasswordLocked);
    for round in ["first", "after a correct password"] {
        // Concurrent checks share one counter.
        let attempts = vec![(UNLINKED, guess(check(ANN, 0))); 7];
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
fn only_wrong_attempts_count_and_a_lockout_hides_the_verdict() {
    let mut shard = Shard::with_accounts(HERE);
    let attempt = |is_correct| (UNLINKED, verdict(Fingerprint::default(), is_correct));
    let rows = shard.all_rows();
    assert_eq!(shard.batch(vec![attempt(true); 50]), [ACCEPTED; 50]);
    assert_eq!(shard.all_rows(), rows, "a correct password writes nothing");
    let results = shard.batch([vec![attempt(false); 4], vec![attempt(true)]].concat());
    assert_eq!(results, [COUNTED, COUNTED, COUNTED, COUNTED, ACCEPTED]);
    assert_eq!(shard.batch(vec![attempt(false); 5]), [COUNTED; 5]);
    let rows = shard.all_rows();
    let results = shard.batch(vec![attempt(true), attempt(false)]);
    assert_eq!((results, shard.all_rows()), (vec![refused(Refusal::PasswordLocked); 2], rows));
}

#[test]
fn a_linked_payment_is_booked_only_with_an_accepted_password() {
    let mut shard = Shard::with_accounts(HERE);
    let (none, hash) = (Fingerprint::default(), PasswordHash("hash".into()));
    let set = SetPasswordHash { account: AccountId(ANN), previous: none, hash: hash.0.clone() };
    shard.apply(Operation::SetPasswordHash(set)).expect("set");
    let (current, locked) = (hash.fingerprint(), refused(Refusal::PasswordLocked));
    let wrong = (current, false, 2, 100, COUNTED);
    // Each row has the hash that was read, the verdict, the order, its amount and its result.
    let table = [
        [(none, true, 1, 100, refused(Refusal::PasswordChanged))].as_slice(),
        &[(current, true, 1, 100, booked(2))],
        &[wrong; 4],
        // The counter is reset although the payment is refused.
        &[(current, true, 2, 5_000, refused(Refusal::InsufficientFunds))],
        &[wrong; 5],
        &[(current, true, 2, 100, locked), (current, false, 2, 100, locked)],
        // A repeat gets its result during a lockout, whatever the verdict.
        &[(current, true, 1, 100, booked(2)), (current, false, 1, 100, booked(2))],
    ]
    .concat();
    for (row, (hash, is_correct, order, fen, expected)) in table.into_iter().enumerate() {
        let payment = pay(order, order, ANN, fen);
        let results = shard.batch(vec![(LINKED, verdict(hash, is_correct)), (UNLINKED, payment)]);
        assert_eq!(results[1], expected, "row {row}");
    }
    assert_eq!(shard.balance(ANN), 900);
    shard.check();
}

#[test]
fn slots_bound_the_number_of_counters() {
    let mut shard = Shard::with_accounts(HERE);
    let attempt = |account, slot| guess(PasswordCheck { slot: Some(slot), ..check(account, 1) });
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
    let checks = [guess(in_slot), Operation::ClearPasswordChecks(check(ANN, 5))];
    assert_eq!(
        checks.each_ref().map(hex),
        [format!("61280526{fields}0407"), format!("6524{fields}")]
    );
    assert_eq!(shard.apply(guess(in_slot)), COUNTED);
    for (tag, key, value) in [
        (0x1c, format!("1c{account_and_scope}"), "040104e8060407".to_owned()),
        (0x1e, "1e00000007".to_owned(), format!("0126{fields}0407")),
    ] {
        let row = shard.store.rows().find(|(key, _)| key.first() == Some(&tag));
        let row = row.map(|(key, value)| (crate::shard::hex_of(key), crate::shard::hex_of(value)));
        assert_eq!(row, Some((key, value)));
    }
}
