//! An operator's *overrides*. Each takes precedence over one attribute, and is
//! kept apart from it. So a deployment that declares the attributes again does not undo it.

use std::mem::discriminant;

use tercet_machine::TimestampMs;

use crate::limits::{MAX_RETENTION_S, MAX_TENANT_BYTES, TENANT_LIMITS_BYTES};
use crate::model::controls::{Backoff, Rate, TenantLimits};

/// An attribute that can be overridden, with its value; see [`crate::Attributes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Control {
    /// `is_paused`.
    #[bilrost(1)]
    Paused(bool),
    /// `max_in_flight`.
    #[bilrost(2)]
    MaxInFlight(u32),
    /// `max_rate`.
    #[bilrost(3)]
    MaxRate(Rate),
    /// `tenant_max_in_flight`.
    #[bilrost(4)]
    TenantMaxInFlight(u32),
    /// `tenant_max_rate`.
    #[bilrost(5)]
    TenantMaxRate(Rate),
    /// `backoff`.
    #[bilrost(6)]
    Backoff(Backoff),
    /// `retention_s`. The longer of the two applies.
    #[bilrost(7)]
    Retention(u32),
}

tercet_machine::tagged_enum!(Control::Paused(is_paused));

/// One overridden attribute of a queue or of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Override {
    /// The tenant, or empty for the queue. A tenant has only a pause, `MaxInFlight` and `MaxRate`.
    #[bilrost(1)]
    pub tenant: String,
    /// The attribute and its value.
    #[bilrost(2)]
    pub control: Control,
    /// When a tick removes it, if ever.
    #[bilrost(3)]
    pub until: Option<TimestampMs>,
    /// When it was set. If the time is set back beyond that, it keeps its duration.
    #[bilrost(4)]
    pub since: TimestampMs,
}

impl Override {
    /// Whether both are of the same attribute, whatever their values.
    pub(crate) fn has_same_target(&self, other: &Self) -> bool {
        self.tenant == other.tenant && discriminant(&self.control) == discriminant(&other.control)
    }

    /// Its value, if it overrides the retention.
    pub(crate) const fn retention_s(&self) -> Option<u32> {
        match self.control {
            Control::Retention(seconds) => Some(seconds),
            _ => None,
        }
    }

    /// Whether it would shorten the declared retention, or drop messages later by ending.
    pub(crate) fn could_drop_messages(&self, declared_s: u32) -> bool {
        self.retention_s().is_some_and(|seconds| seconds < declared_s || self.until.is_some())
    }

    /// Whether it names an attribute that exists.
    pub(crate) fn has_valid_target(&self) -> bool {
        if self.tenant.is_empty() {
            return true;
        }
        let applies_to_tenants = self.control.applied_to(TenantLimits::default()).is_some();
        applies_to_tenants && self.tenant.len() <= MAX_TENANT_BYTES
    }

    /// What it counts towards the metadata of its shard. The few overrides of the whole queue count
    /// nothing, so that the metadata of other queues cannot prevent an operator from pausing this
    /// one. Units: bytes.
    pub(crate) const fn bytes(&self) -> usize {
        if self.tenant.is_empty() {
            0
        } else {
            self.tenant.len().saturating_add(TENANT_LIMITS_BYTES)
        }
    }
}

impl Control {
    /// The limits of a tenant with this value. Returns `None` if a tenant has no such limit.
    pub(crate) const fn applied_to(self, limits: TenantLimits) -> Option<TenantLimits> {
        match self {
            Self::Paused(is_paused) => Some(TenantLimits { is_paused, ..limits }),
            Self::MaxInFlight(count) => Some(TenantLimits { max_in_flight: Some(count), ..limits }),
            Self::MaxRate(rate) => Some(TenantLimits { max_rate: Some(rate), ..limits }),
            Self::TenantMaxInFlight(_)
            | Self::TenantMaxRate(_)
            | Self::Backoff(_)
            | Self::Retention(_) => None,
        }
    }

    pub(crate) fn is_valid(self) -> bool {
        match self {
            Self::MaxRate(rate) | Self::TenantMaxRate(rate) => rate.is_valid(),
            Self::Backoff(backoff) => backoff.is_valid(),
            Self::Retention(seconds) => seconds <= MAX_RETENTION_S,
            Self::Paused(_) | Self::MaxInFlight(_) | Self::TenantMaxInFlight(_) => true,
        }
    }
}
