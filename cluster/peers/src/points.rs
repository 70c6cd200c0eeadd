//! The test cases ("points") in which the systems are compared, and the phases of each.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tercet_cli::error::Error;
use tercet_bench::load::LoadShape;
use tercet_bench::process::CostMeasurement;
use tercet_bench::queue::{QueueClient, QueueLoad, QueueLoadShape};
use tercet_bench::recorder::PhaseResult;
use tokio::time::sleep;

use crate::Args;
use crate::connection::PeerClient;
use crate::nats::NatsConnection;
use crate::rabbit::RabbitConnection;
use crate::servers::{Placement, Servers, System};

/// A test case: a load, or a fault under load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Point {
    /// No client.
    #[value(name = "idle")]
    Idle,
    /// One message in flight.
    #[value(name = "1")]
    InFlight1,
    /// 64 messages in flight.
    #[value(name = "64")]
    InFlight64,
    /// 1,024 messages in flight.
    #[value(name = "1024")]
    InFlight1024,
    /// Calls with 128 messages each.
    #[value(name = "batch128")]
    Batch,
    /// 1,000 messages per second, however long the replies take.
    #[value(name = "open1000")]
    OpenLoop,
    /// A queue with many messages.
    #[value(name = "backlog")]
    Backlog,
    /// The leader is killed.
    #[value(name = "kill")]
    Kill,
    /// The leader stops, and its connections stay open.
    #[value(name = "hang")]
    Hang,
}

/// Time before and after a fault. The slowest system elects a leader within nine seconds.
const BEFORE_FAULT: Duration = Duration::from_secs(4);
const AFTER_FAULT: Duration = Duration::from_secs(15);
/// The wait before idle servers are measured, so that their startup work is not counted.
const BEFORE_IDLE: Duration = Duration::from_secs(5);
/// The kernel counts processor time in steps of 10 ms, so an idle server is watched for longer.
const IDLE_TIME: Duration = Duration::from_secs(20);
/// Consumers that receive nothing for this time have drained the queue.
const MAX_IDLE: Duration = Duration::from_secs(20);

impl Point {
    /// All points, in the order of a run.
    pub(crate) const ALL: [Self; 9] = [
        Self::Idle,
        Self::InFlight1,
        Self::InFlight64,
        Self::InFlight1024,
        Self::Batch,
        Self::OpenLoop,
        Self::Backlog,
        Self::Kill,
        Self::Hang,
    ];

    /// The name in results and on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::InFlight1 => "1",
            Self::InFlight64 => "64",
            Self::InFlight1024 => "1024",
            Self::Batch => "batch128",
            Self::OpenLoop => "open1000",
            Self::Backlog => "backlog",
            Self::Kill => "kill",
            Self::Hang => "hang",
        }
    }

    pub(crate) const fn is_fault(self) -> bool {
        matches!(self, Self::Kill | Self::Hang)
    }

    fn shape(self, size: u32) -> QueueLoadShape {
        let (clients, window, batch, rate) = match self {
            Self::Idle | Self::InFlight1 => (1, 1, 1, 0),
            Self::InFlight64 => (4, 16, 1, 0),
            Self::InFlight1024 | Self::Backlog => (4, 256, 1, 0),
            Self::Batch => (4, 2, 128, 0),
            Self::OpenLoop => (2, 256, 1, 1000),
            Self::Kill | Self::Hang => (6, 10, 1, 0),
        };
        QueueLoadShape {
            producers: LoadShape { clients, window, rate },
            consumers: clients,
            batch,
            size: usize::try_from(size).unwrap_or(usize::MAX),
            waits_for_consumers: true,
        }
    }
}

/// Starts the servers and runs the phases of a point.
pub(crate) async fn measure(
    point: Point,
    servers: &mut Servers,
    arguments: &Args,
    report: &mut (dyn FnMut(PhaseResult) + Send),
) -> Result<(), Error> {
    servers.start().await?;
    match servers.system() {
        System::Rabbit => {
            let connect = PeerClient::<RabbitConnection>::connect_all;
            measure_with(point, servers, arguments, connect, report).await
        }
        System::NatsAlways | System::NatsDefault => {
            let connect = PeerClient::<NatsConnection>::connect_all;
            measure_with(point, servers, arguments, connect, report).await
        }
        System::Tercet => {
            measure_with(point, servers, arguments, Servers::tercet_clients, report).await
        }
    }
}

/// Runs the phases of a point with the clients that `connect` creates, and passes each result to
/// `report`.
async fn measure_with<C: QueueClient>(
    point: Point,
    servers: &mut Servers,
    arguments: &Args,
    connect: impl Fn(&Servers, usize, Placement) -> Result<Vec<C>, Error>,
    report: &mut (dyn FnMut(PhaseResult) + Send),
) -> Result<(), Error> {
    let shape = point.shape(arguments.size);
    let leader = servers.create_queue(shape.batch > 1).await?;
    let placement = if point.is_fault() { Placement::Spread } else { Placement::At(leader) };
    let connect =
        |servers: &Servers, placement| connect(servers, shape.producers.clients, placement);
    let mut load = QueueLoad::new(connect(servers, placement)?, shape, servers.pids().to_vec());
    // The `async` block delays the start of the timer until it is first polled, which is after the
    // warm-up.
    let timer = || async { sleep(Duration::from_secs(arguments.secs)).await };
    match point {
        Point::Idle => {
            sleep(BEFORE_IDLE).await;
            let costs = CostMeasurement::start(servers.pids());
            sleep(IDLE_TIME).await;
            report(PhaseResult { costs: costs.finish(0), ..PhaseResult::event("idle") });
        }
        Point::OpenLoop => report(load.end_to_end(timer(), MAX_IDLE).await.0),
        Point::InFlight1 | Point::InFlight64 | Point::InFlight1024 | Point::Batch => {
            report(load.send("send", timer()).await);
            report(load.drain("receive").await);
            report(load.end_to_end(timer(), MAX_IDLE).await.0);
        }
        Point::Backlog => {
            report(load.send("send", timer()).await);
            report(load.fill(arguments.backlog).await);
            report(load.send("send to backlog", timer()).await);
            servers.stop().await;
            let start = Instant::now();
            servers.start().await?;
            load.reconnect(connect(servers, placement)?, servers.pids().to_vec());
            load.wait_until_available().await;
            let secs = start.elapsed().as_secs_f64();
            report(PhaseResult { secs, ..PhaseResult::event("restart with backlog") });
            let leader = servers.leader().await?;
            load.reconnect(connect(servers, Placement::At(leader))?, servers.pids().to_vec());
            report(load.drain("receive backlog").await);
        }
        Point::Kill | Point::Hang => {
            let (mut longest_gap, signal) =
                (Duration::ZERO, if point == Point::Kill { Signal::KILL } else { Signal::STOP });
            let fault = async {
                sleep(BEFORE_FAULT).await;
                load.messages().lock().restart_gap(Instant::now());
                servers.signal(leader, signal);
                sleep(AFTER_FAULT).await;
                longest_gap = load.messages().lock().longest_gap();
                servers.signal(leader, Signal::CONT);
            };
            report(load.send("send during the fault", fault).await);
            let event = PhaseResult::event("longest time without a confirmed send");
            report(PhaseResult { secs: longest_gap.as_secs_f64(), ..event });
            let survivor = (leader + 1) % servers.pids().len();
            load.reconnect(connect(servers, Placement::At(survivor))?, Vec::new());
            report(load.drain("receive after the fault").await);
        }
    }
    let counts = load.messages().lock().counts(Duration::ZERO, true);
    if counts.lost + counts.duplicated > 0 {
        let (lost, duplicated) = (counts.lost, counts.duplicated);
        let last_error =
            Some(format!("{lost} confirmed messages are lost, {duplicated} exist twice"));
        let errors = lost + duplicated;
        report(PhaseResult { errors, last_error, ..PhaseResult::event("messages") });
    }
    Ok(())
}
