//! [`App`] holds all services of a node. The API handlers and the background workers share one
//! instance. The few operations that span several services are its methods.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use redpacket_ledger::{AccountId, OrderId};
use redpacket_packets::{PacketTerms, ResultCache, UserId};
use tercet_client::Error;
use tercet_machine::{ShardId, TimestampMs};
use tercet_net::SharedBudget;
use tercet_replica::RaftNode;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::access::admission::AdmissionControl;
use crate::access::degradation::Degradation;
use crate::access::keys::{ClusterKeys, HmacKey};
use crate::access::logins::Logins;
use crate::access::passkeys::{Passkeys, PublicOrigin};
use crate::access::password_verifier::PasswordVerifier;
use crate::access::programs::ProgramCredentials;
use crate::access::rate_limits::GuessLimiter;
use crate::access::session::SessionTokens;
use crate::access::subscribers::Subscribers;
use crate::audit::{Auditor, Report};
use crate::config::Config;
use crate::failure::{Failure, RequestError};
use crate::limits::{
    MAX_CACHED_TIME_AGE, MAX_FUND_FEN, MAX_RECONCILIATION_BYTES, MAX_RECONCILIATION_MERCHANT_BYTES,
    MAX_STREAMS,
};
use crate::packet::change_counters::ChangeCounters;
use crate::packet::directory::Directory;
use crate::packet::open::PacketOpener;
use crate::pay::{
    MerchantKeys, MerchantOrders, OrphanedPayments, PacketCreator, PacketSender, PaymentPasswords,
    RiskCheck, RiskClient, SentPacket, WebhookPublisher,
};
use crate::queues::Queues;
use crate::shard_map::ShardMap;
use crate::tenpay::accounts::Accounts;
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::ledger_writer::LedgerWriter;
use crate::tenpay::pending_credits::PendingCredits;
use crate::tls_setup::TlsSetup;

/// All services of a node.
pub(crate) struct App {
    pub(crate) replica: Arc<RaftNode>,
    pub(crate) shards: Arc<ShardMap>,
    pub(crate) admission: AdmissionControl,
    pub(crate) tls: TlsSetup,
    /// The operator's switches that turn features off under load.
    pub(crate) degradation: Arc<Degradation>,
    pub(crate) sessions: SessionTokens,
    pub(crate) logins: Logins,
    pub(crate) account_passwords: PasswordVerifier,
    pub(crate) passkeys: Passkeys,
    pub(crate) origin: Option<PublicOrigin>,
    /// Counts wrong guesses of passphrases.
    pub(crate) guesses: GuessLimiter<UserId>,
    /// The open event streams of phones.
    pub(crate) subscribers: Subscribers,
    pub(crate) changes: Arc<ChangeCounters>,
    pub(crate) directory: Directory,
    pub(crate) accounts: Accounts,
    pub(crate) packet_sender: PacketSender,
    pub(crate) packet_opener: PacketOpener,
    pub(crate) orders: MerchantOrders,
    pub(crate) webhooks: WebhookPublisher,
    pub(crate) merchant_keys: MerchantKeys,
    /// Derives the ids of merchants' orders.
    order_key: HmacKey,
    /// The six-digit passwords for payments. `account_passwords` checks those for signing in.
    pub(crate) passwords: PaymentPasswords,
    pub(crate) auditor: Arc<Auditor>,
    pub(crate) orphaned_payments: OrphanedPayments,
    /// Permits for streams of statements and journals.
    pub(crate) streams: Arc<Semaphore>,
    /// Memory for the reconciliation files that are being sent, with a quota for each merchant.
    pub(crate) reconciliation_files: SharedBudget,
    /// The result of [`ShardMap::now`] for checking sessions, and when it was read.
    cached_time: Mutex<Option<(TimestampMs, Instant)>>,
    /// The value of `--resend-after-ms`: how long a claimed share may stay unpaid before it is sent
    /// to the queue "credits".
    pub(crate) resend_after_ms: u64,
    /// The value of `--packet-retention-ms`.
    pub(crate) packet_retention_ms: u64,
}

/// The keys and credentials that authenticate callers.
#[derive(Clone)]
pub(crate) struct Secrets {
    pub(crate) keys: ClusterKeys,
    pub(crate) programs: ProgramCredentials,
}

/// Holds the services once they have started. It is empty while the node starts.
pub(crate) type AppCell = Arc<OnceLock<Arc<App>>>;

impl App {
    /// Errors: an address or key of the queue is invalid.
    pub(crate) fn new(
        config: &Config,
        replica: Arc<RaftNode>,
        shards: Arc<ShardMap>,
        tls: TlsSetup,
        secrets: Secrets,
        risk_client: Option<Arc<dyn RiskClient>>,
    ) -> Result<Self, Error> {
        let degradation = Arc::new(Degradation::load(&config.data));
        let ledger_writer = LedgerWriter::start(Arc::clone(&shards));
        let queues =
            Queues::new(&config.queues, config.queue_key.as_deref(), tls.identity.certificates())?;
        let pending = PendingCredits::new(Arc::clone(&shards), ledger_writer.clone());
        let accounts = Accounts {
            shards: Arc::clone(&shards),
            ledger_writer: ledger_writer.clone(),
            initial_limits: config.initial_limits(),
        };
        let packet_creator =
            PacketCreator { shards: Arc::clone(&shards), ledger_writer: ledger_writer.clone() };
        let risk = Arc::new(RiskCheck::new(risk_client));
        let packet_sender = PacketSender {
            shards: Arc::clone(&shards),
            accounts: accounts.clone(),
            pending: pending.clone(),
            packet_creator,
            limits: config.packet_limits(),
            risk: Arc::clone(&risk),
        };
        let Secrets { keys, programs } = secrets;
        let merchant_keys = MerchantKeys::new(Arc::clone(&shards), ledger_writer.clone(), &keys);
        let orders = MerchantOrders {
            shards: Arc::clone(&shards),
            accounts: accounts.clone(),
            pending: pending.clone(),
            risk,
        };
        let changes = ChangeCounters::start(&shards);
        let packet_opener = PacketOpener {
            shards: Arc::clone(&shards),
            ledger_writer: ledger_writer.clone(),
            queues: queues.clone(),
            credit_status: CreditStatusUpdater::start(Arc::clone(&shards)),
            pending,
            results: Arc::new(Mutex::new(ResultCache::default())),
            degradation: Arc::clone(&degradation),
        };
        Ok(Self {
            replica,
            auditor: Arc::new(Auditor::new(config, Arc::clone(&shards))),
            directory: Directory { shards: Arc::clone(&shards), invitation_key: keys.invitations },
            logins: Logins::new(Arc::clone(&shards), Arc::clone(&changes), config.session_ms()),
            account_passwords: PasswordVerifier::new(ledger_writer.clone()),
            passwords: PaymentPasswords::new(
                Arc::clone(&shards),
                ledger_writer,
                keys.payment_passwords,
            ),
            passkeys: Passkeys::new(config.public_origin(), keys.passkeys),
            origin: config.public_origin(),
            changes,
            shards,
            admission: AdmissionControl::new(config, Arc::clone(&degradation)),
            tls,
            degradation,
            guesses: GuessLimiter::default(),
            sessions: SessionTokens::new(keys.sessions, programs, config.open_registration),
            orders,
            webhooks: WebhookPublisher { queues, dropped: Arc::default() },
            merchant_keys,
            order_key: keys.orders,
            subscribers: Subscribers::default(),
            accounts,
            packet_sender,
            packet_opener,
            orphaned_payments: OrphanedPayments::new(config.orphaned_after_ms),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            reconciliation_files: SharedBudget::new(
                MAX_RECONCILIATION_BYTES,
                MAX_RECONCILIATION_MERCHANT_BYTES,
            ),
            cached_time: Mutex::default(),
            resend_after_ms: config.resend_after_ms,
            packet_retention_ms: config.packet_retention_ms,
        })
    }

    /// Registers a user and opens a wallet with `fund_fen` in it. Refuses: as
    /// [`Self::check_funding`], the packet command `RegisterUser` and the ledger operation
    /// `OpenAccount`.
    pub(crate) async fn register(
        &self,
        user: UserId,
        name: &str,
        fund_fen: i64,
        token: Option<&str>,
    ) -> Result<(), Failure> {
        self.check_funding(fund_fen, token)?;
        // Register the user first: the name may be refused, which would leave a funded wallet
        // without an owner.
        self.directory.register(user, name).await?;
        self.accounts.open_wallet(user, fund_fen).await
    }

    /// Sends a packet, and checks the sender's payment password. `level` is the request's
    /// priority level for load shedding.
    ///
    /// Refuses: as [`PacketSender::check`]; `PasswordNeeded`; as [`PacketSender::send`];
    /// `LockedOut`, `PasswordWrong`.
    pub(crate) async fn send_packet(
        &self,
        terms: PacketTerms,
        password: &str,
        level: u32,
    ) -> Result<SentPacket, Failure> {
        self.packet_sender.check(&terms, level)?;
        let send = |attempt| self.packet_sender.send(terms.clone(), attempt);
        self.passwords.authorize(terms.sender, password, send).await
    }

    /// Checks that a caller with this token may put this amount into a wallet. Only trusted
    /// programs (`--program-key-file`) may, unless the node runs with `--open-registration`. Refuses:
    /// `BadField`, `FundingClosed`, `FundTooLarge`.
    pub(crate) fn check_funding(&self, fen: i64, token: Option<&str>) -> Result<(), RequestError> {
        if fen < 0 {
            Err(RequestError::BadField)
        } else if fen > 0 && self.sessions.check_program(token).is_err() {
            Err(RequestError::FundingClosed)
        } else if fen > MAX_FUND_FEN {
            Err(RequestError::FundTooLarge)
        } else {
            Ok(())
        }
    }

    /// The id of an order, from the merchant's order number. Only this cluster can compute it.
    pub(crate) fn order_id(&self, merchant: AccountId, number: &str) -> OrderId {
        OrderId(self.order_key.derive_id(&[&merchant.0.to_be_bytes(), number.as_bytes()]))
    }

    /// If an audit of this node has passed, makes the shards writable that have been read-only since
    /// `redpacket-app recover`. Returns the unlocked shards. Errors: `NotApplied`.
    pub(crate) fn unlock_recovered(&self, report: &Report) -> Result<Vec<ShardId>, Failure> {
        if !report.is_ok() {
            return Ok(Vec::new());
        }
        let shards = self.replica.status().into_iter().filter(|status| status.is_read_only);
        let mut shards: Vec<ShardId> = shards.map(|status| status.shard).collect();
        // Unlock the packet shards first; they have the higher ids. If unlocking is interrupted,
        // these shards can already queue their unpaid claims, so the next audit does not report
        // those claims as late.
        shards.sort_unstable_by_key(|shard| std::cmp::Reverse(shard.0));
        for shard in &shards {
            self.replica.clear_read_only(*shard)?;
            tracing::info!(shard = shard.0, "audit passed: the recovered shard is writable again");
        }
        Ok(shards)
    }

    /// As [`ShardMap::now`], at most a second old. The time is cached because every request of a
    /// phone needs it, and [`ShardMap::now`] blocks while any packet shard is applying entries.
    pub(crate) fn recent_time(&self) -> Result<TimestampMs, Failure> {
        let cached = *self.cached_time.lock();
        if let Some((time, read_at)) = cached
            && read_at.elapsed() < MAX_CACHED_TIME_AGE
        {
            return Ok(time);
        }
        let time = self.shards.now()?;
        *self.cached_time.lock() = Some((time, Instant::now()));
        Ok(time)
    }

    /// The readiness check; see [`tercet_replica::ShardStatus::not_ready_reason`].
    pub(crate) fn is_ready(&self) -> bool {
        self.replica.status().iter().all(|shard| shard.not_ready_reason().is_none())
    }
}
