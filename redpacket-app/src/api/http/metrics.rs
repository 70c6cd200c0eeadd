//! The Prometheus metrics of an app node. `docs/metrics.md` lists them.
//!
//! A scrape reads no rows: all counts are in memory.

use std::sync::atomic::Ordering;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use machine::GroupId;
use telemetry::{CONTENT_TYPE, Labels, MetricsAccess, MetricsPage, group_label, seconds};

use crate::app::{App, AppCell};

/// Serves `/metrics` in the Prometheus text format.
pub(super) async fn show(
    State((cell, access)): State<(AppCell, MetricsAccess)>,
    headers: HeaderMap,
) -> Response {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    if let Err(text) = access.check(authorization) {
        let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
        return (StatusCode::UNAUTHORIZED, challenge, text).into_response();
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
    page.add_node(&app.replica, &app.tls.identity, &[&app.tls.grpc, &app.tls.http]);
    page.add_health(&health);
    add_admission(&mut page, app);
    add_packets(&mut page, app);
    add_ledger(&mut page, app);
    add_audits(&mut page, app);
    let dropped = app.webhooks.dropped.load(Ordering::Relaxed);
    page.counter("webhooks_dropped", "Webhooks dropped because the queue refused them", dropped);
    page.encode()
}

/// One sample for each group, labelled with the group's id.
fn by_group<S, V>(groups: &[(GroupId, S)], value: impl Fn(&S) -> V) -> Vec<(Labels, V)> {
    groups.iter().map(|(group, state)| (group_label(*group), value(state))).collect()
}

fn add_admission(page: &mut MetricsPage, app: &App) {
    let (per_mille, in_flight) = app.admission.load();
    let help = "Share of the priority levels that admission control accepts";
    page.gauge("admission_ratio", help, f64::from(per_mille) / 1000.0);
    page.gauge("requests_in_flight", "Requests of phones in progress", in_flight as u64);
    let classes = ["money", "open", "grab", "list"].map(|class| vec![("class", class.to_owned())]);
    let help = "Requests of phones rejected by admission control";
    page.counters("requests_shed", help, classes.into_iter().zip(app.admission.shed()));
    let ledgers =
        app.shards.ledger_shards().map(|shard| (shard.group.id(), shard.downstream.shed()));
    let packets =
        app.shards.packet_shards().map(|shard| (shard.group.id(), shard.downstream.shed()));
    page.counters(
        "downstream_requests_shed",
        "Requests rejected here because the leader of their group is overloaded",
        ledgers.chain(packets).map(|(group, shed)| (group_label(group), u64::from(shed))),
    );
    page.gauge("subscribers", "Open event streams of phones", app.subscribers.count() as u64);
}

fn add_packets(page: &mut MetricsPage, app: &App) {
    let groups = app.shards.packet_shards().filter_map(|shard| {
        Some((shard.group.id(), shard.read_local(|state| *state.machine.counts()).ok()?))
    });
    let groups: Vec<_> = groups.collect();
    page.counters("packets_created", "Packets created", by_group(&groups, |counts| counts.packets));
    page.gauges(
        "packets_live",
        "Packets that can be opened",
        by_group(&groups, |counts| counts.live),
    );
    page.counters("claims", "Shares claimed", by_group(&groups, |counts| counts.claims));
    let uncredited = by_group(&groups, |counts| counts.uncredited);
    page.gauges("claims_uncredited", "Claimed shares that are not credited yet", uncredited);
}

fn add_ledger(page: &mut MetricsPage, app: &App) {
    let groups = app.shards.ledger_shards().filter_map(|shard| {
        let counts = shard.read_local(|state| {
            let machine = state.machine;
            (machine.counts().suspense_items, machine.journal_end().0, machine.published())
        });
        Some((shard.group.id(), counts.ok()?))
    });
    let groups: Vec<_> = groups.collect();
    let in_suspense = by_group(&groups, |(items, _, _)| *items);
    page.gauges("ledger_suspense_items", "Credits that wait for an operator", in_suspense);
    let entries = by_group(&groups, |(_, last, _)| last.0);
    page.counters("ledger_journal_entries", "Entries of the journal", entries);
    let published = by_group(&groups, |(_, _, published)| published.0);
    page.counters("ledger_journal_published", "Journal entries published to the topic", published);
    page.gauges(
        "ledger_orphaned_payments",
        "Payments for packets that were never created and that cannot be refunded",
        app.orphaned_payments.stuck().into_iter().map(|(group, count)| (group_label(group), count)),
    );
}

fn add_audits(page: &mut MetricsPage, app: &App) {
    let groups: Vec<_> = app.background_audit.read().into_iter().collect();
    let rounds = by_group(&groups, |status| status.rounds);
    page.counters("background_audits", "Completed audits of this node's replica", rounds);
    let entries = by_group(&groups, |status| status.entries);
    page.gauges("background_audit_entries", "Journal entries read by the last audit", entries);
    let durations = by_group(&groups, |status| seconds(status.round_ms));
    page.gauges("background_audit_duration_seconds", "Duration of the last audit", durations);
    let invariant = |number: u32| vec![("invariant", number.to_string())];
    let discrepancies = groups.iter().flat_map(|(group, status)| {
        let labels = move |number| [group_label(*group), invariant(number)].concat();
        status.violations.iter().map(move |(number, count)| (labels(*number), *count))
    });
    let help = "Discrepancies found by the last audit of this node's replica";
    page.gauges("background_audit_discrepancies", help, discrepancies);
    page.gauges(
        "full_audit_discrepancies",
        "Discrepancies found by the last audit of all groups",
        app.full_audit.read().into_iter().map(|(number, count)| (invariant(number), count)),
    );
}
