//! Registers a merchant: opens its account, and sets its name, addresses and keys.

use redpacket_ledger::limits::MAX_WEBHOOK_URL_BYTES;
use redpacket_ledger::{AccountId, Effect, Operation, Refusal, SetMerchant};

use crate::failure::{Failure, RequestError, after_commit};
use crate::limits::QUEUE_SEND_TIMEOUT;
use crate::pay::Pay;
use crate::pay::merchant_profile::{check_name, check_return_url};
use crate::pay::webhooks::WebhookTarget;

/// The settings of a merchant.
pub(crate) struct Registration {
    /// Empty leaves the name as it is.
    pub(crate) name: String,
    /// `None` leaves the address as it is, and an empty one removes it.
    pub(crate) return_url: Option<String>,
    /// As `return_url`.
    pub(crate) webhook_url: Option<String>,
    /// Whether to replace the API key and the webhook secret.
    pub(crate) renew_keys: bool,
}

/// What a registration returns to the merchant.
pub(crate) struct MerchantSecrets {
    pub(crate) key: String,
    pub(crate) webhook_secret: String,
}

/// Registers a merchant of this set, or changes its settings.
///
/// Refuses: `MerchantNameInvalid`, `ReturnUrlInvalid`; as the ledger's `OpenAccount`;
/// `WebhookUrlInvalid`.
pub(crate) async fn register(
    pay: &Pay,
    merchant: AccountId,
    registration: &Registration,
) -> Result<MerchantSecrets, Failure> {
    // Only a merchant that already has a name may leave it out.
    if !registration.name.is_empty() || pay.orders.merchant(merchant).await?.name.is_empty() {
        check_name(&registration.name)?;
    }
    if let Some(url) = &registration.return_url
        && !url.is_empty()
    {
        check_return_url(url)?;
    }
    if registration.webhook_url.as_ref().is_some_and(|url| url.len() > MAX_WEBHOOK_URL_BYTES) {
        return Err(RequestError::WebhookUrlInvalid.into());
    }

    // What may refuse comes before the first change. The queue may refuse the webhook's address.
    // The ledger may refuse an account that exists, and opening that one changes nothing.
    if registration.webhook_url.is_some() && !has_account(pay, merchant).await? {
        set_webhook(pay, merchant, registration).await.map_err(after_commit)?;
        pay.orders.open_merchant(merchant).await.map_err(after_commit)?;
    } else {
        pay.orders.open_merchant(merchant).await?;
        set_webhook(pay, merchant, registration).await.map_err(after_commit)?;
    }
    configure(pay, merchant, registration).await.map_err(after_commit)
}

async fn has_account(pay: &Pay, merchant: AccountId) -> Result<bool, Failure> {
    match pay.tenpay.accounts.read(merchant).await {
        Ok(_) => Ok(true),
        Err(failure) if failure == Refusal::AccountUnknown.into() => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Updates the subscription, if the registration has an address. Refuses: `WebhookUrlInvalid`.
async fn set_webhook(
    pay: &Pay,
    merchant: AccountId,
    registration: &Registration,
) -> Result<(), Failure> {
    let Some(url) = registration.webhook_url.clone() else { return Ok(()) };
    let generation = pay.merchant_keys.generation(merchant, false).await?;
    pay.webhooks.set_target(&WebhookTarget { merchant, url, generation }).await
}

/// Applies a registration to an open account. A repeat completes an interrupted one.
async fn configure(
    pay: &Pay,
    merchant: AccountId,
    registration: &Registration,
) -> Result<MerchantSecrets, Failure> {
    let keys = &pay.merchant_keys;

    let name = if registration.name.is_empty() { None } else { Some(registration.name.clone()) };
    let change = Operation::SetMerchant(SetMerchant {
        merchant,
        name,
        return_url: registration.return_url.clone(),
        webhook_url: registration.webhook_url.clone(),
    });
    pay.tenpay.ledger_writer.execute_expecting(change, Effect::Updated).await?;

    let generation = keys.generation(merchant, registration.renew_keys).await?;
    let url = pay.orders.merchant(merchant).await?.webhook_url;

    // Give the new secret to the webhooks that wait for a retry. A failure is ignored: the old key
    // is already invalid, so the merchant must get the new one even if the queue is down. The next
    // webhook corrects the subscription.
    if registration.renew_keys && !url.is_empty() {
        let target = WebhookTarget { merchant, url, generation };
        let _ = tokio::time::timeout(QUEUE_SEND_TIMEOUT, pay.webhooks.set_target(&target)).await;
    }

    Ok(MerchantSecrets {
        key: keys.key(merchant, generation),
        webhook_secret: keys.webhook_secret(merchant, generation),
    })
}
