//! The demo: simulated users send red packets on a local cluster while parts of it fail, and every
//! payment must arrive exactly once.
//!
//! ```text
//!  start the cluster ─> users send and open packets ──────> check every account ─> report
//!                       faults: pause a ledger and meanwhile kill the queue's leader,
//!                               then kill a ledger's leader
//! ```
//!
//! Invariant: no process and no directory is left behind, except with `--keep`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, DirOption, NodeEntry};
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_cli::local::{self, LocalClusterOptions};
use tercet_cli::output;
use tokio::time::{Instant, sleep_until};

use crate::outage::{CreditQueue, OutageResult, kill_ledger_leader, pause_ledger};
use crate::users::{PaymentResults, SmallLoad, seconds};

/// What a user can do after a demo whose cluster is gone.
const NEXT_STEP: &str = "\
The cluster has stopped. To open a red packet yourself, run: ./cluster/demo --keep
To send your first message, see README.md.";
/// The example shop. It is compiled in, so that the demo needs no checkout.
const SHOP_SCRIPT: &str = include_str!("../../shop.mjs");

/// Show that payments survive failures: send red packets on a local cluster, stop parts of it.
///
/// Exits with 0 only if payments went through the queue, and every payment arrived exactly once.
#[derive(Debug, clap::Parser)]
#[command(version, max_term_width = 100)]
#[command(after_help = "Examples:
  ./cluster/demo --keep                      keep the cluster running, to try the app
  ./cluster/demo --json demo.json --secs 30 --seed 7")]
pub struct Demo {
    /// Leave the cluster running at the end, with an example shop. The shop needs Node.js.
    #[arg(long)]
    keep: bool,
    /// Write the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Directory of the cluster [default: a new one in $TMPDIR or /var/tmp, deleted at the end].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// How long the users send red packets. Units: seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(15..=3600))]
    secs: u64,
    /// Seed of the random choices. Ids and timing differ between two runs all the same.
    #[arg(long)]
    seed: Option<u64>,
}

/// The results of a demo.
#[derive(Debug)]
struct DemoReport {
    seed: u64,
    payments: PaymentResults,
    /// How long the paused ledger shard accepted no writes.
    paused: Duration,
    /// The credits that waited in the queue when its leader was killed.
    queued_at_kill: u64,
    /// The results of killing a queue server and a ledger server, in this order.
    kills: [OutageResult; 2],
}

impl Demo {
    /// Prints the results. Returns whether payments went through the queue and all arrived once.
    ///
    /// Fails if the cluster or its users cannot be started, a fault cannot be injected, no audit is
    /// possible, or the JSON file cannot be written. A signal ends it with `Interrupted`.
    pub async fn run(self) -> Result<bool, Error> {
        let seed = self.seed.unwrap_or_else(rand::random);
        let path = self.dir.clone().unwrap_or_else(|| temporary_dir(seed));
        let directory = ClusterDir::create(&DirOption { path })?;
        let result = tokio::select! {
            result = Box::pin(run_demo(&directory, self.secs, seed, self.keep)) => result,
            interrupted = interruption() => Err(interrupted),
        };

        let is_kept = self.keep && result.is_ok();
        // A cluster that was running before is not stopped.
        if !is_kept && !matches!(result, Err(Error::ClusterRunning { .. })) {
            clean_up(&directory, self.dir.is_none()).await;
        }

        let (report, pages) = result?;
        output::out(&format!("\n{}", report.text()));
        if is_kept {
            output::out(&format!(
                "\nNext, open the phone's page, sign up and send a red packet.\n{pages}"
            ));
            output::out(&how_to_stop(&directory, self.dir.is_none()));
        } else if report.is_ok() {
            output::out(&format!("\n{NEXT_STEP}"));
        }

        if let Some(path) = &self.json {
            fs::write(path, format!("{:#}\n", report.json())).map_err(Error::on(path))?;
        }
        Ok(report.is_ok())
    }
}

/// Says how to stop a cluster that is kept. The program `tercet` is beside this one, and seldom on
/// the PATH.
fn how_to_stop(directory: &ClusterDir, is_temporary: bool) -> String {
    let tercet = std::env::current_exe().unwrap_or_default().with_file_name("tercet");
    let dir = directory.path().display();
    let removal = if is_temporary { format!(" && rm -r '{dir}'") } else { String::new() };
    format!(
        "The cluster keeps running. Stop it with:\n  '{}' dev down --dir '{dir}'{removal}",
        tercet.display()
    )
}

/// The default place of temporary clusters. It is `/var/tmp`, because `/tmp` is often in memory,
/// where an fsync has no effect.
pub fn default_parent() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| PathBuf::from("/var/tmp"), PathBuf::from)
}

/// A path for a temporary cluster.
fn temporary_dir(seed: u64) -> PathBuf {
    default_parent().join(format!("tercet-demo-{}-{seed:016x}", std::process::id()))
}

/// Stops every server, and deletes the directory if it is temporary.
pub async fn clean_up(directory: &ClusterDir, is_temporary: bool) {
    match local::stop_all(directory).await {
        Ok(_) | Err(Error::NoCluster { .. }) => {}
        Err(error) => output::note(&format!("error: {error}")),
    }

    if is_temporary
        && let Err(error) =
            fs::remove_dir_all(directory.path()).map_err(Error::on(directory.path()))
    {
        output::note(&format!("error: {error}"));
    }
}

/// Starts the example shop and returns its URL. The demo continues without it if that fails.
async fn start_shop(directory: &ClusterDir) -> Option<String> {
    let result = local::start_shop(directory, SHOP_SCRIPT).await;
    if let Err(error) = &result {
        output::note(&format!("The shop did not start (it needs Node.js 26 or later): {error}"));
    }
    result.ok()
}

/// Addresses of the web pages.
fn pages(cluster: &ClusterFile, shop_url: Option<&str>) -> String {
    // Browsers allow no passkeys on an IP address.
    let phone = first_http_address(&cluster.app).replace("127.0.0.1", "localhost");
    let console = first_http_address(&cluster.queue);
    let shop = shop_url.map(|url| format!("Tea shop: {url}\n")).unwrap_or_default();
    format!("Phone's page: http://{phone}/\n{shop}Queue console: http://{console}/console")
}

fn first_http_address(nodes: &[NodeEntry]) -> &str {
    nodes.first().map_or("", |node| &node.http)
}

/// The time during which the users send packets.
struct Timeline {
    start: Instant,
    secs: u64,
}

impl Timeline {
    async fn sleep_until_percent(&self, percent: u64) {
        sleep_until(self.start + Duration::from_millis(self.secs * 1000 * percent / 100)).await;
    }

    /// Prints an event with the seconds since the start.
    fn note(&self, text: &str) {
        output::note(&format!("{:>3} s  {text}", self.start.elapsed().as_secs()));
    }
}

/// Starts the cluster, and runs the users and the faults. Returns the results, and the addresses of
/// the web pages.
async fn run_demo(
    directory: &ClusterDir,
    secs: u64,
    seed: u64,
    has_shop: bool,
) -> Result<(DemoReport, String), Error> {
    output::note("Starting three queue servers and three payment servers on this machine");
    output::note(
        "The users are in two sets, each with its own ledger; a share may go from one to the other",
    );

    let cluster =
        local::up(directory, &LocalClusterOptions { app: true, ..LocalClusterOptions::default() })
            .await?;
    let shop_url = if has_shop { start_shop(directory).await } else { None };
    let pages = pages(&cluster, shop_url.as_deref());
    output::out(&pages);

    let load = Box::pin(SmallLoad::start(&cluster, seed)).await?;
    let timeline = Timeline { start: Instant::now(), secs };

    timeline.sleep_until_percent(20).await;
    let credit_queue = CreditQueue::find(&cluster).await?;
    timeline.note(
        "The ledger of one of the two sets stops: credits wait in the queue, and phones show \"waiting\"",
    );

    let pause = async {
        let paused = pause_ledger(&cluster).await?;
        timeline
            .note("The ledger works again, and pulls the credits: \"waiting\" becomes \"arrived\"");
        Ok::<_, Error>(paused)
    };
    let kill = async {
        let credits = credit_queue.wait_for_credits().await;
        timeline
            .note(&format!("The leader of the queue is killed while {credits} credits wait in it"));
        let kill = credit_queue.kill_leader(directory, &cluster).await?;
        timeline.note("The killed queue server is running again");
        Ok((credits, kill))
    };
    let (paused, (queued_at_kill, queue_kill)) = tokio::try_join!(Box::pin(pause), Box::pin(kill))?;

    timeline.sleep_until_percent(70).await;
    timeline.note("The leader of a ledger is killed");
    let ledger_kill = kill_ledger_leader(directory, &cluster).await?;
    timeline.note("It is running again");

    timeline.sleep_until_percent(100).await;
    let payments = Box::pin(load.finish(&cluster)).await?;
    let kills = [queue_kill, ledger_kill];
    Ok((DemoReport { seed, payments, paused, queued_at_kill, kills }, pages))
}

impl DemoReport {
    /// Whether payments went through the queue, and all of them arrived once.
    fn is_ok(&self) -> bool {
        self.has_used_queue() && self.payments.errors().is_empty()
    }

    /// Whether phones showed "waiting", and the queue itself had credits.
    const fn has_used_queue(&self) -> bool {
        self.payments.totals.queued > 0 && self.queued_at_kill > 0
    }

    /// The results as five plain sentences.
    fn text(&self) -> String {
        let [queue, ledger] = &self.kills;
        let arrived = if !self.has_used_queue() && self.payments.errors().is_empty() {
            "ERROR: no payment went through the queue, so this run shows nothing. Start the demo again.".to_owned()
        } else {
            self.payments.arrived_text()
        };
        [
            self.payments.sent_text(),
            format!(
                "For {} the ledger of one of the two sets stood still. {} credits waited in the queue when its leader was killed.",
                seconds(self.paused), self.queued_at_kill
            ),
            self.payments.queued_text(),
            arrived,
            format!(
                "Two of the six servers were killed and restarted: the queue was unavailable for {}, the ledger for {}.",
                seconds(queue.outage),
                seconds(ledger.outage)
            ),
        ]
        .join("\n")
    }

    /// The results as JSON.
    fn json(&self) -> Value {
        let mut json = self.payments.json();
        json["ok"] = json!(self.is_ok());
        json["seed"] = json!(self.seed);
        json["paused_ms"] = json!(self.paused.as_millis());
        json["queued_at_kill"] = json!(self.queued_at_kill);
        json["killed"] = json!(self.kills.each_ref().map(|kill| &kill.node));
        json["outage_ms"] = json!(self.kills.each_ref().map(|kill| kill.outage.as_millis()));
        json
    }
}

#[cfg(test)]
mod tests {
    use redpacket_proto::admin::v1::{AuditItem, AuditReply};

    use super::*;
    use crate::users::{CreditWait, PaymentTotals, StatementDifferences};

    fn report() -> DemoReport {
        let item = AuditItem { number: 1, name: "sum".to_owned(), ok: true, detail: String::new() };
        let kill =
            |node: &str| OutageResult { node: node.to_owned(), outage: Duration::from_millis(840) };
        let totals = PaymentTotals {
            users: 60,
            packets: 412,
            shares: 1377,
            shares_fen: 912_040,
            queued: 96,
            waiting_users: 41,
        };
        let payments = PaymentResults {
            totals,
            differences: StatementDifferences {
                waits: vec![CreditWait { opened_ms: 0, wait_ms: 5210 }],
                ..StatementDifferences::default()
            },
            audit: AuditReply { ok: true, items: vec![item], ..AuditReply::default() },
        };
        let kills = [kill("1"), kill("a2")];
        DemoReport { seed: 7, payments, paused: Duration::from_secs(5), queued_at_kill: 90, kills }
    }

    #[test]
    fn summary_has_five_plain_sentences() {
        let expected = "\
412 red packets were sent and 1,377 shares opened: 9,120.40 yuan were paid out.
For 5.0 s the ledger of one of the two sets stood still. 90 credits waited in the queue when its leader was killed.
96 payments could not be booked at once and went into the queue; 41 phones showed \"waiting\".
All payments arrived, the slowest after 5.2 s. None is missing, and none was booked twice.
Two of the six servers were killed and restarted: the queue was unavailable for 0.8 s, the ledger for 0.8 s.";
        assert_eq!(report().text(), expected);
        assert!(report().is_ok());
    }

    #[test]
    fn demo_fails_if_nothing_was_queued_or_the_money_is_wrong() {
        type ReportChange = fn(&mut DemoReport);
        let table: [(&str, ReportChange); 6] = [
            ("no payment went through the queue", |report| report.queued_at_kill = 0),
            ("no payment went through the queue", |report| report.payments.totals.queued = 0),
            ("1 payments are missing", |report| {
                report.payments.differences.missing.push("a share".to_owned());
            }),
            ("1 were booked twice", |report| {
                report.payments.differences.duplicate.push("a share".to_owned());
            }),
            ("audit: sum: off by one", |report| {
                report.payments.audit.items[0].ok = false;
                report.payments.audit.items[0].detail = "off by one".to_owned();
            }),
            ("it checked nothing", |report| report.payments.audit.items.clear()),
        ];
        for (message, change) in table {
            let mut report = report();
            change(&mut report);
            let text = report.text();
            assert!(!report.is_ok() && text.contains("ERROR") && text.contains(message), "{text}");
            assert_eq!(report.json()["ok"], false, "{message}");
        }
    }

    #[test]
    fn json_has_the_documented_fields() {
        let json = report().json();
        for (field, expected) in [
            ("ok", json!(true)),
            ("seed", json!(7)),
            ("packets", json!(412)),
            ("shares", json!(1377)),
            ("credits_queued", json!(96)),
            ("phones_waiting", json!(41)),
            ("longest_wait_ms", json!(5210)),
            ("missing", json!(0)),
            ("booked_twice", json!(0)),
            ("paused_ms", json!(5000)),
            ("killed", json!(["1", "a2"])),
            ("outage_ms", json!([840, 840])),
            ("errors", json!([])),
        ] {
            assert_eq!(json[field], expected, "{field}");
        }
    }

    #[tokio::test]
    async fn only_a_temporary_directory_is_deleted() {
        let parent = tempfile::tempdir().expect("a temporary directory can be made");
        for is_temporary in [true, false] {
            let directory =
                ClusterDir::create(parent.path().join("cluster")).expect("it is created");
            clean_up(&directory, is_temporary).await;
            assert_eq!(directory.path().exists(), !is_temporary);
        }
    }
}
