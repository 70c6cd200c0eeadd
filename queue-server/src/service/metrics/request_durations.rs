//! The durations of the requests to the service, by protocol, operation and outcome.
//!
//! A request is measured at the node that the client called, including the time for forwarding it
//! and, for a receive, for waiting. Requests that the client cancels are not measured.

use std::time::Instant;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use crate::service::Caller;
use crate::service::error::ServiceError;

/// Upper bounds in seconds. The last one is the longest wait of a receive.
const BUCKETS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0];

/// Labels are constant strings, so that clients cannot create series without bound.
type RequestLabels = [(&'static str, &'static str); 3];

/// One histogram for each set of labels that has occurred.
pub(crate) struct RequestDurations(pub(crate) Family<RequestLabels, Histogram>);

impl Default for RequestDurations {
    fn default() -> Self {
        Self(Family::new_with_constructor(|| Histogram::new(BUCKETS)))
    }
}

impl RequestDurations {
    /// Records a request that has just ended. `request` is the name of its type, such as
    /// `SendRequest`.
    pub(in crate::service) fn record(
        &self,
        caller: &Caller,
        request: &'static str,
        started: Instant,
        failure: Option<&ServiceError>,
    ) {
        let labels = [
            ("protocol", caller.origin.protocol),
            ("operation", request.strip_suffix("Request").unwrap_or(request)),
            ("outcome", failure.map_or("ok", |error| error.outcome().name())),
        ];
        self.0.get_or_create(&labels).observe(started.elapsed().as_secs_f64());
    }
}
