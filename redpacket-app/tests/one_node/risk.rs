//! The risk check (`--risk`): an external service that the node consults before each payment. If
//! the service is unavailable, only small payments go through.

use std::sync::Arc;

use parking_lot::Mutex;
use redpacket_client::phone::{MerchantOrderState, PhoneClient, PhoneError, Session};
use redpacket_proto::pay::v1::merchants_client::MerchantsClient;
use redpacket_proto::pay::v1::risk_server::{Risk, RiskServer};
use redpacket_proto::pay::v1::{
    AssessReply, AssessRequest, PlaceOrderRequest, RegisterMerchantRequest,
};
use tercet_wait::Wait;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

use crate::codes::TOO_RISKY;
use crate::grpc_helpers::{assert_audit_passes, with_token};
use crate::node::{Node, WAIT_TIMEOUT, id, start};
use crate::phone::{direct_packet, order_of, phone_id, refusal, register};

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
    phone: PhoneClient,
    payer: Session,
    key: String,
}

impl Fixture {
    async fn new(node: &Node, channel: Channel) -> Self {
        let mut merchants = MerchantsClient::new(channel);
        let phone = node.phone();
        let payer = register(&phone, PAYER, 10 * UNCHECKED_FEN).await;
        phone.set_pay_password(&payer, "", PASSWORD).await.expect("set");
        let request = RegisterMerchantRequest {
            merchant: id(MERCHANT),
            name: "Tea shop".to_owned(),
            ..Default::default()
        };
        let key = merchants.register_merchant(request).await.expect("registered").into_inner().key;
        Self { merchants, phone, payer, key }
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

    /// Returns whether the money has arrived.
    async fn try_to_pay(&self, order: &[u8]) -> Result<bool, PhoneError> {
        self.phone.pay(&self.payer, phone_id(order), PASSWORD).await
    }

    /// Repeats the payment until its result is final, because the risk service may be slow on a
    /// busy machine. Returns the error code if the payment is refused.
    async fn pay(&self, order: &[u8]) -> Result<(), u16> {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            match self.try_to_pay(order).await {
                Ok(true) => return Ok(()),
                Err(PhoneError::Refused { number, .. }) => return Err(number),
                other => {
                    wait.check(format_args!("the result is final in time: {other:?}"));
                }
            }
        }
    }

    /// Number of lines of the payer's statement, and the balance after the last one.
    async fn statement(&self) -> (usize, i64) {
        let lines = self.phone.statement(&self.payer, 0, 0).await.expect("a wallet").lines;
        (lines.len(), lines.first().map_or(0, |line| line.balance_fen))
    }
}

#[tokio::test]
async fn risk_check_refuses_payments_and_large_ones_need_its_answer() {
    let risk = FakeRiskService { refused_fen: 3 * UNCHECKED_FEN, requests: Arc::default() };
    let (address, stop, task) = risk.serve().await;
    let (node, channel) = start(&["--open-registration", "--risk", &address]).await;
    let mut fixture = Fixture::new(&node, channel.clone()).await;

    let risky = fixture.place_order(3 * UNCHECKED_FEN).await;
    assert_eq!(fixture.pay(&risky).await, Err(TOO_RISKY));
    assert_eq!(
        fixture.statement().await,
        (1, 10 * UNCHECKED_FEN),
        "only the opening balance is booked"
    );
    let shown = fixture.phone.order_to_pay(&fixture.payer, phone_id(&risky)).await.expect("shown");
    assert_eq!((shown.order.state, shown.order.paid_ms), (MerchantOrderState::Open, 0));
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
        matches!(fixture.try_to_pay(&large).await, Err(PhoneError::NotApplied { .. })),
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
    let (node, channel) = start(&["--open-registration", "--risk", &address]).await;
    let fixture = Fixture::new(&node, channel).await;
    let Fixture { phone, payer, .. } = &fixture;
    register(phone, 2, 0).await;
    let risky = phone.send(payer, &direct_packet(0x100, 2, 666), PASSWORD).await;
    assert_eq!(refusal(risky), Some(TOO_RISKY));
    for _ in 0..2 {
        phone.send(payer, &direct_packet(0x200, 2, 100), PASSWORD).await.expect("sent");
    }
    assert_eq!(fixture.statement().await, (2, 10 * UNCHECKED_FEN - 100));
    let assessed = |order, amount_fen| AssessRequest {
        user: id(PAYER),
        merchant: bytes::Bytes::new(),
        order: id(order_of(PAYER, order)),
        amount_fen,
    };
    assert_eq!(*risk.requests.lock(), [assessed(0x100, 666), assessed(0x200, 100)]);
}
