//! One node with its simulated machine: its process, its disk and its clock.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt as _;
use tercet_machine::FeatureLevel;
use tercet_replica::simulation::{DiskFault, SimulatedDisk};
use tercet_runtime::simulation::{Host, Process};
use tokio::sync::oneshot;

use super::cluster::Cluster;
use super::nemesis::Faults;
use super::plan::ClusterPlan;
use super::server::start_node;
use super::system_calls::now;
use super::upgrade::next_release;
use super::world::World;

const DISK_DISTRUST: Duration = Duration::from_secs(14);

/// How a node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// SIGTERM.
    Terminate,
    /// SIGKILL.
    Kill,
    PowerFailure,
}

pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) disk: SimulatedDisk,
    host: Host,
    data_dir: PathBuf,
    process: RefCell<Option<Process>>,
    terminate: Cell<Option<oneshot::Sender<()>>>,
    disk_fault: Cell<Option<DiskFault>>,
    disk_was_slow_at: Cell<Option<Duration>>,
    /// The disk had a fault since the node's start, so the node may exit with an error.
    may_fail: Cell<bool>,
    /// The feature level of the release that was started last.
    pub(super) release: Cell<Option<FeatureLevel>>,
}

impl Node {
    pub(super) fn new(world: &World, plan: &ClusterPlan, node: u64) -> Self {
        let address = plan.server.host(node);
        for peer in plan.node_ids().filter(|peer| plan.zone_of(*peer) != plan.zone_of(node)) {
            world.network.set_latency(address, plan.server.host(peer), plan.zone_latency);
        }
        let data_dir = world.folder.join(plan.server.name(node));
        Self {
            id: node,
            disk: SimulatedDisk::mount(&data_dir),
            host: Host::new(&world.network, address),
            data_dir,
            process: RefCell::default(),
            terminate: Cell::default(),
            disk_fault: Cell::default(),
            disk_was_slow_at: Cell::default(),
            may_fail: Cell::default(),
            release: Cell::default(),
        }
    }

    pub(super) const fn address(&self) -> IpAddr {
        self.host.address()
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.borrow().is_some()
    }

    pub(super) fn has_wrong_clock(&self) -> bool {
        self.host.clock_offset_ms() != 0
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        if let Some(process) = &*self.process.borrow() {
            process.set_paused(is_paused);
        }
    }

    /// Makes the process, the disk and the clock as `faults` say.
    pub(super) fn apply(&self, faults: &Faults) {
        self.set_paused(faults.is_paused(self.id));
        self.host.set_clock_offset_ms(faults.clock_offset_ms(self.id));
        let fault = faults.disk_fault(self.id);
        self.disk.set_fault(fault);
        if matches!(self.disk_fault.replace(fault), Some(DiskFault::Slow(_) | DiskFault::Hanging)) {
            self.disk_was_slow_at.set(Some(now()));
        }
        self.may_fail.set(self.may_fail.get() || self.has_fatal_disk_fault());
    }

    /// A node distrusts its disk until that has been fast for a while.
    pub(super) fn may_distrust_disk(&self) -> bool {
        self.disk_was_slow_at.get().is_some_and(|time| now() < time + DISK_DISTRUST)
    }

    fn has_fatal_disk_fault(&self) -> bool {
        matches!(
            self.disk_fault.get(),
            Some(DiskFault::FailingLog | DiskFault::FailingRows | DiskFault::Corrupt(_))
        )
    }

    pub(super) fn start(&self, cluster: &Rc<Cluster>) {
        let id = self.id;
        let process = self.host.start_process();
        let (terminate, terminated) = oneshot::channel();
        let terminated = terminated.map(drop).boxed_local();
        let release = next_release(&cluster.plan, self);
        self.release.set(Some(release));
        let server = start_node(&cluster.plan, id, release, &self.data_dir, terminated);
        self.terminate.set(Some(terminate));
        self.may_fail.set(self.has_fatal_disk_fault());
        self.process.replace(Some(process.clone()));
        let cluster = Rc::clone(cluster);
        process.run(async move {
            let result = server.await;
            let node = cluster.node(id);
            let name = cluster.plan.server.name(id);
            let world = &cluster.world;
            match result {
                Ok(()) => world.log(format!("node {name} has stopped")),
                Err(_) if node.may_fail.get() => world.log(format!("node {name} has failed")),
                Err(_) if cluster.lost.borrow().contains(&id) => {}
                Err(reason) => {
                    world.report(format!("exit: node {name} has no disk fault: {reason}"));
                }
            }
            node.stop(Stop::Kill);
        });
    }

    pub(crate) fn stop(&self, stop: Stop) {
        if stop == Stop::Terminate {
            // Dropping the sender completes the receiver.
            return drop(self.terminate.take());
        }
        let Some(process) = self.process.take() else { return };
        if stop == Stop::PowerFailure {
            process.cut_power();
        } else {
            process.kill();
        }

        self.disk.kill_process();
        if stop == Stop::PowerFailure {
            self.disk.cut_power();
        }
    }
}
