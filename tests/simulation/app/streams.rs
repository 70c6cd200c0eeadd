//! Phones that keep their event streams through the faults, and put the events together.
//!
//! Invariant: once the cluster is idle, each shows everything that a new stream begins with.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use redpacket_client::Id;
use redpacket_client::phone::{Balance, CreditState, Event, EventStream, PacketState, Session};
use tokio::time::timeout;

use super::packet_workload::phone_client;
use super::run::Run;
use crate::harness::world::pause;

/// A little longer than the pause between two signs of life.
const MAX_SILENCE: Duration = Duration::from_secs(16);

#[derive(Debug, Default)]
struct Screen {
    balance: Option<Balance>,
    packets: BTreeMap<Id, PacketState>,
    shares: BTreeMap<Id, CreditState>,
}

impl Screen {
    fn show(&mut self, event: Event) {
        match event {
            Event::State(state) => {
                let timeline = state.timeline.into_iter().flat_map(|timeline| timeline.items);
                let packets = timeline.map(|item| item.packet).chain(state.sent);
                *self = Self {
                    balance: state.balance,
                    packets: packets.map(|it| (it.packet, it.state)).collect(),
                    shares: state.received.iter().map(|it| (it.packet, it.claim.credit)).collect(),
                };
            }
            Event::Packet(item) => {
                self.packets.insert(item.packet.packet, item.packet.state);
            }
            Event::Received(share) => {
                self.shares.insert(share.packet, share.claim.credit);
            }
            Event::Balance(balance) => self.balance = Some(balance),
            Event::Other => {}
        }
    }

    fn includes(&self, other: &Self) -> bool {
        self.balance == other.balance
            && other.packets.iter().all(|(id, state)| self.packets.get(id) == Some(state))
            && other.shares.iter().all(|(id, credit)| self.shares.get(id) == Some(credit))
    }
}

pub(crate) struct Watcher {
    run: Rc<Run>,
    session: Session,
    chat: Option<Id>,
    screen: RefCell<Screen>,
}

impl Watcher {
    pub(crate) fn start(run: &Rc<Run>, session: &Session, chat: Option<Id>) -> Rc<Self> {
        let watcher = Rc::new(Self {
            run: Rc::clone(run),
            session: session.clone(),
            chat,
            screen: RefCell::default(),
        });
        run.world.clients.run(Rc::clone(&watcher).watch());
        watcher
    }

    async fn connect(&self) -> Option<EventStream> {
        let client = phone_client(self.run.app.members()).starting_at(rand::random::<u8>().into());
        client.events(&self.session, self.chat).await.ok()
    }

    async fn watch(self: Rc<Self>) {
        loop {
            if let Some(mut stream) = self.connect().await {
                while let Ok(Some(event)) = timeout(MAX_SILENCE, stream.next()).await {
                    self.screen.borrow_mut().show(event);
                }
            }
            pause(100..500).await;
        }
    }

    pub(crate) async fn check(&self) {
        let is_complete = self.run.world.wait_for(async || {
            let mut expected = Screen::default();
            expected.show(self.connect().await?.next().await?);
            self.screen.borrow().includes(&expected).then_some(())
        });
        if is_complete.await.is_none() {
            self.run
                .world
                .report(format!("events: the phone of {:?} has missed a change", self.session));
        }
    }
}
