//! The transfer ids that are derived from a packet id, and the assignment of packets to
//! shards.

use redpacket_packets::{OrderId, PacketId, TransferId, credit_id, refund_id, shard_for};
use tercet_machine::ShardId;

fn packet(number: u128) -> PacketId {
    PacketId::of_order(OrderId(number << 8))
}

#[test]
fn the_shard_of_a_packet_does_not_depend_on_the_order_of_shards() {
    let shards = [ShardId(3), ShardId(1), ShardId(2)];
    let sorted = [ShardId(1), ShardId(2), ShardId(3)];
    for number in 0..1_000 {
        assert_eq!(shard_for(packet(number), &shards), shard_for(packet(number), &sorted));
    }
}

#[test]
fn the_shard_of_a_packet_never_changes() {
    let shards: Vec<ShardId> = (1..=4).map(ShardId).collect();
    let shards_of_packets: Vec<u32> =
        (0..16).map(|number| shard_for(packet(number), &shards).0).collect();
    assert_eq!(shards_of_packets, GOLDEN_SHARDS);
}

#[test]
fn packets_are_distributed_evenly_and_move_only_to_a_new_shard() {
    let four_shards: Vec<ShardId> = (1..=4).map(ShardId).collect();
    let five_shards: Vec<ShardId> = (1..=5).map(ShardId).collect();
    let mut packets_per_shard = [0_u32; 6];
    for number in 0..10_000 {
        let (before, after) =
            (shard_for(packet(number), &four_shards), shard_for(packet(number), &five_shards));
        assert!(after == before || after == ShardId(5), "packets move only to the new shard");
        packets_per_shard[usize::try_from(after.0).expect("a small number")] += 1;
    }
    assert!(
        packets_per_shard[1..].iter().all(|count| (1_850..=2_150).contains(count)),
        "{packets_per_shard:?}"
    );
}

#[test]
fn transfer_ids_are_derived_from_the_packet() {
    let id = PacketId::new(0xab_cdef_12ff);
    assert_eq!(id.bits(), 0xab_cdef_1200);
    assert_eq!(credit_id(id, 1), TransferId(0xab_cdef_1201));
    assert_eq!(credit_id(id, 100), TransferId(0xab_cdef_1264));
    assert_eq!(refund_id(id), TransferId(0xab_cdef_12ff));
    assert_eq!(PacketId::new(credit_id(id, 100).0), id);
}

const GOLDEN_SHARDS: [u32; 16] = [2, 1, 2, 2, 1, 1, 3, 4, 3, 2, 1, 2, 4, 2, 2, 2];
