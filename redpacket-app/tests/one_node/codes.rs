//! The error codes that these tests expect. They are written as numbers, and not taken from the
//! server's enums, so that a test fails if a code changes.

// Errors of the server itself (`RequestError`).
pub(crate) const BAD_ID: u16 = 20_001;
pub(crate) const BAD_FIELD: u16 = 20_002;
pub(crate) const BAD_KIND: u16 = 20_003;
pub(crate) const BAD_TOKEN: u16 = 20_004;
pub(crate) const FUNDING_CLOSED: u16 = 20_005;
pub(crate) const HOLD_UNKNOWN: u16 = 20_008;
pub(crate) const HOLD_ENDED: u16 = 20_009;
pub(crate) const BAD_FORM: u16 = 20_020;
pub(crate) const BODY_TOO_LARGE: u16 = 20_021;
pub(crate) const CALL_UNKNOWN: u16 = 20_022;
pub(crate) const LOCKED_OUT: u16 = 20_023;
pub(crate) const PAY_PASSWORD_MISSING: u16 = 20_024;
pub(crate) const PAY_PASSWORD_WRONG: u16 = 20_025;
pub(crate) const PAY_PASSWORD_WEAK: u16 = 20_026;
pub(crate) const TOO_RISKY: u16 = 20_027;
pub(crate) const PAY_PASSWORD_NEEDED: u16 = 20_029;
pub(crate) const PAY_PASSWORD_COMMON: u16 = 20_034;
pub(crate) const SIGN_IN_FAILED: u16 = 20_035;
pub(crate) const USERNAME_INVALID: u16 = 20_036;
pub(crate) const ACCOUNT_PASSWORD_WEAK: u16 = 20_037;
pub(crate) const RECOVERY_CODE_WRONG: u16 = 20_038;
pub(crate) const DAY_INVALID: u16 = 20_042;
pub(crate) const MERCHANT_NAME_INVALID: u16 = 20_050;
pub(crate) const RETURN_URL_INVALID: u16 = 20_051;
pub(crate) const MERCHANT_NUMBER_INVALID: u16 = 20_053;
pub(crate) const SUBJECT_TOO_LONG: u16 = 20_054;

// Refusals of a packet shard (`redpacket_packets::Refusal`).
pub(crate) const PACKET_UNKNOWN: u16 = 1;
pub(crate) const ALREADY_EXISTS: u16 = 3;
pub(crate) const BAD_NAME: u16 = 4;
pub(crate) const GREETING_TOO_LONG: u16 = 5;
pub(crate) const TOO_MANY_SHARES: u16 = 8;
pub(crate) const SHARE_BELOW_ONE_FEN: u16 = 9;
pub(crate) const SHARE_ABOVE_LIMIT: u16 = 10;
pub(crate) const USER_UNKNOWN: u16 = 14;
pub(crate) const CHAT_UNKNOWN: u16 = 15;
pub(crate) const NOT_MEMBER: u16 = 16;
pub(crate) const NOT_RECIPIENT: u16 = 18;
pub(crate) const PACKET_PASSPHRASE_WRONG: u16 = 19;
pub(crate) const PACKET_EXPIRED: u16 = 21;
pub(crate) const USERNAME_TAKEN: u16 = 25;
pub(crate) const INVITATION_INVALID: u16 = 26;
pub(crate) const NOT_OWNER: u16 = 27;

// Refusals of the ledger (`redpacket_ledger::Refusal`), as the `Ledger` service reports them.
pub(crate) const ID_REUSED: u16 = 4;
pub(crate) const AMOUNT_NOT_POSITIVE: u16 = 7;
pub(crate) const AMOUNT_TOO_LARGE: u16 = 8;
pub(crate) const SAME_ACCOUNT: u16 = 13;
pub(crate) const ACCOUNT_UNKNOWN: u16 = 20;
pub(crate) const DEBIT_UNKNOWN: u16 = 21;
pub(crate) const CREDIT_UNKNOWN: u16 = 22;
pub(crate) const DEBIT_CLOSED: u16 = 24;
pub(crate) const ACCOUNT_DIFFERS: u16 = 27;
pub(crate) const CURRENCY_MISMATCH: u16 = 29;
pub(crate) const INSUFFICIENT_FUNDS: u16 = 34;
pub(crate) const MAX_BALANCE_EXCEEDED: u16 = 35;
pub(crate) const BALANCE_NOT_ZERO: u16 = 40;
pub(crate) const PAYMENT_LIMIT: u16 = 41;
pub(crate) const DAY_LIMIT: u16 = 42;
pub(crate) const ORDER_UNKNOWN: u16 = 44;
pub(crate) const MERCHANT_DIFFERS: u16 = 45;
pub(crate) const ORDER_CLOSED: u16 = 48;
pub(crate) const ORDER_UNPAID: u16 = 49;
pub(crate) const CODE_RESERVED: u16 = 52;

/// The code with which the other services report a refusal of the ledger.
pub(crate) const fn from_ledger(code: u16) -> u16 {
    21_000 + code
}
