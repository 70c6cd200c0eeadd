//! The credits during a peak: how many wait in the queue, and for how long.

use std::time::{SystemTime, UNIX_EPOCH};

use redpacket_demo::users::CreditWait;
use tercet_load::plot::{self, Chart};

use super::period::{Period, RequestKinds};
use crate::goal::Goal;

/// The backlog has drained if at most this share of it is left. New credits pass the queue all the time.
const MAX_LEFT_SHARE: f64 = 0.05;

/// The seconds of a run.
#[derive(Debug)]
pub(super) struct CreditTimeline {
    pub(super) start: SystemTime,
    pub(super) seconds: Vec<Period>,
}

impl CreditTimeline {
    /// Credits wait in the queue during the peak, and have left it at the end.
    pub(super) fn goal(&self) -> Goal {
        let counts = self.seconds.iter().filter_map(|second| second.queued_credits);
        let most = counts.clone().max().unwrap_or(0);
        let left = counts.clone().next_back().unwrap_or(0);
        let is_met = most > 0 && left as f64 <= MAX_LEFT_SHARE * most as f64;
        Goal::new("credits in the queue", is_met, format!("up to {most}, and {left} at the end"))
    }

    /// For each second, the longest wait of a share that was opened in it. Units: seconds.
    fn longest_waits(&self, waits: &[CreditWait]) -> Vec<Option<f64>> {
        let start = self.start.duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut longest = vec![0; self.seconds.len()];
        for wait in waits {
            let since_start_ms = u128::from(wait.opened_ms).checked_sub(start.as_millis());
            let second = since_start_ms.and_then(|ms| usize::try_from(ms / 1000).ok());
            if let Some(longest_ms) = second.and_then(|second| longest.get_mut(second)) {
                *longest_ms = wait.wait_ms.max(*longest_ms);
            }
        }
        longest.into_iter().map(|ms| Some(ms as f64 / 1000.0)).collect()
    }

    fn line(
        &self,
        name: &str,
        value: impl Fn(&Period) -> Option<f64>,
    ) -> (String, Vec<Option<f64>>) {
        (name.to_owned(), self.seconds.iter().map(value).collect())
    }

    pub(super) fn plot(&self, title: &str, kinds: RequestKinds, waits: &[CreditWait]) -> String {
        let requests = vec![
            self.line("offered", |second| Some(second.offered())),
            self.line("answered", |second| Some(second.goodput())),
        ];
        let opens = vec![self.line("opens", |second| Some(second.answers[kinds.main] as f64))];
        let queued = vec![self.line("credits", |second| Some(second.queued_credits? as f64))];
        let waits =
            vec![("the slowest share of this second".to_owned(), self.longest_waits(waits))];
        let charts = [
            ("requests a second", requests),
            ("shares opened a second", opens),
            ("credits waiting in the queue", queued),
            ("seconds until the money is in the wallet", waits),
        ];
        let charts = charts.map(|(title, lines)| Chart {
            title: title.to_owned(),
            is_logarithmic: false,
            lines,
        });
        let seconds: Vec<f64> = (0..self.seconds.len()).map(|second| second as f64).collect();
        plot::svg(title, "seconds", &seconds, &charts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_must_fill_and_drain() {
        for (counts, is_met) in [([0, 100, 2], true), ([0, 0, 0], false), ([0, 100, 50], false)] {
            let seconds =
                counts.map(|count| Period { queued_credits: Some(count), ..Period::default() });
            let timeline = CreditTimeline { start: UNIX_EPOCH, seconds: seconds.into() };
            assert_eq!(timeline.goal().is_met, is_met, "{counts:?}");
        }
    }
}
