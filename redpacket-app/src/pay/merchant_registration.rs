//! Registers a merchant: opens its account, and sets its name, addresses and keys.

use redpacket_ledger::{AccountId, Effect, Operation, SetMerchant};

use crate::failure::{Failure, after_commit};
use crate::pay::merchant_profile::{check_name, check_return_url};
use crate::sets::Set;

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

/// Registers a merchant of this set, or changes its settings. Refuses: `MerchantNameInvalid`,
/// `ReturnUrlInvalid`; as the ledger's `OpenAccount`; `WebhookUrlInvalid`.
pub(crate) async fn register(
    set: &Set,
    merchant: AccountId,
    registration: &Registration,
) -> Result<MerchantSecrets, Failure> {
    if !registration.name.is_empty() || set.orders.merchant(merchant).await?.name.is_empty() {
        check_name(&registration.name)?;
    }
    let return_url = registration.return_url.as_deref().filter(|url| !url.is_empty());
    return_url.map_or(Ok(()), check_return_url)?;
    set.orders.open_merchant(merchant).await?;
    configure(set, merchant, registration).await.map_err(after_commit)
}

/// Applies a registration to an open account. A repeat completes an interrupted one.
async fn configure(
    set: &Set,
    merchant: AccountId,
    registration: &Registration,
) -> Result<MerchantSecrets, Failure> {
    let keys = &set.merchant_keys;
    match registration.webhook_url.as_deref() {
        None => {}
        Some("") => set.webhooks.unsubscribe(merchant).await?,
        Some(url) => {
            let secret = keys.webhook_secret(merchant, keys.generation(merchant, false).await?);
            set.webhooks.subscribe(merchant, url, &secret).await?;
        }
    }
    let change = Operation::SetMerchant(SetMerchant {
        merchant,
        name: Some(registration.name.clone()).filter(|name| !name.is_empty()),
        return_url: registration.return_url.clone(),
        has_webhooks: registration.webhook_url.as_ref().map(|url| !url.is_empty()),
    });
    set.ledger_writer.execute_expecting(change, Effect::Updated).await?;
    let mut generation = keys.generation(merchant, registration.renew_keys).await?;
    while set.orders.merchant(merchant).await?.has_webhooks {
        set.webhooks.set_secret(merchant, &keys.webhook_secret(merchant, generation)).await?;
        // This may have overwritten the secret of a concurrent renewal.
        let current = keys.generation(merchant, false).await?;
        if std::mem::replace(&mut generation, current) == current {
            break;
        }
    }
    Ok(MerchantSecrets {
        key: keys.key(merchant, generation),
        webhook_secret: keys.webhook_secret(merchant, generation),
    })
}
