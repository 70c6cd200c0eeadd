//! The findings of an audit, which recomputes the ledger's invariants from its rows. Money in
//! transit between shards is normal, so it is not a finding.

use crate::account::AccountKey;
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, JournalNumber, OrderId, ShareId, TransferId};
use crate::money::{Currency, Fen};

/// A violated invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discrepancy {
    /// Journal numbers are missing.
    JournalGap {
        /// The missing number.
        expected: JournalNumber,
        /// The number that was found instead.
        found: JournalNumber,
    },
    /// The hash of a journal page is wrong.
    ChainBroken {
        /// The last entry of the page.
        last: JournalNumber,
    },
    /// The amount of an entry is zero or negative.
    AmountNotPositive {
        /// The entry.
        number: JournalNumber,
    },
    /// The balance in an entry is not the sum of the entries up to it.
    RunningBalanceDiffers {
        /// The account.
        account: AccountKey,
        /// The entry.
        number: JournalNumber,
    },
    /// The balance of an account is not the sum of its entries.
    BalanceDiffers {
        /// The account.
        account: AccountKey,
        /// The balance in its row.
        stored: Fen,
        /// The sum of its entries, in fen.
        summed: i128,
    },
    /// A checksum over all accounts or orders does not match the journal and the open rows.
    ChecksumDiffers {
        /// The values in the checksum.
        what: ChecksumKind,
    },
    /// An account with entries has no row.
    AccountMissing {
        /// The account.
        account: AccountKey,
    },
    /// The available balance of an account is negative.
    BelowZero {
        /// The account.
        account: AccountKey,
        /// The available balance.
        available: Fen,
    },
    /// A closed account has money, holds, packets or pending credits.
    ClosedNotEmpty {
        /// The account.
        account: AccountId,
    },
    /// The balances of a currency do not add up to zero.
    SumNotZero {
        /// The currency.
        currency: Currency,
        /// Their sum, in fen.
        sum: i128,
    },
    /// The balance of the suspense account, which has the money that could not be credited, is not
    /// the sum of its items.
    SuspenseDiffers {
        /// The currency.
        currency: Currency,
        /// The balance, in fen.
        stored: i128,
        /// The sum of the items, in fen.
        counted: i128,
    },
    /// The statement of an account does not match its journal entries.
    StatementDiffers {
        /// The account.
        account: AccountId,
        /// The difference is at this entry or after it.
        number: JournalNumber,
    },
    /// A stored count differs from what the audit counted.
    CountDiffers {
        /// What was counted.
        what: CountKind,
        /// The stored number.
        stored: u64,
        /// The number that the audit counted.
        counted: u64,
    },
    /// The stored sums of balances do not match the rows.
    SumsDiffer {
        /// The currency.
        currency: Currency,
    },
    /// The stored result of a transfer refers to a journal entry with another idempotency key.
    TransferEntryDiffers {
        /// The key.
        key: IdempotencyKey,
    },
    /// A journal entry has no result under its idempotency key, so a repeat of its transfer could
    /// be booked again.
    TransferLost {
        /// The key.
        key: IdempotencyKey,
        /// The entry.
        number: JournalNumber,
    },
    /// A hold has no deadline row, so it never expires.
    HoldWithoutDeadline {
        /// The hold.
        hold: TransferId,
    },
    /// The serial number of a payment between shards is not the next one.
    SerialGap {
        /// The entry.
        number: JournalNumber,
    },
    /// An order does not match the journal.
    OrderDiffers {
        /// The order.
        order: OrderId,
    },
}

/// The values that a checksum of an audit covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChecksumKind {
    /// The amounts that holds reserve in each account.
    HeldAmounts,
    /// The amounts that holds will bring to each account.
    IncomingAmounts,
    /// The number of holds of each account.
    Holds,
    /// The number of pending credits of each account.
    PendingCredits,
    /// The number of packets of each account.
    Packets,
    /// The number of statement lines that each account states.
    StatementLengths,
    /// The number of statement lines that are stored for each account.
    Statements,
    /// The payment of each order.
    OrderPayments,
    /// The refunds of each order.
    OrderRefunds,
    /// The balance of each escrow.
    Escrows,
}

impl core::fmt::Display for ChecksumKind {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::HeldAmounts => "held amounts",
            Self::IncomingAmounts => "incoming amounts",
            Self::Holds => "numbers of holds",
            Self::PendingCredits => "numbers of pending credits",
            Self::Packets => "numbers of packets",
            Self::StatementLengths => "statement lengths",
            Self::Statements => "statements",
            Self::OrderPayments => "payments of orders",
            Self::OrderRefunds => "refunds of orders",
            Self::Escrows => "escrows",
        })
    }
}

/// What an audit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountKind {
    /// The accounts.
    Accounts,
    /// The packets that the state counts.
    Packets,
    /// The active holds.
    Holds,
    /// The pending credits.
    PendingCredits,
    /// The items of the suspense accounts.
    SuspenseItems,
    /// The orders.
    Orders,
    /// The deadlines, of which each hold has one.
    Deadlines,
    /// The paid packets, of which each has an escrow with money.
    PaidPackets,
    /// The transfers, of which each journal entry has one.
    Transfers,
    /// The payments to another shard.
    PaymentsSent,
    /// The payments from another shard.
    PaymentsReceived,
    /// The entries of the journal.
    Journal,
}

impl core::fmt::Display for CountKind {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Accounts => "accounts",
            Self::Packets => "packets",
            Self::Holds => "holds",
            Self::PendingCredits => "pending credits",
            Self::SuspenseItems => "suspense items",
            Self::Orders => "orders",
            Self::Deadlines => "deadlines",
            Self::PaidPackets => "paid packets",
            Self::Transfers => "transfers",
            Self::PaymentsSent => "payments sent",
            Self::PaymentsReceived => "payments received",
            Self::Journal => "journal",
        })
    }
}

/// Formats ids in hexadecimal, as clients write them.
struct Hex<T>(T);

impl core::fmt::Display for Hex<AccountKey> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.0 {
            AccountKey::Customer(AccountId(id)) => write!(f, "account {id:x}"),
            AccountKey::Escrow(packet) => write!(f, "the escrow of packet {:x}", packet.bits()),
            AccountKey::Clearing(shard, currency) => {
                write!(f, "the clearing account for shard {}, currency {}", shard.0, currency.0)
            }
            AccountKey::Issue(currency) => {
                write!(f, "the issue account of currency {}", currency.0)
            }
            AccountKey::Suspense(currency) => {
                write!(f, "the suspense account of currency {}", currency.0)
            }
        }
    }
}

impl core::fmt::Display for Hex<IdempotencyKey> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.0 {
            IdempotencyKey::Client(TransferId(id)) => write!(f, "transfer {id:x}"),
            IdempotencyKey::Order(OrderId(id)) => write!(f, "the payment of order {id:x}"),
            IdempotencyKey::Credit(ShareId { packet, share }) => {
                write!(f, "the credit of share {share} of packet {:x}", packet.bits())
            }
            IdempotencyKey::IncomingShare(shard, ShareId { packet, share }) => {
                write!(f, "share {share} of packet {:x} from shard {}", packet.bits(), shard.0)
            }
            IdempotencyKey::Refund(packet) => write!(f, "the refund of packet {:x}", packet.bits()),
            IdempotencyKey::IncomingTransfer(shard, TransferId(id)) => {
                write!(f, "transfer {id:x} from shard {}", shard.0)
            }
            IdempotencyKey::Reversal(shard, TransferId(id)) => {
                write!(f, "the reversal of transfer {id:x} to shard {}", shard.0)
            }
            IdempotencyKey::IncomingReversal(shard, TransferId(id)) => {
                write!(f, "the reversal of transfer {id:x} from shard {}", shard.0)
            }
        }
    }
}

impl core::fmt::Display for Discrepancy {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::JournalGap { expected, found } => {
                write!(f, "journal entry {} is missing: the next one is {}", expected.0, found.0)
            }
            Self::ChainBroken { last } => {
                write!(f, "the hash of the journal is wrong at entry {}", last.0)
            }
            Self::AmountNotPositive { number } => {
                write!(f, "the amount of journal entry {} is not positive", number.0)
            }
            Self::RunningBalanceDiffers { account, number } => write!(
                f,
                "the balance of {} in journal entry {} is not the sum of its entries",
                Hex(*account),
                number.0
            ),
            Self::BalanceDiffers { account, stored, summed } => {
                write!(f, "{} has {stored}, but its entries add up to {summed}", Hex(*account))
            }
            Self::ChecksumDiffers { what } => write!(f, "the {what} do not match the other rows"),
            Self::AccountMissing { account } => {
                write!(f, "{} has entries but no row", Hex(*account))
            }
            Self::BelowZero { account, available } => {
                write!(f, "{} has a negative available balance: {available}", Hex(*account))
            }
            Self::ClosedNotEmpty { account } => {
                write!(f, "account {:x} is closed but not empty", account.0)
            }
            Self::SumNotZero { currency, sum } => {
                write!(f, "currency {}: debits and credits differ by {sum}", currency.0)
            }
            Self::SuspenseDiffers { currency, stored, counted } => write!(
                f,
                "currency {}: the suspense account has {stored}, its items add up to {counted}",
                currency.0
            ),
            Self::StatementDiffers { account, number } => write!(
                f,
                "the statement of account {:x} does not match the journal from entry {} on",
                account.0, number.0
            ),
            Self::CountDiffers { what, stored, counted } => {
                write!(f, "{what}: {stored} stored, {counted} found")
            }
            Self::SumsDiffer { currency } => {
                write!(f, "currency {}: the stored sums do not match the balances", currency.0)
            }
            Self::TransferEntryDiffers { key } => {
                write!(f, "{} refers to a journal entry of another transfer", Hex(*key))
            }
            Self::TransferLost { key, number } => {
                write!(f, "{} is lost: journal entry {} has no transfer", Hex(*key), number.0)
            }
            Self::HoldWithoutDeadline { hold } => write!(f, "hold {:x} has no deadline", hold.0),
            Self::SerialGap { number } => {
                write!(f, "the serial number of journal entry {} is not the next one", number.0)
            }
            Self::OrderDiffers { order } => {
                write!(f, "order {:x} does not match the journal", order.0)
            }
        }
    }
}
