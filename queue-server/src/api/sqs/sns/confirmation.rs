//! ConfirmSubscription, and the two links in notifications, which work without a signature.

use axum::body::Body;
use serde_json::{Value, json};
use tercet_proto::queue::v1::UnsubscribeRequest;

use super::{SnsParams, invalid};
use crate::api::sqs::actions::{CALL_TIMEOUT, SqsCall, with_timeout};
use crate::api::sqs::errors::{SqsErrorKind, SqsResult};
use crate::api::sqs::request::{EncodedParams, FormPairs, parameter, query_tree};
use crate::api::sqs::response::{EncodedResponse, SqsProtocol};
use crate::api::sqs::throttling::paced_refusal;
use crate::api::sqs::{Exchange, Sqs};
use crate::service::{
    self, CallClass, Caller, DEV_CALLER, QueueService, ServiceRefusal, SubscriberRequest,
};
use crate::sns::{DEFAULT_REGION, links, topic_arn};

const CONFIRM: &str = "ConfirmSubscription";
const UNSUBSCRIBE: &str = "Unsubscribe";
/// The caller name of everybody who follows a link, for the audit log and the load shedder.
const SUBSCRIBER: &str = "subscriber";

impl SqsCall<'_> {
    pub(super) async fn confirm_subscription(&self, params: SnsParams) -> SqsResult<Value> {
        confirm(self.service, self.caller, &params, params.wants_signed_unsubscribe()?).await
    }
}

impl Sqs {
    /// Whether an unsigned request follows a link. The test server also accepts ordinary calls
    /// without a signature, and tells them apart by their `Version`.
    pub(in crate::api::sqs) fn is_link(&self, query: &FormPairs) -> bool {
        matches!(parameter(query, "Action"), Some(CONFIRM | UNSUBSCRIBE))
            && (!self.keys.accepts_any_key()
                || parameter(query, "Version").is_none_or(str::is_empty))
    }

    pub(in crate::api::sqs) async fn follow_link(
        &self,
        exchange: &mut Exchange<'_>,
        body: Body,
    ) -> SqsResult<EncodedResponse> {
        exchange.protocol = SqsProtocol::Sns;
        exchange.is_body_read = self.buffers.discard(body).await;

        // This caller has all permissions, so it must make no other call.
        let caller = Caller::keyless(SUBSCRIBER, exchange.origin);
        if self.service.admit(&caller, CallClass::Other).await.is_err() {
            return Err(paced_refusal(&self.service, SUBSCRIBER).await);
        }
        let _running = self.service.load_shedder().begin(&caller);

        let action = parameter(exchange.query, "Action").unwrap_or_default();
        let params: SnsParams =
            EncodedParams::Query(query_tree(exchange.query.clone())?).decode()?;
        let result = match action {
            CONFIRM if params.wants_signed_unsubscribe()? => {
                return Err(invalid("AuthenticateOnUnsubscribe Reason: it needs a signed request"));
            }
            CONFIRM => confirm(&self.service, &caller, &params, false).await?,
            _ => self.cancel(&caller, &params).await.map(|()| Value::Null)?,
        };
        Ok(SqsProtocol::Sns.encode(action, &result, exchange.request_id))
    }

    async fn cancel(&self, caller: &Caller, params: &SnsParams) -> SqsResult<()> {
        let (topic, name) = params.subscription()?;
        let request = SubscriberRequest {
            topic: topic.clone(),
            name: name.clone(),
            token: params.token.get().unwrap_or_default().to_owned(),
            cancels: true,
            is_authenticated: false,
        };

        match with_timeout(CALL_TIMEOUT, service::answer_subscriber(&self.service, caller, request))
            .await
        {
            Ok(_) => Ok(()),
            Err(error) if !error.is(ServiceRefusal::LinkInvalid) => Err(error.into()),
            // The test server does not need the token.
            Err(_) if self.keys.accepts_any_key() => {
                let caller = Caller::keyless(DEV_CALLER, caller.origin);
                let request = UnsubscribeRequest { request: None, topic, name };
                Ok(self.service.call(&caller, request).await.map(drop)?)
            }
            Err(_) => Err(SqsErrorKind::AccessDenied.because(
                "This subscription does not exist, or only a signed request can remove it.",
            )),
        }
    }
}

async fn confirm(
    service: &QueueService,
    caller: &Caller,
    params: &SnsParams,
    is_authenticated: bool,
) -> SqsResult<Value> {
    let topic = params.topic()?;
    let token = params.token.get().unwrap_or_default();
    let name = links::name_in_token(token).ok_or_else(|| invalid("Token"))?;
    let request = SubscriberRequest {
        topic: topic.clone(),
        name: name.clone(),
        token: token.to_owned(),
        cancels: false,
        is_authenticated,
    };

    match with_timeout(CALL_TIMEOUT, service::answer_subscriber(service, caller, request)).await {
        Ok(stored_arn) => {
            let topic_arn = topic_arn(&stored_arn, DEFAULT_REGION, &topic);
            Ok(json!({"SubscriptionArn": format!("{topic_arn}:{name}")}))
        }
        Err(error) if error.is(ServiceRefusal::LinkInvalid) => Err(invalid("Token")),
        Err(error) => Err(error.into()),
    }
}
