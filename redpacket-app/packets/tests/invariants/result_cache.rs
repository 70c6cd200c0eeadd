//! The cache for those results of opening a packet that can never change.

use redpacket_packets::{CachedResult, PacketId, Refusal, ResultCache, UserId, read};

use crate::shard::{TestShard, lucky};

#[test]
fn a_user_with_a_share_is_never_refused() {
    let mut shard = TestShard::with_users(4);
    let packet = shard.send(lucky(1, 100, 2));
    let first = shard.open(packet, 1).expect("a share is left");
    shard.open(packet, 2).expect("a share is left");
    let refusal = shard.open(packet, 3).expect_err("sold out");
    let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");

    let mut cache = ResultCache::default();
    assert_eq!(cache.get(packet, UserId(3)), None, "the cache is empty");
    cache.insert_claim(&first);
    cache.insert_ended(packet, refusal, view.claimants());
    assert_eq!(cache.get(packet, UserId(1)), Some(CachedResult::Claimed(first)));
    assert_eq!(cache.get(packet, UserId(2)), None, "the credit of this user is not cached");
    assert_eq!(cache.get(packet, UserId(4)), Some(CachedResult::Ended(Refusal::SoldOut)));
}

#[test]
fn only_final_refusals_are_cached() {
    let packet = PacketId::new(0x100);
    for refusal in Refusal::ALL {
        let mut cache = ResultCache::default();
        cache.insert_ended(packet, *refusal, []);
        let is_cached = matches!(refusal, Refusal::SoldOut | Refusal::Expired);
        assert_eq!(cache.get(packet, UserId(1)).is_some(), is_cached, "{refusal}");
    }
}

#[test]
fn the_oldest_entry_is_removed_first() {
    let mut cache = ResultCache::new(2, 2);
    let packets: Vec<PacketId> = (1..=3).map(|number| PacketId::new(number << 8)).collect();
    for packet in [packets[0], packets[0], packets[1], packets[2]] {
        cache.insert_ended(packet, Refusal::Expired, []);
    }
    let is_cached: Vec<bool> =
        packets.iter().map(|packet| cache.get(*packet, UserId(1)).is_some()).collect();
    assert_eq!(is_cached, [false, true, true]);
}
