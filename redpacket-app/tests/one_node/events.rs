//! What the event streams of phones are told.

use redpacket_client::phone::{CreditState, Event, EventStream, PacketState, PhoneClient};
use tokio::time::timeout;

use crate::node::{WAIT_TIMEOUT, start};
use crate::phone::{CHAT, acting_for, create_chat, direct_packet, lucky_packet, register};

const SENDER: u128 = 1;
const NEIGHBOUR: u128 = 2;
/// A member in another set.
const STRANGER: u128 = 1 << 112 | 2;

async fn prepare(phone: &PhoneClient) {
    for user in [SENDER, NEIGHBOUR, STRANGER] {
        register(phone, user, 10_000).await;
    }
    create_chat(phone, SENDER, &[NEIGHBOUR, STRANGER]).await;
}

async fn listen(phone: &PhoneClient, user: u128) -> EventStream {
    let mut stream =
        phone.events(&acting_for(user), Some(CHAT.to_be_bytes())).await.expect("a stream");
    assert!(matches!(stream.next().await, Some(Event::State(_))), "the first event is the state");
    stream
}

/// Reads up to the first event that matches. Returns the size of that event.
async fn wait_for(stream: &mut EventStream, mut matches: impl FnMut(Event) -> bool) -> usize {
    let found = timeout(WAIT_TIMEOUT, async {
        loop {
            let before = stream.bytes_read();
            if matches(stream.next().await.expect("the stream stays open")) {
                return stream.bytes_read() - before;
            }
        }
    });
    found.await.expect("the event comes in time")
}

#[tokio::test]
async fn a_packet_and_its_share_are_told_in_small_events_in_any_set() {
    let (node, _) = start(&["--open-registration"]).await;
    let phone = node.phone_with_retries();
    prepare(&phone).await;
    let mut senders_stream = listen(&phone, SENDER).await;

    for (order, user) in [(0x500, NEIGHBOUR), (0x600, STRANGER)] {
        let mut stream = listen(&phone, user).await;
        let sent = phone.send(&acting_for(SENDER), &lucky_packet(order, 100, 1), "").await;
        let id = sent.expect("sent").packet;
        let bytes =
            wait_for(&mut stream, |it| matches!(it, Event::Packet(it) if it.packet.packet == id))
                .await;
        assert!(bytes < 1000, "{bytes} bytes");

        phone.open(&acting_for(user), id, "").await.expect("opened");
        wait_for(
            &mut stream,
            |it| matches!(it, Event::Received(it) if it.claim.credit == CreditState::Arrived),
        )
        .await;
        wait_for(&mut senders_stream, |event| {
            let Event::Packet(item) = event else { return false };
            item.packet.packet == id && item.packet.state == PacketState::SoldOut
        })
        .await;
    }
}

#[tokio::test]
async fn whoever_has_left_a_chat_learns_nothing_of_its_packets() {
    let (node, _) = start(&["--open-registration"]).await;
    let phone = node.phone_with_retries();
    prepare(&phone).await;
    let mut stream = listen(&phone, NEIGHBOUR).await;
    let sender = acting_for(SENDER);

    phone.leave_chat(&acting_for(NEIGHBOUR), CHAT.to_be_bytes()).await.expect("left");
    phone.send(&sender, &lucky_packet(0x500, 100, 1), "").await.expect("sent");
    let direct =
        phone.send(&sender, &direct_packet(0x600, NEIGHBOUR, 100), "").await.expect("sent");
    phone.open(&acting_for(NEIGHBOUR), direct.packet, "").await.expect("opened");

    wait_for(&mut stream, |event| match event {
        Event::Packet(item) => {
            assert_eq!(item.packet.chat, None);
            false
        }
        Event::Balance(balance) => balance.balance_fen > 10_000,
        Event::State(state) => state.balance.is_some_and(|it| it.balance_fen > 10_000),
        _ => false,
    })
    .await;
}
