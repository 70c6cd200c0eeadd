//! The reasons for which the ledger refuses an operation. A refused operation moved no money. The
//! crate documentation explains terms such as hold, escrow and share.
//!
//! Invariant: the number of a refusal never changes, because it is stored.

tercet_machine::refusals! {
    /// Why an operation was refused. If there are several reasons, the first check that fails
    /// decides.
    ///
    /// Most checks run in the order of the numbers, but not all. For example, `BalanceLimit` is
    /// checked last, when the money is booked, and a refund checks `OrderUnpaid` before
    /// `OrderDiffers`.
    pub enum Refusal;

    /// A `Batch` command has too many operations, or a `Tick` command has too many holds.
    BatchTooLarge = 1, "the batch has too many operations";
    /// Another operation of the linked chain was refused, so none of them was applied.
    LinkedFailed = 2, "another operation of the linked chain was refused";
    /// The last item of the batch has `is_linked` set, but no item follows it.
    ChainUnterminated = 3, "the last operation of the batch is linked to a missing one";
    /// The id was used for a different operation.
    IdReused = 4, "the id was used for a different operation";
    /// The packet was refunded with another amount or to another account.
    AlreadyRefunded = 5, "the packet was refunded already";
    /// `SettleOrCancel` cancelled the order for a packet before its payment arrived.
    OrderCancelled = 6, "the order was cancelled";
    /// The amount is zero or negative.
    AmountNotPositive = 7, "the amount must be positive";
    /// The amount is above the limit of one entry.
    AmountTooLarge = 8, "the amount is too large";
    /// A packet's description, an order's number or subject, or a refund's number is too long. Also
    /// used for a password hash that is empty or too long.
    DetailsTooLarge = 9, "a text field is too long";
    /// The duration of the hold or order is zero or too long.
    DurationInvalid = 10, "the duration is zero or too long";
    /// The limit is negative, or above the highest possible balance.
    LimitInvalid = 11, "the limit is negative or too high";
/// The target shard cannot have customers' accounts, or a cross-shard transfer names its own
    /// shard.
    ShardInvalid = 12, "the shard holds no accounts";
    /// Debit and credit account are the same.
    SameAccount = 13, "the debit and credit accounts are the same";
    /// This shard has no escrow for the packet.
    PacketUnknown = 14, "packet not found";
    /// There was never such a hold in this shard.
    HoldUnknown = 15, "hold not found";
    /// The hold was posted, voided or has expired.
    HoldEnded = 16, "the hold has ended";
    /// The operation names accounts that are not those of the hold.
    HoldDiffers = 17, "the hold is between other accounts";
    /// The amount is more than the hold reserves.
    AmountExceedsHold = 18, "the amount is more than the hold reserves";
    /// The suspense account has no such item of uncredited money, or the item was paid out already.
    SuspenseItemUnknown = 19, "suspense item not found";
    /// The account does not exist in this shard.
    AccountUnknown = 20, "account not found";
    /// The debit account does not exist in this shard.
    DebitUnknown = 21, "debit account not found";
    /// The credit account does not exist in this shard.
    CreditUnknown = 22, "credit account not found";
    /// The account is closed.
    AccountClosed = 23, "the account is closed";
    /// The debit account is closed.
    DebitClosed = 24, "the debit account is closed";
    /// The credit account is closed.
    CreditClosed = 25, "the credit account is closed";
    /// The debit account is frozen.
    DebitFrozen = 26, "the debit account is frozen";
    /// The account exists with another kind or currency.
    AccountDiffers = 27, "the account exists with another kind or currency";
    /// The shard has reached its limit of currencies.
    TooManyCurrencies = 28, "the shard has accounts in too many currencies";
    /// The account has another currency.
    CurrencyMismatch = 29, "the account has another currency";
    /// Another order paid for the packet.
    PacketExists = 30, "another order paid for the packet";
    /// Another account paid for the packet.
    PayerDiffers = 31, "another account paid for the packet";
    /// The account has too many pending credits.
    TooManyPendingCredits = 32, "the account has too many pending credits";
/// The balance of the escrow is less than the amount.
    InsufficientEscrow = 33, "the packet's escrow holds less than the amount";
    /// The available balance (without reserved money) is too low.
    InsufficientFunds = 34, "the available balance is too low";
    /// The balance, with incoming holds, would exceed the account's `max_balance`.
    MaxBalanceExceeded = 35, "the balance would exceed the limit of the account";
    /// A balance would exceed [`crate::limits::MAX_BALANCE_FEN`], the limit for all accounts.
    BalanceLimit = 36, "a balance would exceed the ledger-wide maximum";
    /// The account cannot be closed, because it has holds.
    HasHolds = 37, "the account has holds";
    /// The account cannot be closed, because credits are on their way to it.
    HasPendingCredits = 38, "the account has pending credits";
    /// The account cannot be closed, because packets that it paid for have money in escrow.
    HasLivePackets = 39, "the account has paid for packets that still hold money";
    /// The account cannot be closed, because it has money.
    BalanceNotZero = 40, "the balance is not zero";
    /// The payment is above the payer's limit for one payment.
    PaymentLimit = 41, "the payment is above the payer's limit for one payment";
    /// The payment is above the payer's limit for one day.
    DayLimit = 42, "the payment is above the payer's limit for one day";
    /// Only merchants have orders.
    NotMerchant = 43, "the account is not a merchant's";
    /// The merchant's shard has no such order.
    OrderUnknown = 44, "order not found";
    /// The order belongs to another merchant.
    MerchantDiffers = 45, "the order belongs to another merchant";
    /// The order has another amount, or another account paid it.
    OrderDiffers = 46, "the order has another amount, or another account paid it";
    /// The order is paid.
    OrderPaid = 47, "the order is paid";
    /// The order is closed or has expired.
    OrderClosed = 48, "the order is closed";
    /// The order is not paid, so there is nothing to refund.
    OrderUnpaid = 49, "the order is not paid";
    /// The refunds would exceed the payment.
    RefundTooLarge = 50, "the refunds would exceed the payment";
    /// The stored password hash does not match [`crate::SetPasswordHash::previous`] or
    /// [`crate::PasswordAttempt::compared_with`].
    PasswordChanged = 51, "the payment password was changed meanwhile";
    /// The transfer code is above [`crate::limits::MAX_CODE`]. Such codes are reserved for the
    /// ledger.
    CodeReserved = 52, "the transfer code is reserved";
    /// As [`Self::InsufficientFunds`], but pending credits may cover the payment: see
    /// [`crate::BatchItem::is_first_attempt`].
    InsufficientUntilCredited = 53,
        "the available balance is too low until pending credits are booked";
    /// The payment password is temporarily locked after too many wrong attempts.
    PasswordLocked = 54, "too many wrong payment passwords: wait before the next attempt";
    /// The password is wrong, and the attempt is counted.
    PasswordWrong = 55, "the password is wrong";
}

impl Refusal {
    /// Whether the same operation could succeed later, for example after a top-up. This decides
    /// whether a refusal is stored.
    pub(crate) const fn is_temporary(self) -> bool {
        matches!(
            self,
            Self::HoldUnknown
                | Self::AccountUnknown
                | Self::DebitUnknown
                | Self::CreditUnknown
                | Self::DebitFrozen
                | Self::InsufficientFunds
                | Self::MaxBalanceExceeded
                | Self::BalanceLimit
                | Self::PaymentLimit
                | Self::DayLimit
        )
    }
}

impl core::error::Error for Refusal {}
