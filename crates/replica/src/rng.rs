//! Random numbers from the operating system, or from a seed in simulations.
//!
//! Outside of simulations they must be unpredictable, because state machines get their random seeds
//! from here. The red-packet app, for example, uses them to split money at random.

use rand::TryRng as _;
use rand::rngs::SysRng;

pub(crate) fn random_u64() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(number) = crate::simulation::seeded_rng::next_u64() {
        return number;
    }
    SysRng.try_next_u64().unwrap_or_else(|error| {
        tracing::error!(%error, "the operating system returns no random numbers");
        std::process::abort()
    })
}
