//! Encodes a batch of transfers and decodes its results in the *packed* form that `ledger.proto`
//! defines: one byte string of fixed-size records instead of a protobuf message for each transfer.
//! A transfer takes 80 bytes and a result 16.

use crate::transfer::{Transfer, TransferReceipt};

const TRANSFER_BYTES: usize = 80;
const RESULT_BYTES: usize = 16;
/// The flag that is set in a result if the payer was debited and the money is still on its way to
/// the payee's shard.
const IN_TRANSIT: u16 = 1;

pub(crate) fn encode<'a>(transfers: impl ExactSizeIterator<Item = &'a Transfer>) -> Vec<u8> {
    let mut packed = Vec::with_capacity(transfers.len() * TRANSFER_BYTES);
    transfers.for_each(|transfer| encode_transfer(transfer, &mut packed));
    packed
}

/// Not generic, so that it is compiled once, with the options of this crate.
fn encode_transfer(transfer: &Transfer, packed: &mut Vec<u8>) {
    let Transfer { id, debit, credit, amount_fen, code, memo } = transfer;
    for part in
        [&id[..], debit, credit, memo, &amount_fen.to_be_bytes(), &code.to_be_bytes(), &[0; 6]]
    {
        packed.extend_from_slice(part);
    }
}

/// Decodes the results of `count` transfers. Each is a receipt or an error number. Returns `None`
/// if `packed` has the wrong length.
pub(crate) fn decode(packed: &[u8], count: usize) -> Option<Vec<Result<TransferReceipt, u16>>> {
    let (results, rest) = packed.as_chunks::<RESULT_BYTES>();
    if results.len() != count || !rest.is_empty() {
        return None;
    }
    Some(results.iter().map(decode_result).collect())
}

fn decode_result(bytes: &[u8; RESULT_BYTES]) -> Result<TransferReceipt, u16> {
    // The journal number (j), the error number of a refusal (r), and the flags (f).
    let [j0, j1, j2, j3, j4, j5, j6, j7, r0, r1, f0, f1, ..] = *bytes;
    match u16::from_be_bytes([r0, r1]) {
        0 => Ok(TransferReceipt {
            journal: u64::from_be_bytes([j0, j1, j2, j3, j4, j5, j6, j7]),
            is_in_transit: u16::from_be_bytes([f0, f1]) & IN_TRANSIT != 0,
        }),
        refusal => Err(refusal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_is_encoded_in_80_bytes() {
        let transfer = Transfer {
            id: [1; 16],
            debit: [2; 16],
            credit: [3; 16],
            amount_fen: -2,
            code: 0x0506,
            memo: [4; 16],
        };
        let bytes = encode([transfer, transfer].iter());
        assert_eq!(bytes.len(), 2 * TRANSFER_BYTES);
        let parts: Vec<&[u8]> = bytes[..64].chunks(16).collect();
        assert_eq!(parts, [[1; 16], [2; 16], [3; 16], [4; 16]]);
        assert_eq!(bytes[64..80], [255, 255, 255, 255, 255, 255, 255, 254, 5, 6, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn reply_of_another_length_is_rejected() {
        let booked = [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 1, 0, 0, 0, 0];
        let refused = [0, 0, 0, 0, 0, 0, 0, 0, 1, 4, 0, 0, 0, 0, 0, 0];
        let reply = [booked, refused].concat();
        assert_eq!(
            decode(&reply, 2),
            Some(vec![Ok(TransferReceipt { journal: 0x0102, is_in_transit: true }), Err(0x0104)])
        );
        for (reply, count) in [(&reply[..], 1), (&reply[..], 3), (&reply[..31], 2), (&[], 1)] {
            assert_eq!(decode(reply, count), None);
        }
    }
}
