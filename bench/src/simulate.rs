//! `tercet-bench simulate`: runs seeds of the deterministic simulation of whole clusters.
//!
//! The simulation needs the state machines and a simulated clock, so it is built as a test program.
//! This command runs the newest such program from the `deps` directory next to its own binary.

use std::path::{Path, PathBuf};
use std::process::Command;

use tercet_cli::error::Error;
use tercet_cli::output;

/// The names of the tests that simulate the queue and the app. `TERCET_SEEDS` sets how many seeds
/// they run.
const QUEUE_TEST: &str = "queue::seeds::random_seeds";
const APP_TEST: &str = "app::seeds::random_seeds";
/// The name of the test in which a set of the app loses its majority.
const RECOVERY_TEST: &str =
    "app::recoveries::every_fen_is_accounted_for_after_a_set_has_lost_its_majority";
/// Cargo appends a hash to this prefix to name the test program.
const PROGRAM_PREFIX: &str = "simulation-";

/// Run seeds of the simulation of whole clusters; exit 0 only if every invariant held.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "TERCET_LOG=info prints the plan of each seed and the logs of its nodes.
TERCET_BUG=UsesNoRelays plants a bug in the nodes; an unknown name prints the list.")]
pub(crate) struct Simulate {
    /// Number of seeds.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Run seeds for this many seconds in each simulation, instead of a number of them.
    #[arg(long, conflicts_with = "seeds", value_parser = clap::value_parser!(u64).range(1..))]
    secs: Option<u64>,
    /// The first seed [default: random].
    #[arg(long)]
    from: Option<u64>,
    /// Seeds that run at the same time.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: u64,
    /// Simulate only the queue [default: each seed with the queue and with the app].
    #[arg(long, conflicts_with = "app")]
    queue: bool,
    /// Simulate only the payment nodes, with a queue cluster beside them.
    #[arg(long)]
    app: bool,
    /// Simulate instead that a set of the payment nodes loses its majority, and is recovered.
    #[arg(long, conflicts_with_all = ["queue", "app"])]
    recovery: bool,
}

impl Simulate {
    /// Returns `false` if an invariant was violated. Fails if the simulation has not been built.
    pub(crate) fn run(&self) -> Result<bool, Error> {
        let own_path = std::env::current_exe()
            .map_err(|source| Error::Io { what: "path of this program".to_owned(), source })?;
        let directory = own_path.with_file_name("deps");
        let program = newest_simulation(&directory).ok_or_else(|| {
            let build = "build it with cargo test --release --workspace --test simulation --no-run";
            Error::Other(format!("no simulation in {}: {build}", directory.display()))
        })?;
        output::note(&format!("running {}", program.display()));
        let mut is_ok = true;
        for test in self.tests() {
            let mut command = Command::new(&program);
            command.args([test, "--exact", "--nocapture"]);
            match self.secs {
                Some(secs) => command.env("TERCET_SECS", secs.to_string()),
                None => command.env("TERCET_SEEDS", self.seeds.to_string()),
            };
            command.env("TERCET_JOBS", self.jobs.to_string());
            command.envs(self.from.map(|from| ("TERCET_FROM", from.to_string())));
            is_ok &= command.status().map_err(Error::on(&program))?.success();
        }
        Ok(is_ok)
    }

    /// The names of the tests that the flags select.
    const fn tests(&self) -> &'static [&'static str] {
        if self.recovery {
            &[RECOVERY_TEST]
        } else if self.queue {
            &[QUEUE_TEST]
        } else if self.app {
            &[APP_TEST]
        } else {
            &[QUEUE_TEST, APP_TEST]
        }
    }
}

/// The simulation that was built last.
fn newest_simulation(directory: &Path) -> Option<PathBuf> {
    let files = std::fs::read_dir(directory).ok()?.filter_map(Result::ok);
    let programs = files.filter(|file| {
        let name = file.file_name();
        let hash = name.to_str().and_then(|name| name.strip_prefix(PROGRAM_PREFIX));
        hash.is_some_and(|hash| !hash.contains('.'))
    });
    let with_times =
        programs.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file.path())));
    with_times.max().map(|(_, path)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_program_is_found_among_other_files() {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        assert_eq!(newest_simulation(directory.path()), None);
        for name in ["simulation-1.d", "other-2", "simulation-3"] {
            std::fs::write(directory.path().join(name), "").expect("a file can be written");
        }
        assert_eq!(
            newest_simulation(directory.path()),
            Some(directory.path().join("simulation-3"))
        );
    }
}
