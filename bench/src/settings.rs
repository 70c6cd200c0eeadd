//! Settings that the benchmarks share, and the output of their results.

use std::time::Duration;

use tercet_cli::cluster_dir::DirOption;
use tercet_cli::output::{self, Output};
use tercet_load::engine::LoadShape;
use tercet_load::recorder::PhaseResult;

/// How much load, and for how long.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoadSettings {
    #[command(flatten)]
    pub(crate) dir: DirOption,
    /// Clients that send, each with its own connections.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) producers: u16,
    /// Calls in flight per producer.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=8192))]
    window: u16,
    /// Messages or transfers per call.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=8192))]
    batch: u16,
    /// Duration of each phase. Units: seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    secs: u64,
    /// Calls per second of all producers together, however long the replies take; 0 = as many as
    /// the window allows.
    #[arg(long, default_value_t = 0)]
    rate: u64,
    /// Output format; json prints one line for each phase.
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

impl LoadSettings {
    pub(crate) fn shape(&self) -> LoadShape {
        LoadShape { clients: self.producers.into(), window: self.window.into(), rate: self.rate }
    }

    pub(crate) fn batch(&self) -> usize {
        self.batch.into()
    }

    pub(crate) const fn duration(&self) -> Duration {
        Duration::from_secs(self.secs)
    }

    /// Prints the result of a phase. Returns whether at least one operation succeeded in that
    /// phase.
    pub(crate) fn print(&self, result: &PhaseResult) -> bool {
        let is_json = self.output == Output::Json;
        output::out(&if is_json { result.json(&[]) } else { result.text() });
        result.operations > 0
    }
}
