//! The gRPC service `Ledger`, for *programs*: trusted backend clients with a credential from
//! `--program-key-file`. Each method checks the caller and delegates to one of the `ledger_*`
//! modules.

use std::sync::Arc;

use futures::stream::BoxStream;
use redpacket_ledger::Operation;
use redpacket_proto::ledger::v1::ledger_server::Ledger;
use redpacket_proto::ledger::v1::{
    BalanceAtReply, BalanceAtRequest, BatchReply, BatchRequest, CloseAccountReply,
    CloseAccountRequest, FindAccountReply, FindAccountRequest, FollowJournalRequest, FundRequest,
    GetAccountReply, GetAccountRequest, GetPaymentLimitsReply, GetPaymentLimitsRequest,
    GetTransferReply, GetTransferRequest, HoldReply, HoldRequest, JournalReply, JournalRequest,
    LimitPaymentsReply, LimitPaymentsRequest, ListSuspenseItemsReply, ListSuspenseItemsRequest,
    OpenAccountReply, OpenAccountRequest, PostRequest, RestrictAccountReply,
    RestrictAccountRequest, RetrySuspenseItemRequest, StatementReply, StatementRequest,
    TransferReply, TransferRequest, VoidReply, VoidRequest, WatchAccountReply, WatchAccountRequest,
    WithdrawRequest,
};
use tonic::{Request, Response, Status};

use super::audit_log::FIELDS;
use super::convert::{self, Reply, ledger_status};
use super::service::ApiService;
use super::{
    ledger_accounts as accounts, ledger_batch as batch, ledger_holds as holds,
    ledger_limits as limits, ledger_queries as queries, ledger_transfers as transfers,
};
use crate::api::audit_log::{AuditedCall, LoggedFailure};
use crate::app::App;
use crate::failure::Failure;

fn reply<T>(result: Result<T, Failure>) -> Reply<T> {
    result.map(Response::new).map_err(ledger_status)
}

#[tonic::async_trait]
impl Ledger for ApiService {
    type WatchAccountStream = BoxStream<'static, Result<WatchAccountReply, Status>>;
    type FollowJournalStream = BoxStream<'static, Result<JournalReply, Status>>;

    async fn open_account(&self, request: Request<OpenAccountRequest>) -> Reply<OpenAccountReply> {
        reply(accounts::open(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn restrict_account(
        &self,
        request: Request<RestrictAccountRequest>,
    ) -> Reply<RestrictAccountReply> {
        let app = self.app_for_program(&request)?;
        let result = accounts::restrict(app, request.get_ref()).await;
        self.log_call(&request, "RestrictAccount", &request.get_ref().account, reply(result))
    }

    async fn limit_payments(
        &self,
        request: Request<LimitPaymentsRequest>,
    ) -> Reply<LimitPaymentsReply> {
        let app = self.app_for_program(&request)?;
        let result = limits::set(app, request.get_ref()).await;
        self.log_call(&request, "LimitPayments", &request.get_ref().account, reply(result))
    }

    async fn get_payment_limits(
        &self,
        request: Request<GetPaymentLimitsRequest>,
    ) -> Reply<GetPaymentLimitsReply> {
        reply(limits::get(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn close_account(
        &self,
        request: Request<CloseAccountRequest>,
    ) -> Reply<CloseAccountReply> {
        let app = self.app_for_program(&request)?;
        let result = accounts::close(app, request.get_ref()).await;
        self.log_call(&request, "CloseAccount", &request.get_ref().account, reply(result))
    }

    async fn fund(&self, request: Request<FundRequest>) -> Reply<TransferReply> {
        let app = self.app_for_program(&request)?;
        let FundRequest { id, account, amount_fen, currency } = request.into_inner();
        let booked =
            transfers::fund_or_withdraw(app, &id, &account, amount_fen, currency, Operation::Fund);
        reply(booked.await)
    }

    async fn withdraw(&self, request: Request<WithdrawRequest>) -> Reply<TransferReply> {
        let app = self.app_for_program(&request)?;
        let WithdrawRequest { id, account, amount_fen, currency } = request.into_inner();
        let booked = transfers::fund_or_withdraw(
            app,
            &id,
            &account,
            amount_fen,
            currency,
            Operation::Withdraw,
        );
        reply(booked.await)
    }

    async fn transfer(&self, request: Request<TransferRequest>) -> Reply<TransferReply> {
        reply(transfers::transfer(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn batch(&self, request: Request<BatchRequest>) -> Reply<BatchReply> {
        reply(batch::batch(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Reply<HoldReply> {
        reply(holds::hold(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn post(&self, request: Request<PostRequest>) -> Reply<TransferReply> {
        reply(holds::post(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn void(&self, request: Request<VoidRequest>) -> Reply<VoidReply> {
        reply(holds::void(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn get_account(&self, request: Request<GetAccountRequest>) -> Reply<GetAccountReply> {
        reply(accounts::get(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn find_account(&self, request: Request<FindAccountRequest>) -> Reply<FindAccountReply> {
        reply(accounts::find(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn balance_at(&self, request: Request<BalanceAtRequest>) -> Reply<BalanceAtReply> {
        reply(accounts::balance_at(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn statement(&self, request: Request<StatementRequest>) -> Reply<StatementReply> {
        reply(accounts::statement(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn watch_account(
        &self,
        request: Request<WatchAccountRequest>,
    ) -> Reply<Self::WatchAccountStream> {
        reply(queries::watch_account(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn journal(&self, request: Request<JournalRequest>) -> Reply<JournalReply> {
        reply(queries::journal(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn follow_journal(
        &self,
        request: Request<FollowJournalRequest>,
    ) -> Reply<Self::FollowJournalStream> {
        reply(queries::follow_journal(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn get_transfer(&self, request: Request<GetTransferRequest>) -> Reply<GetTransferReply> {
        reply(queries::get_transfer(self.app_for_program(&request)?, request.get_ref()).await)
    }

    async fn list_suspense_items(
        &self,
        request: Request<ListSuspenseItemsRequest>,
    ) -> Reply<ListSuspenseItemsReply> {
        let app = self.app_for_program(&request)?;
        reply(queries::list_suspense_items(app, request.get_ref()).await)
    }

    async fn retry_suspense_item(
        &self,
        request: Request<RetrySuspenseItemRequest>,
    ) -> Reply<TransferReply> {
        let app = self.app_for_program(&request)?;
        let result = transfers::retry_suspense_item(app, request.get_ref()).await;
        self.log_call(&request, "RetrySuspenseItem", &request.get_ref().id, reply(result))
    }
}

impl ApiService {
    /// Logs an administrative call with the calling program's name. Returns `reply` unchanged.
    fn log_call<R: tercet_proto::Message, T>(
        &self,
        request: &Request<R>,
        operation: &str,
        id: &[u8],
        reply: Reply<T>,
    ) -> Reply<T> {
        let subject: String =
            id.iter().take(size_of::<u128>()).map(|byte| format!("{byte:02x}")).collect();
        let caller = self.program_name(request);
        let address = convert::address(request);
        let details = &FIELDS.of_request(request.get_ref());

        AuditedCall { caller, address, operation, subject: &subject, details }
            .log_change(reply.as_ref().err().map(LoggedFailure::from));
        reply
    }

    /// The name of the calling program. It is empty for a caller without a credential, which open
    /// registration permits.
    fn program_name<T>(&self, request: &Request<T>) -> &str {
        let Ok(app) = self.app() else { return "" };
        app.access.sessions.check_program(convert::token(request)).unwrap_or_default()
    }

    /// Checks that the caller is a program. Refuses: `BadToken`.
    fn app_for_program<T>(&self, request: &Request<T>) -> Result<&Arc<App>, Status> {
        let app = self.app()?;
        app.access.sessions.check_program(convert::token(request)).map_err(ledger_status)?;
        Ok(app)
    }
}
