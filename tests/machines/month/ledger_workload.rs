//! A month of a ledger shard: holds that expire, and packets that are paid for and whose shares are
//! first pending and then credited.

use bytes::Bytes;
use redpacket_ledger::{
    AccountId, AddPendingCredit, Command, CreditShare, Currency, CustomerKind, ExternalTransfer,
    Hold, LedgerMachine, LedgerView, Money, OpenAccount, Operation, OrderId, PacketId, PayPacket,
    PendingCreditKey, ReplyBody, ShareId, TransferId,
};

use super::{MINUTE_MS, Run, SHARD, scatter};

const PAYER: AccountId = AccountId(1);
const PAYEE: AccountId = AccountId(2);
/// Holds, and packets, in a round.
const OPERATIONS: u64 = 4;

impl Run<LedgerMachine> {
    fn accept(&mut self, kind: &'static str, operation: &Operation) {
        let reply = self.apply(kind, &Command::Single(operation.clone())).body;
        assert!(matches!(reply, ReplyBody::Single(Ok(_))), "{operation:?}: {reply:?}");
    }
}

fn round(run: &mut Run<LedgerMachine>) {
    let (money, now) = (Money::cny(1), run.now);
    let pending =
        run.read("pending credits", |_, rows| LedgerView::over(rows).pending_credits(PAYEE));
    let paid =
        run.read("paid packets", |_, rows| LedgerView::over(rows).paid_packets(None, now, 99));
    let pending = pending.expect("the rows can be read");
    assert_eq!(paid.expect("the rows can be read").0.len(), pending.len());
    for (PendingCreditKey { account, share, .. }, _) in pending {
        let credit = CreditShare { share, payer: PAYER, account, to_shard: SHARD, money };
        run.accept("credit", &Operation::CreditShare(credit));
    }
    for number in 0..OPERATIONS {
        let id = u128::from(scatter(run.round * 1_000 + number)) << 8;
        let hold = Hold {
            id: TransferId(id),
            debit: PAYER,
            credit: PAYEE,
            to_shard: SHARD,
            money,
            hold_ms: 2 * MINUTE_MS,
            code: 1,
            memo: 0,
        };
        run.accept("hold", &Operation::Hold(hold));
        let order = OrderId(id);
        let packet = PacketId::new(id);
        let pay = PayPacket { order, packet, payer: PAYER, money, details: Bytes::new() };
        run.accept("pay", &Operation::PayPacket(pay));
        let share = ShareId { packet, share: 0 };
        let key = PendingCreditKey { account: PAYEE, source: SHARD, share };
        run.accept("credit", &Operation::AddPendingCredit(AddPendingCredit { key, money }));
    }
}

#[test]
fn ledger_costs_as_much_after_a_month() {
    let mut run = Run::new();
    for account in [PAYER, PAYEE] {
        let open = OpenAccount { account, kind: CustomerKind::User, currency: Currency::CNY };
        run.accept("open", &Operation::OpenAccount(open));
    }
    let money = Money::cny(1_000_000);
    let funding = ExternalTransfer { id: TransferId(1), account: PAYER, money, memo: 0 };
    run.accept("open", &Operation::Fund(funding));
    run.check_month(&["due", "pending credits", "paid packets"], round);
}
