//! Chooses the stream of the outbox on which a record travels to another shard.

use tercet_machine::OutboxStream;

/// The outbox stream for records about the queue `name`. Records of one stream are delivered in
/// order, and streams do not delay each other. The number of streams is limited, so queues share
/// one if their names have the same hash. Stream 0 is reserved for records about a whole shard.
///
/// Source: FNV-1a (Fowler, Noll, Vo), 32 bits, folded to 16.
pub(crate) fn outbox_stream(name: &str) -> OutboxStream {
    const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
    const FNV_PRIME: u32 = 0x0100_0193;
    let hash = name
        .bytes()
        .fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME));

    let [a, b, c, d] = hash.to_be_bytes();
    OutboxStream(u16::from_be_bytes([a ^ c, b ^ d]).max(1))
}
