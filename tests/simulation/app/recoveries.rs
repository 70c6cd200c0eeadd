//! A set loses its majority while clients pay, and continues from survivors that are behind. The
//! lost nodes return, and the operator books the differences. Acknowledged writes of that set may
//! be gone, so the invariants are about the money: each payment between sets is in both journals,
//! every escrow is paid out, and the operator was told of each fen that was issued for the repair.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use redpacket_ledger::{AccountKey, Command, LedgerMachine, Repair, Reply};
use redpacket_packets::{PacketPhase, SetId};
use redpacket_proto::admin::v1::audits_client::AuditsClient;
use redpacket_proto::admin::v1::{AuditRequest, UnlockReply, UnlockRequest};
use tercet_admin::placement::MembershipChange;
use tercet_machine::{Context, Interceptor, Machine as _, Rows, ShardId, intercept};
use tokio::time::sleep;

use super::accounts::account;
use super::final_state::{self, FinalState};
use super::history::Outcome;
use super::ledger_workload::{self, Payer};
use super::packet_workload;
use super::plan::Plan;
use super::run::Run;
use crate::harness::admin::channel;
use crate::harness::cluster::Cluster;
use crate::harness::disaster::recover;
use crate::harness::nemesis::Fault;
use crate::harness::node::Stop;
use crate::harness::operator::change_members;
use crate::harness::seeds::{Counts, assert_reported, check_seeds};
use crate::harness::server::{Server, node_id};
use crate::harness::world::{Phase, Report, Summary, pause, run_world};

const SET: SetId = SetId(0);
const TIME_BUDGET: Duration = Duration::from_secs(15);
/// What the clients report if an acknowledged write is gone, as it may be here.
const EXPECTED_LOSSES: [&str; 4] = ["stale read", "arrival", "outcome", "unexpected"];

struct Disaster {
    run: Rc<Run>,
    lost: Vec<u64>,
    /// The nodes with the last replica of the ledger shard and of the packet shard.
    survivors: [u64; 2],
}

impl Disaster {
    /// If the set `is_split`, its shards have different survivors, as in the middle of a move. So
    /// they continue from different moments.
    async fn prepare(run: &Rc<Run>, is_split: bool) -> Result<Self, String> {
        let status = run.app.status().await;
        let (_, leader) = status.leader(SET.ledger_shard().0).ok_or("set-up: no leader")?;
        let mut lost: Vec<u64> = leader.members.iter().map(|it| node_id(&it.node)).collect();
        let outsider = run.plan.app.node_ids().find(|node| !lost.contains(node));
        let survivor = lost.remove(rand::random_range(0..lost.len()));
        let mut disaster = Self { run: Rc::clone(run), lost, survivors: [survivor; 2] };
        if let Some(outsider) = outsider.filter(|_| is_split) {
            let [old, new] = [survivor, outsider].map(|node| Server::App.name(node));
            disaster.add_voter(SET.ledger_shard(), &new).await?;
            disaster.change(SET.ledger_shard(), MembershipChange::Remove(&old)).await?;
            disaster.survivors[0] = outsider;
        }
        Ok(disaster)
    }

    /// Repeats an operator's step until it succeeds.
    async fn insist<T, E: std::fmt::Debug>(
        &self,
        what: &str,
        step: impl AsyncFn() -> Result<T, E>,
    ) -> Result<T, String> {
        match self.run.world.wait_for(async || step().await.ok()).await {
            Some(result) => Ok(result),
            None => step().await.map_err(|error| format!("progress: cannot {what}: {error:?}")),
        }
    }

    async fn change(&self, shard: ShardId, change: MembershipChange<'_>) -> Result<(), String> {
        let app = &self.run.app;
        self.insist("change the members", async || {
            let (leader, _) = app.status().await.leader(shard.0).ok_or("no leader")?;
            if matches!(change, MembershipChange::Remove(node) if node_id(node) == leader) {
                // Otherwise the removal is refused, and this is repeated.
                let _ =
                    change_members(app, leader, shard.0, MembershipChange::TransferLeader).await;
            }
            let (leader, _) = app.status().await.leader(shard.0).ok_or("no leader")?;
            change_members(app, leader, shard.0, change).await.map_err(|error| format!("{error:?}"))
        })
        .await
    }

    async fn add_voter(&self, shard: ShardId, name: &str) -> Result<(), String> {
        self.change(shard, MembershipChange::Add(name)).await?;
        self.change(shard, MembershipChange::Promote(name)).await
    }

    fn keep_down(&self, nodes: &[u64]) {
        self.run.app.heal_all();
        self.run.app.inject(Fault::Down { nodes: nodes.to_vec(), stop: Stop::Kill });
    }

    /// The survivors stop one after the other. They return when the other members are lost.
    async fn strike(&self) {
        let mut order = self.survivors;
        order.rotate_left(rand::random_range(0..2));
        for down in [&order[..1], &order] {
            pause(1_000..4_000).await;
            self.keep_down(down);
        }
        pause(1_000..5_000).await;
        self.keep_down(&self.lost);
        sleep(Duration::from_secs(3)).await;
    }

    async fn unlock(&self, book: bool) -> Result<UnlockReply, String> {
        self.insist("unlock", async || {
            let mut client =
                AuditsClient::new(channel(Server::App.grpc_address(self.survivors[1])));
            let mut job = 0;
            loop {
                let reply = client.unlock(UnlockRequest { job, book }).await?.into_inner();
                job = reply.audit.as_ref().map_or(0, |audit| audit.job);
                if job == 0 {
                    return Ok::<_, tonic::Status>(reply);
                }
            }
        })
        .await
    }

    /// Returns the differences that were booked.
    async fn repair(&self) -> Result<Vec<String>, String> {
        let (run, payer) = (&self.run, Payer::of_nodes(&self.run, [self.survivors[1]]));
        if let Outcome::Booked(_) = payer.send_one_fen(account(SET, 1), account(SET, 2)).await {
            run.world.report("read-only: the set books a transfer before the unlock".to_owned());
        }
        let listed = self.unlock(false).await?;
        if listed.differences.iter().any(|it| listed.unlocked_sets.contains(&it.set)) {
            return Err(format!("unlock: a set with differences is writable: {listed:?}"));
        }
        let booked = self.unlock(true).await?;
        if !booked.read_only_sets.is_empty() {
            return Err(format!("unlock: a set stays read-only: {booked:?}"));
        }
        let texts: Vec<String> = booked.differences.into_iter().map(|it| it.text).collect();
        texts.iter().for_each(|text| run.world.log(text));
        Ok(texts)
    }

    async fn check_audit(&self) -> Result<(), String> {
        let mut client = AuditsClient::new(channel(Server::App.grpc_address(self.survivors[1])));
        let mut job = 0;
        loop {
            let reply = client.audit(AuditRequest { full: true, job, set: None }).await;
            match reply.map_err(|status| format!("audit: {status}"))?.into_inner() {
                running if running.job != 0 => job = running.job,
                audit if audit.ok => return Ok(()),
                audit => return Err(format!("audit: {:?}", audit.items)),
            }
        }
    }
}

/// What is wrong with the money, or not finished yet.
fn check_money(state: &FinalState, booked: &[String]) -> Vec<String> {
    let mut violations: Vec<_> =
        state.audit_findings.iter().map(|it| format!("audit: {it}")).collect();
    let (mut sent, mut received, mut write_offs) = (BTreeSet::new(), BTreeSet::new(), 0);
    for (shard, ledger) in &state.shards {
        for entry in ledger.journal.values() {
            let payment = |from, to, id| (from, to, entry.serial, id, entry.money.amount);
            sent.extend(entry.sent_payment().map(|(to, id)| payment(*shard, to, id)));
            received.extend(entry.received_payment().map(|(from, id)| payment(from, *shard, id)));
            write_offs += usize::from(matches!(
                (entry.debit, entry.credit),
                (AccountKey::Issue(_), AccountKey::Clearing(..))
            ));
        }
        for (key, escrow) in ledger.accounts.iter().filter(|(_, account)| account.balance.0 > 0) {
            let AccountKey::Escrow(packet) = key else { continue };
            // A payment whose packet was lost is refunded as an orphan, after a day.
            let is_orphan = !state.packets.contains_key(packet)
                && ledger.journal.values().all(|entry| entry.debit != *key);
            if !is_orphan {
                violations.push(format!("escrow: {packet:?} keeps {}", escrow.balance));
            }
        }
    }
    let unmatched = sent.symmetric_difference(&received);
    violations.extend(unmatched.map(|it| format!("cross-shard: {it:?} is in only one journal")));
    let told = booked.iter().filter(|text| text.contains("the operator's loss")).count();
    if write_offs != told {
        violations.push(format!("issued: for {write_offs} payments, of which {told} were listed"));
    }
    let unsettled = state
        .packets
        .values()
        .filter(|view| view.progress.phase == PacketPhase::Live || !view.progress.is_settled());
    violations.extend(unsettled.map(|view| format!("progress: {:?} is not settled", view.id)));
    violations
}

async fn run_phases(run: &Rc<Run>) -> Result<Counts, String> {
    let (phones, _) = run.set_up().await.map_err(|error| format!("set-up: {error}"))?;
    let disaster = Disaster::prepare(run, run.plan.seed.is_multiple_of(2)).await?;
    let mut clients = ledger_workload::start(run);
    let phones = Rc::new(phones);
    clients.extend(packet_workload::start(&phones));
    disaster.strike().await;
    recover(&run.app, &disaster.lost).await.map_err(|error| format!("recover: {error}"))?;
    run.app.heal_all();
    let booked = disaster.repair().await?;
    // The set creates the packets again that it has lost, and of which other sets have copies.
    let repeated = run.world.clients.run(phones.repeat_sends(SET)).await;
    repeated.map_err(|error| format!("the phones have failed: {error}"))?;
    pause(2_000..4_000).await;

    disaster.keep_down(&disaster.lost);
    run.world.begin(Phase::Healed);
    join_all(clients).await;
    let is_settled = async || {
        let state = final_state::read_all(run).await.ok()?;
        check_money(&state, &booked).is_empty().then_some(())
    };
    run.world.wait_for(is_settled).await;
    let state = final_state::read_all(run).await?;
    check_money(&state, &booked).into_iter().for_each(|it| run.world.report(it));
    disaster.check_audit().await?;
    Ok(Counts { unknown: run.history.borrow().unknown_outcomes(), ..state.counts() })
}

fn run_disaster(seed: u64, prepare: fn()) -> Report {
    let mut plan = Plan::quiet(seed);
    // On three nodes all sets are recovered, and the directory.
    (plan.app.nodes, plan.app.units) =
        [(6, 2), (6, 2), (5, 3), (3, 2), (7, 3)][(seed % 5) as usize];
    let mut report = run_world(seed, format!("{plan:?}"), async move |world| {
        prepare();
        let run = Rc::new(Run {
            app: Cluster::start(&world, plan.app.clone()),
            queue: Cluster::start(&world, plan.queue.clone()),
            plan,
            world,
            history: RefCell::default(),
        });
        let counts = Box::pin(run_phases(&run)).await.unwrap_or_else(|violation| {
            run.world.report(violation);
            Counts::default()
        });
        Summary::new(counts, &format!("{:?}", run.history.borrow()))
    });
    report.violations.retain(|it| !EXPECTED_LOSSES.iter().any(|label| it.starts_with(label)));
    report
}

#[test]
fn every_fen_is_accounted_for_after_a_set_has_lost_its_majority() {
    check_seeds("--recovery", TIME_BUDGET, |seed| run_disaster(seed, || ()));
}

/// Books one fen too many for each lost payment.
struct RepairsMiscount;

impl Interceptor<LedgerMachine> for RepairsMiscount {
    fn apply(
        &self,
        machine: &mut LedgerMachine,
        context: &Context,
        mut command: Command,
        rows: &mut Rows,
    ) -> Reply {
        if let Command::Repair(repairs) = &mut command {
            for repair in repairs {
                if let Repair::Sent(payment) = repair {
                    payment.money.amount.0 += 1;
                }
            }
        }
        machine.apply(context, command, rows)
    }
}

#[test]
fn a_repair_with_a_wrong_amount_unlocks_nothing() {
    assert_reported(&["unlock: a set stays read-only"], |seed| {
        run_disaster(seed, || intercept(RepairsMiscount))
    });
}
