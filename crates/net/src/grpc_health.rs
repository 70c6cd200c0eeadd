//! gRPC's standard health service. It reports the same readiness as `/readyz`.

use tokio::time::timeout;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::limits::{READY_CHECK_INTERVAL, UNREADY_CHECK_INTERVAL};
use crate::shutdown::Shutdown;

/// Keeps the status of the server and of its `services` equal to the result of `is_ready`. When the
/// shutdown is announced, it sets `NOT_SERVING` and returns.
pub async fn report_grpc_health<F: Future<Output = bool>>(
    reporter: &HealthReporter,
    services: &[&str],
    shutdown: &Shutdown,
    is_ready: impl Fn() -> F,
) {
    let mut is_serving = false;
    set_status(reporter, services, is_serving).await;

    loop {
        if is_ready().await != is_serving {
            is_serving = !is_serving;
            set_status(reporter, services, is_serving).await;
        }

        let pause = if is_serving { READY_CHECK_INTERVAL } else { UNREADY_CHECK_INTERVAL };
        if timeout(pause, shutdown.announced()).await.is_ok() {
            return set_status(reporter, services, false).await;
        }
    }
}

async fn set_status(reporter: &HealthReporter, services: &[&str], is_serving: bool) {
    let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
    // The empty name is the whole server.
    reporter.set_service_status("", status).await;
    for name in services {
        reporter.set_service_status(name, status).await;
    }
}
