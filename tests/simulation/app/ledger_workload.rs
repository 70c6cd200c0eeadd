//! The programs that call the ledger: transfers, holds and linked transfers, within a set and
//! between sets. Meanwhile random replicas are audited.
//!
//! A hold reserves money, like a card authorization. It is later posted (booked) or voided, or it
//! expires.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rand::seq::IndexedRandom as _;
use rand::{random, random_range, random_ratio};
use redpacket_client::{CallError, Endpoints};
use redpacket_ledger::{
    AccountId, AccountKey, Currency, IdempotencyKey, JournalNumber, LedgerView, TransferId,
};
use redpacket_packets::SetId;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    AccountKind, BatchRequest, BatchTransfer, FundRequest, GetAccountRequest, HoldRequest,
    OpenAccountRequest, PostRequest, TransferReply, TransferRequest, VoidRequest, WithdrawRequest,
};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::accounts::{ACCOUNTS, INITIAL_BALANCE_FEN, account, shard_of};
use super::history::{Outcome, Posting, PostingKey};
use super::run::Run;
use crate::harness::admin::channel;
use crate::harness::server::Server;
use crate::harness::world::pause;

const PAYERS: usize = 2;
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
const LONG_TIMEOUT: Duration = Duration::from_secs(10);
/// An account that is never opened. Payments to it are reversed.
const MISSING_ACCOUNT: u128 = 99;
/// The counter-account of deposits and withdrawals.
const ISSUE: AccountKey = AccountKey::Issue(Currency::CNY);

/// Starts the clients. They end when the faults are healed.
pub(crate) fn start(run: &Rc<Run>) -> Vec<JoinHandle<()>> {
    let mut clients = vec![run.world.clients.run(audit_replicas(Rc::clone(run)))];
    clients.extend((0..PAYERS).map(|_| run.world.clients.run(Payer::new(run).pay())));
    clients
}

/// How long a client tries a call. Some give up soon, as if they crashed.
pub(crate) fn random_timeout() -> Duration {
    if random_ratio(1, 5) { SHORT_TIMEOUT } else { LONG_TIMEOUT }
}

fn bytes(id: u128) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// A call that books one posting.
#[derive(Clone, Debug)]
enum Request {
    Transfer(TransferRequest),
    Fund(FundRequest),
    Withdraw(WithdrawRequest),
    Post(PostRequest),
}

impl Request {
    async fn send(self, channel: Channel) -> Result<Response<TransferReply>, Status> {
        let mut client = LedgerClient::new(channel);
        match self {
            Self::Transfer(request) => client.transfer(request).await,
            Self::Fund(request) => client.fund(request).await,
            Self::Withdraw(request) => client.withdraw(request).await,
            Self::Post(request) => client.post(request).await,
        }
    }
}

/// A request, and what the journal of its shard has if it is booked.
#[derive(Clone, Debug)]
struct Payment<R = Request> {
    request: R,
    key: PostingKey,
    posting: Posting,
}

fn key_of(account: AccountId, id: u128) -> PostingKey {
    (shard_of(account), IdempotencyKey::Client(TransferId(id)))
}

/// Defines a function that makes one attempt of a call, for [`Endpoints::call`].
macro_rules! attempt {
    ($method:ident, $request:expr) => {
        |channel| {
            let request = $request.clone();
            async move { LedgerClient::new(channel).$method(request).await }
        }
    };
}

/// A program with connections of its own.
pub(crate) struct Payer {
    run: Rc<Run>,
    endpoints: Endpoints,
}

impl Payer {
    pub(crate) fn new(run: &Rc<Run>) -> Self {
        Self::of_nodes(run, run.app.members())
    }

    pub(crate) fn of_nodes(run: &Rc<Run>, nodes: impl IntoIterator<Item = u64>) -> Self {
        let addresses = nodes.into_iter().map(|node| Server::App.grpc_address(node));
        let channels = addresses.map(|address| (address.to_string(), channel(address))).collect();
        let endpoints = Endpoints::new(channels, random::<u8>().into()).expect("there are nodes");
        Self { run: Rc::clone(run), endpoints }
    }

    /// Opens and funds the accounts of a set.
    pub(crate) async fn open_accounts(&self, set: SetId) -> Result<(), String> {
        for account in (1..=ACCOUNTS).map(|number| account(set, number)) {
            let kind = AccountKind::User.into();
            let request = OpenAccountRequest { account: bytes(account.0), kind, currency: 0 };
            let opened = self.endpoints.call(LONG_TIMEOUT, attempt!(open_account, request)).await;
            opened.map_err(|error| error.to_string())?;
            let outcome =
                self.book(&self.funding(account, INITIAL_BALANCE_FEN), LONG_TIMEOUT).await;
            if !matches!(outcome, Outcome::Booked(_)) {
                return Err(format!("the funding of {account:?} is {outcome:?}"));
            }
        }
        Ok(())
    }

    pub(crate) async fn send_one_fen(&self, payer: AccountId, payee: AccountId) -> Outcome {
        self.book(&self.transfer(payer, payee, 1).into(), LONG_TIMEOUT).await
    }

    /// Invariant: a read that begins after a posting was confirmed includes it.
    async fn check_read(&self, set: SetId, confirmed: JournalNumber) {
        let request = GetAccountRequest { account: bytes(account(set, 1).0), max_stale_ms: 0 };
        let reply = self.endpoints.call(SHORT_TIMEOUT, attempt!(get_account, request)).await;
        if let Some(reply) = reply.ok().filter(|reply| reply.journal < confirmed.0) {
            let seen = reply.journal;
            self.run
                .world
                .report(format!("stale read: set {set} shows {seen} after {confirmed:?}"));
        }
    }

    async fn pay(self) {
        // It mostly calls another node.
        let reader = Self::new(&self.run);
        let mut booked = Vec::new();
        while !self.run.is_healed() {
            let set = self.run.random_set();
            let payment = match random_range(0..13) {
                0..=5 => Some(self.random_transfer(set, self.random_payee(set)).into()),
                6 => self.hold(set).await,
                7 => {
                    self.chain(set).await;
                    None
                }
                8 => Some(self.funding(random_account(set), random_range(1..200))),
                9 => Some(self.withdrawal(random_account(set))),
                // Like a client that has lost the reply.
                _ => booked.choose(&mut rand::rng()).cloned(),
            };
            if let Some(payment) = payment
                && let Outcome::Booked(Some(number)) = self.book(&payment, random_timeout()).await
            {
                let (shard, _) = payment.key;
                reader.check_read(SetId::of_shard(shard).expect("it is a ledger"), number).await;
                booked.push(payment);
            }
            pause(1..400).await;
        }
    }

    async fn book(&self, payment: &Payment, timeout: Duration) -> Outcome {
        let reply = self.endpoints.call(timeout, |channel| payment.request.clone().send(channel));
        let outcome = match reply.await {
            Ok(reply) => Outcome::Booked(Some(JournalNumber(reply.journal))),
            Err(CallError::Refused { may_have_happened: false, .. }) => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        self.run.history.borrow_mut().record(payment.key, payment.posting, outcome);
        outcome
    }

    fn next_id(&self) -> u128 {
        self.run.world.next_number().into()
    }

    fn random_payee(&self, set: SetId) -> AccountId {
        match random_range(0..8) {
            0 => account(self.run.random_set(), MISSING_ACCOUNT),
            1..=3 => random_account(self.run.random_set()),
            _ => random_account(set),
        }
    }

    fn random_transfer(&self, set: SetId, payee: AccountId) -> Payment<TransferRequest> {
        // Some amounts exceed every balance.
        let fen = if random_ratio(1, 6) { 1_000_000 } else { random_range(1..400) };
        self.transfer(random_account(set), payee, fen)
    }

    fn transfer(&self, payer: AccountId, payee: AccountId, fen: i64) -> Payment<TransferRequest> {
        let id = self.next_id();
        // A clearing account holds money on its way to another shard.
        let credit = if shard_of(payee) == shard_of(payer) {
            AccountKey::Customer(payee)
        } else {
            AccountKey::Clearing(shard_of(payee), Currency::CNY)
        };
        let request = TransferRequest {
            id: bytes(id),
            debit: bytes(payer.0),
            credit: bytes(payee.0),
            amount_fen: fen,
            ..TransferRequest::default()
        };
        let posting = Posting { debit: AccountKey::Customer(payer), credit, fen };
        Payment { request, key: key_of(payer, id), posting }
    }

    fn funding(&self, account: AccountId, fen: i64) -> Payment {
        let id = self.next_id();
        let request =
            FundRequest { id: bytes(id), account: bytes(account.0), amount_fen: fen, currency: 0 };
        let posting = Posting { debit: ISSUE, credit: AccountKey::Customer(account), fen };
        Payment { request: Request::Fund(request), key: key_of(account, id), posting }
    }

    fn withdrawal(&self, account: AccountId) -> Payment {
        let id = self.next_id();
        let fen = random_range(1..200);
        let request = WithdrawRequest {
            id: bytes(id),
            account: bytes(account.0),
            amount_fen: fen,
            currency: 0,
        };
        let posting = Posting { debit: AccountKey::Customer(account), credit: ISSUE, fen };
        Payment { request: Request::Withdraw(request), key: key_of(account, id), posting }
    }

    /// Places a hold. Then leaves it to expire, voids it, or returns the call that posts a part of
    /// it.
    async fn hold(&self, set: SetId) -> Option<Payment> {
        let held = self.random_transfer(set, random_account(self.run.random_set()));
        let TransferRequest { id: hold, debit, amount_fen, .. } = held.request.clone();
        let request =
            HoldRequest { transfer: Some(held.request), timeout_ms: random_range(300..4_000) };
        if let Err(CallError::Refused { .. }) =
            self.endpoints.call(random_timeout(), attempt!(hold, request)).await
        {
            return None;
        }
        pause(1..600).await;
        let id = self.next_id();
        match random_range(0..4) {
            0 => None,
            1 => {
                let request = VoidRequest { id: bytes(id), hold, debit };
                // Otherwise the hold expires.
                let _ = self.endpoints.call(random_timeout(), attempt!(void, request)).await;
                None
            }
            _ => {
                let fen = random_range(1..=amount_fen);
                Some(Payment {
                    request: Request::Post(PostRequest {
                        id: bytes(id),
                        hold,
                        amount_fen: fen,
                        debit,
                    }),
                    key: (set.ledger_shard(), IdempotencyKey::Client(TransferId(id))),
                    posting: Posting { fen, ..held.posting },
                })
            }
        }
    }

    /// Requests a chain of linked transfers, which must be booked completely or not at all.
    async fn chain(&self, set: SetId) {
        let count = random_range(2..=3);
        let payments: Vec<_> =
            (0..count).map(|_| self.random_transfer(set, random_account(set))).collect();
        let transfers = (1..).zip(&payments).map(|(number, payment)| BatchTransfer {
            transfer: Some(payment.request.clone()),
            linked: number < count,
        });
        let request = BatchRequest { transfers: transfers.collect(), ..BatchRequest::default() };
        let reply = self.endpoints.call(random_timeout(), attempt!(batch, request)).await;
        let mut history = self.run.history.borrow_mut();
        history.chains.push(payments.iter().map(|payment| payment.key).collect());
        for (position, payment) in payments.iter().enumerate() {
            // The ledger stores the refusal of a chain, so no earlier attempt can be booked.
            let outcome = match reply.as_ref().map(|reply| &reply.results[position]) {
                Ok(result) if result.refusal != 0 => Outcome::Refused,
                Ok(result) => Outcome::Booked(Some(JournalNumber(result.journal))),
                Err(_) => Outcome::Unknown,
            };
            history.record(payment.key, payment.posting, outcome);
        }
    }
}

impl From<Payment<TransferRequest>> for Payment {
    fn from(Payment { request, key, posting }: Payment<TransferRequest>) -> Self {
        Self { request: Request::Transfer(request), key, posting }
    }
}

fn random_account(set: SetId) -> AccountId {
    account(set, random_range(1..=ACCOUNTS))
}

/// Audits random replicas until the faults are healed. The audit must pass at every log index.
async fn audit_replicas(run: Rc<Run>) {
    while !run.is_healed() {
        let shard = run.random_set().ledger_shard();
        if let Some(rows) = run.app.node(run.app.random_member()).disk.rows(shard) {
            let findings = LedgerView::over(&*rows).audit().map(|audit| audit.discrepancies);
            if !findings.as_ref().is_ok_and(Vec::is_empty) {
                run.world.report(format!("audit: shard {} during the run: {findings:?}", shard.0));
            }
        }
        pause(300..1_500).await;
    }
}
