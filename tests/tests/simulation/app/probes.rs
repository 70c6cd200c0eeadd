//! The calls of a phone that probe a payment node under frozen faults.

use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;
use redpacket_client::phone::{PhoneClient, PhoneError, Session};
use redpacket_packets::SetId;

use super::accounts::probing_user;
use super::packet_workload::{phone_client, register};
use super::run::Run;
use crate::harness::liveness::{Failure, Probe};
use crate::harness::world::World;

/// A call that takes longer has not failed quickly. The server tries a command for 8 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CHAT_NAME: &str = "probe";

pub(crate) struct Probes {
    world: Rc<World>,
    /// One for each set.
    sessions: Vec<Session>,
}

fn client_of(node: u64) -> PhoneClient {
    phone_client([node]).without_retries().with_timeout(CALL_TIMEOUT)
}

fn failure(call: &'static str, error: &PhoneError) -> Failure {
    match error {
        PhoneError::TimedOut => Failure::TooSlow(call),
        _ => Failure::Failed(call, error.to_string()),
    }
}

impl Probes {
    pub(crate) async fn create(run: &Run) -> Result<Self, String> {
        let client = phone_client(run.app.members());
        let sessions = run.plan.sets().map(|set| register(&client, probing_user(set)));
        Ok(Self { world: Rc::clone(&run.world), sessions: try_join_all(sessions).await? })
    }

    /// The session of a unit's set, and a new id in that set.
    fn prepare(&self, unit: u32) -> (&Session, [u8; 16]) {
        let session = &self.sessions[unit as usize - 1];
        let set = SetId::of(u128::from_be_bytes(session.user));
        (session, set.id(u128::from(self.world.next_number()) << 8).to_be_bytes())
    }
}

impl Probe for Probes {
    /// Writes to the ledger shard.
    async fn write(&self, node: u64, unit: u32) -> Result<(), Failure> {
        let (session, id) = self.prepare(unit);
        client_of(node).top_up(session, id, 1).await.map_err(|error| failure("top-up", &error))
    }

    /// Also writes to the packet shard.
    async fn exercise(&self, node: u64, unit: u32) -> Result<(), Failure> {
        self.write(node, unit).await?;
        let (session, id) = self.prepare(unit);
        let created = client_of(node).create_chat(session, id, CHAT_NAME).await;
        created.map(drop).map_err(|error| failure("chats", &error))
    }
}
