//! Work that depends on time. The leader finds it, and proposes it as a tick.
//!
//! This module stores nothing. Its work belongs to the queues, migrations, redrives and
//! subscriptions.

pub(crate) mod expiry_preview;
pub(crate) mod restore_preview;
pub(crate) mod tick;
pub(crate) mod turns;
pub(crate) mod work_finder;
