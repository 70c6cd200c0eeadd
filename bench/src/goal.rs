//! The verdicts of a measurement.

use redpacket_demo::users::PaymentResults;
use serde::Serialize;
use tercet_cli::error::Error;

/// One condition of a good run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Goal {
    pub(crate) name: String,
    pub(crate) is_met: bool,
    pub(crate) detail: String,
}

impl Goal {
    pub(crate) fn new(name: &str, is_met: bool, detail: String) -> Self {
        Self { name: name.to_owned(), is_met, detail }
    }

    /// A goal that is missed if `value` is above `limit`, or was not measured.
    pub(crate) fn at_most(
        name: &str,
        value: impl Into<Option<f64>>,
        limit: f64,
        unit: &str,
    ) -> Self {
        match value.into() {
            Some(value) => {
                Self::new(name, value <= limit, format!("{value:.1} {unit}; at most {limit:.1}"))
            }
            None => Self::new(name, false, "there was none".to_owned()),
        }
    }

    /// The goal "accounting" of a load of payments. It is met if the check has found no error.
    pub(crate) fn accounting(results: &PaymentResults) -> Self {
        let detail = format!("{} {}", results.sent_text(), results.arrived_text());
        Self::new("accounting", results.errors().is_empty(), detail)
    }

    /// The goal "accounting" of a run in which the check itself has failed.
    pub(crate) fn failed_accounting(error: &Error) -> Self {
        Self::new("accounting", false, error.to_string())
    }

    /// One line for a terminal.
    pub(crate) fn text(&self) -> String {
        format!("{:<7}{}: {}", if self.is_met { "ok" } else { "MISSED" }, self.name, self.detail)
    }
}
