//! The Prometheus metrics of an app node. `docs/reference/metrics.md` lists them.
//!
//! A scrape reads no rows: all counts are in memory.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use redpacket_ledger::JournalNumber;
use tercet_machine::ShardId;
use tercet_monitoring::{add_health_metrics, add_node_metrics, shard_label};
use tercet_telemetry::{CONTENT_TYPE, Labels, MetricsAccess, MetricsPage};

use crate::app::{App, AppCell};
use crate::overload::RequestClass;
use crate::set::Set;

/// Serves `/metrics` in the Prometheus text format.
pub(super) async fn show(
    State((cell, access)): State<(AppCell, MetricsAccess)>,
    headers: HeaderMap,
) -> Response {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    if let Err(text) = access.check(authorization) {
        let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
        return (StatusCode::UNAUTHORIZED, challenge, text.to_string()).into_response();
    }

    let (status, text) = match cell.get() {
        Some(app) => (StatusCode::OK, render(app).await),
        None => (StatusCode::SERVICE_UNAVAILABLE, String::new()),
    };
    (status, [(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response()
}

async fn render(app: &App) -> String {
    let health = crate::api::health::cluster_health(&app.replica).await;
    let mut page = MetricsPage::new("tercet_app");

    add_node_metrics(&mut page, &app.replica, &app.tls.identity, &[&app.tls.grpc, &app.tls.http]);
    add_health_metrics(&mut page, &health, &tercet_admin::problem_list::of_cluster(&health));

    add_admission(&mut page, app);
    add_packets(&mut page, app);
    add_ledger(&mut page, app);
    add_audits(&mut page, app);

    let dropped = app.pay.dropped_webhooks.load(Ordering::Relaxed);
    page.counter("webhooks_dropped", "Webhooks dropped because the queue refused them", dropped);
    page.encode()
}

/// One sample for each shard, labelled with the shard's id.
fn by_shard<S, V>(shards: &[(ShardId, S)], value: impl Fn(&S) -> V) -> Vec<(Labels, V)> {
    shards.iter().map(|(shard, state)| (shard_label(*shard), value(state))).collect()
}

fn add_admission(page: &mut MetricsPage, app: &App) {
    let help = "Time that a task waits for a processor, while many requests do";
    page.gauge("run_queue_delay_seconds", help, app.load.delay().as_secs_f64());
    page.gauge("requests_in_flight", "Requests of phones in progress", app.load.running() as u64);

    let classes = RequestClass::NAMES.map(|class| vec![("class", class.to_owned())]);
    let help = "Requests of phones rejected by admission control";
    page.counters("requests_shed", help, classes.into_iter().zip(app.access.admission.shed()));

    page.gauge(
        "subscribers",
        "Open event streams of phones",
        app.access.subscribers.count() as u64,
    );
}

fn add_packets(page: &mut MetricsPage, app: &App) {
    let shards = app.sets.all_local::<Set>().into_iter().filter_map(|set| {
        let shard = &set.shards.packets;
        Some((shard.raft.id(), shard.read_machine(|state| *state.machine.counts()).ok()?))
    });
    let shards: Vec<_> = shards.collect();

    page.counters("packets_created", "Packets created", by_shard(&shards, |counts| counts.packets));
    page.gauges(
        "packets_live",
        "Packets that can be opened",
        by_shard(&shards, |counts| counts.live),
    );
    let dropped = by_shard(&shards, |counts| counts.dropped);
    page.counters("packets_dropped", "Packets dropped after their retention", dropped);

    page.counters("claims", "Shares claimed", by_shard(&shards, |counts| counts.claims));
    let uncredited = by_shard(&shards, |counts| counts.uncredited);
    page.gauges("claims_uncredited", "Claimed shares that are not credited yet", uncredited);
}

/// What the metrics show of one ledger shard.
struct LedgerSample {
    suspense_items: u64,
    journal_end: JournalNumber,
    published: JournalNumber,
}

fn add_ledger(page: &mut MetricsPage, app: &App) {
    let shards = app.sets.all_local::<Set>().into_iter().filter_map(|set| {
        let shard = &set.shards.ledger;
        let sample = shard.read_machine(|state| LedgerSample {
            suspense_items: state.machine.counts().suspense_items,
            journal_end: state.machine.journal_end().0,
            published: state.machine.published(),
        });
        Some((shard.raft.id(), sample.ok()?))
    });
    let shards: Vec<_> = shards.collect();

    let in_suspense = by_shard(&shards, |sample| sample.suspense_items);
    page.gauges("ledger_suspense_items", "Credits that an account could not take", in_suspense);
    page.gauges(
        "ledger_undeliverable_credits",
        "Credits in suspense that cannot arrive unless an operator acts, at the leader",
        app.sets.all_local::<Set>().into_iter().map(|set| {
            (shard_label(set.shards.id.ledger_shard()), set.tenpay.suspended.undeliverable())
        }),
    );

    let entries = by_shard(&shards, |sample| sample.journal_end.0);
    page.counters("ledger_journal_entries", "Entries of the journal", entries);
    let published = by_shard(&shards, |sample| sample.published.0);
    page.counters("ledger_journal_published", "Journal entries published to the topic", published);

    page.gauges(
        "ledger_orphaned_payments",
        "Payments for packets that were never created and that cannot be refunded",
        app.sets.all_local::<Set>().into_iter().filter_map(|set| {
            Some((shard_label(set.shards.id.ledger_shard()), set.pay.orphaned_payments.stuck()?))
        }),
    );
}

/// The worst age and duration among this node's sets, and the sums of their rows and discrepancies.
fn add_audits(page: &mut MetricsPage, app: &App) {
    let mut age = Duration::ZERO;
    let mut audits = Vec::new();
    for set in app.sets.all_local::<Set>() {
        let audit = set.auditor.completed();
        let began = audit.as_ref().map_or(set.auditor.started, |audit| audit.began);
        age = age.max(began.elapsed());
        audits.extend(audit);
    }

    let help = "Time since the last completed audit of a set began, or since the node got the set";
    page.gauge("audit_age_seconds", help, age.as_secs());

    let Some(duration) = audits.iter().map(|audit| audit.duration).max() else { return };
    page.gauge("audit_duration_seconds", "Duration of the last audit", duration.as_secs_f64());
    let rows_read: u64 = audits.iter().map(|audit| audit.rows_read).sum();
    page.gauge("audit_rows_read", "Rows read by the last audit", rows_read);

    let mut violations: BTreeMap<u32, u64> = BTreeMap::new();
    for item in audits.iter().flat_map(|audit| &audit.report.items) {
        *violations.entry(item.number).or_default() += item.violations;
    }
    page.gauges(
        "audit_discrepancies",
        "Discrepancies found by the last audit of this node's replicas",
        violations
            .into_iter()
            .map(|(number, count)| (vec![("invariant", number.to_string())], count)),
    );
}
