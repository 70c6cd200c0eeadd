//! The set that an id names, and the transfer ids that are derived from a packet id.

use redpacket_packets::{OrderId, PacketId, SetId, TransferId, UserId, credit_id, refund_id};
use tercet_machine::ShardId;

#[test]
fn a_packet_is_in_the_set_of_its_sender_whatever_the_order() {
    for (set, ledger, packets) in [(0, 1, 2), (0x0102, 517, 518), (u16::MAX, 131_071, 131_072)] {
        let set = SetId(set);
        let packet = PacketId::of_order(UserId(set.id(1)), OrderId(u128::MAX));
        assert_eq!((packet.set(), packet.bits() << 16), (set, u128::MAX << 24));
        let shards = [set.ledger_shard(), set.packet_shard()];
        assert_eq!(shards, [ledger, packets].map(ShardId));
        assert_eq!(shards.map(SetId::of_shard), [Some(set); 2]);
    }
    assert_eq!(SetId::of_shard(ShardId::DIRECTORY), None);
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
