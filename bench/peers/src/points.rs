//! The test cases ("points") in which the systems are compared, and the phases of each.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tercet_load::engine::LoadShape;
use tercet_load::process::{CostMeasurement, ProcessUsage, ResourceCosts};
use tercet_load::queue::{QueueClient, QueueLoad, QueueLoadShape};
use tercet_load::recorder::PhaseResult;
use tokio::time::{sleep, timeout};

use crate::Args;
use crate::connection::PeerClient;
use crate::error::Error;
use crate::fan_out::{self, FanOut};
use crate::nats::NatsConnection;
use crate::rabbit::RabbitConnection;
use crate::results::is_sustained;
use crate::servers::{Placement, Servers, System, SystemKind};

/// A test case: a load, or a fault under load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Point {
    /// Test servers: the time from the start of the process until it has created a queue.
    #[value(name = "start")]
    Start,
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
    Batch128,
    /// Batches of 10 messages, 960 messages in flight.
    #[value(name = "batch10")]
    Batch10,
    /// SQS: the same with a FIFO queue.
    #[value(name = "fifo10")]
    Fifo10,
    /// SNS: a topic with ten queues; raw deliveries, then signed notifications.
    #[value(name = "sns")]
    Sns,
    /// Bodies of 1 MB, 16 messages in flight.
    #[value(name = "1mb")]
    LargeBodies,
    /// Messages at each of the offered rates, however long the replies take.
    #[value(name = "sweep")]
    Sweep,
    /// Ten minutes without a pause.
    #[value(name = "long")]
    Long,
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

/// The wait after a queue is created, in which its replicas find each other.
const QUEUE_STARTUP_WAIT: Duration = Duration::from_secs(1);
/// What a test server may take beyond its phase, to answer the last calls and to drain its queue.
const TEST_SERVER_GRACE: Duration = Duration::from_secs(45);
/// What a cluster may take at a point, beyond `MAX_PHASES` times the duration of a phase.
const CLUSTER_GRACE: Duration = Duration::from_secs(180);
const MAX_PHASES: u32 = 10;
/// Time before and after a fault. A gap of the whole time after it means that the system had not
/// recovered.
const BEFORE_FAULT: Duration = Duration::from_secs(4);
const AFTER_FAULT: Duration = Duration::from_secs(30);
/// The wait before idle servers are measured, so that their startup work is not counted.
const BEFORE_IDLE: Duration = Duration::from_secs(5);
/// The kernel counts processor time in steps of 10 ms, so an idle server is watched for longer.
const IDLE_TIME: Duration = Duration::from_secs(20);
/// Consumers that receive nothing for this time have drained the queue.
const MAX_IDLE: Duration = Duration::from_secs(20);
const LARGE_BODY_BYTES: usize = 1_000_000;
/// The point `long` has this many results.
const LONG_INTERVALS: u32 = 10;
/// The phase that reports lost and duplicated messages.
pub(crate) const MESSAGE_CHECK: &str = "messages";

impl Point {
    /// Whether a system is measured at this point.
    pub(crate) fn applies_to(self, system: System) -> bool {
        if system.is_test_server() {
            return matches!(
                self,
                Self::Start | Self::InFlight1 | Self::InFlight64 | Self::Batch10
            );
        }
        // tonic has no retry policy, so its stub says nothing about faults.
        if system == System::TercetStubs {
            return matches!(
                self,
                Self::InFlight1
                    | Self::InFlight64
                    | Self::InFlight1024
                    | Self::Batch10
                    | Self::LargeBodies
            );
        }

        match self {
            Self::Start => false,
            // These are set up for small messages, and for one start.
            Self::LargeBodies | Self::Backlog if system.has_driver() => false,
            // A call of SQS has at most ten messages.
            Self::Batch128 => !system.is_sqs(),
            Self::Fifo10 | Self::Sns => system.is_sqs(),
            // Without a client, the API makes no difference.
            Self::Idle => system != System::TercetSqs,
            // Neither does TLS to the time of an election or a restart.
            Self::Backlog | Self::Kill | Self::Hang => system != System::TercetSqsTls,
            _ => true,
        }
    }

    pub(crate) const fn is_fault(self) -> bool {
        matches!(self, Self::Kill | Self::Hang)
    }

    /// After this time a system has failed. Without a limit, producers would wait for ever for the
    /// messages of a server that has died or lost them.
    fn time_limit(self, system: System, phase: Duration) -> Duration {
        match self {
            Self::Sweep | Self::Long | Self::Backlog => Duration::MAX,
            _ if system.is_test_server() => phase + TEST_SERVER_GRACE,
            _ => phase * MAX_PHASES + CLUSTER_GRACE,
        }
    }

    /// Whether a system runs under load before it is measured, so that its JIT compiler has
    /// finished.
    fn needs_warm_up(self, system: System) -> bool {
        system.runs_on_java() && !matches!(self, Self::Start | Self::Idle)
    }

    /// Whether the `next` point continues on the servers of this one, which saves it the warm-up.
    pub(crate) fn shares_servers(self, next: Self, system: System) -> bool {
        self.needs_warm_up(system) && next.needs_warm_up(system) && !self.is_fault()
    }

    fn shape(self, system: System, size: u32) -> QueueLoadShape {
        let (clients, window, batch) = match self {
            Self::Start | Self::Idle | Self::InFlight1 | Self::Sns => (1, 1, 1),
            Self::InFlight64 => (4, 16, 1),
            Self::InFlight1024 | Self::Sweep | Self::Long | Self::Backlog => (4, 256, 1),
            Self::Batch128 => (4, 2, 128),
            Self::Batch10 | Self::Fifo10 => (4, 24, 10),
            Self::LargeBodies => (4, 4, 1),
            Self::Kill | Self::Hang => (6, 10, 1),
        };
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        QueueLoadShape {
            producers: LoadShape { clients, window, rate: 0 },
            // Such a consumer has one call in flight, and makes two of a message's three calls.
            consumers: if system.has_unary_calls() {
                (2 * clients * window).div_ceil(3)
            } else if system == System::Tercet && self == Self::Batch128 {
                // Each stream has a prefetch count of 256, so together they lease fewer than
                // Kafka's 10,000.
                8 * clients
            } else if system == System::Rocketmq {
                // A POP takes at most 32 messages.
                4 * clients
            } else {
                clients
            },
            batch,
            size: if self == Self::LargeBodies { LARGE_BODY_BYTES } else { size },
            waits_for_consumers: true,
        }
    }
}

/// Runs the phases of a point. Starts the servers first, unless an earlier point has left them
/// running.
pub(crate) async fn measure(
    point: Point,
    servers: &mut Servers,
    arguments: &Args,
    report: &mut (dyn FnMut(PhaseResult) + Send),
) -> Result<(), Error> {
    let started = Instant::now();
    let is_new = servers.pids().is_empty();
    let mut warm_up = Duration::ZERO;
    if is_new {
        servers.start().await?;
        if point.needs_warm_up(servers.system()) {
            warm_up = Duration::from_secs(arguments.warm_up_secs);
        }
    }

    let limit = point.time_limit(servers.system(), Duration::from_secs(arguments.secs));
    let limit = limit.saturating_add(warm_up);
    let phases = async {
        if is_new {
            servers.create_queue(point).await?;
        }
        if point == Point::Start {
            let secs = started.elapsed().as_secs_f64();
            let resident_mib = ProcessUsage::of(servers.pids()).map(|usage| usage.resident_mib());
            let costs = ResourceCosts { resident_mib, ..ResourceCosts::default() };
            report(PhaseResult { secs, costs, ..PhaseResult::event("first answer") });
            return Ok(());
        }

        sleep(QUEUE_STARTUP_WAIT).await;
        connect_and_measure(point, servers, arguments, warm_up, report).await
    };

    let Ok(result) = timeout(limit, Box::pin(phases)).await else {
        let has_exited = ProcessUsage::of(servers.pids()).is_none();
        let cause = if has_exited { "; a server has exited" } else { "" };
        return Err(Error::Other(format!("not finished after {} s{cause}", limit.as_secs())));
    };
    result
}

/// Runs the phases of a point with the system's own kind of client.
async fn connect_and_measure(
    point: Point,
    servers: &mut Servers,
    arguments: &Args,
    warm_up: Duration,
    report: &mut (dyn FnMut(PhaseResult) + Send),
) -> Result<(), Error> {
    let shape = point.shape(servers.system(), arguments.size);
    let LoadShape { clients, window, .. } = shape.producers;
    // With batches of unary calls, producers and consumers together have as many as the window.
    let senders = clients * window - if shape.batch > 1 { shape.consumers } else { 0 };

    match servers.system().kind() {
        SystemKind::Rabbit => {
            let connect =
                |servers: &_, at| PeerClient::<RabbitConnection>::connect_all(servers, clients, at);
            measure_with(point, servers, arguments, warm_up, connect, report).await
        }
        SystemKind::Nats => {
            let connect =
                |servers: &_, at| PeerClient::<NatsConnection>::connect_all(servers, clients, at);
            measure_with(point, servers, arguments, warm_up, connect, report).await
        }
        SystemKind::Kafka | SystemKind::RocketMq => {
            let connect = |servers: &Servers, _| Ok(vec![servers.driver().client()]);
            measure_with(point, servers, arguments, warm_up, connect, report).await
        }
        SystemKind::Tercet if servers.system() == System::TercetStubs => {
            let connect = |servers: &Servers, _| Ok(vec![servers.tercet().stub_queue(senders)?]);
            measure_with(point, servers, arguments, warm_up, connect, report).await
        }
        SystemKind::Tercet if !servers.system().is_sqs() => {
            let connect = |servers: &Servers, _| servers.tercet().grpc_clients(clients);
            measure_with(point, servers, arguments, warm_up, connect, report).await
        }
        SystemKind::Tercet | SystemKind::TestServer(_) => {
            let connect = |servers: &Servers, at| {
                Ok(vec![servers.sqs_queue(at, senders, point.is_fault())?])
            };
            measure_with(point, servers, arguments, warm_up, connect, report).await
        }
    }
}

/// Runs the phases of a point with the clients that `connect` creates, and passes each result to
/// `report`.
async fn measure_with<C: QueueClient>(
    point: Point,
    servers: &mut Servers,
    arguments: &Args,
    warm_up: Duration,
    connect: impl Fn(&Servers, Placement) -> Result<Vec<C>, Error>,
    report: &mut (dyn FnMut(PhaseResult) + Send),
) -> Result<(), Error> {
    let shape = point.shape(servers.system(), arguments.size);
    let placement = if point.is_fault() { Placement::Spread } else { servers.placement().await? };
    let mut load = QueueLoad::new(connect(servers, placement)?, shape, servers.pids().to_vec());
    if !warm_up.is_zero() {
        load.end_to_end(sleep(warm_up), MAX_IDLE).await;
    }

    // The `async` block delays the start of the timer until it is first polled, which is after the
    // warm-up.
    let timer = || async { sleep(Duration::from_secs(arguments.secs)).await };
    match point {
        // It has no load.
        Point::Start => {}
        Point::Idle => {
            sleep(BEFORE_IDLE).await;
            let costs = CostMeasurement::start(servers.pids());
            sleep(IDLE_TIME).await;
            report(PhaseResult { costs: costs.finish(0), ..PhaseResult::event("idle") });
        }
        Point::Batch10 | Point::Fifo10 | Point::LargeBodies => {
            report(load.end_to_end(timer(), MAX_IDLE).await.0);
        }
        Point::Sns => {
            let (client, body) = (servers.tercet().balanced_client()?, "x".repeat(shape.size));
            let duration = Duration::from_secs(arguments.secs);
            for phase in [fan_out::RAW, fan_out::SIGNED] {
                let fan_out = FanOut::create(&client, phase).await.map_err(Error::call("SNS"))?;
                let result = fan_out.measure(&body, duration, servers.pids()).await;
                report(result.map_err(Error::call("SNS"))?);
            }
        }
        Point::Sweep => {
            for rate in &arguments.rates {
                load.set_rate(*rate);
                let (result, _) = load.end_to_end(timer(), MAX_IDLE).await;
                let is_overloaded = !is_sustained(result.per_s, *rate);
                report(PhaseResult { phase: format!("{rate} offered"), ..result });
                if is_overloaded {
                    break;
                }
            }
        }
        Point::Long => {
            let interval = Duration::from_secs(arguments.long_secs) / LONG_INTERVALS;
            load.set_rate(arguments.long_rate);
            load.end_to_end_in_intervals(LONG_INTERVALS, interval, MAX_IDLE, &mut *report).await;
        }
        Point::InFlight1 | Point::InFlight64 | Point::InFlight1024 | Point::Batch128 => {
            // Test servers are not made for a backlog.
            if !servers.system().is_test_server() {
                report(load.send("send", timer()).await);
                report(load.drain("receive").await);
            }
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
            load.reconnect(connect(servers, servers.placement().await?)?, servers.pids().to_vec());
            report(load.drain("receive backlog").await);
        }
        Point::Kill | Point::Hang => {
            let leader = servers.leader().await?;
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
            let survivor = (leader + 1) % servers.addresses().len();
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
        report(PhaseResult { errors, last_error, ..PhaseResult::event(MESSAGE_CHECK) });
    }
    Ok(())
}
