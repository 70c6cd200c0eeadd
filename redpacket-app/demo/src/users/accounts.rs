//! The check after a load: every account statement must agree with the replies that its user has
//! received, and the servers' own audit must pass.

use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt as _};
use redpacket_cli::audit;
use redpacket_client::Id;
use redpacket_client::phone::{CreditState, PhoneError, StatementLine};
use tercet_cli::cluster_dir::ClusterFile;
use tercet_cli::error::Error;
use tokio::time::sleep;

use super::reference_model::{ReferenceModel, StatementDifferences};
use super::{PaymentResults, Phone, SimulatedUsers};
use crate::limits::{CONCURRENT_USER_CALLS, SETTLE_TIMEOUT};
use crate::sets::hex;

/// Pause before accounts with missing credits are read again.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
/// The number of the refusal "no such packet".
const PACKET_UNKNOWN: u16 = 1;
/// Lines of one page of an account statement; the API allows no more.
const STATEMENT_PAGE_LINES: u32 = 100;

impl SimulatedUsers {
    /// Repeats the opens with an unknown outcome. Those that stay unknown are kept. Returns an
    /// error text for each that got no reply.
    pub async fn repeat_unanswered_opens(&self) -> Vec<String> {
        let unanswered = self.unanswered.lock().clone();
        let repeats = stream::iter(unanswered)
            .map(|(user, packet)| self.repeat_open(user, packet))
            .buffer_unordered(CONCURRENT_USER_CALLS);
        let results: Vec<_> = repeats.collect().await;
        results.into_iter().flatten().collect()
    }

    /// Returns a line for the report if the outcome stays unknown.
    async fn repeat_open(&self, user: Id, packet: Id) -> Option<String> {
        let phone = &self.phones[&user];
        match phone.client.open(&phone.session, packet, "").await {
            Ok(claim) => self.model.lock().add_share(user, packet, &claim),
            // A repeated open would return the user's share, so a refusal means there is none.
            Err(PhoneError::Refused { .. }) => {}
            Err(error) => {
                let account = hex(&user);
                return Some(format!(
                    "account {account}: cannot open packet {}: {error}",
                    hex(&packet)
                ));
            }
        }

        self.unanswered.lock().remove(&(user, packet));
        None
    }

    /// Makes [`Self::check`] expect the refund of each packet with a short lifetime. All opens must
    /// have ended. Returns the number of refunds.
    pub fn expect_refunds(&self) -> usize {
        self.model.lock().expect_refunds()
    }

    /// Compares all account statements with the reference model, and runs the servers' audit. Waits
    /// a limited time for missing credits.
    ///
    /// Differences are returned in the result. Fails if no app node completes the audit.
    pub async fn check(&self, cluster: &ClusterFile) -> Result<PaymentResults, Error> {
        let other = self.repeat_unanswered_opens().await;
        let mut differences = StatementDifferences { other, ..StatementDifferences::default() };
        let model = self.model.lock().clone();

        // Credits may still be on their way, so users with missing postings are checked again.
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut unchecked_users: Vec<Id> = model.users().collect();
        while !unchecked_users.is_empty() {
            let users = std::mem::take(&mut unchecked_users);
            let checks = stream::iter(users.clone())
                .map(|user| check_user(&self.phones[&user], &model))
                .buffered(CONCURRENT_USER_CALLS);
            let checked: Vec<_> = checks.collect().await;

            for (user, user_differences) in users.into_iter().zip(checked) {
                if user_differences.missing.is_empty() || Instant::now() >= deadline {
                    differences.add(user_differences);
                } else {
                    unchecked_users.push(user);
                }
            }
            if !unchecked_users.is_empty() {
                sleep(CHECK_PAUSE).await;
            }
        }

        let audit = audit::fetch(cluster).await?;
        Ok(PaymentResults { totals: model.totals(), differences, audit })
    }
}

/// Compares one user's statement with the model, and checks that the API shows each queued share as
/// arrived.
async fn check_user(phone: &Phone, model: &ReferenceModel) -> StatementDifferences {
    let user = phone.session.user;
    let mut differences = match statement(phone).await {
        Ok(statement) => model.compare(user, &statement),
        Err(error) => {
            let missing = vec![format!("account {}: no statement: {error}", hex(&user))];
            return StatementDifferences { missing, ..StatementDifferences::default() };
        }
    };

    let queued_shares: Vec<_> = model.queued_shares(user).collect();
    for (packet, fen) in queued_shares {
        match phone.client.open(&phone.session, packet, "").await {
            Ok(claim) if claim.fen == fen && claim.credit == CreditState::Arrived => {}
            // The servers drop a packet some time after it has ended. The statement has the share.
            Err(PhoneError::Refused { number: PACKET_UNKNOWN, .. }) if model.has_expiry(packet) => {
            }
            reply => differences.missing.push(format!(
                "account {}: the share of packet {} is not shown as arrived: {reply:?}",
                hex(&user),
                hex(&packet)
            )),
        }
    }
    differences
}

/// A user's whole account statement, newest line first.
async fn statement(phone: &Phone) -> Result<Vec<StatementLine>, PhoneError> {
    let mut lines = Vec::new();
    let mut cursor = 0;
    loop {
        let page = phone.client.statement(&phone.session, cursor, STATEMENT_PAGE_LINES).await?;
        lines.extend(page.lines);
        cursor = page.next;
        if cursor == 0 {
            return Ok(lines);
        }
    }
}
