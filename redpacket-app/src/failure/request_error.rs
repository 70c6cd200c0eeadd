//! The errors with which the API itself rejects a request. The state machines have their own
//! errors, `redpacket_ledger::Refusal` and `redpacket_packets::Refusal`.

tercet_machine::refusals! {
    /// Why the API rejects a request. The numbers are stable, because clients depend on them. If
    /// several reasons apply, the first one is returned.
    pub enum RequestError;

    /// An id does not have 16 bytes.
    BadId = 1, "an id must have 16 bytes, which are 32 hexadecimal digits in the HTTP API";
    /// A required field is missing or out of range.
    BadField = 2, "a field is missing or out of range";
    /// The kind of packet does not match its chat and recipients.
    BadKind = 3, "the kind of packet does not match its chat and recipients";
    /// The session token is missing, expired, or belongs to another user.
    BadToken = 4, "the session token is invalid for this user";
    /// Only programs with a credential may fund wallets.
    FundingClosed = 5, "users cannot fund their wallets on this server";
    /// The amount exceeds the limit for funding.
    FundTooLarge = 6, "the amount exceeds the limit for funding a wallet";
    /// The shard does not exist, or is of another kind.
    ShardUnknown = 7, "shard not found";
    /// The account's set has no hold (a reservation of money) with this id.
    HoldUnknown = 8, "hold not found";
    /// The hold was posted or voided, or has expired.
    HoldEnded = 9, "the hold has ended";
    /// No set has this number, which is given by itself or as the first 16 bits of an id.
    SetUnknown = 10, "there is no such set; in an id, the first 16 bits are the set's number";
    /// The request cannot be parsed.
    BadForm = 20, "the request is malformed";
    /// The body exceeds the limit.
    BodyTooLarge = 21, "the request is too large";
    /// The path or method does not exist.
    CallUnknown = 22, "unknown API call";
    /// Too many wrong passwords.
    LockedOut = 23, "too many wrong passwords: wait before the next attempt";
    /// The user has no payment password.
    PasswordMissing = 24, "set a payment password first";
    /// The payment password is wrong.
    PasswordWrong = 25, "the payment password is wrong";
    /// A payment password must have six digits.
    PasswordWeak = 26, "a payment password must have six digits";
    /// The payment exceeds the largest allowed amount, or the risk system has rejected it.
    TooRisky = 27, "the payment was rejected by the risk check";
    /// The order has no refund with this number.
    RefundUnknown = 28, "refund not found";
    /// The user has a payment password, and the request has none.
    PasswordNeeded = 29, "the payment password is required";
    /// An operator's call has no operator's certificate.
    OperatorNeeded = 31, "this call requires an operator's client certificate; name the folder `operator` of your cluster with --certs";
    /// The change of the cluster's Raft membership was rejected.
    MembershipChangeRefused = 32, "the members were not changed";
    /// The payment password is easy to guess.
    PasswordCommon = 34, "this payment password is easy to guess: avoid dates, repeated digits and sequences";
    /// The username does not exist, or the account's password is wrong.
    SignInFailed = 35, "the username or password is wrong";
    /// The username has an invalid length or character.
    UsernameInvalid = 36, "a username must have 3 to 32 ASCII letters, digits, dots, dashes or underscores";
    /// The account's password is too short, too long or easy to guess.
    AccountPasswordWeak = 37, "a password must have 10 to 128 characters, not only digits, and not be the username";
    /// The recovery code is malformed or wrong, or the username does not exist.
    RecoveryCodeWrong = 38, "the recovery code is wrong: it has 32 hexadecimal digits";
    /// The passkey is unknown, or its response is invalid or was used before.
    PasskeyRejected = 39, "the passkey was not accepted: try again, or use the password";
    /// The node has no `--origin`.
    PasskeysUnavailable = 40, "passkeys are not available: the server must be started with --origin";
    /// The account has the maximum number of passkeys.
    TooManyPasskeys = 41, "the account has too many passkeys: remove one first";
    /// The day of a reconciliation file is malformed or in the future.
    DayInvalid = 42, "the day must be written as YYYY-MM-DD and must have begun in China";
    /// A recovery has the same code as its current and its new one.
    RecoveryCodeReused = 43, "the new recovery code must differ from the current one";
    /// A merchant's name is missing or too long, or has invisible characters.
    MerchantNameInvalid = 50, "name must have 1 to 128 bytes of UTF-8, without control or invisible characters";
    /// A merchant's return address is not a plain https URL.
    ReturnUrlInvalid = 51, "return_url must be an https URL of at most 512 bytes, without user or fragment";
    /// The queue does not accept a merchant's webhook address.
    WebhookUrlInvalid = 52, "webhook_url must be an http or https URL";
    /// A merchant's order or refund number is empty or too long.
    MerchantNumberInvalid = 53, "number and refund must have 1 to 64 bytes of UTF-8";
    /// The subject of an order is too long.
    SubjectTooLong = 54, "subject must have at most 127 bytes of UTF-8, which are 42 Chinese characters";
}
