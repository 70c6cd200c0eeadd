//! The risk check (`--risk`): an external service that the node consults before each payment. If
//! the service is unavailable, only small payments go through.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use redpacket_proto::packet::v1::red_packet_client::RedPacketClient;
use redpacket_proto::packet::v1::{
    PacketKind, RegisterUserRequest, SendPacketRequest, StatementRequest,
};
use redpacket_proto::pay::v1::merchants_client::MerchantsClient;
use redpacket_proto::pay::v1::risk_server::{Risk, RiskServer};
use redpacket_proto::pay::v1::wallet_client::WalletClient;
use redpacket_proto::pay::v1::{
    AssessReply, AssessRequest, MoneyState, OrderState, PayOrderRequest, PlaceOrderRequest,
    RegisterMerchantRequest, SetPayPasswordRequest, ShowOrderRequest,
};
use tercet_proto::outcome::{Outcome, outcome_of};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

use crate::codes::TOO_RISKY;
use crate::grpc_helpers::{assert_audit_passes, with_token};
use crate::node::{WAIT_TIMEOUT, id, start};

const PAYER: u128 = 1;
const MERCHANT: u128 = 0x51;
const PASSWORD: &str = "135790";
/// The largest payment that is allowed if the risk service does not answer.
const UNCHECKED_FEN: i64 = 20_000;

/// Refuses payments of one amount, and records all requests.
#[derive(Clone)]
struct FakeRiskService {
    refused_fen: i64,
    requests: Arc<Mutex<Vec<AssessRequest>>>,
}

#[tonic::async_trait]
impl Risk for FakeRiskService {
    async fn assess(
        &self,
        request: Request<AssessRequest>,
    ) -> Result<Response<AssessReply>, Status> {
        let request = request.into_inner();
        let allowed = request.amount_fen != self.refused_fen;
        self.requests.lock().push(request);
        Ok(Response::new(AssessReply { allowed }))
    }
}

impl FakeRiskService {
    /// Starts the service. Returns its address, a sender that stops it when dropped, and its task.
    async fn serve(&self) -> (String, oneshot::Sender<()>, JoinHandle<()>) {
        let (stop, stopped) = oneshot::channel::<()>();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
        let address = listener.local_addr().expect("it has an address").to_string();
        let server = Server::builder().add_service(RiskServer::new(self.clone()));
        let task = tokio::spawn(async move {
            let stopped = async { drop(stopped.await) };
            let served =
                server.serve_with_incoming_shutdown(TcpIncoming::from(listener), stopped).await;
            served.expect("the risk system listens");
        });
        (address, stop, task)
    }
}

struct Fixture {
    merchants: MerchantsClient<Channel>,
    wallet: WalletClient<Channel>,
    phone: RedPacketClient<Channel>,
    key: String,
}

impl Fixture {
    async fn new(channel: Channel) -> Self {
        let (mut merchants, mut wallet) =
            (MerchantsClient::new(channel.clone()), WalletClient::new(channel.clone()));
        let mut phone = RedPacketClient::new(channel);
        let register = RegisterUserRequest {
            user: id(PAYER),
            name: "payer".to_owned(),
            fund_fen: 10 * UNCHECKED_FEN,
        };
        phone.register_user(register).await.expect("registered");
        let set = SetPayPasswordRequest {
            user: id(PAYER),
            current_password: String::new(),
            password: PASSWORD.to_owned(),
        };
        wallet.set_pay_password(set).await.expect("set");
        let request = RegisterMerchantRequest {
            merchant: id(MERCHANT),
            name: "Tea shop".to_owned(),
            ..Default::default()
        };
        let key = merchants.register_merchant(request).await.expect("registered").into_inner().key;
        Self { merchants, wallet, phone, key }
    }

    /// Places an order for this amount.
    async fn place_order(&mut self, fen: i64) -> bytes::Bytes {
        let place = PlaceOrderRequest {
            merchant: id(MERCHANT),
            number: fen.to_string(),
            amount_fen: fen,
            subject: "tea".to_owned(),
            lifetime_ms: 0,
        };
        let place = with_token(&self.key, place);
        self.merchants.place_order(place).await.expect("placed").into_inner().order
    }

    async fn try_to_pay(&mut self, order: &bytes::Bytes) -> Result<MoneyState, Outcome> {
        let pay = PayOrderRequest {
            user: id(PAYER),
            order: order.clone(),
            password: PASSWORD.to_owned(),
        };
        let answer = self.wallet.pay_order(pay).await;
        answer.map(|reply| reply.get_ref().state()).map_err(|status| outcome_of(&status))
    }

    /// Repeats the payment until its result is final, because the risk service may be slow on a
    /// busy machine. Returns the error code if the payment is refused.
    async fn pay(&mut self, order: &bytes::Bytes) -> Result<(), u16> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            match self.try_to_pay(order).await {
                Ok(MoneyState::Arrived) => return Ok(()),
                Err(Outcome::Refused { number }) => return Err(number),
                other => {
                    assert!(Instant::now() < deadline, "the result is final in time: {other:?}");
                }
            }
        }
    }

    /// Number of lines of the payer's statement, and the balance after the last one.
    async fn statement(&mut self) -> (usize, i64) {
        let lines =
            self.phone.statement(StatementRequest { user: id(PAYER), cursor: 0, limit: 0 }).await;
        let lines = lines.expect("a wallet").into_inner().lines;
        (lines.len(), lines.first().map_or(0, |line| line.balance_fen))
    }
}

#[tokio::test]
async fn risk_check_refuses_payments_and_large_ones_need_its_answer() {
    let risk = FakeRiskService { refused_fen: 3 * UNCHECKED_FEN, requests: Arc::default() };
    let (address, stop, task) = risk.serve().await;
    let (_node, channel) = start(&["--open-registration", "--risk", &address]).await;
    let mut fixture = Fixture::new(channel.clone()).await;

    let risky = fixture.place_order(3 * UNCHECKED_FEN).await;
    assert_eq!(fixture.pay(&risky).await, Err(TOO_RISKY));
    assert_eq!(
        fixture.statement().await,
        (1, 10 * UNCHECKED_FEN),
        "only the opening balance is booked"
    );
    let shown =
        fixture.wallet.show_order(ShowOrderRequest { user: id(PAYER), order: risky.clone() }).await;
    let shown = shown.expect("shown").into_inner().order.expect("an order");
    assert_eq!((shown.state(), shown.paid_ms), (OrderState::Open, 0));
    let expected = AssessRequest {
        user: id(PAYER),
        merchant: id(MERCHANT),
        order: risky.clone(),
        amount_fen: 3 * UNCHECKED_FEN,
    };
    assert_eq!(risk.requests.lock().last(), Some(&expected));

    let harmless = fixture.place_order(2 * UNCHECKED_FEN).await;
    assert_eq!(fixture.pay(&harmless).await, Ok(()));
    let count = risk.requests.lock().len();
    assert_eq!(fixture.pay(&harmless).await, Ok(()), "a repeat has the first result");
    assert_eq!(risk.requests.lock().len(), count, "a repeat is not assessed again");

    drop(stop);
    task.await.expect("the risk service stops");
    let large = fixture.place_order(UNCHECKED_FEN + 1).await;
    assert!(
        matches!(fixture.try_to_pay(&large).await, Err(Outcome::NotApplied(_))),
        "a large payment is not applied"
    );
    let small = fixture.place_order(UNCHECKED_FEN).await;
    assert_eq!(fixture.pay(&small).await, Ok(()), "a small payment succeeds");
    assert_eq!(fixture.statement().await, (3, 7 * UNCHECKED_FEN));
    assert_audit_passes(channel).await;
}

#[tokio::test]
async fn packets_are_assessed_once_and_a_refused_one_is_not_paid() {
    let risk = FakeRiskService { refused_fen: 666, requests: Arc::default() };
    let (address, _stop, _task) = risk.serve().await;
    let (_node, channel) = start(&["--open-registration", "--risk", &address]).await;
    let mut fixture = Fixture::new(channel).await;
    let recipient = RegisterUserRequest { user: id(2), name: "two".to_owned(), fund_fen: 0 };
    fixture.phone.register_user(recipient).await.expect("registered");
    let packet = |order: u128, total_fen| SendPacketRequest {
        order: id(order),
        sender: id(PAYER),
        kind: PacketKind::Direct.into(),
        recipients: vec![id(2)],
        total_fen,
        shares: 1,
        pay_password: PASSWORD.to_owned(),
        ..SendPacketRequest::default()
    };
    let refused = fixture.phone.send_packet(packet(0x100, 666)).await.expect_err("too risky");
    assert_eq!(outcome_of(&refused), Outcome::Refused { number: TOO_RISKY });
    for _ in 0..2 {
        fixture.phone.send_packet(packet(0x200, 100)).await.expect("sent");
    }
    assert_eq!(fixture.statement().await, (2, 10 * UNCHECKED_FEN - 100));
    let assessed = |order, amount_fen| AssessRequest {
        user: id(PAYER),
        merchant: bytes::Bytes::new(),
        order: id(order),
        amount_fen,
    };
    assert_eq!(*risk.requests.lock(), [assessed(0x100, 666), assessed(0x200, 100)]);
}
