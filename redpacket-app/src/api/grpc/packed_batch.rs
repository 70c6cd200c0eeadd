//! Packed batches: transfers and their results as records of fixed length. Decoding thousands of
//! Protocol Buffers messages would cost more than booking them.
//!
//! ```text
//!  transfer, 80 bytes: id 16 | debit 16 | credit 16 | memo 16 | amount_fen 8 | code 2 | flags 2 | currency 2 | zeros 2
//!  result, 16 bytes:   journal 8 | refusal 2 | flags 2 | zeros 4
//! ```
//!
//! Unknown flags are refused, so that they stay available for future use.

use bytes::{BufMut as _, Bytes, BytesMut};
use redpacket_ledger::{AccountId, Effect, Fen, Money, OperationResult, Transfer, TransferId};
use tercet_machine::{DecodeError, Layout as _, Reader};

use super::decode::currency;
use crate::failure::RequestError;
use crate::limits::PACKED_TRANSFER_BYTES;

/// Flag of a transfer: it is linked to the next one, so both are booked or neither.
const LINKED: u16 = 1;
/// Flag of a result: the money is on its way to another shard.
const IN_TRANSIT: u16 = 1;
/// Size of one encoded result.
const RESULT_BYTES: usize = 16;

/// Decodes transfers, each with a flag that is true if it is linked to the next transfer. Refuses:
/// `BadField`.
pub(crate) fn read(packed: &Bytes) -> Result<Vec<(bool, Transfer)>, RequestError> {
    if !packed.len().is_multiple_of(PACKED_TRANSFER_BYTES) {
        return Err(RequestError::BadField);
    }

    let mut input = Reader::new(packed.clone());
    let count = packed.len() / PACKED_TRANSFER_BYTES;
    let mut transfers = Vec::with_capacity(count);
    for _ in 0..count {
        transfers.push(read_transfer(&mut input).map_err(|_| RequestError::BadField)?);
    }
    Ok(transfers)
}

fn read_transfer(input: &mut Reader) -> Result<(bool, Transfer), DecodeError> {
    // The fields in the order of the record.
    let id = TransferId::decode(input)?;
    let debit = AccountId::decode(input)?;
    let credit = AccountId::decode(input)?;
    let memo = input.u128()?;
    let amount = Fen(input.u64()?.cast_signed());
    let code = input.u16()?;
    let flags = input.u16()?;
    let currency = currency(input.u16()?);
    if flags > LINKED || input.u16()? != 0 {
        return Err(DecodeError::Invalid("flags"));
    }

    let transfer = Transfer { id, debit, credit, money: Money { amount, currency }, code, memo };
    Ok((flags == LINKED, transfer))
}

/// Encodes the results.
pub(crate) fn write(answers: impl ExactSizeIterator<Item = OperationResult>) -> Bytes {
    let mut packed = BytesMut::with_capacity(answers.len() * RESULT_BYTES);
    for answer in answers {
        let (journal, refusal) = match answer {
            Ok(effect) => (effect.journal_number().map_or(0, |number| number.0), 0),
            Err(refusal) => (0, refusal.number()),
        };
        let flags = if matches!(answer, Ok(Effect::Sent(_))) { IN_TRANSIT } else { 0 };

        packed.put_u64(journal);
        packed.put_u16(refusal);
        packed.put_u16(flags);
        packed.put_u32(0);
    }
    packed.freeze()
}

#[cfg(test)]
mod tests {
    use redpacket_ledger::{Currency, JournalNumber, Refusal};

    use super::*;

    /// A packed transfer with id 1, debit 2, credit 3, memo 4, amount -5 and code 6.
    fn packed(flags: u16, currency: u16, padding: u16) -> Bytes {
        let mut out = BytesMut::new();
        for number in 1..=4_u128 {
            out.put_u128(number);
        }
        out.put_i64(-5);
        out.put_u16(6);
        out.put_u16(flags);
        out.put_u16(currency);
        out.put_u16(padding);
        out.freeze()
    }

    #[test]
    fn packed_transfer_has_80_bytes_and_no_unknown_flag() {
        let transfer = Transfer {
            id: TransferId(1),
            debit: AccountId(2),
            credit: AccountId(3),
            memo: 4,
            money: Money::cny(-5),
            code: 6,
        };
        assert_eq!(packed(0, 0, 0).len(), PACKED_TRANSFER_BYTES);
        // 156 and 840 are the ISO 4217 numbers of the yuan and the US dollar.
        let batch = Bytes::from([packed(1, 0, 0), packed(0, 156, 0), packed(0, 840, 0)].concat());
        let dollars =
            Transfer { money: Money { currency: Currency(840), ..transfer.money }, ..transfer };
        assert_eq!(read(&batch), Ok(vec![(true, transfer), (false, transfer), (false, dollars)]));
        for invalid in [packed(2, 0, 0), packed(0, 0, 1), packed(0, 0, 0).slice(..79)] {
            assert_eq!(read(&invalid), Err(RequestError::BadField));
        }
    }

    #[test]
    fn packed_result_has_16_bytes() {
        let number = JournalNumber(0x0102);
        let answers =
            [Ok(Effect::Booked(number)), Ok(Effect::Sent(number)), Err(Refusal::IdReused)];
        let bytes = write(answers.into_iter());
        // A result starts with the journal number. The error code and the flag "in transit" follow.
        let row = |tail: [u8; 8]| [vec![0, 0, 0, 0, 0, 0, 1, 2], tail.to_vec()].concat();
        let refused = vec![0, 0, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0];
        assert_eq!(bytes, [row([0; 8]), row([0, 0, 0, 1, 0, 0, 0, 0]), refused].concat());
    }
}
