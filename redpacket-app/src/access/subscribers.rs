//! Subscribers: phones with an open event stream at this node.
//!
//! The number of streams of a user is limited. A new stream evicts the oldest instead of being
//! refused, because a phone that has changed its network cannot close its old connection, which
//! looks alive here for minutes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use redpacket_packets::UserId;
use tercet_machine::Count as _;
use tokio::sync::watch;

use crate::failure::Failure;
use crate::limits::{MAX_SUBSCRIBERS, MAX_SUBSCRIBERS_CLOSING, MAX_SUBSCRIBERS_PER_USER};

/// Retry-after time if the limit of streams is reached.
const RETRY_AFTER_MS: u64 = 2000;

#[derive(Debug, Default)]
struct OpenStreams {
    count: usize,
    /// Streams of each user, oldest first, each represented by its [`Subscriber::is_replaced`]
    /// flag.
    by_user: BTreeMap<UserId, Vec<watch::Sender<bool>>>,
}

/// The subscribers of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscribers {
    streams: Arc<Mutex<OpenStreams>>,
}

/// An open stream. Dropping it frees its slot.
#[derive(Debug)]
pub(crate) struct Subscriber {
    subscribers: Subscribers,
    user: UserId,
    is_replaced: watch::Sender<bool>,
}

impl Subscribers {
    /// Adds a stream of `user`. If there are too many, the oldest ones end. Errors: `Busy` if the
    /// node is full, or if too many streams of the user have not closed yet.
    pub(crate) fn add(&self, user: UserId) -> Result<Subscriber, Failure> {
        let mut streams = self.streams.lock();
        let user_stream_count = streams.by_user.get(&user).map_or(0, Vec::len);
        let max_per_user = MAX_SUBSCRIBERS_PER_USER + MAX_SUBSCRIBERS_CLOSING;
        if streams.count >= MAX_SUBSCRIBERS || user_stream_count >= max_per_user {
            return Err(Failure::Busy { after_ms: RETRY_AFTER_MS });
        }

        streams.count += 1;
        let is_replaced = watch::Sender::new(false);
        let user_streams = streams.by_user.entry(user).or_default();
        user_streams.push(is_replaced.clone());
        for oldest in user_streams.iter().rev().skip(MAX_SUBSCRIBERS_PER_USER) {
            oldest.send_replace(true);
        }
        drop(streams);

        Ok(Subscriber { subscribers: self.clone(), user, is_replaced })
    }

    /// Number of open streams.
    pub(crate) fn count(&self) -> usize {
        self.streams.lock().count
    }
}

impl Subscriber {
    /// Completes when newer streams of the user have replaced this one.
    pub(crate) async fn replaced(&self) {
        // This cannot fail, because `self` has a sender.
        let _ = self.is_replaced.subscribe().wait_for(|is_replaced| *is_replaced).await;
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut streams = self.subscribers.streams.lock();
        streams.count.decrease(1);
        if let Some(user_streams) = streams.by_user.get_mut(&self.user) {
            user_streams.retain(|flag| !flag.same_channel(&self.is_replaced));
            if user_streams.is_empty() {
                streams.by_user.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_streams_of_a_user_replace_the_oldest() {
        let subscribers = Subscribers::default();
        let add = |user| subscribers.add(UserId(user));
        let mut streams: Vec<Subscriber> = Vec::new();
        for count in 1..=MAX_SUBSCRIBERS_PER_USER + MAX_SUBSCRIBERS_CLOSING {
            streams.push(add(1).expect("the newest is added"));
            let replaced: Vec<bool> = streams.iter().map(|it| *it.is_replaced.borrow()).collect();
            let expected: Vec<bool> =
                (1..=count).map(|number| number + MAX_SUBSCRIBERS_PER_USER <= count).collect();
            assert_eq!(replaced, expected);
        }
        assert_eq!(
            add(1).err(),
            Some(Failure::Busy { after_ms: RETRY_AFTER_MS }),
            "too many replaced streams are still open"
        );
        assert!(add(2).is_ok_and(|other| !*other.is_replaced.borrow()), "users are independent");
        drop(streams.remove(0));
        assert!(add(1).is_ok(), "a closed stream makes room");
        drop(streams);
        assert_eq!(subscribers.count(), 0);
        assert!(subscribers.streams.lock().by_user.is_empty());
    }

    #[test]
    fn number_of_streams_is_limited() {
        let subscribers = Subscribers::default();
        let streams: Vec<_> =
            (0..MAX_SUBSCRIBERS as u128).map(|user| subscribers.add(UserId(user))).collect();
        assert!(streams.iter().all(Result::is_ok));
        assert!(subscribers.add(UserId(u128::MAX)).is_err());
    }
}
