//! The results of simulated users' payments, as sentences for people and as JSON for programs.

use std::time::Duration;

use redpacket_cli::audit;
use redpacket_proto::admin::v1::AuditReply;
use serde_json::{Value, json};

use super::reference_model::{PaymentTotals, StatementDifferences};
use crate::limits::ERRORS_SHOWN;

/// The totals of a payment load, and the results of checking the users' accounts.
#[derive(Debug)]
pub struct PaymentResults {
    /// The numbers of users, packets and shares.
    pub totals: PaymentTotals,
    /// Differences between their account statements and the reference model.
    pub differences: StatementDifferences,
    /// The servers' own audit.
    pub audit: AuditReply,
}

impl PaymentResults {
    /// Describes every statement difference and failed audit check. Empty if there is none.
    pub fn errors(&self) -> Vec<String> {
        let failed_items = self.audit.items.iter().filter(|item| !item.ok);
        let mut errors: Vec<String> = self.differences.iter().cloned().collect();
        errors.extend(failed_items.map(|item| format!("audit: {}: {}", item.name, item.detail)));
        if errors.is_empty() && !audit::audit_passed(&self.audit) {
            errors.push("audit: it checked nothing".to_owned());
        }
        errors
    }

    /// A sentence with the numbers of packets and shares, and the amount paid out.
    pub fn sent_text(&self) -> String {
        format!(
            "{} red packets were sent and {} shares opened: {} yuan were paid out.",
            with_commas(self.totals.packets),
            with_commas(self.totals.shares),
            yuan(self.totals.shares_fen)
        )
    }

    /// A sentence with the number of payments that went through the queue.
    pub fn queued_text(&self) -> String {
        format!(
            "{} payments could not be booked at once and went into the queue; {} phones showed \"waiting\".",
            with_commas(self.totals.queued),
            with_commas(self.totals.waiting_users)
        )
    }

    /// A sentence that states that every payment arrived once, or else a list of the errors.
    pub fn arrived_text(&self) -> String {
        let errors = self.errors();
        if errors.is_empty() {
            let wait = Duration::from_millis(self.differences.longest_wait_ms());
            let slowest = format!(", the slowest after {}", seconds(wait));
            let slowest = if self.totals.queued > 0 { slowest.as_str() } else { "" };
            return format!(
                "All payments arrived{slowest}. None is missing, and none was booked twice."
            );
        }

        let missing = self.differences.missing.len();
        let duplicate = self.differences.duplicate.len();
        let shown = errors.iter().take(ERRORS_SHOWN).map(|error| format!("\n  {error}"));
        format!(
            "ERROR: {missing} payments are missing, {duplicate} were booked twice, {} errors in all:{}",
            errors.len(),
            shown.collect::<String>()
        )
    }

    /// The results as JSON.
    pub fn json(&self) -> Value {
        json!({
            "packets": self.totals.packets,
            "shares": self.totals.shares,
            "paid_out_fen": self.totals.shares_fen,
            "credits_queued": self.totals.queued,
            "phones_waiting": self.totals.waiting_users,
            "longest_wait_ms": self.differences.longest_wait_ms(),
            "missing": self.differences.missing.len(),
            "booked_twice": self.differences.duplicate.len(),
            "audit_ok": audit::audit_passed(&self.audit),
            "errors": self.errors(),
        })
    }
}

/// A duration with one decimal place.
pub fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

fn yuan(fen: i64) -> String {
    let fen = fen.unsigned_abs();
    format!("{}.{:02}", with_commas(fen / 100), fen % 100)
}

/// A number with commas between its thousands.
fn with_commas(number: impl ToString + Copy) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_grouped() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(with_commas(number), text);
        }
        assert_eq!(yuan(105), "1.05");
    }
}
