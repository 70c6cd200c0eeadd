//! The calls of a phone that probe a payment node under frozen faults. Besides [`check_progress`],
//! money must flow between sets that serve.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use redpacket_client::phone::{PhoneClient, PhoneError, Session, StatementLineKind};
use redpacket_packets::SetId;
use tokio::time::{Instant, sleep, timeout};

use super::accounts::probing_user;
use super::ledger_workload::Payer;
use super::packet_workload::{phone_client, register};
use super::run::Run;
use crate::harness::liveness::{Failure, Probe, RECOVERY_TIME, check_progress};

/// A call that takes longer has not failed quickly. The server tries a command for 8 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A call that takes longer has not been served.
const MAX_SUCCESS_TIME: Duration = Duration::from_secs(3);
const CHAT_NAME: &str = "probe";

pub(crate) struct Probes {
    run: Rc<Run>,
    /// One for each set.
    sessions: Vec<Session>,
}

fn client_of(node: u64) -> PhoneClient {
    phone_client([node]).without_retries().with_timeout(CALL_TIMEOUT)
}

async fn call<T>(
    name: &'static str,
    call: impl Future<Output = Result<T, PhoneError>>,
) -> Result<(), Failure> {
    let began = Instant::now();
    match call.await {
        Ok(_) if began.elapsed() > MAX_SUCCESS_TIME => {
            Err(Failure::Failed(name, format!("it has taken {:?}", began.elapsed())))
        }
        Ok(_) => Ok(()),
        Err(PhoneError::TimedOut) => Err(Failure::TooSlow(name)),
        Err(error) => Err(Failure::Failed(name, error.to_string())),
    }
}

fn set_of(unit: u32) -> SetId {
    SetId(u16::try_from(unit - 1).expect("a few sets"))
}

impl Probes {
    pub(crate) async fn create(run: &Rc<Run>) -> Result<Self, String> {
        let client = phone_client(run.app.members());
        let sessions = run.plan.sets().map(|set| register(&client, probing_user(set)));
        Ok(Self { run: Rc::clone(run), sessions: try_join_all(sessions).await? })
    }

    /// Reports what does not hold under the frozen faults.
    pub(crate) async fn check(&self) {
        let app = &self.run.app;
        let progress = check_progress(app, self).await;

        let units = self.run.plan.app.units;
        if units == 1 {
            // There is no other set to which money could flow.
            return;
        }

        let flows = (1..=units).filter_map(|from| {
            let to = from % units + 1;
            let nodes = [progress.serving(app, from)?, progress.serving(app, to)?];
            let [source, target] = [from, to].map(|unit| set_of(unit).ledger_shard().0);
            progress
                .connectivity
                .are_joined(source, target)
                .then(|| self.check_flow(from, to, nodes))
        });
        join_all(flows).await;
    }

    /// Transfers a fen from one set to another. `nodes` serve the two.
    async fn check_flow(&self, from: u32, to: u32, nodes: [u64; 2]) {
        let [payer, payee] = [from, to].map(|unit| probing_user(set_of(unit)).account());
        let outcome = Payer::of_nodes(&self.run, [nodes[0]]).send_one_fen(payer, payee).await;
        let client = client_of(nodes[1]);
        let has_arrived = async {
            loop {
                sleep(Duration::from_millis(500)).await;
                let statement = client.statement(self.session(to), 0, 0).await;
                let mut lines = statement.into_iter().flat_map(|statement| statement.lines);
                if lines.any(|it| it.kind == StatementLineKind::Transfer && it.amount_fen > 0) {
                    return;
                }
            }
        };
        if timeout(RECOVERY_TIME, has_arrived).await.is_err() {
            self.run.world.report(format!("no flow: money from unit {from} to {to}: {outcome:?}"));
        }
    }

    fn session(&self, unit: u32) -> &Session {
        &self.sessions[unit as usize - 1]
    }

    fn new_id(&self, unit: u32) -> [u8; 16] {
        set_of(unit).id(u128::from(self.run.world.next_number()) << 8).to_be_bytes()
    }
}

impl Probe for Probes {
    /// Writes to the ledger shard.
    async fn write(&self, node: u64, unit: u32) -> Result<(), Failure> {
        let client = client_of(node);
        call("top-up", client.top_up(self.session(unit), self.new_id(unit), 1)).await?;
        *self.run.history.borrow_mut().top_ups.entry(set_of(unit)).or_default() += 1;
        Ok(())
    }

    /// Also writes to the packet shard.
    async fn exercise(&self, node: u64, unit: u32) -> Result<(), Failure> {
        self.write(node, unit).await?;
        let client = client_of(node);
        call("chats", client.create_chat(self.session(unit), self.new_id(unit), CHAT_NAME)).await
    }
}
