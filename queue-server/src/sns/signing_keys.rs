//! The signing keys that a node knows.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::signer::Signer;

/// How long a call waits for the first key of a cluster.
const FIRST_KEY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long subscribers can still fetch the certificate of a replaced key. That key may have been
/// stolen.
const REPLACED_KEY_TIME: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(crate) struct SigningKeys {
    known: watch::Sender<Known>,
    /// Whether a call has waited for a key.
    is_wanted: watch::Sender<bool>,
}

#[derive(Default)]
struct Known {
    current: Option<Arc<Signer>>,
    /// The previous key, and when it was replaced.
    replaced: Option<(Arc<Signer>, Instant)>,
}

impl SigningKeys {
    /// Signs with this key from now on.
    pub(crate) fn set(&self, signer: Signer) {
        if self.current().is_some_and(|current| current.file == signer.file) {
            return;
        }

        self.known.send_modify(|known| {
            known.replaced =
                known.current.replace(Arc::new(signer)).map(|old| (old, Instant::now()));
        });
    }

    pub(crate) fn current(&self) -> Option<Arc<Signer>> {
        self.known.borrow().current.clone()
    }

    /// The key whose certificate has this file name.
    pub(super) fn find(&self, file: &str) -> Option<Arc<Signer>> {
        let known = self.known.borrow();
        if let Some(current) = &known.current
            && current.file == file
        {
            return Some(Arc::clone(current));
        }

        let (replaced, replaced_at) = known.replaced.as_ref()?;
        if replaced.file == file && replaced_at.elapsed() < REPLACED_KEY_TIME {
            return Some(Arc::clone(replaced));
        }
        None
    }

    /// Waits for a key, and asks the cluster to generate one if it has none. Returns whether the
    /// key came in time.
    pub(crate) async fn wait(&self) -> bool {
        if self.current().is_some() {
            return true;
        }

        self.is_wanted.send_replace(true);
        let mut known = self.known.subscribe();
        timeout(FIRST_KEY_TIMEOUT, known.wait_for(|known| known.current.is_some())).await.is_ok()
    }

    /// Becomes true when [`Self::wait`] needs a key.
    pub(crate) fn is_wanted(&self) -> watch::Receiver<bool> {
        self.is_wanted.subscribe()
    }
}
