//! The transfer ids that are derived from a packet id, and the assignment of packets to Raft
//! groups.

use redpacket_packets::{OrderId, PacketId, TransferId, credit_id, group_for, refund_id};
use tercet_machine::GroupId;

fn packet(number: u128) -> PacketId {
    PacketId::of_order(OrderId(number << 8))
}

#[test]
fn the_group_of_a_packet_does_not_depend_on_the_order_of_groups() {
    let groups = [GroupId(3), GroupId(1), GroupId(2)];
    let sorted = [GroupId(1), GroupId(2), GroupId(3)];
    for number in 0..1_000 {
        assert_eq!(group_for(packet(number), &groups), group_for(packet(number), &sorted));
    }
}

#[test]
fn the_group_of_a_packet_never_changes() {
    let groups: Vec<GroupId> = (1..=4).map(GroupId).collect();
    let groups_of_packets: Vec<u32> =
        (0..16).map(|number| group_for(packet(number), &groups).0).collect();
    assert_eq!(groups_of_packets, GOLDEN_GROUPS);
}

#[test]
fn packets_are_distributed_evenly_and_move_only_to_a_new_group() {
    let four_groups: Vec<GroupId> = (1..=4).map(GroupId).collect();
    let five_groups: Vec<GroupId> = (1..=5).map(GroupId).collect();
    let mut packets_per_group = [0_u32; 6];
    for number in 0..10_000 {
        let (before, after) =
            (group_for(packet(number), &four_groups), group_for(packet(number), &five_groups));
        assert!(after == before || after == GroupId(5), "packets move only to the new group");
        packets_per_group[usize::try_from(after.0).expect("a small number")] += 1;
    }
    assert!(
        packets_per_group[1..].iter().all(|count| (1_850..=2_150).contains(count)),
        "{packets_per_group:?}"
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

const GOLDEN_GROUPS: [u32; 16] = [2, 1, 2, 2, 1, 1, 3, 4, 3, 2, 1, 2, 4, 2, 2, 2];
