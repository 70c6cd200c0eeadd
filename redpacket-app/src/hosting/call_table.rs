//! All calls between sets. A number is never reused, because nodes of two releases call each other.

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use redpacket_packets::SetId;

use crate::failure::Failure;
use crate::sets::{self, Numbered, Sets};
use crate::{audit, packet, pay, recovery, tenpay};

macro_rules! set_calls {
    ($($number:literal => $call:ty,)+) => {
        $(impl Numbered for $call {
            const NUMBER: u16 = $number;
        })+

        /// Runs the call with this number, and returns its encoded reply.
        pub(crate) fn run(sets: &Sets, set: SetId, number: u16, body: Bytes) -> BoxFuture<'_, Result<Bytes, Failure>> {
            match number {
                $($number => sets.run_encoded::<$call>(set, body).boxed(),)+
                _ => ready(Err(Failure::NotApplied(format!("this node lacks the call {number}")))).boxed(),
            }
        }
    };
}

set_calls! {
    1 => packet::open::Grab,
    2 => packet::open::Open,
    3 => packet::visits::GetPacket,
    4 => packet::visits::GetChatOfPacket,
    5 => packet::users::GetUser,
    6 => packet::chats::UseChat,
    7 => packet::chats::LeaveChat,
    8 => packet::chats::ListMembers,
    9 => packet::chats::CheckMembers,
    10 => packet::chats::GetAudience,
    11 => tenpay::pending_credits::BookCredit,
    12 => tenpay::settlement::AwaitTransfer,
    13 => tenpay::transfer_batch::BookTransfers,
    14 => tenpay::statement::GetOrderSubjects,
    15 => pay::merchant_orders::GetOrder,
    16 => audit::cluster::AuditSet,
    17 => audit::clearing::GetClearing,
    18 => sets::GetReadOnly,
    19 => recovery::payments::ListPayments,
    20 => recovery::payments::RepairPayments,
    21 => recovery::packets::VoidPacket,
}
