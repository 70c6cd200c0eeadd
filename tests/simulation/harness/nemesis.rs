//! The nemesis, as in Jepsen: it injects and heals random faults.

use std::net::IpAddr;
use std::time::Duration;

use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{random, random_range};
use tercet_machine::ShardId;
use tercet_replica::limits::REJOIN_CHECK_TIMEOUT;
use tercet_replica::simulation::DiskFault;
use tercet_runtime::simulation::{LinkEffect, LinkFault, Packets};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::node::Stop;
use super::plan::ClusterPlan;
use super::server::GRPC_PORT;
use super::system_calls::now;
use super::world::pause;

const SMALL_STEP_MS: i64 = 2_000;
const MINUTE_MS: i64 = 60_000;
pub(crate) const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
/// What fits into one packet of a link with too small an MTU.
const SMALL_PACKET_BYTES: usize = 1_400;

/// What a plan can choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    Crash,
    Restart,
    Pause,
    BrokenLink,
    BlockedPort,
    LargePackets,
    Partition,
    SlowLinks,
    SickDisk,
    FailingDisk,
    WrongClock,
    /// The clocks of a majority are wrong in the same way.
    BadTimeServer,
    /// All machines, also that of the clients, start again with clocks that are far ahead.
    LateStart,
}

impl FaultKind {
    pub(crate) const ALL: [Self; 13] = [
        Self::Crash,
        Self::Restart,
        Self::Pause,
        Self::BrokenLink,
        Self::BlockedPort,
        Self::LargePackets,
        Self::Partition,
        Self::SlowLinks,
        Self::SickDisk,
        Self::FailingDisk,
        Self::WrongClock,
        Self::BadTimeServer,
        Self::LateStart,
    ];
}

/// A fault, for as long as it lasts.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    Down {
        nodes: Vec<u64>,
        stop: Stop,
    },
    Paused {
        node: u64,
    },
    Links(Links),
    /// No machine reaches these, not even that of the clients.
    Unplugged {
        nodes: Vec<u64>,
    },
    Disk {
        node: u64,
        fault: DiskFault,
    },
    Clocks {
        nodes: Vec<u64>,
        offset_ms: i64,
    },
    LateStart {
        offset_ms: i64,
    },
}

/// A fault of the links from some nodes to others.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    from: Vec<u64>,
    to: Vec<u64>,
    is_mutual: bool,
    packets: Packets,
    effect: LinkEffect,
}

impl Links {
    fn dropped(from: Vec<u64>, to: Vec<u64>) -> Self {
        Self { from, to, is_mutual: random(), packets: Packets::All, effect: LinkEffect::Drop }
    }

    pub(crate) fn cut(from: Vec<u64>, to: Vec<u64>) -> Self {
        Self { is_mutual: true, ..Self::dropped(from, to) }
    }

    pub(crate) fn blocked_port(from: Vec<u64>, to: u64, effect: LinkEffect) -> Self {
        Self { from, to: vec![to], is_mutual: false, packets: Packets::ToPort(GRPC_PORT), effect }
    }

    /// Heartbeats still pass, and batches of entries do not.
    pub(crate) fn without_large_packets(from: Vec<u64>, to: Vec<u64>) -> Self {
        Self { packets: Packets::LargerThan(SMALL_PACKET_BYTES), ..Self::cut(from, to) }
    }

    pub(crate) fn throttled(from: Vec<u64>, to: Vec<u64>) -> Self {
        Self { effect: LinkEffect::Throttle(100_000), ..Self::cut(from, to) }
    }

    /// Four in ten packets are lost on their way.
    pub(crate) fn lossy(from: Vec<u64>, to: Vec<u64>) -> Self {
        Self { from, to, is_mutual: false, packets: Packets::All, effect: LinkEffect::Lose(400) }
    }

    /// The way back is not affected.
    pub(crate) fn in_one_direction(self) -> Self {
        Self { is_mutual: false, ..self }
    }

    fn affects(&self, from: u64, to: u64) -> bool {
        let is_listed = |from, to| self.from.contains(&from) && self.to.contains(&to);
        is_listed(from, to) || (self.is_mutual && is_listed(to, from))
    }
}

/// The faults that exist at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults(Vec<Fault>);

impl Faults {
    pub(super) fn is_down(&self, node: u64) -> bool {
        self.0
            .iter()
            .any(|fault| matches!(fault, Fault::Down { nodes, .. } if nodes.contains(&node)))
    }

    pub(super) fn is_paused(&self, node: u64) -> bool {
        self.0.iter().any(|fault| matches!(fault, Fault::Paused { node: it } if *it == node))
    }

    fn is_unplugged(&self, node: u64) -> bool {
        self.0
            .iter()
            .any(|fault| matches!(fault, Fault::Unplugged { nodes } if nodes.contains(&node)))
    }

    pub(super) fn disk_fault(&self, node: u64) -> Option<DiskFault> {
        self.0.iter().find_map(|fault| match fault {
            Fault::Disk { node: it, fault } if *it == node => Some(*fault),
            _ => None,
        })
    }

    /// How far the clocks of the clients, and of all nodes, are ahead.
    pub(super) fn common_offset_ms(&self) -> Option<i64> {
        self.0.iter().find_map(|fault| match fault {
            Fault::LateStart { offset_ms } => Some(*offset_ms),
            _ => None,
        })
    }

    pub(crate) fn has_other_time_than_clients(&self) -> bool {
        self.0.iter().any(|fault| matches!(fault, Fault::Clocks { .. }))
    }

    /// By how much the time of a shard may lag. A node follows a small step back. If another fault
    /// leaves a leader with only this clock and one more, it cannot tell which is right.
    pub(super) fn possible_time_lag(&self) -> Duration {
        let is_small_step_back = |fault: &Fault| matches!(fault, Fault::Clocks { offset_ms, .. } if *offset_ms == -SMALL_STEP_MS);
        let may_lag = self.0.len() > 1 && self.0.iter().any(is_small_step_back);
        Duration::from_millis(if may_lag { SMALL_STEP_MS.unsigned_abs() } else { 0 })
    }

    pub(super) fn clock_offset_ms(&self, node: u64) -> i64 {
        let offset_ms = self.0.iter().find_map(|fault| match fault {
            Fault::Clocks { nodes, offset_ms } if nodes.contains(&node) => Some(*offset_ms),
            _ => None,
        });
        offset_ms.or_else(|| self.common_offset_ms()).unwrap_or(0)
    }

    fn links(&self, from: u64, to: u64) -> impl Iterator<Item = &Links> {
        self.0.iter().filter_map(move |fault| match fault {
            Fault::Links(links) if links.affects(from, to) => Some(links),
            _ => None,
        })
    }

    /// Whether clients can expect answers from the node.
    pub(crate) fn is_answering(&self, node: u64) -> bool {
        !self.is_down(node) && !self.is_paused(node) && !self.is_unplugged(node)
    }

    /// Whether nothing is wrong with the node, apart from its clock and its links.
    pub(crate) fn is_healthy(&self, node: u64) -> bool {
        // With no other fault, a node passes the calls for a damaged replica on. But every call
        // needs the node's own directory, so without that it must say that it is not ready.
        let has_only_damage = matches!(
            self.0[..],
            [Fault::Disk { fault: DiskFault::DamagedRows(shard), .. }] if shard != ShardId::DIRECTORY
        );
        self.is_answering(node) && (self.disk_fault(node).is_none() || has_only_damage)
    }

    /// Whether the link between two nodes has no fault in either direction.
    pub(crate) fn are_linked(&self, first: u64, second: u64) -> bool {
        self.links(first, second).chain(self.links(second, first)).next().is_none()
    }

    /// Whether a disk or a link works badly, so that calls and checks succeed by chance.
    pub(crate) fn has_gray_failure(&self) -> bool {
        self.0.iter().any(|fault| match fault {
            Fault::Links(links) => {
                matches!(links.effect, LinkEffect::Lose(_) | LinkEffect::Throttle(_))
            }
            // After each restart such a node acknowledges entries until it applies one. Beside
            // another fault, it then completes a majority for a moment.
            Fault::Disk { fault: DiskFault::FailingRows, .. } => self.0.len() > 1,
            Fault::Disk { fault, .. } => matches!(fault, DiskFault::Slow(_)),
            _ => false,
        })
    }

    pub(crate) fn drop_large_packets(&self) -> bool {
        self.0.iter().any(|fault| {
            matches!(fault, Fault::Links(Links { packets: Packets::LargerThan(_), .. }))
        })
    }

    /// `hosts` are all machines of the run.
    pub(super) fn link_faults(&self, plan: &ClusterPlan, hosts: &[IpAddr]) -> Vec<LinkFault> {
        let mut faults = Vec::new();
        for node in plan.node_ids() {
            let from = plan.server.host(node);
            for peer in plan.node_ids().filter(|peer| *peer != node) {
                faults.extend(self.links(node, peer).map(|&Links { packets, effect, .. }| {
                    LinkFault { from, to: plan.server.host(peer), packets, effect }
                }));
            }
            for &to in hosts.iter().filter(|to| self.is_unplugged(node) && **to != from) {
                let fault = LinkFault { from, to, packets: Packets::All, effect: LinkEffect::Drop };
                faults.extend([fault, LinkFault { from: to, to: from, ..fault }]);
            }
        }
        faults
    }

    /// Two wrong clocks could form a majority by a small amount, which no node can notice.
    pub(super) fn allow(&self, new: &Fault) -> bool {
        let is_of_clocks =
            |fault: &Fault| matches!(fault, Fault::Clocks { .. } | Fault::LateStart { .. });
        !is_of_clocks(new) || !self.0.iter().any(is_of_clocks)
    }

    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn push(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    pub(super) fn remove_throttles_of(&mut self, node: u64) {
        self.0.retain(|fault| {
            !matches!(fault, Fault::Links(Links { to, effect: LinkEffect::Throttle(_), .. }) if *to == [node])
        });
    }

    pub(super) fn remove_random(&mut self) -> Fault {
        self.0.remove(random_range(0..self.0.len()))
    }
}

/// Injects and heals faults until the end of the plan's fault phase. Some are left.
pub(crate) async fn inject_faults(cluster: &Cluster) {
    let plan = &cluster.plan;
    let end = now() + plan.fault_phase;
    let mut rejoined_at = Duration::ZERO;
    while now() < end {
        pause(if rand::random_ratio(1, 4) { 2_000..6_000 } else { 50..1_000 }).await;
        let count = cluster.faults().len();
        if random_range(0..=plan.max_faults) < count {
            if matches!(cluster.heal_one(), Fault::Down { .. }) {
                rejoined_at = now() + REJOIN_CHECK_TIMEOUT;
            }
        } else if count < plan.max_faults {
            inject_random_fault(cluster).await;
        }
    }
    // A starting node that cannot ask a leader whether it has lost entries waits before it votes.
    // Until then it is no part of a majority.
    sleep(rejoined_at.saturating_sub(now())).await;
    // A run that freezes no fault would demand no progress during one.
    if cluster.faults().len() == 0 {
        inject_random_fault(cluster).await;
    }
}

async fn inject_random_fault(cluster: &Cluster) {
    let Some(kind) = cluster.plan.faults.choose(&mut rand::rng()) else { return };
    let node = choose_victim(cluster).await;
    cluster.inject(random_fault(&cluster.plan, *kind, node));
}

fn one_of<T: Copy>(choices: &[T]) -> T {
    *choices.choose(&mut rand::rng()).expect("there is a choice")
}

/// Between `min` and all of the nodes.
fn some_nodes(plan: &ClusterPlan, min: u64) -> Vec<u64> {
    let count = usize::try_from(random_range(min..=plan.nodes)).expect("a small number");
    plan.node_ids().sample(&mut rand::rng(), count)
}

fn all_but(plan: &ClusterPlan, nodes: &[u64]) -> Vec<u64> {
    plan.node_ids().filter(|node| !nodes.contains(node)).collect()
}

/// Most faults matter most at a leader, so half of them hit one.
async fn choose_victim(cluster: &Cluster) -> u64 {
    let shard = random_range(cluster.plan.shards());
    let status = if random() { Some(cluster.status().await) } else { None };
    let leader = status.as_ref().and_then(|status| status.leader(shard));
    leader.map_or_else(|| random_range(cluster.plan.node_ids()), |(node, _)| node)
}

fn random_fault(plan: &ClusterPlan, kind: FaultKind, node: u64) -> Fault {
    let others = all_but(plan, &[node]);
    let peers = if random() { vec![one_of(&others)] } else { others.clone() };
    let zone = plan.node_ids().filter(|it| plan.zone_of(*it) == plan.zone_of(node)).collect();
    let group = match random_range(0..8) {
        0 => some_nodes(plan, 2),
        1 => zone,
        _ => vec![node],
    };
    match kind {
        FaultKind::Crash => {
            Fault::Down { nodes: group, stop: one_of(&[Stop::Kill, Stop::PowerFailure]) }
        }
        FaultKind::Restart => Fault::Down { nodes: vec![node], stop: Stop::Terminate },
        FaultKind::Pause => Fault::Paused { node },
        FaultKind::BrokenLink => {
            let peers = others.into_iter().sample(&mut rand::rng(), random_range(1..=3));
            Fault::Links(Links::dropped(vec![node], peers))
        }
        FaultKind::BlockedPort => {
            let effect = one_of(&[LinkEffect::Drop, LinkEffect::Reject]);
            Fault::Links(Links::blocked_port(peers, node, effect))
        }
        FaultKind::LargePackets => Fault::Links(Links {
            packets: Packets::LargerThan(SMALL_PACKET_BYTES),
            ..Links::dropped(vec![node], peers)
        }),
        FaultKind::Partition if rand::random_ratio(1, 3) => Fault::Unplugged { nodes: group },
        FaultKind::Partition => Fault::Links(Links::dropped(all_but(plan, &group), group)),
        FaultKind::SlowLinks => Fault::Links(Links {
            effect: one_of(&[LinkEffect::Lose(30), LinkEffect::Throttle(100_000)]),
            ..Links::dropped(others, vec![node])
        }),
        FaultKind::SickDisk => {
            let slow = DiskFault::Slow(Duration::from_millis(random_range(1..1_000)));
            Fault::Disk { node, fault: one_of(&[slow, DiskFault::Hanging, DiskFault::NearlyFull]) }
        }
        FaultKind::FailingDisk => {
            let mut faults =
                vec![DiskFault::FailingLog, DiskFault::FailingRows, DiskFault::Corrupt(3)];
            // Each shard can be damaged on one node only, so that a good copy remains.
            let shards = plan.shards().filter(|shard| u64::from(*shard) % plan.nodes + 1 == node);
            faults.extend(shards.map(|shard| DiskFault::DamagedRows(ShardId(shard))));
            Fault::Disk { node, fault: one_of(&faults) }
        }
        FaultKind::WrongClock => Fault::Clocks {
            nodes: vec![node],
            offset_ms: one_of(&[-1, 1]) * one_of(&[SMALL_STEP_MS, 20 * MINUTE_MS, 300 * DAY_MS]),
        },
        FaultKind::BadTimeServer => Fault::Clocks {
            nodes: some_nodes(plan, plan.nodes / 2 + 1),
            offset_ms: one_of(&[-1, 1]) * one_of(&[120 * MINUTE_MS, 30 * DAY_MS]),
        },
        FaultKind::LateStart => {
            Fault::LateStart { offset_ms: one_of(&[120 * MINUTE_MS, 30 * DAY_MS]) }
        }
    }
}
