//! The errors with which the API itself rejects a request. The state machines have their own
//! errors, `redpacket_ledger::Refusal` and `redpacket_packets::Refusal`.

/// Why the API rejects a request. The numbers are stable, because clients depend on them. If
/// several reasons apply, the first one is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u16)]
pub(crate) enum RequestError {
    /// An id does not have 16 bytes.
    #[error("an id must have 16 bytes")]
    BadId = 1,
    /// A required field is missing or out of range.
    #[error("a field is missing or out of range")]
    BadField = 2,
    /// The kind of packet does not match its chat and recipients.
    #[error("the kind of packet does not match its chat and recipients")]
    BadKind = 3,
    /// The session token is missing, expired, or belongs to another user.
    #[error("the session token is invalid for this user")]
    BadToken = 4,
    /// Only programs with a credential may fund wallets.
    #[error("users cannot fund their wallets on this server")]
    FundingClosed = 5,
    /// The amount exceeds the limit for funding.
    #[error("the amount exceeds the limit for funding a wallet")]
    FundTooLarge = 6,
    /// The shard does not exist, or is of another kind.
    #[error("shard not found")]
    ShardUnknown = 7,
    /// No ledger shard has a hold (a reservation of money) with this id.
    #[error("hold not found")]
    HoldUnknown = 8,
    /// The hold was posted or voided, or has expired.
    #[error("the hold has ended")]
    HoldEnded = 9,
    /// The request cannot be parsed.
    #[error("the request is malformed")]
    BadForm = 20,
    /// The body exceeds the limit.
    #[error("the request is too large")]
    BodyTooLarge = 21,
    /// The path or method does not exist.
    #[error("unknown API call")]
    CallUnknown = 22,
    /// Too many wrong passwords.
    #[error("too many wrong passwords: wait before the next attempt")]
    LockedOut = 23,
    /// The user has no payment password.
    #[error("set a payment password first")]
    PasswordMissing = 24,
    /// The payment password is wrong.
    #[error("the payment password is wrong")]
    PasswordWrong = 25,
    /// A payment password must have six digits.
    #[error("a payment password must have six digits")]
    PasswordWeak = 26,
    /// The payment exceeds the largest allowed amount, or the risk system has rejected it.
    #[error("the payment was rejected by the risk check")]
    TooRisky = 27,
    /// The user has a payment password, and the request has none.
    #[error("the payment password is required")]
    PasswordNeeded = 29,
    /// The order has no refund with this number.
    #[error("refund not found")]
    RefundUnknown = 28,
    /// The change of the cluster's Raft membership was rejected.
    #[error("the members were not changed")]
    MembershipChangeRefused = 32,
    /// The payment password is easy to guess.
    #[error("this payment password is easy to guess: avoid dates, repeated digits and sequences")]
    PasswordCommon = 34,
    /// The username does not exist, or the account's password is wrong.
    #[error("the username or password is wrong")]
    SignInFailed = 35,
    /// The username has an invalid length or character.
    #[error("a username must have 3 to 32 ASCII letters, digits, dots, dashes or underscores")]
    UsernameInvalid = 36,
    /// The account's password is too short, too long or easy to guess.
    #[error("a password must have 10 to 128 characters, not only digits, and not be the username")]
    AccountPasswordWeak = 37,
    /// The recovery code is malformed or wrong, or the username does not exist.
    #[error("the recovery code is wrong: it has 32 hexadecimal digits")]
    RecoveryCodeWrong = 38,
    /// The passkey is unknown, or its response is invalid or was used before.
    #[error("the passkey was not accepted: try again, or use the password")]
    PasskeyRejected = 39,
    /// The node has no `--origin`.
    #[error("passkeys are not available: the server must be started with --origin")]
    PasskeysUnavailable = 40,
    /// The account has the maximum number of passkeys.
    #[error("the account has too many passkeys: remove one first")]
    TooManyPasskeys = 41,
    /// The day of a reconciliation file is malformed or in the future.
    #[error("the day must be written as YYYY-MM-DD and must have begun in China")]
    DayInvalid = 42,
    /// A recovery has the same code as its current and its new one.
    #[error("the new recovery code must differ from the current one")]
    RecoveryCodeReused = 43,
    /// A merchant's name is missing or too long, or has invisible characters.
    #[error("name must have 1 to 128 bytes of UTF-8, without control or invisible characters")]
    MerchantNameInvalid = 50,
    /// A merchant's return address is not a plain https URL.
    #[error("return_url must be an https URL of at most 512 bytes, without user or fragment")]
    ReturnUrlInvalid = 51,
    /// The queue does not accept a merchant's webhook address.
    #[error("webhook_url must be an http or https URL")]
    WebhookUrlInvalid = 52,
    /// A merchant's order or refund number is empty or too long.
    #[error("number and refund must have 1 to 64 bytes of UTF-8")]
    MerchantNumberInvalid = 53,
    /// The subject of an order is too long.
    #[error("subject must have at most 127 bytes of UTF-8, which are 42 Chinese characters")]
    SubjectTooLong = 54,
}
