//! The reasons for which a shard of packets refuses a command. A refused command changed
//! nothing.
//!
//! Invariant: the number of a refusal never changes. Most checks run in the order of the numbers.

tercet_machine::refusals! {
    /// Why a command was refused. If there are several reasons, the first check decides.
    pub enum Refusal;

    /// The packet does not exist in this shard.
    PacketUnknown = 1, "no such packet";
    /// The share is not claimed.
    ClaimUnknown = 2, "the share is not claimed";
    /// The id is used by a different user, chat or packet, or the order paid for another packet.
    AlreadyExists = 3, "the id is already used for something else";
    /// A name is empty or too long.
    BadName = 4, "the name is empty or too long";
    /// The greeting is too long.
    GreetingTooLong = 5, "the greeting is too long";
    /// The name of the cover picture is too long.
    CoverTooLong = 6, "the name of the cover picture is too long";
    /// The number of shares is zero, or it differs from the number of named recipients.
    BadShares = 7, "the number of shares does not match the type of packet";
    /// The packet has too many shares.
    TooManyShares = 8, "the packet has too many shares";
    /// The total is less than one fen per share.
    ShareBelowOneFen = 9, "a share would be less than one fen";
    /// The total is more than the maximum of a share times the number of shares.
    ShareAboveLimit = 10, "a share would exceed the maximum";
    /// The total cannot be divided into equal shares.
    BadTotal = 11, "the total cannot be divided into equal shares";
    /// The lifetime is zero or too long.
    BadLifetime = 12, "the lifetime of the packet is zero or too long";
    /// The sender of a direct packet is its recipient.
    SenderIsRecipient = 13, "a direct packet cannot be sent to its sender";
    /// The user is not registered.
    UserUnknown = 14, "no such user";
    /// The chat does not exist.
    ChatUnknown = 15, "no such chat";
    /// The caller or a named recipient is not in the chat.
    NotMember = 16, "not a member of the chat";
    /// The chat has the maximum number of members.
    ChatFull = 17, "the chat is full";
    /// The user is not a recipient of the packet.
    NotRecipient = 18, "the packet is for other users";
    /// The passphrase is missing or wrong.
    WrongPassphrase = 19, "the passphrase is wrong";
    /// All shares are claimed. A retry gets the same refusal.
    SoldOut = 20, "all shares are claimed";
    /// The packet expired with shares left. A retry gets the same refusal.
    Expired = 21, "the packet has expired";
    /// The packet may have been created and dropped since the server read its payment.
    CreationTooLate = 22, "the payment of the packet must be read again";
    /// The packet has no refund.
    NothingToRefund = 23, "the packet has no refund";
    /// The login is not the next revision of the stored one, or it has another username.
    LoginChanged = 24, "the login was changed by another request";
    /// Another user has the username.
    UsernameTaken = 25, "the username is taken: choose another one";
    /// The invitation is wrong, has expired or was replaced.
    InvitationInvalid = 26, "the invitation is not valid any more: ask a member for a new one";
    /// Only the owner of a chat removes members and replaces the invitation.
    NotOwner = 27, "only the owner of the chat may do this";
    /// The chat would have members but no owner.
    SuccessorNeeded = 28, "the owner cannot be removed: leave the chat, and a member takes over";
    /// A list or a field of the command is above its limit.
    TooLarge = 29, "a list or a field is too long";
}

impl Refusal {
    /// Whether the refusal is permanent for all users without a share of the packet, so that it can
    /// be cached.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::SoldOut | Self::Expired)
    }
}
