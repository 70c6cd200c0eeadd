//! The simulated machines of the nodes, and their service manager.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use clap::Parser as _;
use futures::FutureExt as _;
use tercet_queue_server::{Config, run_simulated};
use tercet_replica::simulation::{DiskFault, SimulatedDisk};
use tercet_runtime::simulation::{Host, Network, Process};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::plan::{Feature, Plan};
use super::run::Run;
use super::system_calls::now;

pub(crate) const GRPC_PORT: u16 = 7101;
const HTTP_PORT: u16 = 7201;
/// The machine of the clients, the load balancer, the subscriber and the operator.
pub(crate) const CLIENT_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));
const DISK_DISTRUST: Duration = Duration::from_secs(14);
const RESTART_INTERVAL: Duration = Duration::from_millis(500);

/// Nodes without TLS accept each other only on loopback addresses.
pub(crate) fn host_of(node: u64) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, u8::try_from(node).expect("a small id")).into()
}

pub(crate) fn grpc_address(node: u64) -> SocketAddr {
    SocketAddr::new(host_of(node), GRPC_PORT)
}

pub(crate) fn http_address(node: u64) -> SocketAddr {
    SocketAddr::new(host_of(node), HTTP_PORT)
}

/// How a node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// SIGTERM.
    Terminate,
    /// SIGKILL.
    Kill,
    PowerFailure,
}

/// The machine of one node.
pub(crate) struct Machine {
    pub(crate) node: u64,
    host: Host,
    pub(crate) disk: SimulatedDisk,
    config: Config,
    process: RefCell<Option<Process>>,
    terminate: Cell<Option<oneshot::Sender<()>>>,
    /// Whether the service manager starts the node when it does not run.
    is_enabled: Cell<bool>,
    clock_offset_ms: Cell<i64>,
    disk_fault: Cell<Option<DiskFault>>,
    disk_was_slow_at: Cell<Option<Duration>>,
    /// The disk had a fault since the node's start, so the node may exit with an error.
    may_fail: Cell<bool>,
}

impl Machine {
    pub(crate) fn new(plan: &Plan, node: u64, network: &Network, folder: &Path) -> Self {
        for peer in plan.node_ids().filter(|peer| plan.zone_of(*peer) != plan.zone_of(node)) {
            network.set_latency(host_of(node), host_of(peer), plan.zone_latency);
        }
        let data_dir = folder.join(node.to_string());
        Self {
            node,
            host: Host::new(network, host_of(node)),
            disk: SimulatedDisk::mount(&data_dir),
            config: config(plan, node, &data_dir),
            process: RefCell::default(),
            terminate: Cell::default(),
            is_enabled: Cell::new(true),
            clock_offset_ms: Cell::default(),
            disk_fault: Cell::default(),
            disk_was_slow_at: Cell::default(),
            may_fail: Cell::default(),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.borrow().is_some()
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.set(is_enabled);
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        if let Some(process) = &*self.process.borrow() {
            process.set_paused(is_paused);
        }
    }

    pub(crate) fn set_clock_offset_ms(&self, offset_ms: i64) {
        self.host.set_clock_offset_ms(offset_ms);
        self.clock_offset_ms.set(offset_ms);
    }

    pub(crate) fn set_disk_fault(&self, fault: Option<DiskFault>) {
        self.disk.set_fault(fault);
        if matches!(self.disk_fault.replace(fault), Some(DiskFault::Slow(_) | DiskFault::Hanging)) {
            self.disk_was_slow_at.set(Some(now()));
        }
        self.may_fail.set(self.may_fail.get() || self.has_fatal_disk_fault());
    }

    /// A node distrusts its disk until that has been fast for a while.
    pub(crate) fn may_distrust_disk(&self) -> bool {
        self.disk_was_slow_at.get().is_some_and(|time| now() < time + DISK_DISTRUST)
    }

    fn has_fatal_disk_fault(&self) -> bool {
        matches!(
            self.disk_fault.get(),
            Some(DiskFault::FailingLog | DiskFault::FailingRows | DiskFault::Corrupt(_))
        )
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
        self.disk.crash(rand::random_range(0..=100));
    }
}

fn config(plan: &Plan, node: u64, data_dir: &Path) -> Config {
    let mut flags = vec![
        "server".to_owned(),
        "--keyless".to_owned(),
        "--local-key".to_owned(),
        "--push-allow=loopback".to_owned(),
        format!("--node={node}"),
        format!("--data={}", data_dir.display()),
        format!("--grpc={}", grpc_address(node)),
        format!("--http={}", http_address(node)),
        format!("--shards={}", plan.shards),
        format!("--replicas={}", plan.replicas),
    ];
    flags.extend(plan.node_ids().map(|id| format!("--member={id}={}", grpc_address(id))));
    if plan.zones > 1 {
        flags.push(format!("--zone=zone-{}", plan.zone_of(node)));
    }
    if plan.has(Feature::NodeReplacement) {
        flags.push("--replace-after-s=4".to_owned());
    }
    Config::try_parse_from(flags).expect("the flags are valid")
}

/// Starts the nodes that are enabled and do not run, again and again.
pub(crate) async fn manage_services(run: Rc<Run>) {
    loop {
        for machine in run.machines() {
            if machine.is_enabled.get() && !machine.is_running() {
                start(&run, machine);
            }
        }
        sleep(RESTART_INTERVAL).await;
    }
}

fn start(run: &Rc<Run>, machine: &Machine) {
    let wrong_clocks = run.machines().iter().filter(|it| it.clock_offset_ms.get() != 0).count();
    if wrong_clocks > 1 && machine.clock_offset_ms.get() != 0 {
        run.history.borrow_mut().may_have_time_jumps = true;
    }
    let process = machine.host.start_process();
    let (terminate, terminated) = oneshot::channel();
    let server = run_simulated(machine.config.clone(), terminated.map(drop).boxed_local());
    machine.terminate.set(Some(terminate));
    machine.may_fail.set(machine.has_fatal_disk_fault());
    machine.process.replace(Some(process.clone()));
    let run = Rc::clone(run);
    let node = machine.node;
    process.run(async move {
        let result = server.await;
        let machine = run.machine(node);
        match result {
            Ok(()) => run.log(format!("node {node} has stopped")),
            Err(_) if machine.may_fail.get() => run.log(format!("node {node} has failed")),
            Err(reason) => run.report(format!("exit: node {node} has no disk fault: {reason}")),
        }
        machine.stop(Stop::Kill);
    });
}
