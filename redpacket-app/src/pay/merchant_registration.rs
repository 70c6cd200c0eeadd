//! Registers a merchant: opens its account, and sets its name, addresses and keys.

use redpacket_ledger::limits::MAX_WEBHOOK_URL_BYTES;
use redpacket_ledger::{
    AccountId, Effect, IdempotencyKey, LedgerView, Operation, Refusal, SetMerchant, TransferId,
};

use crate::failure::{Failure, RequestError, after_commit, after_partial_change};
use crate::limits::QUEUE_SEND_TIMEOUT;
use crate::pay::Pay;
use crate::pay::merchant_keys::KeyGeneration;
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
    /// With an id the registration is applied once, so that a late copy cannot undo a newer one.
    pub(crate) id: Option<TransferId>,
}

/// What a registration returns to the merchant.
pub(crate) struct MerchantSecrets {
    pub(crate) key: String,
    pub(crate) webhook_secret: String,
}

/// Registers a merchant of this set, or changes its settings. Returns the current keys.
///
/// Refuses: `MerchantNameInvalid`, `ReturnUrlInvalid`; as the ledger's `OpenAccount`;
/// `WebhookUrlInvalid`, `IdReused`.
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

    // A repeat must not subscribe its address again, because a newer registration may have another.
    if let Some(id) = registration.id
        && is_id_used(pay, id).await?
    {
        return configure(pay, merchant, registration).await.map_err(after_commit);
    }

    // What may refuse comes before the first change. The queue may refuse the webhook's address.
    // The ledger may refuse an account that exists, and opening that one changes nothing.
    if registration.webhook_url.is_some() && !has_account(pay, merchant).await? {
        subscribe(pay, merchant, registration).await.map_err(after_commit)?;
        pay.orders.open_merchant(merchant).await.map_err(after_commit)?;
    } else {
        pay.orders.open_merchant(merchant).await?;
        subscribe(pay, merchant, registration).await.map_err(after_commit)?;
    }
    configure(pay, merchant, registration).await.map_err(after_commit)
}

async fn is_id_used(pay: &Pay, id: TransferId) -> Result<bool, Failure> {
    let key = IdempotencyKey::Client(id);
    let ledger = &pay.shards.ledger;
    let stored = ledger.read_linearizable(|state| LedgerView::over(state.rows).transfer(key));
    Ok(stored.await?.is_some())
}

async fn has_account(pay: &Pay, merchant: AccountId) -> Result<bool, Failure> {
    match pay.tenpay.accounts.read(merchant).await {
        Ok(_) => Ok(true),
        Err(failure) if failure == Refusal::AccountUnknown.into() => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Subscribes the registration's address, if it has one. Refuses: `WebhookUrlInvalid`.
async fn subscribe(
    pay: &Pay,
    merchant: AccountId,
    registration: &Registration,
) -> Result<(), Failure> {
    let url = registration.webhook_url.clone().unwrap_or_default();
    if url.is_empty() {
        return Ok(());
    }

    let generation = KeyGeneration::of(&pay.orders.merchant(merchant).await?);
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
    let mut change = SetMerchant {
        merchant,
        name,
        return_url: registration.return_url.clone(),
        webhook_url: registration.webhook_url.clone(),
        renew_keys: registration.renew_keys,
        id: registration.id,
    };
    if change.renew_keys && change.id.is_none() {
        let current = KeyGeneration::of(&pay.orders.merchant(merchant).await?);
        change.id = Some(keys.renewal_id(&change, current));
    }
    let operation = Operation::SetMerchant(change);
    pay.tenpay.ledger_writer.execute_expecting(operation, Effect::Updated).await?;

    // The subscription follows the row, which a newer registration may have changed since.
    let stored = pay.orders.merchant(merchant).await?;
    let generation = KeyGeneration::of(&stored);
    let target = WebhookTarget { merchant, url: stored.webhook_url, generation };
    update_subscription(pay, &target, registration).await?;

    Ok(MerchantSecrets {
        key: keys.key(merchant, generation),
        webhook_secret: keys.webhook_secret(merchant, generation),
    })
}

/// Makes the subscription match `target`, if the registration concerns it. Errors: `Unknown`.
async fn update_subscription(
    pay: &Pay,
    target: &WebhookTarget,
    registration: &Registration,
) -> Result<(), Failure> {
    // Nothing else removes a subscription, so the caller must learn of a failure.
    if target.url.is_empty() {
        if registration.webhook_url.is_some() {
            pay.webhooks.set_target(target).await.map_err(after_partial_change)?;
        }
        return Ok(());
    }

    // This is for the webhooks that wait for a retry. A failure is ignored: the old key may already
    // be invalid, so the merchant must get the new one even if the queue is down. The next webhook
    // corrects the subscription.
    if registration.renew_keys || registration.webhook_url.is_some() {
        let _ = tokio::time::timeout(QUEUE_SEND_TIMEOUT, pay.webhooks.set_target(target)).await;
    }
    Ok(())
}
