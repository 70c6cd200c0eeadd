//! The goals for Tercet's speed. Each is a ratio of two results, so that it depends little on the
//! machine.

use tercet_load::queue::END_TO_END;

use crate::fan_out;
use crate::points::{MESSAGE_CHECK, Point};
use crate::results::{Figure, RATE, Results, SERVER_CPU_US, Series};
use crate::servers::System;

/// Shorter phases decide no goal. A phase of 20 s ends with its last message, which can be a little
/// earlier.
const MIN_PHASE_SECS: f64 = 19.5;

type Phase = (System, Point, &'static str);

const BACKLOG: &str = "receive";
const RABBIT_SEND: Phase = (System::Rabbit, Point::InFlight1024, "send");
const RABBIT_END_TO_END: Phase = (System::Rabbit, Point::InFlight1024, END_TO_END);
const SQS_BATCHES: Phase = (System::TercetSqs, Point::Batch10, END_TO_END);

#[derive(Clone, Copy)]
enum Bound {
    /// Of the servers' processor time per message.
    MaxCpu(f64),
    /// Of messages per second.
    MinRate(f64),
}

/// A bound for the ratio of `phase` to `base`.
struct Goal {
    text: &'static str,
    phase: Phase,
    base: Phase,
    bound: Bound,
}

/// The bounds that are fractions come from the run of 27 December 2026, in which RabbitMQ sent
/// 15,998 messages per second, and sent and received 7,529.
const GOALS: [Goal; 13] = [
    Goal {
        text: "SQS, single calls: servers' CPU per message ÷ RabbitMQ's",
        phase: (System::TercetSqs, Point::InFlight1024, END_TO_END),
        base: RABBIT_END_TO_END,
        bound: Bound::MaxCpu(1.2),
    },
    Goal {
        text: "SQS, single sends: rate ÷ RabbitMQ's",
        phase: (System::TercetSqs, Point::InFlight1024, "send"),
        base: RABBIT_SEND,
        bound: Bound::MinRate(1.0),
    },
    Goal {
        text: "SQS, a backlog with single calls: rate ÷ RabbitMQ's",
        phase: (System::TercetSqs, Point::InFlight1024, BACKLOG),
        base: (System::Rabbit, Point::InFlight1024, BACKLOG),
        bound: Bound::MinRate(0.6),
    },
    Goal {
        text: "SQS, batches of 10: rate ÷ RabbitMQ's without batches",
        phase: SQS_BATCHES,
        base: RABBIT_END_TO_END,
        bound: Bound::MinRate(3.0),
    },
    Goal {
        text: "SNS to ten queues: servers' CPU of a signed delivery ÷ that of a raw one",
        phase: (System::TercetSqs, Point::Sns, fan_out::SIGNED),
        base: (System::TercetSqs, Point::Sns, fan_out::RAW),
        bound: Bound::MaxCpu(1.7),
    },
    Goal {
        text: "SQS, batches of 10: servers' CPU with a FIFO queue ÷ that with a standard queue",
        phase: (System::TercetSqs, Point::Fifo10, END_TO_END),
        base: SQS_BATCHES,
        bound: Bound::MaxCpu(1.3),
    },
    Goal {
        text: "gRPC stubs, single calls: servers' CPU per message ÷ that with SQS",
        phase: (System::TercetStubs, Point::InFlight1024, END_TO_END),
        base: (System::TercetSqs, Point::InFlight1024, END_TO_END),
        bound: Bound::MaxCpu(1.0),
    },
    Goal {
        text: "SQS, bodies of 1 MB: rate ÷ RabbitMQ's with 1 KiB",
        phase: (System::TercetSqs, Point::LargeBodies, END_TO_END),
        base: RABBIT_END_TO_END,
        bound: Bound::MinRate(2.0 * 56.0 / 7529.0),
    },
    Goal {
        text: "gRPC, send: rate ÷ RabbitMQ's",
        phase: (System::Tercet, Point::InFlight1024, "send"),
        base: RABBIT_SEND,
        bound: Bound::MinRate(73_493.0 / 15_998.0),
    },
    Goal {
        text: "gRPC, send and receive: rate ÷ RabbitMQ's",
        phase: (System::Tercet, Point::InFlight1024, END_TO_END),
        base: RABBIT_END_TO_END,
        bound: Bound::MinRate(47_130.0 / 7529.0),
    },
    Goal {
        text: "gRPC, send and receive in batches: rate ÷ Kafka's with fsync",
        phase: (System::Tercet, Point::Batch128, END_TO_END),
        base: (System::KafkaFsync, Point::Batch128, END_TO_END),
        bound: Bound::MinRate(2.0),
    },
    Goal {
        text: "gRPC, a backlog in batches: rate ÷ Kafka's with fsync",
        phase: (System::Tercet, Point::Batch128, BACKLOG),
        base: (System::KafkaFsync, Point::Batch128, BACKLOG),
        bound: Bound::MinRate(1.0),
    },
    Goal {
        text: "gRPC, 64 senders that each wait: rate ÷ Kafka's with fsync",
        phase: (System::Tercet, Point::InFlight64, END_TO_END),
        base: (System::KafkaFsync, Point::InFlight64, END_TO_END),
        bound: Bound::MinRate(3.4),
    },
];

/// A line for each goal: met, missed, or why it is not decided.
pub(crate) fn verdicts(results: &Results) -> String {
    GOALS.iter().map(|goal| goal.line(results)).collect()
}

impl Goal {
    fn line(&self, results: &Results) -> String {
        let (figure, relation, bound): (Figure, _, _) = match self.bound {
            Bound::MaxCpu(bound) => (SERVER_CPU_US, "at most", bound),
            Bound::MinRate(bound) => (RATE, "at least", bound),
        };
        let text = self.text;
        let find = |(system, point, phase): Phase| results.find(system, point, phase);
        let Some((phase, base)) = find(self.phase).zip(find(self.base)) else {
            return format!("{:<13}{text}\n", "not measured");
        };
        let ratio = phase.median(figure).zip(base.median(figure));
        let ratio = ratio.map_or(f64::NAN, |(phase, base)| phase / base);
        let is_within = match self.bound {
            Bound::MaxCpu(_) => ratio <= bound,
            Bound::MinRate(_) => ratio >= bound,
        };
        // A backlog takes as long as the system needs for what was sent.
        let is_short = |series: &Series| {
            self.phase.2 != BACKLOG && series.median(|it| Some(it.secs)) < Some(MIN_PHASE_SECS)
        };
        let (verdict, remark) = if results.find(phase.system, phase.point, MESSAGE_CHECK).is_some()
        {
            ("MISSED", "; messages were lost or duplicated")
        } else if phase.errors() > 0 {
            ("MISSED", "; calls failed")
        } else if is_short(phase) || is_short(base) {
            ("undecided", "; phases must last 20 s")
        } else {
            (if is_within { "met" } else { "MISSED" }, "")
        };
        format!("{verdict:<13}{text} = {ratio:.3}, {relation} {bound:.3}{remark}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Measurement;
    use crate::results::tests::measurement;

    #[test]
    fn goal_is_met_only_within_its_bound_by_a_long_phase_without_errors() {
        let sqs = |phase, per_s, cpu_us| {
            measurement(System::TercetSqs, Point::InFlight1024, phase, per_s, cpu_us)
        };
        let changed = |change: fn(&mut Measurement)| {
            let mut measurement = sqs("send", 1000.0, 1.0);
            change(&mut measurement);
            measurement
        };
        let table = [
            (0, vec![sqs(END_TO_END, 1.0, 239.0)], "met"),
            (0, vec![sqs(END_TO_END, 1.0, 241.0)], "MISSED"),
            (1, vec![sqs("send", 1000.0, 1.0)], "met"),
            (1, vec![sqs("send", 999.0, 1.0)], "MISSED"),
            (1, vec![changed(|measurement| measurement.result.errors = 1)], "MISSED"),
            (1, vec![changed(|measurement| measurement.result.operations = 0)], "MISSED"),
            (1, vec![changed(|measurement| measurement.result.secs = 7.0)], "undecided"),
            (1, vec![sqs("send", 1000.0, 1.0), sqs(MESSAGE_CHECK, 0.0, 0.0)], "MISSED"),
            (1, Vec::new(), "not measured"),
        ];
        for (goal, measurements, expected) in table {
            let rabbit = [RABBIT_SEND, RABBIT_END_TO_END]
                .map(|(system, point, phase)| measurement(system, point, phase, 1000.0, 200.0));
            let line = GOALS[goal].line(&Results::new(measurements.into_iter().chain(rabbit)));
            assert!(line.starts_with(expected), "{line}");
        }
    }
}
